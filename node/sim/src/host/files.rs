//! Reads and changes the files of a host, and records each change of the permanent revision.

use super::change::{ChangeCause, ChangedVersion, VersionChange};
use super::disk::{Disk, FileContent};
use super::operation::OperationId;
use super::state::HostState;
use relupd_core::ids::ReleaseVersion;
use relupd_otp::simulated::{self, ParsedFiles};

impl HostState {
    pub(super) fn parsed_files(&mut self) -> ParsedFiles {
        let files = self.disk.files(&self.setup.release);
        let known = self.parsed.take().filter(|(known, _)| *known == files);
        let parsed =
            known.map_or_else(|| simulated::parse(&self.setup.release, &files), |(_, parsed)| parsed);
        self.parsed = Some((files, parsed.clone()));
        parsed
    }

    /// The host loses power: the last rename may be undone if it was not synced.
    pub(super) fn lose_unsynced(&mut self) {
        let Some((_, before)) = self.unsynced.take() else { return };
        if self.random.chance(500) {
            return;
        }
        self.change_files(ChangeCause::Accident, |disk| disk.restore(before));
    }

    /// Changes `start_erl.data`.
    pub(super) fn set_pointer(&mut self, to: Option<ReleaseVersion>, by: OperationId) {
        let pointer = to.map_or(FileContent::Absent, FileContent::Whole);
        self.change_files(ChangeCause::Operation(by), |disk| disk.pointer = pointer);
    }

    /// Changes files, and records whether that changes the permanent revision.
    pub(super) fn change_files(&mut self, cause: ChangeCause, change: impl FnOnce(&mut Disk)) {
        let from = self.disk.permanent();
        change(&mut self.disk);
        let to = self.disk.permanent();
        if from != to {
            let what = ChangedVersion::Permanent { from, to };
            self.changes.push(VersionChange { at: self.now, what, cause });
        }
    }
}
