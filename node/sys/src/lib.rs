//! Durable files, the clock, fail points, the supervisor of tasks, and facts about this program.

pub mod clock;
pub mod durable;
pub mod fail_point;
pub mod failure;
pub mod program;
pub mod supervisor;
#[cfg(any(test, feature = "testing"))]
pub mod test_ports;
