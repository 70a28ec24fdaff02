//! The context shared by all services, and the checks on every request: the caller's identity and role, and whether
//! this node is in a cluster.

use super::caller::Peer;
use super::control::{ControlError, ControlPlane, MemberHandles};
use super::error::{Denied, from_control, internal, unavailable};
use super::limits::{LimitedKey, Scoped};
use super::streaming;
use super::view::Observed;
use relupd_core::message;
use relupd_core::state::actor::Actor;
use relupd_core::state::command::{Applied, Command};
use relupd_core::state::node::{OperatorRecord, Role};
use relupd_core::state::rejection::Rejection;
use relupd_core::state::{ClusterState, Outcome};
use relupd_raft::ProposeError;
use relupd_sys::clock::{monotonic, wall};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

/// The API's access to the daemon and the cluster state. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ApiContext {
    control: Arc<dyn ControlPlane>,
    own_uid: u32,
    stop: CancellationToken,
    /// The caller, if their key is limited to some apps. Every state that this context returns then lacks the others.
    limited: Option<Arc<OperatorRecord>>,
}

impl ApiContext {
    pub(crate) fn new(control: Arc<dyn ControlPlane>, own_uid: u32, stop: CancellationToken) -> Self {
        Self { control, own_uid, stop, limited: None }
    }

    /// The context for one request.
    pub(crate) fn for_caller(&self, peer: Option<&Peer>) -> Self {
        let mut context = self.clone();
        if let Some(Peer::Certificate(certificate)) = peer
            && let Some(state) = self.whole_state()
            && let Ok(operator) = certificate.operator(&state)
            && !operator.limits.apps.is_empty()
        {
            context.limited = Some(Arc::new(operator.clone()));
        }
        context
    }

