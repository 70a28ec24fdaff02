//! The result of a check whose promise is broken.

pub use relupd_core::state::invariants::Violation;

pub(super) fn broken(promise: &'static str, detail: String) -> Violation {
    Violation { promise, detail }
}
