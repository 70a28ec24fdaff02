//! What all steps of one run share.

use crate::level::Level;
use crate::sources::{self, Digests};
use anyhow::{Context as _, bail};
use clap::Args;
use std::fs::{self, File, TryLockError};
use std::hash::{BuildHasher as _, RandomState};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The simulator's first seed is this seed with five zeros appended.
const HIGHEST_SEED: u64 = 999_999_999;

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct Options {
    /// Pick the samples of an earlier run [default: a new seed for new sources]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=HIGHEST_SEED))]
    pub(crate) seed: Option<u64>,
    /// Upgrade from this release, or compare with it [default: the previous one; at the level `all`, each one]
    #[arg(long, value_name = "VERSION")]
    pub(crate) released: Option<String>,
    /// Run the tests whose names contain this, whether they are quick or slow; may be repeated
    #[arg(long = "test", value_name = "NAME")]
    pub(crate) tests: Vec<String>,
    /// Fail if anything is skipped
    #[arg(long)]
    pub(crate) no_skips: bool,
}

#[derive(Debug)]
pub(crate) struct Run {
    /// The top of the repository.
    pub(crate) root: PathBuf,
    pub(crate) level: Level,
    pub(crate) options: Options,
    pub(crate) commit: String,
    /// From the start of the run.
    pub(crate) digests: Digests,
    pub(crate) seed: u64,
    pub(crate) interrupted: Arc<AtomicBool>,
    _lock: File,
}

impl Run {
    pub(crate) fn begin(
        root: PathBuf,
        level: Level,
        options: Options,
        interrupted: Arc<AtomicBool>,
    ) -> anyhow::Result<Self> {
        let directory = root.join(level.directory());
        fs::create_dir_all(&directory).with_context(|| format!("cannot create {}", directory.display()))?;
        let _lock = lock(&root.join("target/xtask.lock"))?;
        let mut commit = String::new();
        let mut digests = Digests::default();
        // `make test` also works on sources that are no git checkout.
        if level != Level::Test {
            commit = sources::commit(&root)?;
            digests = Digests::read(&root)?;
        }
        let seed = choose_seed(&directory.join(format!("seed-of-{}", digests.sources)), options.seed)?;
        Ok(Self { root, level, options, commit, digests, seed, interrupted, _lock })
    }

    pub(crate) fn is_interrupted(&self) -> bool {
        self.interrupted.load(Ordering::Relaxed)
    }
}

/// Two runs would replace each other's programs, and starve each other's hosts.
fn lock(path: &Path) -> anyhow::Result<File> {
    let file = File::create(path).with_context(|| format!("cannot create {}", path.display()))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => {
            bail!("another check is running in this checkout; wait for it, or stop it")
        }
        Err(TryLockError::Error(error)) => {
            Err(error).with_context(|| format!("cannot lock {}", path.display()))
        }
    }
}

/// The same sources keep their seed, so that a run resumes with the same samples.
fn choose_seed(file: &Path, given: Option<u64>) -> anyhow::Result<u64> {
    // Without a readable file, no earlier run has drawn a seed.
    let earlier = fs::read_to_string(file).ok().and_then(|text| text.parse().ok());
    let drawn = RandomState::new().hash_one(file) % HIGHEST_SEED + 1;
    let seed = given.or(earlier).unwrap_or(drawn);
    if earlier.is_none() {
        fs::write(file, seed.to_string()).with_context(|| format!("cannot write {}", file.display()))?;
    }
    Ok(seed)
}