    /// Returns the caller's key, if it is limited to some apps.
    pub(crate) fn limited_key(&self) -> Option<LimitedKey<'_>> {
        self.limited.as_deref().map(LimitedKey)
    }

    /// Fails if the caller's key is limited, and `check` refuses it in the whole state.
    pub(crate) fn check_limits(
        &self,
        check: impl FnOnce(LimitedKey<'_>, &ClusterState) -> Result<(), Denied>,
    ) -> Result<(), Status> {
        let Some(key) = self.limited_key() else { return Ok(()) };
        let state = self.whole_state().ok_or(Denied::UnknownCertificate)?;
        Ok(check(key, &state)?)
    }

    pub(crate) fn control(&self) -> &dyn ControlPlane {
        &*self.control
    }

    /// Admits a caller that has the role. Fails if this node is not in a cluster.
    pub(crate) fn admit<T: Scoped>(&self, request: &Request<T>, needed: Role) -> Result<Actor, Status> {
        self.local_state()?;
        self.admit_anywhere(request, needed)
    }

    /// Like `admit`, but also works outside a cluster.
    pub(crate) fn admit_anywhere<T: Scoped>(
        &self,
        request: &Request<T>,
        needed: Role,
    ) -> Result<Actor, Status> {
        let actor = self.admit_peer(&peer(request)?, needed)?;
        self.check_limits(|key, _| key.admit(&request.get_ref().scope()))?;
        Ok(actor)
    }

    /// Admits only callers on the local socket, whether or not this node is in a cluster.
    pub(crate) fn admit_local<T>(&self, request: &Request<T>) -> Result<Actor, Status> {
        match peer(request)? {
            Peer::Certificate(_) => Err(Denied::NotLocal.into()),
            local @ Peer::Local { .. } => self.admit_peer(&local, Role::Admin),
        }
    }

    /// Checks a peer's role. Streams repeat this while they are open.
    pub(crate) fn admit_peer(&self, peer: &Peer, needed: Role) -> Result<Actor, Status> {
        let state = self.whole_state();
        let actor = peer.authorize(needed, state.as_deref(), self.control.me(), self.own_uid)?;
        // This node may have learned of a limited key only after the request began.
        if let Actor::Operator(name) = &actor
            && self.limited.is_none()
            && state.is_some_and(|state| !state.authority.operators[name].limits.apps.is_empty())
        {
            return Err(unavailable(
                message!("this node has only just learned of your key"; hint: "try again"),
            ));
        }
        Ok(actor)
    }

    fn whole_state(&self) -> Option<Arc<ClusterState>> {
        self.control.member().map(|member| member.cluster.state())
    }

    fn visible(&self, state: Arc<ClusterState>) -> Arc<ClusterState> {
        match &self.limited {
            Some(operator) => Arc::new(state.visible_to(operator)),
            None => state,
        }
    }

    /// The locally applied state; `None` outside a cluster.
    pub(crate) fn state(&self) -> Option<Arc<ClusterState>> {
        self.whole_state().map(|state| self.visible(state))
    }

    /// The locally applied state, which may be stale.
    pub(crate) fn local_state(&self) -> Result<Arc<ClusterState>, Status> {
        self.state().ok_or_else(|| self.status(ControlError::NotInitialized))
    }

    pub(crate) fn member(&self) -> Result<Arc<MemberHandles>, Status> {
        self.current_member().map_err(|error| self.status(error))
    }

    fn current_member(&self) -> Result<Arc<MemberHandles>, ControlError> {
        match self.control.removed() {
            Some(how) => Err(ControlError::Unavailable(how)),
            None => self.control.member().ok_or(ControlError::NotInitialized),
        }
    }

    /// This node's current view of raft and gossip.
    pub(crate) fn observed(&self) -> Observed {
        let member = self.current_member().ok();
        Observed {
            raft: member.as_ref().map(|member| member.cluster.raft_status()),
            gossip: member.map(|member| member.gossip.borrow().clone()).unwrap_or_default(),
            monotonic: monotonic(),
            wall: wall(),
        }
    }

    /// Watches the whole local state, so its content must not reach a limited key.
    pub(crate) fn states(&self) -> Result<watch::Receiver<Arc<ClusterState>>, Status> {
        let member = self.control.member();
        member.map(|member| member.cluster.states()).ok_or_else(|| self.status(ControlError::NotInitialized))
    }

    /// Returns when the daemon stops.
    pub(crate) async fn stopping(&self) {
        self.stop.cancelled().await;
    }

    /// A state that includes every write acknowledged before the call.
    pub(crate) async fn fresh_state(&self) -> Result<Arc<ClusterState>, Status> {
        self.local_state()?;
        self.read_barrier().await.map_err(|error| self.status(error))?;
        self.local_state()
    }

    /// Returns once every write acknowledged before the call has been applied locally.
    pub(crate) async fn read_barrier(&self) -> Result<(), ControlError> {
        Ok(self.current_member()?.cluster.read_barrier().await?)
    }

    /// Checks the caller's limits, then proposes the command. Every command of the API passes here.
    async fn submit(&self, actor: Actor, command: Command) -> Result<Result<Outcome, ProposeError>, Status> {
        self.check_limits(|key, state| key.may_propose(state, &command))?;
        Ok(self.member()?.cluster.propose(actor, command).await)
    }

    /// Proposes a command. When this returns, it has been applied to the local state.
    pub(crate) async fn propose(&self, actor: Actor, command: Command) -> Result<Applied, Status> {
        match self.submit(actor, command).await? {
            Ok(Ok(applied)) => Ok(applied),
            Ok(Err(rejection)) => Err(self.status(rejection)),
            Err(error) => Err(self.status(error)),
        }
    }

    /// Proposes a command that is signed or sealed with the keys of a state. `build` is called again if they change.
    pub(crate) async fn propose_fenced<T>(
        &self,
        actor: Actor,
        build: impl Fn(&ClusterState) -> Result<(Command, T), Status>,
    ) -> Result<T, Status> {
        loop {
            let state = self.fresh_state().await?;
            let (command, built) = build(&state)?;
            match self.submit(actor.clone(), state.fenced(command)).await? {
                Ok(Ok(_)) => return Ok(built),
                Ok(Err(Rejection::KeysChanged)) => {}
                Ok(Err(rejection)) => return Err(self.status(rejection)),
                Err(error) => return Err(self.status(error)),
            }
        }
    }

    /// Proposes a drain or a removal. `checked` checks the quorum and builds the command. It is called again if
    /// another drain or removal was committed in between.
    pub(crate) async fn propose_checked(
        &self,
        actor: Actor,
        checked: impl Fn(&ClusterState) -> Result<Command, Status>,
    ) -> Result<(), Status> {
        loop {
            let state = self.fresh_state().await?;
            let command = checked(&state)?;
            match self.submit(actor.clone(), command).await? {
                Ok(Ok(_)) => return Ok(()),
                Ok(Err(Rejection::StaleQuorumCheck)) => {}
                Ok(Err(rejection)) => return Err(self.status(rejection)),
                Err(error) => return Err(self.status(error)),
            }
        }
    }

    /// Converts an error to the status that the caller receives.
    pub(crate) fn status(&self, error: impl Into<ControlError>) -> Status {
        let state = self.state();
        let own = state.as_ref().and_then(|state| state.present(self.control.me()).ok());
        let name = own.map_or_else(|| self.control.host_name(), |node| node.name.clone());
        from_control(&error.into(), &name, state.as_deref())
    }
}

