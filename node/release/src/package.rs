//! relupd's own Debian package. relupctl distributes it and the host installs it. Both read its control file and the
//! statement that an operator signs for it. Signing a statement, rather than just the file, lets the signature
//! expire, so an old package with a known vulnerability cannot be reinstalled years later.

use crate::ids::Digest;
use flate2::read::GzDecoder;
use std::collections::BTreeMap;
use std::io::{self, Read};

/// The only package that the installer accepts.
pub const NAME: &str = "relupd";

const MAGIC: &[u8; 8] = b"!<arch>\n";
const HEADER: usize = 60;

/// The size limit for the control archive, in bytes. relupd's own contains only a few scripts.
const MAX_CONTROL: u64 = 4 << 20;

/// The package declares the format that its daemon reads as `Provides: relupd-format (= N)`.
const FORMAT: &str = "relupd-format (= ";

/// The relevant fields of a package's control file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PackageInfo {
    pub name: String,
    /// Includes the Debian revision.
    pub version: String,
    /// The Debian name, e.g. `amd64`.
    pub architecture: String,
    /// The newest log and snapshot format that its daemon reads.
    pub format: u16,
}

/// The file is not a relupd package.
#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum PackageError {
    #[error("cannot read the package")]
    Read(#[from] io::Error),
    #[error("not a Debian package: {0}")]
    NotAPackage(&'static str),
    #[error("not a Debian package: it is truncated")]
    #[diagnostic(help("download it again"))]
    Truncated,
    /// Compressed differently from relupd's own packages.
    #[error("the package's control archive is {0:?}, not control.tar.gz")]
    #[diagnostic(help("build the package with deploy/debian/build.sh"))]
    Packing(String),
    #[error("the package's control file has no valid {0} field")]
    Field(&'static str),
}

/// Reads the control file of a package. Continues to the end of the package to detect an incomplete download.
pub fn read(mut file: impl Read) -> Result<PackageInfo, PackageError> {
    let mut magic = [0; MAGIC.len()];
    file.read_exact(&mut magic).map_err(on_eof)?;
    if &magic != MAGIC {
        return Err(PackageError::NotAPackage("it is not an ar archive"));
    }
    let (mut found, mut has_data) = (None, false);
    while let Some((name, size)) = member(&mut file)? {
        let mut content = file.by_ref().take(size);
        if name.starts_with("control.tar") {
            if size > MAX_CONTROL {
                return Err(PackageError::NotAPackage("its control archive is too large"));
            }
            found = Some(facts(&name, &mut content)?);
        }
        has_data |= name.starts_with("data.tar");
        io::copy(&mut content, &mut io::sink())?;
        if content.limit() > 0 {
            return Err(PackageError::Truncated);
        }
        // Members start at even offsets.
        io::copy(&mut file.by_ref().take(size % 2), &mut io::sink())?;
    }
    match found {
        Some(found) if has_data => Ok(found),
        Some(_) => Err(PackageError::Truncated),
        None => Err(PackageError::NotAPackage("it has no control archive")),
    }
}

/// The next member's name and size; `None` at the end.
fn member(file: &mut impl Read) -> Result<Option<(String, u64)>, PackageError> {
    let mut header = Vec::new();
    file.by_ref().take(HEADER as u64).read_to_end(&mut header)?;
    if header.is_empty() {
        return Ok(None);
    }
    let text =
        std::str::from_utf8(&header).map_err(|_| PackageError::NotAPackage("an ar header is corrupt"))?;
    if header.len() < HEADER {
        return Err(PackageError::Truncated);
    }
    let (Some(name), Some(size)) = (text.get(..16), text.get(48..58)) else {
        return Err(PackageError::Truncated);
    };
    let size = size.trim_end().parse().map_err(|_| PackageError::NotAPackage("an ar header is corrupt"))?;
    Ok(Some((name.trim_end().trim_end_matches('/').to_owned(), size)))
}

fn on_eof(error: io::Error) -> PackageError {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => PackageError::Truncated,
        _ => PackageError::Read(error),
    }
}

fn facts(name: &str, archive: impl Read) -> Result<PackageInfo, PackageError> {
    let control = match name {
        "control.tar" => control_file(archive)?,
        // Limits the unpacked size. A larger archive is truncated, which then shows up as missing content.
        "control.tar.gz" => control_file(GzDecoder::new(archive).take(MAX_CONTROL))?,
        other => return Err(PackageError::Packing(other.to_owned())),
    };
    let fields = fields(&control);
    let field = |name: &'static str| fields.get(name).copied().ok_or(PackageError::Field(name));
    let provides = field("Provides")?;
    let format = provides.split(',').find_map(|word| word.trim().strip_prefix(FORMAT)?.strip_suffix(')'));
    Ok(PackageInfo {
        name: field("Package")?.to_owned(),
        version: field("Version")?.to_owned(),
        architecture: field("Architecture")?.to_owned(),
        format: format
            .and_then(|number| number.parse().ok())
            .ok_or(PackageError::Field("Provides: relupd-format"))?,
    })
}

fn control_file(archive: impl Read) -> Result<String, PackageError> {
    for entry in tar::Archive::new(archive).entries()? {
        let mut entry = entry?;
        if entry.path()?.file_name().is_some_and(|name| name == "control") {
            let mut text = String::new();
            entry.read_to_string(&mut text)?;
            if (text.len() as u64) < entry.size() {
                return Err(PackageError::NotAPackage("its control file is truncated"));
            }
            return Ok(text);
        }
    }
    Err(PackageError::NotAPackage("it has no control file"))
}

/// Reads single-line fields. Continuation lines, as in a description, are skipped.
fn fields(control: &str) -> BTreeMap<&str, &str> {
    let lines = control.lines().filter(|line| !line.starts_with([' ', '\t']));
    lines.filter_map(|line| line.split_once(':')).map(|(name, value)| (name, value.trim())).collect()
}

/// Distinguishes a statement from anything else signed with the same key, especially TLS messages.
const HEADING: &str = "relupd package statement 1";

/// The claims that an operator signs for one package file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Statement {
    pub version: String,
    pub architecture: String,
    /// The digest of the whole file.
    pub digest: Digest,
    /// In bytes.
    pub size: u64,
    /// Seconds since 1970.
    pub signed_at: i64,
    /// Seconds since 1970. The statement is invalid from then on.
    pub expires_at: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, miette::Diagnostic)]
