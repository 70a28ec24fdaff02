//! The crash matrix: one node with the real daemon, driver and VM goes to another version or other settings, and
//! something breaks at a point on the way. Afterwards the node must be entirely on the revision that the cluster
//! decided, without an operator. Witnesses are the files below the release root, the app and the kernel.

mod cell;
mod disk;
mod evidence;
mod figures;
mod node;
mod points;

pub use cell::{
    CellOutcome, CellRevision, CellSettings, CellTransition, CellVerdict, CrashCell, CrashFault,
    ReleaseLayout,
};
pub(crate) use disk::cannot_mount;
pub use disk::unmount;
pub use points::FailPoints;

use crate::artifacts::Binaries;
use crate::limit::BootTime;
use crate::report::{RunReport, Show};
use crate::sampling::spread;
use anyhow::Context as _;
use node::TestNode;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// At most this many passages of a point are broken.
const FEW: usize = 4;

#[derive(Clone, Debug)]
pub struct Selection {
    /// Only cells whose description contains this.
    pub matching: Option<String>,
    /// At most this many, spread evenly.
    pub limit: Option<usize>,
    /// Hanging VMs in addition to the others. Each takes as long as the timeouts.
    pub hangs: usize,
    /// Decides which cells are picked if there are more than these limits allow.
    pub seed: u32,
}

#[derive(Debug)]
pub struct Matrix {
    node: TestNode,
    is_partial: bool,
    layout: ReleaseLayout,
    directory: PathBuf,
    show: Show,
    outcomes: Vec<CellOutcome>,
    /// The slowest so far.
    boot: BootTime,
}

impl Matrix {
    /// Prepares the node below a new directory.
    pub async fn prepare(
        directory: &Path,
        binaries: Binaries,
        layout: ReleaseLayout,
        show: Show,
    ) -> anyhow::Result<Self> {
        let snapshots: Vec<_> = cell::TRANSITIONS.iter().map(|transition| transition.from).collect();
        let node = TestNode::prepare(&directory.join("node"), binaries, layout, &snapshots).await?;
        Ok(Self {
            node,
            is_partial: false,
            layout,
            directory: directory.to_owned(),
            show,
            outcomes: Vec::new(),
            boot: BootTime::default(),
        })
    }

    /// Whether this machine allows the fault.
    const fn can_inject(&self, fault: CrashFault) -> bool {
        !fault.needs_mount() || self.node.is_mounted()
    }

    pub async fn play(&mut self, selection: &Selection) -> anyhow::Result<()> {
        self.is_partial = selection.matching.is_some()
            || selection.limit.is_some_and(|limit| (limit as u64) < figures::FEWEST_CELLS);
        let cells = self.cells(selection).await?;
        self.play_all(cells).await
    }

