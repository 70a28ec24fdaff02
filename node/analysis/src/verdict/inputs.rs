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

impl Inputs<'_> {
    /// Whether `restart_children` could replace the processes of this module. A hint must not name a child that does not exist.
    pub(super) fn has_child(self, module: &str) -> bool {
        let Self { vm, is_inspected, .. } = self;
        let is_running = vm.processes.contains_key(module) && !vm.unsupervised.contains(module);
        is_running || vm.idle_children.contains(module) || !is_inspected
    }
}