#[error("invalid relupd package statement ({0})")]
pub struct StatementError(&'static str);

impl Statement {
    /// The text that is signed.
    #[must_use]
    pub fn to_text(&self) -> String {
        let Self { version, architecture, digest, size, signed_at, expires_at } = self;
        format!(
            "{HEADING}\nversion {version}\narchitecture {architecture}\nblake3 {digest}\nsize {size}\nsigned {signed_at}\nexpires {expires_at}\n"
        )
    }

    /// Accepts only the exact text that [`Self::to_text`] writes, so each statement has a single encoding.
    pub fn parse(text: &str) -> Result<Self, StatementError> {
        let mut lines = text.lines();
        if lines.next() != Some(HEADING) {
            return Err(StatementError("wrong heading"));
        }
        let mut field = |name: &'static str| {
            let line = lines.next().ok_or(StatementError(name))?;
            line.strip_prefix(name).and_then(|rest| rest.strip_prefix(' ')).ok_or(StatementError(name))
        };
        let statement = Self {
            version: field("version")?.to_owned(),
            architecture: field("architecture")?.to_owned(),
            digest: field("blake3")?.parse().map_err(|_| StatementError("blake3"))?,
            size: field("size")?.parse().map_err(|_| StatementError("size"))?,
            signed_at: field("signed")?.parse().map_err(|_| StatementError("signed"))?,
            expires_at: field("expires")?.parse().map_err(|_| StatementError("expires"))?,
        };
        if statement.to_text() == text { Ok(statement) } else { Err(StatementError("unexpected text")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::Compression;
    use flate2::write::GzEncoder;
    use std::io::Write as _;

    const CONTROL: &str = "Package: relupd\nVersion: 0.2.0-1\nArchitecture: amd64\nProvides: x, relupd-format (= 2)\nDescription: rolls\n Version: 9\n";

    fn package(control: &str, member: &str) -> Vec<u8> {
        let mut tar = tar::Builder::new(Vec::new());
        let mut header = tar::Header::new_ustar();
        header.set_size(control.len() as u64);
        header.set_mode(0o644);
        header.set_cksum();
        tar.append_data(&mut header, "./control", control.as_bytes()).unwrap();
        let tar = tar.into_inner().unwrap();
        let content = if member.ends_with(".gz") {
            let mut gz = GzEncoder::new(Vec::new(), Compression::fast());
            gz.write_all(&tar).unwrap();
            gz.finish().unwrap()
        } else {
            tar
        };
        let mut file = MAGIC.to_vec();
        let members = [
            ("debian-binary", b"2.0\n".as_slice()),
            (member, &content),
            ("data.tar.xz", b"files".as_slice()),
        ];
        for (name, content) in members {
            let head = format!("{name:<16}{:<12}{:<6}{:<6}{:<8}{:<10}`\n", 0, 0, 0, 100_644, content.len());
            assert_eq!(head.len(), HEADER);
            file.extend_from_slice(head.as_bytes());
            file.extend_from_slice(content);
            if content.len() % 2 == 1 {
                file.push(b'\n');
            }
        }
        file
    }

    #[test]
    fn reads_the_control_fields() {
        for member in ["control.tar", "control.tar.gz"] {
            let facts = read(package(CONTROL, member).as_slice()).unwrap();
            let expected = PackageInfo {
                name: "relupd".to_owned(),
                version: "0.2.0-1".to_owned(),
                architecture: "amd64".to_owned(),
                format: 2,
            };
            assert_eq!(facts, expected);
        }
    }

    #[test]
    fn an_invalid_package_is_rejected_with_a_reason() {
        for (bytes, reason) in [
            (b"!<ar".to_vec(), "truncated"),
            (b"\x7fELF............".to_vec(), "not an ar archive"),
            (MAGIC.to_vec(), "no control archive"),
            (package(CONTROL, "control.tar.xz"), "control.tar.xz"),
            (package("Package: relupd\nVersion: 1\n", "control.tar"), "Provides"),
            (
                package("Package: a\nVersion: 1\nArchitecture: b\nProvides: relupd-format\n", "control.tar"),
                "relupd-format",
            ),
        ] {
            let error = read(bytes.as_slice()).expect_err(reason);
            assert!(error.to_string().contains(reason), "{error}");
        }
    }

    #[test]
    fn a_package_truncated_at_any_length_is_rejected() {
        let mut whole = package(CONTROL, "control.tar");
        // The last member has an odd length, and nothing reads its padding byte.
        whole.pop();
        assert!(read(whole.as_slice()).is_ok());
        for end in 0..whole.len() {
            assert!(read(&whole[..end]).is_err(), "{end} bytes were accepted as a package");
        }
    }

    fn statement() -> Statement {
        Statement {
            version: "0.2.0-1".to_owned(),
            architecture: "amd64".to_owned(),
            digest: Digest::of(b"package"),
            size: 7,
            signed_at: 1_790_000_000,
            expires_at: 1_790_086_400,
        }
    }

    #[test]
    fn a_statement_round_trips() {
        let statement = statement();
        assert_eq!(Statement::parse(&statement.to_text()), Ok(statement));
    }

    #[test]
    fn a_non_canonical_statement_is_rejected() {
        let text = statement().to_text();
        for other in [
            String::new(),
            text.replace("statement 1", "statement 2"),
            text.replace("size 7", "size 07"),
            text.replace("version ", "version\t"),
            format!("{text}size 8\n"),
            text.trim_end().to_owned(),
            text.replace('\n', "\r\n"),
        ] {
            assert!(Statement::parse(&other).is_err(), "{other:?}");
        }
    }
}
