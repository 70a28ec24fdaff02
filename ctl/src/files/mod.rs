//! Reads user-written files, whatever their encoding and line endings.

pub(crate) mod dotenv;
pub(crate) mod reference;

use crate::error::Context as _;
use relupd_core::ensure;
use relupd_release::saved;
use relupd_release::saved::read_at_most;
use std::fs::File;
use std::io::{self, ErrorKind, Seek as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

/// The size limit for user-written input: specs, appups, tokens, keys and expressions.
pub(crate) const MAX_TEXT_MIB: u64 = 1;

pub(crate) fn read(path: &Path, mebibytes: u64) -> anyhow::Result<Vec<u8>> {
    File::open(path)
        .and_then(|file| read_at_most(file, mebibytes))
        .with_context(|| format!("cannot read {}", path.display()))
}

pub(crate) fn is_on_path(program: &str) -> bool {
    which::which(program).is_ok()
}

pub(crate) fn read_text(path: &Path) -> anyhow::Result<String> {
    saved::text(&read(path, MAX_TEXT_MIB)?).with_context(|| format!("cannot decode {}", path.display()))
}

/// Like [`read_text`], but returns `None` if the file does not exist.
pub(crate) fn read_optional_text(path: &Path) -> anyhow::Result<Option<String>> {
    match read_text(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if is_kind(&error, ErrorKind::NotFound) => Ok(None),
        Err(error) => Err(error),
    }
}

pub(crate) fn read_stdin() -> anyhow::Result<String> {
    let bytes = read_at_most(io::stdin(), MAX_TEXT_MIB).context("cannot read stdin")?;
    saved::text(&bytes).context("cannot decode stdin")
}

pub(crate) fn is_kind(error: &anyhow::Error, kind: ErrorKind) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == kind)
}

/// Formats a TOML error, pointing out any look-alike character at its position, such as a typographic quote.
pub(crate) fn explain_toml(error: &toml::de::Error, text: &str) -> anyhow::Error {
    let at = error.span().and_then(|span| text.get(span.start..)).and_then(|rest| rest.lines().next());
    let note = at.and_then(saved::misleading).map(|what| format!("{what}\n")).unwrap_or_default();
    anyhow::anyhow!("{error}{note}")
}

/// Creates a file that only its owner can read. It must not exist.
pub(crate) fn create_private(path: &Path) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

/// A file that only its owner can read, and that appears only once it is complete. Until then it has no name, so Ctrl-C
/// leaves nothing behind.
pub(crate) struct NewFile {
    path: PathBuf,
    content: File,
}

impl NewFile {
    /// Starts a new file. Fails if the file exists, or its directory is not writable.
    pub(crate) fn create(path: &Path) -> anyhow::Result<Self> {
        ensure!(path.symlink_metadata().is_err(), "{} already exists", path.display(); hint: "choose another name");
        let path = std::path::absolute(path)?;
        let content = tempfile::tempfile_in(path.with_file_name(""));
        Ok(Self { content: content.with_context(|| format!("cannot create {}", path.display()))?, path })
    }

    pub(crate) const fn content(&mut self) -> &mut File {
        &mut self.content
    }

    /// Stores the file durably under its name, and returns its size.
    pub(crate) fn finish(mut self) -> anyhow::Result<u64> {
        let directory = self.path.with_file_name("");
        let mut write = || {
            let mut named = tempfile::NamedTempFile::new_in(&directory)?;
            self.content.rewind()?;
            let size = io::copy(&mut self.content, named.as_file_mut())?;
            named.as_file().sync_all()?;
            named.persist_noclobber(&self.path)?;
            File::open(&directory)?.sync_all().map(|()| size)
        };
        write().with_context(|| format!("cannot write {}", self.path.display()))
    }
}

/// Replaces a file atomically and durably. Only its owner can read it.
pub(crate) fn replace(path: &Path, text: &str) -> io::Result<()> {
    let parent = path.parent().unwrap_or(Path::new("/"));
    let mut new = tempfile::NamedTempFile::new_in(parent)?;
    io::Write::write_all(&mut new, text.as_bytes())?;
    new.as_file().sync_all()?;
    new.persist(path)?;
    std::fs::File::open(parent)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read as _;

    #[test]
    fn input_is_read_up_to_the_limit_and_endless_input_is_refused() {
        assert_eq!(read_at_most(io::repeat(b'x').take(1 << 20), 1).unwrap().len(), 1 << 20);
        let refusal = format!("{:#}", read_text(Path::new("/dev/zero")).unwrap_err());
        assert_eq!(refusal, "cannot read /dev/zero: size exceeds the limit of 1 MiB");
    }
}
