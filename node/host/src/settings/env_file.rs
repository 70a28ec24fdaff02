//! Parses `APP.env` like systemd's `EnvironmentFile=` (systemd.exec(5)), but also accepts `export`, a byte-order
//! mark and UTF-16. Problems give the line number and never quote the line, because it may be part of a key.

use super::start::Environment;
use relupd_core::spec::check_variable_size;
use relupd_release::saved;
use std::collections::BTreeMap;
use std::iter::Peekable;

/// The size limit of a file of variables. It is far more than the environment of a process can hold.
pub(super) const MAX_BYTES: u64 = 4 << 20;

const BLANKS: [u8; 2] = *b" \t";
const LINE_ENDS: [u8; 2] = *b"\n\r";

/// A parsed file of variables. It has no `Debug`, because the values may be secrets.
#[derive(Clone, Default)]
pub(crate) struct EnvFile {
    pub entries: BTreeMap<String, Entry>,
    /// Each problem, with its line number.
    pub problems: Vec<(usize, String)>,
}

#[derive(Clone)]
pub(crate) struct Entry {
    pub value: String,
    /// systemd itself ignores this line.
    pub(crate) is_extension: bool,
}

impl EnvFile {
    pub(crate) fn parse(bytes: &[u8]) -> Self {
        let Some(unmarked) = saved::unmarked_utf8(bytes) else { return Self::parse_utf16(bytes) };
        let mut file = Self::default();
        let has_mark = unmarked.len() < bytes.len();
        let mut reader = Reader { bytes: unmarked.iter().copied().peekable(), line: 1, problem: None };
        loop {
            reader.take_while(|byte| BLANKS.contains(&byte) || LINE_ENDS.contains(&byte));
            let line = reader.line;
            match reader.bytes.peek() {
                None => return file,
                Some(b'#' | b';') => drop(reader.take_while(|byte| !LINE_ENDS.contains(&byte))),
                Some(_) => match reader.assignment() {
                    Ok((name, value, is_exported)) => {
                        let is_extension = is_exported || (line == 1 && has_mark);
                        file.entries.insert(name, Entry { value, is_extension });
                        file.problems.extend(reader.problem.map(|what| (line, what.to_owned())));
                    }
                    Err(what) => file.problems.push((line, what)),
                },
            }
            reader.problem = None;
        }
    }

    fn parse_utf16(bytes: &[u8]) -> Self {
        let mut file = match saved::text(bytes) {
            Ok(text) => Self::parse(text.as_bytes()),
            Err(problem) => {
                Self { problems: vec![(1, format!("ignored because {problem}"))], ..Self::default() }
            }
        };
        file.entries.values_mut().for_each(|entry| entry.is_extension = true);
        file
    }

    pub(crate) fn variables(&self) -> Environment {
        self.entries.iter().map(|(name, entry)| (name.clone(), entry.value.clone())).collect()
    }
}

