//! This machine's copy of what a build host wrote. The host sends only the content that the previous copy lacks.

use crate::error::Context as _;
use crate::project::tool::WORK;
use data_encoding::HEXLOWER;
use flate2::read::GzDecoder;
use relupd_core::ensure;
use ring::digest::{SHA256, digest};
use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::{self, BufReader, Seek as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Component, Path, PathBuf};

/// The file in which the build host names the output.
const OUTPUT_NAME: &str = ".relupd-output";

/// As in build.sh. The digests tell one project's own files apart, and protect against nobody.
const DIGEST_BYTES: usize = 8;

pub(super) struct Received {
    directory: PathBuf,
    by_digest: BTreeMap<String, PathBuf>,
}

impl Received {
    /// Reads every file, because anything may have changed them since they arrived. Blocking.
    pub(super) fn scan(project: &Path) -> Self {
        let directory = project.join(WORK).join("received");
        let mut by_digest = BTreeMap::new();
        let mut pending = vec![directory.clone()];
        while let Some(next) = pending.pop() {
            for entry in fs::read_dir(next).into_iter().flatten().flatten() {
                let Ok(kind) = entry.file_type() else { continue };
                if kind.is_dir() {
                    pending.push(entry.path());
                } else if kind.is_file()
                    && let Ok(content) = fs::read(entry.path())
                {
                    by_digest.insert(short_digest(&content), entry.path());
                }
            }
        }
        Self { directory, by_digest }
    }

    /// One on each line.
    pub(super) fn digests(&self) -> String {
        self.by_digest.keys().map(|digest| format!("{digest}\n")).collect()
    }

    /// Replaces the copy by the output of build.sh. Returns the archive or directory that the build wrote. Blocking.
    pub(super) fn update(self, output: &File) -> anyhow::Result<PathBuf> {
        let new = self.directory.with_extension("new");
        let _or_absent = fs::remove_dir_all(&new);
        let unchanged = io::read_to_string(open(output)?.entries()?.next().context("it is empty")??)?;
        // These come first, so that no link in the archive can lead them out of the directory.
        for line in unchanged.lines() {
            self.reuse(line, &new).with_context(|| format!("cannot reuse {line:?}"))?;
        }
        open(output)?.unpack(&new)?;
        let _or_absent = fs::remove_dir_all(&self.directory);
        fs::rename(&new, &self.directory)?;
        Ok(self.directory.join(relative(&fs::read_to_string(self.directory.join(OUTPUT_NAME))?)?))
    }

    fn reuse(&self, line: &str, new: &Path) -> anyhow::Result<()> {
        let fields = <[&str; 3]>::try_from(Vec::from_iter(line.split(' ')));
        let [mode, digest, name] = fields.ok().context("expected a mode, a digest and a name")?;
        let content = fs::read(self.by_digest.get(digest).context("its content is unknown")?)?;
        ensure!(short_digest(&content) == digest, "it changed during the build"; hint: "deploy again");
        let path = new.join(relative(name)?);
        fs::create_dir_all(path.parent().unwrap_or(new))?;
        fs::write(&path, content)?;
        Ok(fs::set_permissions(&path, Permissions::from_mode(u32::from_str_radix(mode, 8)? & 0o777))?)
    }
}

fn open(mut output: &File) -> io::Result<tar::Archive<GzDecoder<BufReader<&File>>>> {
    output.rewind()?;
    Ok(tar::Archive::new(GzDecoder::new(BufReader::new(output))))
}

fn relative(name: &str) -> anyhow::Result<PathBuf> {
    let parts = Path::new(name).components().filter(|part| *part != Component::CurDir);
    ensure!(
        parts.clone().all(|part| matches!(part, Component::Normal(_))),
        "{name:?} is outside the project"
    );
    Ok(parts.collect())
}

fn short_digest(content: &[u8]) -> String {
    HEXLOWER.encode(&digest(&SHA256, content).as_ref()[..DIGEST_BYTES])
}
