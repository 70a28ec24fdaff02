//! Derives a hot upgrade from two releases, and decides whether it is safe.
//!
//! [`Changes`] holds what the files show. Some changes matter only if the VM has a certain process or value, so
//! [`Verdict`] combines them with one [`Observation`] of the VM. Nothing here accesses a disk or a VM.

mod build;
mod changes;
mod environment;
mod graph;
mod modules;
mod observation;
mod program;
mod relup;
mod shapes;
mod startup;
mod verdict;
mod written;

pub use build::BuildInfo;
pub use changes::{Changes, Load, Reason};
pub use modules::changed_modules;
pub use observation::{HeldFun, HeldShape, Holder, Observation};
pub use program::{PLATFORM, Release, is_platform};
pub use relup::{Appups, DerivedRelup, Direction, Upgrade};
pub use shapes::{Shape, ShapeChange};
pub use startup::StartupChange;
pub use verdict::{HotUpgrade, Policy, Verdict, unconverted_state};
pub use written::{Omissions, missed_until_boot};
