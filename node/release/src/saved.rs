//! Decodes text files as editors save them: with a byte-order mark, in UTF-16, or with Windows line endings. Errors
//! report the line of an undecodable byte, and identify invisible or lookalike characters.

use encoding_rs::{Encoding, UTF_8};
use std::borrow::Cow;
use std::io::{self, ErrorKind, Read};

/// Why a file is neither UTF-8 text, nor UTF-16 text with a byte-order mark. Lines count from 1.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, miette::Diagnostic)]
#[diagnostic(help("save the file as UTF-8"))]
pub enum NotUtf8 {
    #[error("line {line}: byte 0x{byte:02x} ({:?} in Latin-1) is not valid UTF-8", char::from(*.byte))]
    Byte { line: usize, byte: u8 },
    #[error("the file contains a NUL byte, so it is binary, or UTF-16 without a byte-order mark")]
    Nul,
    #[error("the file starts as UTF-16, but is cut off or damaged")]
    DamagedUtf16,
}

/// Decodes a file as UTF-8, or as its byte-order mark says, and converts its line endings to `\n`.
pub fn text(bytes: &[u8]) -> Result<String, NotUtf8> {
    match decode(bytes) {
        (text, None) => Ok(unix_lines(text.into_owned())),
        (_, Some(problem)) => Err(problem),
    }
}

/// Like [`text`], but replaces what it cannot decode with U+FFFD.
#[must_use]
pub fn lossy_text(bytes: &[u8]) -> String {
    unix_lines(decode(bytes).0.into_owned())
}

/// Returns the text with its own line endings and without a byte-order mark, and why it is unusable, if it is.
#[must_use]
pub fn decode(bytes: &[u8]) -> (Cow<'_, str>, Option<NotUtf8>) {
    let (text, encoding, is_malformed) = UTF_8.decode(bytes);
    let problem = if text.contains('\0') {
        Some(NotUtf8::Nul)
    } else if !is_malformed {
        None
    } else if encoding == UTF_8 {
        let at = Encoding::utf8_valid_up_to(bytes);
        let line = bytes[..at].iter().filter(|byte| **byte == b'\n').count() + 1;
        Some(NotUtf8::Byte { line, byte: bytes[at] })
    } else {
        Some(NotUtf8::DamagedUtf16)
    };
    (text, problem)
}

/// Removes UTF-8's byte-order mark, for a parser that reads bytes. Returns `None` if the file is marked as UTF-16.
#[must_use]
pub fn unmarked_utf8(bytes: &[u8]) -> Option<&[u8]> {
    let (encoding, mark_length) = Encoding::for_bom(bytes).unwrap_or((UTF_8, 0));
    (encoding == UTF_8).then(|| &bytes[mark_length..])
}

/// Converts Windows line endings to Unix ones.
#[must_use]
pub fn unix_lines(text: String) -> String {
    if text.contains("\r\n") { text.replace("\r\n", "\n") } else { text }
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
        ] {
            assert_eq!(text(&bytes).as_deref(), Ok(CLEAN), "{bytes:?}");
        }
        assert_eq!(text(b"").as_deref(), Ok(""));
        assert_eq!(text(b"\xff\xfe").as_deref(), Ok(""));
    }

    #[test]
    fn utf16_without_a_mark_or_cut_off_is_reported() {
        assert_eq!(text(&utf16(u16::to_le_bytes, "")), Err(NotUtf8::Nul));
        assert_eq!(text(&utf16(u16::to_be_bytes, "")), Err(NotUtf8::Nul));
        assert_eq!(text(b"\xff\xfea\0b"), Err(NotUtf8::DamagedUtf16));
    }

    #[test]
    fn an_invalid_byte_is_reported_with_its_line() {
        let error = text(b"a\n# J\xfcrgen\n").unwrap_err();
        assert_eq!(error, NotUtf8::Byte { line: 2, byte: 0xfc });
        assert_eq!(text(b"\xef\xbb\xbfa\n# J\xfcrgen\n").unwrap_err(), error);
        assert!(error.to_string().contains("'ü' in Latin-1"), "{error}");
    }

    #[test]
    fn lossy_text_keeps_everything_but_the_invalid_bytes() {
        assert_eq!(lossy_text(b"\xef\xbb\xbfa\r\n# J\xfcrgen"), "a\n# J\u{fffd}rgen");
    }

    #[test]
    fn invisible_and_lookalike_characters_are_reported() {
        assert_eq!(misleading("name = \"shöp\""), None);
        assert!(misleading("name =\u{a0}\"shop\"").unwrap().contains("a no-break space (U+00A0)"));
        assert!(misleading("name = “shop”").unwrap().ends_with("use \""));
    }
}
