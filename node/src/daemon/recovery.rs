//! Disaster recovery. After a lost quorum, one surviving node becomes the only voter, and the cluster continues from
//! that node's state. After the loss of all hosts, the cluster is restored from a backup.
//!
//! A recovery is requested while the daemon runs, saved in the state directory, and performed after a restart, before a
//! member opens the state file. It is idempotent, so a crash does no harm.

use super::context::state_file;
use crate::cluster::{Replicated, description, new_command_id};
use crate::config::Settings;
use data_encoding::BASE64;
use jiff::Timestamp;
use relupd_core::format::Format;
use relupd_core::ids::{ClusterId, Digest, NodeId, RaftId};
use relupd_core::state::ClusterState;
use relupd_core::state::actor::Actor;
use relupd_core::state::command::{Command, Entry};
use relupd_core::state::node::NodeRecord;
use relupd_core::state::rejection::Rejection;
use relupd_core::state::secret::SecretVersion;
use relupd_core::{Message, bail, causes, ensure, message};
use relupd_net::identity::{IdentityDirectory, NodeIdentity};
use relupd_raft::{MachineError, RaftMembership, Recovery, RecoveryError, StateMachine as _};
use relupd_sys::clock::wall;
use relupd_sys::durable;
use relupd_sys::program::program;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The request to make this node the only voter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecoveryRequest {
    /// A request for another cluster is ignored.
    pub(crate) cluster: ClusterId,
    /// Permanently lost nodes. They are removed, which revokes their certificates.
    pub(crate) lost: BTreeSet<NodeId>,
    /// The operators of a backup that are not to be kept.
    #[serde(default)]
    pub(crate) revoked: Vec<String>,
    pub(crate) actor: Actor,
}

/// The facts that decide whether a node may recover.
pub(crate) struct RecoveryInput<'a> {
    pub(crate) me: NodeId,
    pub(crate) state: &'a ClusterState,
    pub(crate) membership: &'a RaftMembership,
    /// Whether a majority of the voters has just responded.
    pub(crate) has_quorum: bool,
    /// Whether gossip currently reports a node as alive.
    pub(crate) answers: &'a dyn Fn(&NodeId) -> bool,
    /// Nodes that the operator declares permanently lost.
    pub(crate) lost: &'a BTreeSet<NodeId>,
}

/// Checks whether this node may become the only voter. A split brain is worse than waiting, and the other half could be
/// an unreachable voter that was not declared lost, or a majority that has not elected a leader yet.
pub(crate) fn check(situation: &RecoveryInput<'_>) -> Result<(), Message> {
    let RecoveryInput { me, state, membership, has_quorum, answers, lost } = *situation;
    ensure!(
        !has_quorum,
        "the cluster still has a quorum";
        hint: "remove lost nodes with `relupctl node remove NODE`, and join new ones"
    );
    ensure!(!lost.contains(&me), "cannot declare this node lost: the cluster recovers from it");
    let alive = names(state.present_nodes().filter(|node| lost.contains(&node.id) && answers(&node.id)));
    ensure!(
        alive.is_empty(),
        "cannot declare {alive} lost: still reachable";
        hint: "stop relupd there first, since a lost node must never return"
    );
    let RaftMembership { voters, outgoing, .. } = membership;
    let forgotten = names(state.present_nodes().filter(|node| {
        let votes = voters.contains(&node.raft_id) || outgoing.contains(&node.raft_id);
        node.id != me && votes && !lost.contains(&node.id) && !answers(&node.id)
    }));
    let left = |of: &BTreeSet<RaftId>| {
        let voting = state.present_nodes().filter(|node| of.contains(&node.raft_id));
        voting.filter(|node| node.id == me || answers(&node.id)).count()
    };
    // During a change of voters, a leader also needs a majority of the old ones.
    if [voters, outgoing].into_iter().all(|of| of.is_empty() || 2 * left(of) > of.len()) {
        return Err(message!(
            "{} of {} voters are reachable, which is a majority", left(voters), voters.len();
            hint: "wait for them to elect a leader"
        ));
    }
    ensure!(
        forgotten.is_empty(),
        "unreachable voters: {forgotten}";
        hint: "bring them back, or pass `--lost` for each one that is permanently lost"
    );
    check_key(state, me, lost)
}

/// Checks that this node holds the CA's key, without which the cluster cannot sign certificates.
pub(crate) fn check_key(state: &ClusterState, me: NodeId, lost: &BTreeSet<NodeId>) -> Result<(), Message> {
    let holds = |node: &NodeId| state.authority.sealed_keys.contains_key(node);
    if holds(&me) {
        return Ok(());
    }
    let others = names(state.present_nodes().filter(|node| holds(&node.id) && !lost.contains(&node.id)));
    Err(match others.as_str() {
        "" => "this node does not hold the CA's key; no other node does".into(),
        _ => message!("this node does not hold the CA's key"; hint: "use {others}"),
    })
}

