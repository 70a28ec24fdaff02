//! Compares two releases, and decides whether a hot upgrade between them is safe.
//!
//! [`Changes`] holds what the files show, for a relup that is derived from them or for the one that they ship. Some
//! changes matter only if the VM has a certain process or value, so [`UpgradeVerdict`] combines them with one
//! [`Inspection`] of the VM. Nothing here accesses a disk or a VM.

mod accepted;
mod boot;
mod build;
mod callers;
mod changes;
mod children;
mod conflicts;
mod connections;
mod derived;
mod diff;
mod environment;
mod files;
mod graph;
mod holders;
mod inspection;
mod kept;
mod missed;
mod modules;
mod options;
mod phoenix;
mod program;
mod readers;
mod reason;
mod receives;
mod running;
mod script;
mod shapes;
mod shipped;
mod startup;
mod startup_change;
mod stored;
mod test_boot;
mod timers;
mod values;
mod verdict;
mod work;

pub use accepted::Accepted;
pub use boot::{BootChange, BootFact, Starters};
pub use build::BuildInfo;
pub use changes::{Changes, Load};
pub use children::{Children, SupervisorChange};
pub use derived::{Appups, DerivedRelup, Direction, Upgrade};
pub use diff::ReleaseDiff;
pub use environment::{ApplicationChange, KeyChange};
pub use holders::Candidate;
pub use inspection::{BootRecord, HeldFun, HeldShape, Holder, Inspection, Place};
pub use kept::Holders;
pub use modules::Funs;
pub use modules::{ModuleChange, changed_modules};
pub use program::{ChangeKind, PLATFORM, ReadEntry, Release, is_platform};
pub use reason::{Reason, RestartCause, StartupSubject, first_few};
pub use shapes::{Shape, ShapeChange, Store};
pub use startup_change::StartupChange;
pub use test_boot::start_alike;
pub use verdict::UpgradeVerdict;
pub use work::Work;
