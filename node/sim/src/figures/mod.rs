//! The report that every suite writes: figures with their bounds, and notes.
//!
//! `chaos-local` compiles this module too, because depending on the simulator would slow down the build of the demo. So
//! it must import nothing else from this crate.

mod figure;
mod run_report;

pub use figure::Figure;
pub use run_report::RunReport;
