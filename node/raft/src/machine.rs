//! The deterministic state machine that a member replicates.

use bytes::Bytes;
use relupd_core::AnyError;
use relupd_core::ids::NodeId;

/// The state machine cannot read an entry or a snapshot.
pub type MachineError = AnyError;

/// A deterministic state machine: the same entries in the same order give the same state and the same
/// outcomes on every member.
///
/// An entry may be applied twice, at different indices, because a proposer retries when it loses its leader. Entries
/// therefore carry ids, and applying a duplicate must return the first outcome and change nothing.
pub trait StateMachine: Send + 'static {
    /// A cheap immutable copy of the state, typically an `Arc`. It is published after each batch of applied
    /// entries, before the proposers get their outcomes.
    type View: Clone + Send + Sync + 'static;

    /// The result of applying one entry. It never leaves the member that applied the entry.
    type Outcome: Send + 'static;

    /// Checks whether an authenticated peer may propose this entry. Called before a forwarded entry is appended to the
    /// log. The error is sent back to the peer.
    fn admit(peer: NodeId, entry: &[u8]) -> Result<(), MachineError>;

    /// Applies one committed entry.
    ///
    /// # Errors
    /// Only if the entry cannot be read, e.g. because a newer version wrote it. The member then stops, because skipping
    /// the entry would make the states diverge. A rejected command is an outcome, not an error.
    fn apply(&mut self, index: u64, entry: &[u8]) -> Result<Self::Outcome, MachineError>;

    /// Serializes the whole state, for [`StateMachine::restore`] on any member.
    fn snapshot(&self) -> Bytes;

    /// Replaces the state with a snapshot. If the snapshot cannot be read, the member stops.
    fn restore(&mut self, snapshot: &[u8]) -> Result<(), MachineError>;

    fn view(&self) -> Self::View;

    /// Whether other members are waiting to act on the entry that was applied last.
    fn is_awaited(&self) -> bool {
        false
    }

    /// Whether the state rules out a downgrade to a relupd that cannot read the state file's journal.
    fn allows_journal(&self) -> bool {
        true
    }
}
