//! Compares two releases, and decides whether a hot upgrade between them is safe.
//!
//! [`Changes`] holds what the files show, for a relup that is derived from them or for the one that they ship. Some
//! changes matter only if the VM has a certain process or value, so [`UpgradeVerdict`] combines them with one
//! [`Inspection`] of the VM. Nothing here accesses a disk or a VM.

mod beam;
mod diff;
mod graph;
mod holders;
mod releases;
mod relup;
mod rules;
mod verdict;

pub use beam::{Beam, BeamError, Function, Interface, Kind, Records, key_term};
pub use diff::applications::{ApplicationChange, KeyChange};
pub use diff::modules::Funs;
pub use diff::modules::{ModuleChange, changed_modules};
pub use diff::summary::ReleaseDiff;
pub use diff::supervisors::{Children, SupervisorChange};
pub use diff::test_boot::start_alike;
pub use holders::Candidate;
pub use releases::build::BuildInfo;
pub use releases::program::{ChangeKind, PLATFORM, ReadEntry, Release, is_platform};
pub use relup::changes::{Changes, Load};
pub use relup::derived::{Appups, DerivedRelup, Upgrade};
pub use relup::template::appup_template;
pub use rules::shapes::declared::{Shape, ShapeChange, Store};
pub use rules::startup::boot::{BootChange, BootFact, Starters};
pub use rules::startup::change::StartupChange;
pub use rules::work::Work;
pub use verdict::decide::{verdict_on, verdict_without_vm};
pub use verdict::inspection::{BootRecord, HeldFun, HeldShape, Inspection, Place};