    pub async fn play_all(&mut self, cells: Vec<CrashCell>) -> anyhow::Result<()> {
        let count = cells.len();
        for (number, cell) in (1..).zip(cells) {
            let outcome = self.play_one(&cell).await;
            self.show.say(&format!(
                "{number}/{count} {cell}: {:?}, {:.1} s",
                outcome.verdict,
                outcome.recovery.as_secs_f64()
            ));
            // Only the slowest recoveries are judged, so only they need a boot under the same load.
            if !outcome.hang
                && self.outcomes.iter().all(|other| other.hang || other.recovery < outcome.recovery)
            {
                self.boot = self.boot.max(BootTime::measure().await?);
            }
            self.outcomes.push(outcome);
            self.write()?;
            // Lets an interruption through, whatever the cell did.
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// A cell that cannot be played to its end counts as wrong: the harness is under test, too.
    async fn play_one(&mut self, cell: &CrashCell) -> CellOutcome {
        let (verdict, recovery) = match self.node.play(cell).await {
            Ok(ended) => ended,
            Err(error) => (CellVerdict::Wrong { why: format!("{error:#}") }, Duration::ZERO),
        };
        if matches!(verdict, CellVerdict::Wrong { .. } | CellVerdict::NeedsOperator { .. }) {
            self.keep_log(cell);
        }
        CellOutcome { cell: cell.to_string(), verdict, recovery, hang: cell.fault == CrashFault::Hang }
    }

    fn keep_log(&self, cell: &CrashCell) {
        let name: String =
            cell.to_string().chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
        let kept = self.directory.join("logs");
        let copied = fs::create_dir_all(&kept)
            .and_then(|()| fs::copy(self.node.log(), kept.join(name).with_extension("log")));
        if let Err(error) = copied {
            self.show.say(&format!("cannot keep the log: {error}"));
        }
    }

    /// Derives all cells from runs without faults, then applies the selection.
    async fn cells(&mut self, selection: &Selection) -> anyhow::Result<Vec<CrashCell>> {
        let mut all = Vec::new();
        let layout = self.layout;
        let possible = |transition: &CellTransition| transition.is_possible_with(layout);
        for transition in cell::TRANSITIONS.into_iter().filter(possible) {
            if selection.matching.as_ref().is_some_and(|text| names_others(text, transition.name)) {
                continue;
            }
            let trace = self.node.record(&transition).await?;
            fs::write(self.directory.join(format!("trace-{}", transition.name)), trace.join("\n"))?;
            all.extend(self.cells_of(transition, &trace));
        }
        all.retain(|cell| selection.matching.as_ref().is_none_or(|text| cell.to_string().contains(text)));
        let (hangs, others): (Vec<CrashCell>, Vec<CrashCell>) =
            all.into_iter().partition(|cell| cell.fault == CrashFault::Hang);
        let mut cells = spread(others, selection.limit.unwrap_or(usize::MAX), selection.seed);
        cells.extend(spread(hangs, selection.hangs, selection.seed));
        Ok(cells)
    }

    fn cells_of(&self, transition: CellTransition, trace: &[String]) -> Vec<CrashCell> {
        let mut cells = Vec::new();
        for Passage { point, number, with_vm } in passages(transition, trace) {
            if !transition.breaks_at(&point, number) {
                continue;
            }
            for fault in CrashFault::ALL {
                let has_target = transition.method == cell::OVERLAP || !fault.needs_two_instances();
                if has_target
                    && self.can_inject(fault)
                    && (with_vm || !fault.needs_vm())
                    && fault.fits(&point)
                {
                    cells.push(CrashCell { transition, point: point.clone(), passage: number, fault });
                }
            }
        }
        cells
    }

    #[must_use]
    pub fn outcomes(&self) -> &[CellOutcome] {
        &self.outcomes
    }

    #[must_use]
    pub fn report(&self) -> RunReport {
        let mut report = figures::report(&self.outcomes, self.is_partial, self.boot);
        if !self.node.is_mounted() {
            let left_out =
                CrashFault::ALL.iter().filter(|fault| fault.needs_mount()).map(|fault| fault.name());
            let left_out: Vec<_> = left_out.collect();
            report.note(format!(
                "SKIPPED: {}, because no file system can be mounted, which requires root",
                left_out.join(", ")
            ));
        }
        report
    }

    fn write(&self) -> anyhow::Result<()> {
        self.report().write(&self.directory.join("report.json"))?;
        let cells = serde_json::to_string_pretty(&self.outcomes)?;
        fs::write(self.directory.join("cells.json"), cells + "\n").context("cells.json")
    }
}

/// Whether the text selects only other transitions, as "hot-up: hang" or "proxy-" do. This one then needs no recording.
fn names_others(text: &str, name: &str) -> bool {
    let is_group = text.ends_with('-') && cell::TRANSITIONS.iter().any(|one| one.name.starts_with(text));
    if is_group {
        !name.contains(text)
    } else {
        text.contains(": ") && !text.starts_with(&format!("{name}:"))
    }
}

struct Passage {
    point: String,
    number: usize,
    /// Whether a VM runs at that time.
    with_vm: bool,
}

/// Picks a few passages of points that are passed often, since these are passed for the same reason.
fn passages(transition: CellTransition, trace: &[String]) -> Vec<Passage> {
    let since = transition.broken_from();
    let begin = trace.iter().position(|point| since.is_none_or(|since| point == since));
    let (before, trace) = trace.split_at(begin.unwrap_or(trace.len()));
    let count = |point: &String| trace.iter().filter(|passed| *passed == point).count();
    let (mut passed, mut with_vm) = (BTreeMap::<&String, usize>::new(), runs_after(transition, before));
    let mut found = Vec::new();
    for point in trace {
        let number = passed.entry(point).or_default();
        *number += 1;
        match point.split(' ').next() {
            Some("spawned") => with_vm = true,
            Some("stopped") => with_vm = false,
            _ => {}
        }
        let count = count(point);
        let stands_for_others = (0..FEW).any(|part| *number == 1 + part * count / FEW);
        if count <= FEW || stands_for_others {
            found.push(Passage { point: point.clone(), number: *number, with_vm });
        }
    }
    found
}

/// Whether a VM runs after these passages.
fn runs_after(transition: CellTransition, passed: &[String]) -> bool {
    let changes = |point: &&String| point.starts_with("spawned ") || point.starts_with("stopped ");
    match passed.iter().rev().find(changes) {
        Some(last) => last.starts_with("spawned "),
        None => transition.from.is_some(),
    }
}