/// Checks that a backup of this node can decrypt every secret. A node gets their keys shortly after the CA's key.
pub(crate) fn check_secrets(state: &ClusterState, me: NodeId) -> Result<(), Message> {
    let reads = |node: &NodeId, secret: &SecretVersion| secret.keys.contains_key(node);
    // If no node can decrypt a secret, no other backup would be better.
    let lacking = state.all_secrets().find(|found| {
        !reads(&me, found.secret) && state.present_nodes().any(|node| reads(&node.id, found.secret))
    });
    let Some(found) = lacking else { return Ok(()) };
    Err(message!(
        "this node cannot decrypt secret {} of app {}, so its backup would lack it", found.name, found.app;
        hint: "take the backup on a voter, or try again in a moment if this node has just become one"
    ))
}

pub(super) fn names<'a>(nodes: impl Iterator<Item = &'a NodeRecord>) -> String {
    nodes.map(|node| node.name.clone()).collect::<Vec<_>>().join(", ")
}

/// Why a requested recovery failed. It is retried at the next start.
#[derive(Debug, thiserror::Error, miette::Diagnostic)]
pub enum RecoverError {
    #[error("cannot use {path}")]
    File {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{path} is corrupt")]
    #[diagnostic(help("remove it, and run `relupctl cluster recover` again"))]
    Damaged {
        path: PathBuf,
        #[source]
        source: serde_json::Error,
    },
    #[error("cannot recover from this node's state")]
    #[diagnostic(forward(0))]
    State(#[from] RecoveryError),
    #[error("cannot remove the lost node {node}")]
    #[diagnostic(forward(source))]
    Remove {
        node: NodeId,
        #[source]
        source: MachineError,
    },
    #[error("cannot raise the format of the recovered state")]
    #[diagnostic(forward(0))]
    Raise(#[source] MachineError),
    #[error("cannot revoke an operator of the backup")]
    #[diagnostic(forward(0))]
    Revoke(#[source] MachineError),
}

/// Saves the request until the next start.
pub(crate) fn request(state_dir: &Path, request: &RecoveryRequest) -> Result<(), RecoverError> {
    let path = path(state_dir);
    let bytes = serde_json::to_vec(request).expect("ids and names are JSON");
    durable::replace(&path, &bytes, 0o600).map_err(|source| RecoverError::File { path, source })
}

/// Performs the saved request, if there is one.
pub(crate) fn carry_out(settings: &Settings, cluster: ClusterId, me: NodeId) -> Result<(), RecoverError> {
    let path = path(&settings.state_dir);
    let Some(request) = read(&path)?.filter(|request| request.cluster == cluster) else { return Ok(()) };
    let machine = Replicated::new(ClusterState::awaited(cluster));
    let mut recovery = Recovery::read(&state_file(settings), cluster, me, machine)?;
    remove_lost(recovery.machine(), &request)?;
    raise_old_format(recovery.machine(), settings, me, &request.actor).map_err(RecoverError::Raise)?;
    for name in &request.revoked {
        let revoke = Command::RevokeOperator { name: name.clone() };
        apply(recovery.machine(), &request.actor, revoke).map_err(RecoverError::Revoke)?;
    }
    let state = recovery.machine().view();
    recovery.finish(state.present_nodes().map(|node| node.raft_id))?;
    let lost = state.nodes.values().filter(|node| request.lost.contains(&node.id)).map(Arc::as_ref);
    tracing::warn!(lost = names(lost), "recovered from this node's state; it is the only voter");
    durable::remove(&path).map_err(|source| RecoverError::File { path, source })
}

fn remove_lost(machine: &mut Replicated, request: &RecoveryRequest) -> Result<(), RecoverError> {
    let state = machine.view();
    for node in request.lost.iter().copied().filter(|node| state.present(*node).is_ok()) {
        let removed = apply(machine, &request.actor, Command::RemoveNode { node, unavailable: None });
        removed.map_err(|source| RecoverError::Remove { node, source })?;
    }
    Ok(())
}

/// Raises an old format if no other node is in the way, so that the recovered cluster takes commands from its start.
fn raise_old_format(
    machine: &mut Replicated,
    settings: &Settings,
    me: NodeId,
    actor: &Actor,
) -> Result<(), MachineError> {
    if machine.view().is_live() {
        return Ok(());
    }
    apply(machine, actor, description(settings, me, Format::NEWEST))?;
    machine.view().automatic_raise().map_or(Ok(()), |raise| apply(machine, actor, raise))
}

/// Applies a command outside the log. The recovered state replaces that of every other node, so none can diverge.
fn apply(machine: &mut Replicated, actor: &Actor, command: Command) -> Result<(), MachineError> {
    let entry = Entry { id: new_command_id(), actor: actor.clone(), at: wall(), command };
    machine.apply_decoded(Arc::new(entry))?;
    Ok(())
}

fn read(path: &Path) -> Result<Option<RecoveryRequest>, RecoverError> {
    let bytes = durable::if_found(std::fs::read(path));
    let bytes = bytes.map_err(|source| RecoverError::File { path: path.to_owned(), source })?;
    let request = bytes.map(|bytes| serde_json::from_slice(&bytes)).transpose();
    request.map_err(|source| RecoverError::Damaged { path: path.to_owned(), source })
}

fn path(state_dir: &Path) -> PathBuf {
    state_dir.join("recovery.json")
}

const BACKUP_FORMAT: u32 = 1;

/// A node's identity and applied state, as one file. It has no `Debug` because it is secret: it contains the node's
/// keys, which also decrypt the CA's key.
#[derive(Serialize, Deserialize)]
pub(crate) struct Backup {
    format: u32,
    made_at: Timestamp,
    /// The version of relupd that created it.
    relupd: String,
    raft: RaftId,
    /// Content of the identity file.
    identity: String,
    /// The encoded state, base64.
    state: String,
    /// Covers `identity` and `state`, so that a truncated file cannot be restored.
    digest: Digest,
}

/// The number of plan ids to skip, since hosts may still have settings from plans created after the backup.
const LOST_PLANS: u64 = 1000;

/// A backup that was read and verified.
pub(crate) struct Restorable {
    pub(crate) raft: RaftId,
    pub(crate) identity: NodeIdentity,
    pub(crate) state: ClusterState,
}

impl Restorable {
    /// The operators to revoke. One that was revoked after the backup would regain access, so the caller has to choose.
    pub(crate) fn operators_except(&self, kept: Option<&[String]>) -> Result<Vec<String>, Message> {
        let all = &self.state.authority.operators;
        ensure!(
            kept.is_some() || all.is_empty(),
            "the backup has operators, some of whom may have been revoked since";
            hint: "run the relupctl of this host, which asks whom to keep"
        );
        Ok(all.keys().filter(|name| !kept.unwrap_or_default().contains(name)).cloned().collect())
    }

    /// Drops from the state what was true only of the lost hosts.
    pub(crate) fn forget_hosts(&mut self, actor: &Actor) -> Result<(), Rejection> {
        self.state.restore(self.identity.node, new_command_id(), actor, wall())
    }
}

impl Backup {
    pub(crate) fn of(raft: RaftId, identity: String, state: &ClusterState, now: Timestamp) -> Self {
        let state = BASE64.encode(&state.encode());
        let digest = backup_digest(&identity, &state);
        let relupd = program().version.clone();
        Self { format: BACKUP_FORMAT, made_at: now, relupd, raft, identity, state, digest }
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("strings and numbers are JSON")
    }

    /// Reads a backup for the host with this name.
    pub(crate) fn read(
        bytes: &[u8],
        name: &str,
        directory: &IdentityDirectory,
    ) -> Result<Restorable, Message> {
        let backup: Self = serde_json::from_slice(bytes).map_err(|error| {
            causes(&error)
                .context("the file is corrupt, or was not created by `relupctl cluster backup FILE`")
        })?;
        ensure!(
            backup.format <= BACKUP_FORMAT,
            "the backup has format {}, but this relupd supports {BACKUP_FORMAT}", backup.format;
            hint: "upgrade relupd"
        );
        let is_intact = backup_digest(&backup.identity, &backup.state) == backup.digest;
        let encoded = if is_intact { BASE64.decode(backup.state.as_bytes()).ok() } else { None };
        let Some(encoded) = encoded else {
            bail!("the backup is corrupt: its content does not match its digest"; hint: "use another copy");
        };
        let identity = directory.parse_member(&backup.identity);
        let identity =
            identity.map_err(|error| Message::of(&error).context("cannot use the backup's identity"))?;
        let found = &identity.name;
        ensure!(
            found == name,
            "the backup is of node {found:?}, but this host is {name:?}";
            hint: "set `node.name = {found:?}` in relupd.toml"
        );
        let state = ClusterState::decode(&encoded, Format::NEWEST);
        let mut state =
            state.map_err(|error| Message::of(&error).context("cannot read the backup's state"))?;
        state.next.plan += LOST_PLANS;
        Ok(Restorable { raft: backup.raft, identity, state })
    }
}

fn backup_digest(identity: &str, state: &str) -> Digest {
    Digest::of(format!("{identity}\n{state}").as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::state::node::Membership;
    use std::collections::BTreeMap;

    fn node(number: u64) -> NodeId {
        NodeId::from_parts(number, 0)
    }

    /// Three voters. The first and the second hold the CA's key.
    fn state() -> ClusterState {
        let mut state = ClusterState::awaited(ClusterId::from_parts(1, 1));
        for number in 1..=3 {
            let record = NodeRecord {
                id: node(number),
                raft_id: RaftId(number),
                name: format!("n{number}"),
                address: "127.0.0.1:7400".parse().expect("an address"),
                labels: BTreeMap::new(),
                key: Digest::of(b"key"),
                sealing_key: vec![],
                certificates: vec![],
                renewal: None,
                renewed: None,
                daemon_version: "0.1.0".to_owned(),
                reads: Format::NEWEST,
                joined_at: wall(),
                membership: Membership::Present,
                drain: None,
                label_changes: BTreeMap::new(),
                proxy_authority: None,
                runs_proxy: false,
                host: None,
            };
            state.nodes.insert(node(number), Arc::new(record));
        }
        for holder in [1, 2] {
            Arc::make_mut(&mut state.authority).sealed_keys.insert(node(holder), vec![]);
        }
        state
    }

    /// The result on node `me` while there is no leader.
    fn checked(me: u64, answering: &[u64], lost: &[u64]) -> Result<(), String> {
        checked_in(
            &RaftMembership { voters: (1..=3).map(RaftId).collect(), ..RaftMembership::default() },
            me,
            answering,
            lost,
        )
    }

    #[test]
    fn a_cluster_that_lost_its_old_majority_during_a_change_of_voters_can_recover() {
        let ids = |ids: &[u64]| ids.iter().copied().map(RaftId).collect();
        let joint =
            RaftMembership { voters: ids(&[1]), outgoing: ids(&[1, 2, 3]), ..RaftMembership::default() };
        assert_eq!(checked_in(&joint, 1, &[], &[2, 3]), Ok(()));
        assert!(checked_in(&joint, 1, &[], &[2]).unwrap_err().contains("unreachable voters"));
        assert!(checked_in(&joint, 1, &[2], &[3]).unwrap_err().contains("which is a majority"));
    }

    fn checked_in(
        membership: &RaftMembership,
        me: u64,
        answering: &[u64],
        lost: &[u64],
    ) -> Result<(), String> {
        let result = check(&RecoveryInput {
            me: node(me),
            state: &state(),
            membership,
            has_quorum: false,
            answers: &|other| answering.iter().any(|number| node(*number) == *other),
            lost: &lost.iter().copied().map(node).collect(),
        });
        result.map_err(|error| error.to_string())
    }

    #[test]
    fn the_last_voter_recovers_if_all_others_are_declared_lost() {
        assert_eq!(checked(1, &[], &[2, 3]), Ok(()));
    }

    #[test]
    fn a_reachable_majority_is_given_time_to_elect_a_leader() {
        let refused = checked(1, &[2], &[3]).expect_err("two of three can decide");
        assert!(refused.contains("2 of 3 voters are reachable"), "{refused}");
        assert!(checked(1, &[2, 3], &[]).is_err());
    }

    #[test]
    fn unreachable_voters_must_be_declared_lost_and_reachable_ones_must_not() {
        let refused = checked(1, &[], &[2]).expect_err("the third may be the other half");
        assert!(refused.contains("unreachable voters: n3"), "{refused}");
        let refused = checked(1, &[2], &[2, 3]).expect_err("it is alive");
        assert!(refused.contains("n2 lost: still reachable"), "{refused}");
        assert!(checked(1, &[], &[1, 2, 3]).is_err(), "it is this one");
    }

    #[test]
    fn a_node_without_the_key_names_those_that_hold_it() {
        let refused = checked(3, &[], &[1, 2]).expect_err("it could sign nothing");
        assert!(refused.contains("no other node does"), "{refused}");
    }

    #[test]
    fn a_node_that_cannot_decrypt_a_secret_takes_no_backup() {
        let mut state = state();
        let secret = SecretVersion {
            value: vec![],
            keys: [(node(1), vec![])].into(),
            set_at: wall(),
            former_readers: BTreeSet::new(),
            origin: Default::default(),
        };
        let secrets = [("TOKEN".to_owned(), BTreeMap::from([(1, Arc::new(secret))]))];
        state.early_secrets.insert("shop".parse().expect("a name"), secrets.into());
        assert!(check_secrets(&state, node(1)).is_ok());
        let refused = check_secrets(&state, node(2)).expect_err("it has only the CA's key").to_string();
        assert!(refused.contains("secret TOKEN of app shop"), "{refused}");
    }
}
