//! How much a run checks.

use clap::ValueEnum;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Level {
    /// After an edit: the format, Clippy, and the quick tests of the changed crates
    Check,
    /// The quick tests of all crates
    Test,
    /// What every change must pass: all lints and tests, and a few slow tests
    Ci,
    /// What a release must pass: the level `ci`, the package, and a sample of each long suite
    Release,
    /// The long suites, whole
    All,
    /// The times that depend on the processor, compared with the previous release
    Bench,
}

impl Level {
    /// The directory of its logs and results.
    pub(crate) const fn directory(self) -> &'static str {
        match self {
            Self::Check => "target/check",
            Self::Test => "target/test",
            Self::Ci => "target/ci",
            Self::Release => "target/release-check",
            Self::All => "target/test-all",
            Self::Bench => "target/benchmarks",
        }
    }

    /// The command that runs one of its steps, once the step's name is appended.
    pub(crate) const fn command_for_step(self) -> &'static str {
        match self {
            Self::Check => "make check STEPS=",
            Self::Test => "make test STEPS=",
            Self::Ci => "make test LEVEL=ci STEPS=",
            Self::Release => "make release-check STEPS=",
            Self::All => "make test-all SUITES=",
            Self::Bench => "make bench STEPS=",
        }
    }

    /// These take hours, so they skip the steps that have passed, and print only a line for each step.
    pub(crate) const fn is_long(self) -> bool {
        matches!(self, Self::Release | Self::All | Self::Bench)
    }
}
