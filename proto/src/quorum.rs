//! The quorum check that daemons and relupctl share.

/// How many more voters can fail without losing quorum. `None` if quorum is already lost.
#[must_use]
pub const fn spare_voters(voters: usize, answering: usize) -> Option<usize> {
    answering.checked_sub(voters / 2 + 1)
}
