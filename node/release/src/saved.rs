//! Decodes text files as editors save them: with a byte-order mark, in UTF-16, or with Windows line endings. Errors
//! report the line of an undecodable byte, and identify invisible or lookalike characters.

use std::io::{self, ErrorKind, Read};

/// The file is neither UTF-8 nor UTF-16.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, miette::Diagnostic)]
#[error("line {line}: byte 0x{byte:02x} ({:?} in Latin-1) is not valid UTF-8", char::from(*.byte))]
#[diagnostic(help("save the file as UTF-8"))]
pub struct NotUtf8 {
    /// 1-based.
    pub line: usize,
    /// The first byte that cannot be decoded.
    pub byte: u8,
}

/// Decodes a UTF-8 or UTF-16 file and converts its line endings to `\n`.
pub fn text(bytes: &[u8]) -> Result<String, NotUtf8> {
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes)?,
        // UTF-16 without a byte-order mark. relupd's input files start with an ASCII character and never contain NUL.
        [first, 0, ..] if *first != 0 => utf16(bytes, u16::from_le_bytes)?,
        [0, second, ..] if *second != 0 => utf16(bytes, u16::from_be_bytes)?,
        _ => {
            let rest = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
            let not_utf8 = |error: std::str::Utf8Error| {
                let (valid, others) = rest.split_at(error.valid_up_to());
                let line = valid.iter().filter(|byte| **byte == b'\n').count() + 1;
                NotUtf8 { line, byte: others.first().copied().unwrap_or_default() }
            };
            std::str::from_utf8(rest).map_err(not_utf8)?.to_owned()
        }
    };
    Ok(unix_lines(text))
}

/// Converts Windows line endings to Unix ones.
#[must_use]
pub fn unix_lines(text: String) -> String {
    if text.contains("\r\n") { text.replace("\r\n", "\n") } else { text }
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, NotUtf8> {
    let (pairs, rest) = bytes.as_chunks();
    let units: Vec<u16> = pairs.iter().copied().map(unit).collect();
    match String::from_utf16(&units) {
        Ok(text) if rest.is_empty() => Ok(text),
        Ok(_) | Err(_) => Err(NotUtf8 { line: 1, byte: bytes.first().copied().unwrap_or_default() }),
    }
}

/// Describes the first invisible or lookalike character and how to fix it. Callers embed the text in their own
/// messages, so it has no hint marker.
#[must_use]
pub fn misleading(text: &str) -> Option<String> {
    text.chars().find_map(|found| {
        let (name, remedy) = match found {
            '\u{a0}' | '\u{2007}' | '\u{202f}' => ("a no-break space", "use a plain space"),
            '\u{200b}'..='\u{200f}' | '\u{2060}' => ("a zero-width character", "delete it"),
            '\u{feff}' => ("a byte-order mark", "delete it, or save the file as UTF-8 without one"),
            '\u{201c}'..='\u{201f}' | '«' | '»' => ("a typographic quotation mark", "use \""),
            '\u{2018}'..='\u{201b}' | '´' => ("a typographic apostrophe", "use '"),
            '\u{2010}'..='\u{2015}' | '\u{2212}' => ("a typographic dash", "use -"),
            _ => return None,
        };
        Some(format!("found {name} (U+{:04X}): {remedy}", u32::from(found)))
    })
}

/// Reads all of `source`, up to a limit: it may be an endless device or pipe.
pub fn read_at_most(source: impl Read, mebibytes: u64) -> io::Result<Vec<u8>> {
    let (limit, mut bytes) = (mebibytes << 20, Vec::new());
    if source.take(limit + 1).read_to_end(&mut bytes)? as u64 > limit {
        let why = format!("size exceeds the limit of {mebibytes} MiB");
        return Err(io::Error::new(ErrorKind::FileTooLarge, why));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLEAN: &str = "name = \"shop\"\n# Jürgen\n";

    fn utf16(unit: fn(u16) -> [u8; 2], mark: &str) -> Vec<u8> {
        format!("{mark}{CLEAN}").encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn every_encoding_decodes_to_the_same_text() {
        let windows = CLEAN.replace('\n', "\r\n");
        for bytes in [
            CLEAN.as_bytes().to_vec(),
            windows.clone().into_bytes(),
            format!("\u{feff}{windows}").into_bytes(),
            utf16(u16::to_le_bytes, "\u{feff}"),
            utf16(u16::to_be_bytes, "\u{feff}"),
            utf16(u16::to_le_bytes, ""),
            utf16(u16::to_be_bytes, ""),
        ] {
            assert_eq!(text(&bytes).as_deref(), Ok(CLEAN), "{bytes:?}");
        }
        assert_eq!(text(b"").as_deref(), Ok(""));
        assert_eq!(text(b"\xff\xfe").as_deref(), Ok(""));
        assert!(text(b"a\0b").is_err(), "incomplete UTF-16 character");
    }

    #[test]
    fn an_invalid_byte_is_reported_with_its_line() {
        let error = text(b"a\n# J\xfcrgen\n").unwrap_err();
        assert_eq!(error, NotUtf8 { line: 2, byte: 0xfc });
        assert!(error.to_string().contains("'ü' in Latin-1"), "{error}");
    }

    #[test]
    fn invisible_and_lookalike_characters_are_reported() {
        assert_eq!(misleading("name = \"shöp\""), None);
        assert!(misleading("name =\u{a0}\"shop\"").unwrap().contains("a no-break space (U+00A0)"));
        assert!(misleading("name = “shop”").unwrap().ends_with("use \""));
    }
}
