//! Bounds on waits that hold on any processor.
//!
//! A wait consists of timers, which take as long everywhere, and of work. The work is bounded by a multiple of the boot
//! of a bare Erlang VM, measured in the same run. That boot runs no code of relupd, so a slower relupd cannot raise its
//! own bound.

use crate::report::Figure;
use anyhow::{Context as _, ensure};
use relupd_sys::clock::monotonic;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

const SAMPLES: usize = 3;

/// How long a VM takes to boot on this machine, under its current load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BootTime(pub(crate) Duration);

impl BootTime {
    /// The slowest of a few boots, because a bound applies to the slowest of a scene's waits.
    pub(crate) async fn measure() -> anyhow::Result<Self> {
        let mut slowest = Duration::ZERO;
        for _ in 0..SAMPLES {
            let began = monotonic();
            // Like a release, this loads every module at the start.
            let mut erl = Command::new("erl");
            erl.args(["-mode", "embedded", "-noshell", "-eval", "halt()."]).stdin(Stdio::null());
            let status = erl.kill_on_drop(true).status().await.context("cannot run erl to time its boot")?;
            ensure!(status.success(), "cannot time the boot of a VM: erl ended with {status}");
            slowest = slowest.max(monotonic().since(began));
        }
        Ok(Self(slowest))
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct WaitLimit {
    timers: Duration,
    boots: u32,
}

impl WaitLimit {
    pub(crate) const fn new(timers: Duration, boots: u32) -> Self {
        Self { timers, boots }
    }

    /// Call this right after the wait, so that the boots meet the same load.
    pub(crate) async fn judge(self, name: &str, waited: Duration) -> anyhow::Result<Figure> {
        Ok(self.judge_with(BootTime::measure().await?, name, waited))
    }

    pub(crate) fn judge_with(self, BootTime(boot): BootTime, name: &str, waited: Duration) -> Figure {
        let formula =
            format!("{:.1} s + {} x {:.2} s", self.timers.as_secs_f64(), self.boots, boot.as_secs_f64());
        Figure::wait(name, waited, self.timers + boot * self.boots, formula)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::RunReport;

    #[test]
    fn a_slow_processor_extends_the_work_but_not_the_timers() {
        let passes = |boot_s, waited_s| {
            let limit = WaitLimit::new(Duration::from_secs(10), 4);
            let boot = BootTime(Duration::from_secs(boot_s));
            let mut report = RunReport::default();
            report.push(limit.judge_with(boot, "wait_s", Duration::from_secs(waited_s)));
            report.passes(true)
        };
        assert!(passes(1, 14) && !passes(1, 15));
        assert!(passes(3, 22) && !passes(3, 23));
    }
}
