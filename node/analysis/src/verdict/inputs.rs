//! Everything that a verdict is based on.

use super::inspection::Inspection;
use crate::relup::Changes;
use relupd_release::verdict::Accepted;

#[derive(Clone, Copy)]
pub(super) struct Inputs<'a> {
    pub(super) changes: &'a Changes,
    /// This is empty if no VM was inspected.
    pub(super) vm: &'a Inspection,
    pub(super) is_inspected: bool,
    pub(super) accepted: &'a Accepted,
}