fn is_name(name: &str) -> bool {
    !name.is_empty()
        && !name.starts_with(|c: char| c.is_ascii_digit())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// Whether the name may leave the host. An unquoted key's last base64 line parses as a name with the padding as value.
pub(super) fn is_safe_to_show(name: &str, value: &str) -> bool {
    let is_padding = value.trim_matches(['=', '"', '\'']).is_empty();
    is_name(name) && !(is_padding && name.contains(|c: char| c.is_ascii_lowercase()))
}

struct Reader<I: Iterator<Item = u8>> {
    bytes: Peekable<I>,
    line: usize,
    /// A problem with the current value, which systemd accepts anyway.
    problem: Option<&'static str>,
}

impl<I: Iterator<Item = u8>> Reader<I> {
    fn next_if(&mut self, is_wanted: impl Fn(u8) -> bool) -> Option<u8> {
        let byte = self.bytes.next_if(|byte| is_wanted(*byte))?;
        self.line += usize::from(byte == b'\n');
        Some(byte)
    }

    fn next(&mut self) -> Option<u8> {
        self.next_if(|_| true)
    }

    fn take_while(&mut self, is_wanted: impl Fn(u8) -> bool) -> Vec<u8> {
        std::iter::from_fn(|| self.next_if(&is_wanted)).collect()
    }

    /// Returns the name, the value, and whether the line starts with `export`.
    fn assignment(&mut self) -> Result<(String, String, bool), String> {
        let key = self.take_while(|byte| byte != b'=' && !LINE_ENDS.contains(&byte));
        self.next_if(|byte| byte == b'=')
            .ok_or("ignored because it has no `=`; put multi-line values in quotes")?;
        let value = String::from_utf8(self.value()).map_err(|_| "ignored because it is not UTF-8")?;
        let key = String::from_utf8_lossy(key.trim_ascii_end()).into_owned();
        let exported = key.strip_prefix("export").filter(|rest| rest.starts_with([' ', '\t']));
        let name = exported.map_or(key.as_str(), str::trim_start);
        if !is_name(name) {
            return Err("ignored because the variable name is invalid".to_owned());
        }
        if value.contains('\0') {
            return Err("ignored because it contains a NUL byte".to_owned());
        }
        check_variable_size(name, &value).map_err(|error| error.to_string())?;
        Ok((name.to_owned(), value, exported.is_some()))
    }

    /// Reads a value: any number of quoted parts, then the unquoted rest of the line.
    fn value(&mut self) -> Vec<u8> {
        let (mut value, mut was_quoted) = (Vec::new(), false);
        loop {
            let has_gap = !self.take_while(|byte| BLANKS.contains(&byte)).is_empty();
            if was_quoted && has_gap && self.bytes.peek().is_some_and(|byte| !LINE_ENDS.contains(byte)) {
                self.problem = Some(
                    "text after the closing quote becomes part of the value; put comments on their own line",
                );
            }
            let Some(quote) = self.next_if(|byte| byte == b'"' || byte == b'\'') else { break };
            if self.quoted(quote, &mut value).is_none() {
                self.problem = Some("the quote is never closed, so the value runs to the end of the file");
            }
            was_quoted = true;
        }
        let mut kept = value.len();
        while let Some(byte) = self.next_if(|byte| !LINE_ENDS.contains(&byte)) {
            match byte {
                b'\\' => value.extend(self.next().filter(|next| !LINE_ENDS.contains(next))),
                byte => value.push(byte),
            }
            if !BLANKS.contains(&byte) {
                kept = value.len();
            }
        }
        value.truncate(kept);
        value
    }

    fn quoted(&mut self, quote: u8, value: &mut Vec<u8>) -> Option<()> {
        loop {
            match self.next()? {
                byte if byte == quote => return Some(()),
                b'\\' if quote == b'"' => match self.next()? {
                    b'\n' => {}
                    escaped @ (b'"' | b'\\' | b'`' | b'$') => value.push(escaped),
                    other => value.extend([b'\\', other]),
                },
                byte => value.push(byte),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_as_systemd_reads_them() {
        for (text, value) in [
            ("# note\n\n; note\n  A = two words \t\r\n", "two words"),
            ("A=", ""),
            ("A='it''s \\n'", "its \\n"),
            ("A=it's \"so\" # too", "it's \"so\" # too"),
            (r#"A="say \"hi\" \$5 \\ \n""#, r#"say "hi" $5 \ \n"#),
            ("A=one \\\ntwo\\ ", "one two "),
            ("A=\"one\\\ntwo\"", "onetwo"),
            (
                "A=\"-----BEGIN-----\n#x\nbGFzdA==\n-----END-----\n\"\n",
                "-----BEGIN-----\n#x\nbGFzdA==\n-----END-----\n",
            ),
            ("\u{feff}A=ü", "ü"),
            ("A=1\nexport \tA=2", "2"),
        ] {
            let file = EnvFile::parse(text.as_bytes());
            assert_eq!(
                (file.variables(), file.problems),
                ([("A".to_owned(), value.to_owned())].into(), vec![]),
                "{text}"
            );
        }
    }

    #[test]
    fn a_file_in_utf16_is_read_unless_it_is_cut_off() {
        assert_eq!(EnvFile::parse(b"\xff\xfeA\0=\0b\0").variables()["A"], "b");
        let file = EnvFile::parse(b"\xff\xfeA\0=\0b");
        assert!(file.entries.is_empty());
        assert!(matches!(&file.problems[..], [(1, what)] if what.contains("UTF-16")));
    }

    #[test]
    fn problems_give_the_line_number_but_not_the_content() {
        let file = EnvFile::parse(
            b"A='1\n2'\nhunter2\nB=\"a b\" # hunter2\nC=gr\xfc\nhunter-2=x\nD='hunter2\nE=1\n",
        );
        assert_eq!(Vec::from_iter(file.problems.iter().map(|(line, _)| *line)), [3, 4, 5, 6, 7]);
        assert!(file.problems.iter().all(|(_, what)| !what.contains("hunter")));
        assert_eq!(Vec::from_iter(file.entries.keys()), ["A", "B", "D"]);
    }
}
