//! Consensus errors. Each states what is known about the effect, and what to do next.

use crate::machine::MachineError;
use relupd_core::duration;
use relupd_core::ids::{ClusterId, NodeId, RaftId};
use std::path::PathBuf;
use std::time::Duration;

#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum MemberStartError {
    #[error("cannot restore the stored state: it is corrupt or was written by another relupd version")]
    #[diagnostic(forward(0))]
    Restore(#[source] MachineError),
    #[error("raft refused to start from the stored state")]
    Raft(#[source] raft::Error),
    #[error("cannot start the consensus thread")]
    Thread(#[source] std::io::Error),
}

/// Why a member stopped unexpectedly. The daemon must exit too, because this node might otherwise break its promises to
/// the other members.
#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum MemberError {
    #[error("the consensus member stopped because its state file failed")]
    #[diagnostic(forward(0))]
    Storage(#[from] StorageError),
    #[error("cannot restore the leader's snapshot")]
    #[diagnostic(help("check if the leader runs a newer relupd"))]
    Restore(
        #[source]
        #[diagnostic_source]
        MachineError,
    ),
    #[error("cannot apply log entry {index}")]
    #[diagnostic(help("check if the leader runs a newer relupd"))]
    Apply {
        index: u64,
        #[diagnostic_source]
        source: MachineError,
    },
    #[error("log entry {index} is corrupt: {reason}")]
    Entry { index: u64, reason: String },
    #[error("raft stopped with an error")]
    Raft(#[source] raft::Error),
    #[error("the consensus member panicked")]
    #[diagnostic(help("see the daemon's log for details"))]
    Panicked,
}

/// Why a proposal has no outcome.
#[derive(Debug, thiserror::Error, miette::Diagnostic, PartialEq, Eq)]
pub enum ProposeError {
    /// No leader accepted it. It was not applied and never will be.
    #[error("no quorum: no leader accepted the proposal within {}, so nothing was changed", duration::format(*after))]
    #[diagnostic(help("run `relupctl cluster status` to see which voters are reachable"))]
    NoQuorum { after: Duration },
    /// A leader may have accepted it before contact was lost. Retrying is safe, because entries carry ids.
    #[error("outcome unknown: contact with the leader was lost, and the command may or may not take effect")]
    #[diagnostic(help("check the current state, or retry the command"))]
    Unknown,
    #[error("the proposal was refused: {reason}")]
    Refused { reason: String },
    #[error("this daemon is shutting down")]
    #[diagnostic(help("send the command to another node"))]
    Stopped,
}

#[derive(Debug, thiserror::Error, miette::Diagnostic, PartialEq, Eq)]
pub enum ReadError {
    #[error("no quorum: no leader confirmed the read within {}", duration::format(*after))]
    #[diagnostic(help("run `relupctl cluster status` to see which voters are reachable"))]
    NoQuorum { after: Duration },
    #[error("this daemon is shutting down")]
    #[diagnostic(help("try another node"))]
    Stopped,
}

#[derive(Debug, thiserror::Error, miette::Diagnostic, PartialEq, Eq)]
pub enum TransferError {
    #[error("cannot transfer leadership to raft id {to}: {reason}")]
    Refused { to: RaftId, reason: String },
    #[error("raft id {to} did not take over within {}, so the leader is unchanged", duration::format(*after))]
    NotTakenOver { to: RaftId, after: Duration },
    #[error("this daemon is shutting down")]
    #[diagnostic(help("try another node"))]
    Stopped,
}

/// Why a raft message was not accepted.
#[derive(Debug, thiserror::Error, miette::Diagnostic, PartialEq, Eq)]
pub enum ReceiveError {
    #[error("raft id {from} sent a malformed raft message: {reason}")]
    Malformed { from: RaftId, reason: String },
    /// The message's sender is not the peer that the connection authenticated. Close the connection.
    #[error("raft id {from} sent a message that claims to be from raft id {claimed}")]
    WrongSender { from: RaftId, claimed: RaftId },
    /// The sender has the wrong address for this node.
    #[error("raft id {from} sent a message for raft id {meant} to raft id {here}")]
    WrongReceiver { from: RaftId, meant: RaftId, here: RaftId },
    #[error("raft id {from} sent a message of kind {kind}, which members never send to each other")]
    LocalKind { from: RaftId, kind: String },
    #[error("this member has stopped")]
    Stopped,
}

/// Why a forwarded request got no reply.
#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum ForwardError {
    /// It never left this node, so it had no effect.
    #[error("cannot reach raft id {to}: {reason}")]
    NotSent { to: RaftId, reason: String },
    /// It may have arrived.
    #[error("no reply from raft id {to}: {reason}")]
    NoAnswer { to: RaftId, reason: String },
}

/// The state file cannot be used. After such an error, nothing more may be acknowledged.
#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum StorageError {
    #[error("cannot open the state file {path}")]
    #[diagnostic(help("check that no other relupd is using it, and that this user owns it"))]
    Open { path: PathBuf, source: Box<redb::DatabaseError> },
    #[error(
        "the state file {path} belongs to node {node} of cluster {cluster}, but this is node \
         {this_node} of cluster {this_cluster}"
    )]
    #[diagnostic(help(
        "point state_dir at this node's own directory, or move this one aside and join again"
    ))]
    Foreign { path: PathBuf, cluster: ClusterId, node: NodeId, this_cluster: ClusterId, this_node: NodeId },
    #[error("the state file {path} is empty")]
    #[diagnostic(help("run `relupctl cluster init` or `relupctl cluster join TOKEN`"))]
    Empty { path: PathBuf },
    #[error("the state file {path} is already in use by node {node} of cluster {cluster}")]
    #[diagnostic(help("move it aside to start over"))]
    InUse { path: PathBuf, cluster: ClusterId, node: NodeId },
    #[error("the state file {path} has format {found}, this relupd supports {known}")]
    #[diagnostic(help("use the version that wrote it"))]
    Format { path: PathBuf, found: u32, known: u32 },
    #[error("the state file {path} is corrupt: {what}")]
    #[diagnostic(help("move it aside and rejoin this node under a new raft id"))]
    Damaged { path: PathBuf, what: String },
    #[error("cannot read the state file {path}")]
    #[diagnostic(help("check the disk"))]
    Read { path: PathBuf, source: Box<redb::Error> },
    #[error("cannot write the state file {path}")]
    #[diagnostic(help("check for a full or failing disk, then start relupd"))]
    Write { path: PathBuf, source: Box<redb::Error> },
    #[error("cannot remove the state file {path} left by an interrupted attempt")]
    #[diagnostic(help("remove it manually and try again"))]
    Remove { path: PathBuf, source: std::io::Error },
    #[error("cannot sync the directory of the state file {path}")]
    SyncDirectory { path: PathBuf, source: std::io::Error },
}