pub(crate) fn peer<T>(request: &Request<T>) -> Result<Peer, Status> {
    let peer = request.extensions().get::<Peer>().cloned();
    peer.ok_or_else(|| internal("the listener did not identify the caller"))
}

fn stopping() -> Status {
    unavailable(message!("this daemon is stopping"; hint: "use another node, or try again later"))
}

/// The result of a service's method.
pub(crate) type Rpc<T> = Result<Response<T>, Status>;

/// The response stream of a service.
pub(crate) type Answers<T> = ReceiverStream<Result<T, Status>>;

/// The number of responses buffered for a slow reader. When the buffer is full, the stream pauses, then resumes with
/// the latest state.
const BUFFERED: usize = 64;

/// The sending side of a stream that follows the state: one response immediately and one after every change. It ends
/// when the caller disconnects or loses its role, or when the daemon stops.
pub(crate) struct Follower<T> {
    context: ApiContext,
    peer: Peer,
    states: watch::Receiver<Arc<ClusterState>>,
    answers: mpsc::Sender<Result<T, Status>>,
}

impl<T> Follower<T> {
    /// Returns the sending side and the stream itself.
    pub(crate) fn start(context: ApiContext, peer: Peer) -> Result<(Self, Answers<T>), Status> {
        let mut states = context.states()?;
        states.mark_changed();
        let (answers, receiver) = mpsc::channel(BUFFERED);
        Ok((Self { context, peer, states, answers }, ReceiverStream::new(receiver)))
    }

    /// Spawns the task that produces the answers. If it panics, the stream ends with an error.
    pub(crate) fn spawn<F>(self, task: impl FnOnce(Self) -> F)
    where
        T: Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let answers = self.answers.clone();
        streaming::spawn(answers, task(self));
    }

    /// The next state: the current one at first, then each change. `None` ends the stream.
    pub(crate) async fn next(&mut self) -> Option<Arc<ClusterState>> {
        let is_stopping = tokio::select! {
            () = self.answers.closed() => return None,
            () = self.context.stopping() => true,
            // The channel closes when consensus has stopped, which ends the daemon too.
            changed = self.states.changed() => changed.is_err(),
        };
        if is_stopping {
            self.send_error(stopping()).await;
            return None;
        }
        if let Err(denied) = self.context.admit_peer(&self.peer, Role::Viewer) {
            self.send_error(denied).await;
            return None;
        }
        let state = self.states.borrow_and_update().clone();
        Some(self.context.visible(state))
    }

    /// Sleeps for `time`. Returns whether the caller is still connected and still has `role`.
    pub(crate) async fn pause(&self, time: Duration, role: Role) -> bool {
        let admitted = tokio::select! {
            () = self.answers.closed() => return false,
            () = self.context.stopping() => Err(stopping()),
            () = tokio::time::sleep(time) => self.context.admit_peer(&self.peer, role),
        };
        let Err(error) = admitted else { return true };
        self.send_error(error).await;
        false
    }

    /// Sends a response. Returns whether the caller is still connected.
    pub(crate) async fn send(&self, answer: T) -> bool {
        self.answers.send(Ok(answer)).await.is_ok()
    }

    pub(crate) async fn send_error(&self, error: Status) {
        // The caller may have disconnected.
        let _ = self.answers.send(Err(error)).await;
    }

    pub(crate) const fn context(&self) -> &ApiContext {
        &self.context
    }
}
