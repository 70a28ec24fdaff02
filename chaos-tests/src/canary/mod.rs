//! Tests the gates with the app in `chaos-tests/canary`, which crashes all the time even when it is healthy.

pub mod alone;
pub mod cases;
pub mod live;
pub mod recordings;
pub mod releases;
pub mod replay;
pub mod stage;
pub mod traffic;
pub mod trials;
