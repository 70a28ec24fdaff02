//! A row of the table.

use crate::job::Job;
use crate::level::Level;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Step {
    pub(crate) name: &'static str,
    /// The levels that run it. Without any, it runs only if it is named, or if another step needs it.
    pub(crate) levels: &'static [Level],
    /// The builds that must pass first. They are above it in the table.
    pub(crate) needs: &'static [&'static str],
    pub(crate) root: Root,
    pub(crate) load: Load,
    pub(crate) command: fn(&mut Job<'_>) -> anyhow::Result<()>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Root {
    No,
    /// It installs packages. Unless root runs it, it runs alone, so that the prompt for a password is seen.
    Sudo,
    Required,
}

/// What a step needs of the processors, which decides what may run beside it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    /// It needs an idle machine.
    Alone,
    /// It keeps the processors busy.
    Busy,
    /// It mostly waits, but a busy step would starve its hosts.
    Waiting,
    /// It is short, and uses one processor.
    Short,
    /// It gets only the processor time that other steps leave.
    Background,
}

impl Step {
    /// Its result for the level `ci` also counts for a release.
    pub(crate) fn is_part_of_ci(&self) -> bool {
        self.levels.contains(&Level::Ci)
    }
}
