//! Combines the [`Changes`](crate::Changes) in the files with one [`Inspection`] of a VM and with the app's spec, and decides
//! between a hot upgrade and a restart. [`evidence`] first sets aside what the VM can disprove.

mod conflicts;
mod decide;
mod evidence;
mod inputs;
mod inspection;
mod kept_state;
mod missed_startup;
mod summary;
#[cfg(test)]
mod tests;

pub use decide::{verdict_on, verdict_without_vm};
pub use inspection::{BootRecord, HeldFun, HeldShape, Inspection};
