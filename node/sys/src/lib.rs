//! Durable files, the clock, fail points and facts about this program.

pub mod clock;
pub mod durable;
pub mod fail_point;
pub mod failure;
pub mod program;
#[cfg(any(test, feature = "testing"))]
pub mod test_ports;
