//! Authorizes and records sessions that run code in an app's VM, or as the app.

use super::queries::nodes_of;
use crate::api::caller::Peer;
use crate::api::context::ApiContext;
use crate::api::error::{Denied, refused};
use crate::api::{resolve, view};
use crate::query::AppQuery;
use relupd_core::ids::{AppName, NodeId};
use relupd_core::message;
use relupd_core::state::actor::Actor;
use relupd_core::state::app::incident::VmSession;
use relupd_core::state::command::Command;
use relupd_core::state::node::Role;
use relupd_proto::peer::v1::Nothing;
use relupd_sys::clock::monotonic;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tonic::Status;

/// How long a local caller waits for the event to be recorded. A console is needed most when the quorum is lost.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(1);

/// The number of attempts to record the end of a session. They last for at least 40 minutes.
const TRIES: usize = 240;
const PAUSE: Duration = Duration::from_secs(10);

/// Limits the pending retries. Beyond that, the end of a session appears only in the log.
static LATE: Semaphore = Semaphore::const_new(256);

/// The VMs that are reachable through a listener.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    Cluster,
    Host,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SessionKind {
    Console,
    Rpc,
    Run,
}

/// A caller that may access an app's VMs on `nodes`, which is never empty.
#[derive(Clone)]
pub(super) struct ConsoleUser {
    pub(super) context: ApiContext,
    pub(super) app: AppName,
    pub(super) nodes: Vec<NodeId>,
    peer: Peer,
    actor: Actor,
}

impl ConsoleUser {
    /// Admits a caller to an app's VMs. `node` is `None` for all nodes, or empty for the nearest one.
    pub(super) async fn admit(
        context: ApiContext,
        scope: Scope,
        peer: Peer,
        app: &str,
        node: Option<&str>,
    ) -> Result<Self, Status> {
        let me = context.control().me();
        let actor = match (check_right(&context, &peer), &peer) {
            (Err(_), &Peer::Local { uid }) if scope == Scope::Host => {
                if uid_of(&context, app).await != Some(uid) {
                    return Err(Denied::NotAppUser(uid).into());
                }
                Actor::Local { node: me, uid }
            }
            (checked, _) => checked?,
        };
        context.check_limits(|key, _| key.expect_app(app))?;
        let state = context.local_state()?;
        let app = resolve::app(&state, app)?;
        let mut nodes = nodes_of(&state, app, node.unwrap_or_default())?;
        let lacks_app =
            |node: &NodeId| app.instances.get(node).is_none_or(|instance| instance.settled.is_none());
        nodes.sort_by_cached_key(|node| (lacks_app(node), *node != me, view::node_name(&state, *node)));
        if node.is_some() {
            nodes.truncate(1);
        }
        let app = app.name().clone();
        if nodes.is_empty() {
            return Err(refused(message!("app {app} has no nodes"; hint: "see `relupctl app show {app}`")));
        } else if scope == Scope::Host && nodes != [me] {
            return Err(refused("this socket can only reach VMs on this host"));
        }
        Ok(Self { context, app, nodes, peer, actor })
    }

    pub(super) fn name_of(&self, node: NodeId) -> String {
        self.context.state().map(|state| view::node_name(&state, node)).unwrap_or_default()
    }

    /// Checks that the caller still has console access, which an operator can lose at any time.
    pub(super) fn check_again(&self) -> Result<(), Status> {
        match self.peer {
            Peer::Local { .. } => Ok(()),
            Peer::Certificate(_) => check_right(&self.context, &self.peer).map(drop),
        }
    }

    /// Runs `work` between a start and an end event. Spawn this, so that a disconnect does not cancel the end event.
    pub(super) async fn run_session<T>(
        &self,
        kind: SessionKind,
        work: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let is_console = kind == SessionKind::Console;
        let is_run = kind == SessionKind::Run;
        let session = VmSession { is_console, is_run, lasted: None };
        let recorded = self.record(session);
        match self.peer {
            Peer::Local { .. } => drop(timeout(LOCAL_TIMEOUT, recorded).await),
            // Once the event is committed, this node has applied every earlier revocation.
            Peer::Certificate(_) => recorded.await?,
        }
        let began = monotonic();
        tracing::info!(app = %self.app, by = ?self.actor, is_console, ?kind, "VM session started");
        let done = work.await;
        let lasted = monotonic().since(began);
        tracing::info!(app = %self.app, by = ?self.actor, is_console, ?kind, ?lasted, "VM session ended");
        let recorded = tokio::spawn(self.clone().record_end(VmSession { lasted: Some(lasted), ..session }));
        // A stopping daemon waits for the session's stream, which gives this event time to commit.
        if kind != SessionKind::Rpc {
            let _or_later = timeout(LOCAL_TIMEOUT, recorded).await;
        }
        done
    }

    async fn record_end(self, session: VmSession) {
        if self.record(session).await.is_ok() {
            return;
        }
        let warn = || tracing::warn!(app = %self.app, "cannot record the end of a session, so the events do not show it");
        let Ok(_place) = LATE.try_acquire() else {
            warn();
            return;
        };
        let trying = async {
            for _ in 0..TRIES {
                if self.record(session).await.is_ok() {
                    return;
                }
                sleep(PAUSE).await;
            }
            warn();
        };
        tokio::select! {
            () = trying => {}
            () = self.context.stopping() => {}
        }
    }

    async fn record(&self, session: VmSession) -> Result<(), Status> {
        let (app, node) = (self.app.clone(), (self.nodes.len() == 1).then(|| self.nodes[0]));
        self.context
            .propose(self.actor.clone(), Command::RecordSession { app, node, session })
            .await
            .map(drop)
    }
}

fn check_right(context: &ApiContext, peer: &Peer) -> Result<Actor, Status> {
    let actor = context.admit_peer(peer, Role::Viewer)?;
    if let Actor::Operator(name) = &actor
        && !context.local_state()?.authority.operators.get(name).is_some_and(|operator| operator.console)
    {
        return Err(Denied::Console(name.clone()).into());
    }
    Ok(actor)
}

/// The uid of the app's user. Errors are discarded, so that an unauthorized caller learns nothing from them.
async fn uid_of(context: &ApiContext, app: &str) -> Option<u32> {
    let (member, app) = (context.member().ok()?, app.parse().ok()?);
    let answer = member.queries.ask(context.control().me(), &app, AppQuery::Uid(Nothing {})).await;
    answer.ok()?.uid
}
