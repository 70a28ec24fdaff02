//! Starts, controls, inspects and watches rollouts.

use crate::api::context::{Answers, ApiContext, Follower, Rpc, peer};
use crate::api::error::{internal, invalid, not_found};
use crate::api::{resolve, view};
use relupd_core::ids::{NodeId, RolloutId};
use relupd_core::message;
use relupd_core::rollout::{View, Waiting, step};
use relupd_core::state::ClusterState;
use relupd_core::state::actor::Actor;
use relupd_core::state::command::{Applied, Command};
use relupd_core::state::node::Role;
use relupd_core::state::rejection::Rejection;
use relupd_core::state::rollout::task::TaskEnd;
use relupd_core::state::rollout::{AbortMode, NodeProgress, Phase, Rollout, Step};
use relupd_net::membership::{GossipView, PeerLiveness};
use relupd_proto::api::v1;
use relupd_sys::clock::{monotonic, wall};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Request, Response, Status};

/// How long the end of a watch waits for the nodes' next reports.
const REPORTS_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct RolloutApi(pub(crate) ApiContext);

impl RolloutApi {
    fn view(&self, id: RolloutId) -> Result<v1::Rollout, Status> {
        let state = self.0.local_state()?;
        Ok(view::rollout::rollout(&state, resolve::rollout(&state, &id.to_string())?))
    }

    /// Proposes a command for the rollout that `text` names.
    async fn change(
        &self,
        actor: Actor,
        text: &str,
        command: impl FnOnce(RolloutId) -> Command,
    ) -> Result<v1::Rollout, Status> {
        let state = self.0.fresh_state().await?;
        let rollout = resolve::rollout_to_change(&state, text)?.id;
        self.0.propose(actor, command(rollout)).await?;
        self.view(rollout)
    }
}

impl v1::rollout_service_server::RolloutService for RolloutApi {
    type WatchRolloutStream = Answers<v1::WatchRolloutResponse>;

    async fn start_rollout(
        &self,
        request: Request<v1::StartRolloutRequest>,
    ) -> Rpc<v1::StartRolloutResponse> {
        let actor = self.0.admit(&request, Role::Operator)?;
        let plan = match request.get_ref().plan_id.parse() {
            Ok(plan) => plan,
            Err(_) => resolve::newest_plan(&*self.0.fresh_state().await?, &request.get_ref().plan_id)?,
        };
        let command = match resolve::reason(&request.get_ref().override_reason)? {
            Some(reason) => Command::OverrideAndStart { plan, reason },
            None => {
                let state = self.0.fresh_state().await?;
                if let Some(app) = state.restricting_app(plan) {
                    // Nobody should accept a risk only to be refused afterwards.
                    state.refuse_frozen(plan).map_err(|rejection| self.0.status(rejection))?;
                    super::queries::expect_open_window(&self.0, &state, app).await?;
                }
                Command::StartRollout { plan }
            }
        };
        let consent = request.get_ref().consent.as_ref();
        Box::pin(super::risks::require_consent_to_start(&self.0, plan, &actor, consent)).await?;
        let Applied::Rollout(id) = self.0.propose(actor, command).await? else {
            return Err(internal("the rollout was started, but the cluster did not return its id"));
        };
        Ok(Response::new(v1::StartRolloutResponse { rollout: Some(self.view(id)?) }))
    }

    async fn watch_rollout(
        &self,
        request: Request<v1::WatchRolloutRequest>,
    ) -> Rpc<Self::WatchRolloutStream> {
        self.0.admit(&request, Role::Viewer)?;
        let peer = peer(&request)?;
        let state = self.0.fresh_state().await?;
        let rollout = resolve::rollout(&state, &request.into_inner().rollout)?.id;
        let (follower, answers) = Follower::start(self.0.clone(), peer)?;
        follower.spawn(|follower| send_changes(follower, rollout));
        Ok(Response::new(answers))
    }

    async fn explain_rollout(
        &self,
        request: Request<v1::ExplainRolloutRequest>,
    ) -> Rpc<v1::ExplainRolloutResponse> {
        self.0.admit(&request, Role::Viewer)?;
        let state = self.0.fresh_state().await?;
        let rollout = resolve::rollout(&state, &request.into_inner().rollout)?;
        let waiting = waits_of(&self.0, rollout.id)?;
        let observed = self.0.observed();
        // A gate that lacks its result holds up the bake.
        let troubles = |(node, progress): (&NodeId, &Arc<NodeProgress>)| {
            let of_host = observed.trouble(&state, *node, &rollout.plan.app).map(str::to_owned);
            let of_host = of_host.map(|text| (text, v1::WaitCause::Unspecified));
            let stop = view::rollout::manual_stop(&state, rollout, *node)
                .map(|text| (text, v1::WaitCause::Operator));
            let warnings = progress.notes.warnings.iter().map(relupd_core::words::finding);
            let texts =
                stop.or(of_host).into_iter().chain(warnings.map(|text| (text, v1::WaitCause::Unspecified)));
            Vec::from_iter(texts.map(|(text, cause)| v1::Condition {
                node_id: node.to_string(),
                node_name: view::node_name(&state, *node),
                text,
                cause: cause.into(),
            }))
        };
        let troubles = if rollout.phase.is_terminal() {
            Vec::new()
        } else {
            rollout.nodes.iter().flat_map(troubles).collect()
        };
        Ok(Response::new(v1::ExplainRolloutResponse {
            troubles,
            rollout: Some(view::rollout::rollout(&state, rollout)),
            waiting_for: view::waits::conditions(&state, rollout, &waiting),
        }))
    }

    async fn pause_rollout(
        &self,
        request: Request<v1::PauseRolloutRequest>,
    ) -> Rpc<v1::PauseRolloutResponse> {
        let actor = self.0.admit(&request, Role::Operator)?;
        let text = request.into_inner().rollout;
        let rollout = self.change(actor, &text, |rollout| Command::Pause { rollout }).await?;
        Ok(Response::new(v1::PauseRolloutResponse { rollout: Some(rollout) }))
    }

    async fn resume_rollout(
        &self,
        request: Request<v1::ResumeRolloutRequest>,
    ) -> Rpc<v1::ResumeRolloutResponse> {
        let actor = self.0.admit(&request, Role::Operator)?;
        let text = request.into_inner().rollout;
        let rollout = self.change(actor, &text, |rollout| Command::Resume { rollout }).await?;
        Ok(Response::new(v1::ResumeRolloutResponse { rollout: Some(rollout) }))
    }

    async fn promote_rollout(
        &self,
        request: Request<v1::PromoteRolloutRequest>,
    ) -> Rpc<v1::PromoteRolloutResponse> {
        let actor = self.0.admit(&request, Role::Operator)?;
        let text = request.into_inner().rollout;
        let rollout = self.change(actor, &text, |rollout| Command::Promote { rollout }).await?;
        Ok(Response::new(v1::PromoteRolloutResponse { rollout: Some(rollout) }))
    }

    async fn settle_task(&self, request: Request<v1::SettleTaskRequest>) -> Rpc<v1::SettleTaskResponse> {
        let actor = self.0.admit(&request, Role::Operator)?;
        let v1::SettleTaskRequest { rollout: text, again } = request.into_inner();
        let state = self.0.fresh_state().await?;
        let rollout = resolve::rollout_to_change(&state, &text)?;
        let open = rollout.tasks.iter().find(|run| run.end.as_ref().is_some_and(TaskEnd::is_open));
        let rollout = rollout.id;
        let task = open.ok_or_else(|| self.0.status(Rejection::NoOpenTask { rollout }))?.id;
        self.0.propose(actor, Command::SettleTask { rollout, task, again }).await?;
        Ok(Response::new(v1::SettleTaskResponse { rollout: Some(self.view(rollout)?) }))
    }

    async fn abort_rollout(
        &self,
        request: Request<v1::AbortRolloutRequest>,
    ) -> Rpc<v1::AbortRolloutResponse> {
        let actor = self.0.admit(&request, Role::Operator)?;
        let request = request.into_inner();
        let mode = abort_mode(request.mode())?;
        let command = |rollout| Command::Abort { rollout, mode };
        let rollout = self.change(actor, &request.rollout, command).await?;
        Ok(Response::new(v1::AbortRolloutResponse { rollout: Some(rollout) }))
    }

    async fn list_rollouts(
        &self,
        request: Request<v1::ListRolloutsRequest>,
    ) -> Rpc<v1::ListRolloutsResponse> {
        self.0.admit(&request, Role::Viewer)?;
        let app = request.into_inner().app;
        let state = self.0.fresh_state().await?;
        let wanted = state.rollouts.values().rev();
        let wanted = wanted.filter(|rollout| app.is_empty() || rollout.plan.app.as_str() == app);
        let rollouts = wanted.map(|rollout| view::rollout::summary(&state, rollout)).collect();
        Ok(Response::new(v1::ListRolloutsResponse { rollouts }))
    }

    async fn get_rollout(&self, request: Request<v1::GetRolloutRequest>) -> Rpc<v1::GetRolloutResponse> {
        self.0.admit(&request, Role::Viewer)?;
        let state = self.0.fresh_state().await?;
        let rollout = resolve::rollout(&state, &request.into_inner().rollout)?;
        let rollout = view::rollout::rollout(&state, rollout);
        Ok(Response::new(v1::GetRolloutResponse { rollout: Some(rollout) }))
    }
}

/// Sends the rollout immediately and after each change, until it finishes.
async fn send_changes(mut follower: Follower<v1::WatchRolloutResponse>, id: RolloutId) {
    let mut sent = None;
    while let Some(state) = follower.next().await {
        let Some(rollout) = state.rollouts.get(&id) else {
            let gone = format!("rollout {id} has finished and was pruned from the cluster's state");
            return follower.send_error(not_found(gone)).await;
        };
        // Compare pointers, because `sequence` does not change when a node adds notes.
        if sent.as_ref().is_some_and(|sent| Arc::ptr_eq(sent, rollout)) {
            continue;
        }
        sent = Some(Arc::clone(rollout));
        if rollout.phase.is_terminal() {
            await_reports(follower.context(), rollout).await;
        }
        // The reasons for waiting are optional, so errors are ignored.
        let waiting = waits_of(follower.context(), id).unwrap_or_default();
        let answer = v1::WatchRolloutResponse {
            rollout: Some(view::rollout::rollout(&state, rollout)),
            waiting_for: view::waits::conditions(&state, rollout, &waiting),
        };
        if !follower.send(answer).await || rollout.phase.is_terminal() {
            return;
        }
    }
}

/// A node that commits or rolls back is unknown until its next report, which may arrive just after the rollout ends.
/// Waiting for it lets the command after a deploy, such as `relupctl status`, see the result.
async fn await_reports(context: &ApiContext, rollout: &Rollout) {
    let (Ok(mut states), observed) = (context.states(), context.observed()) else { return };
    let reported = states.wait_for(|state| unreported(state, rollout).all(|node| observed.is_silent(node)));
    // The rollout's result stands, even if a report is late.
    let _ = tokio::time::timeout(REPORTS_TIMEOUT, reported).await;
}

/// The nodes that have not reported since the rollout changed them.
fn unreported(state: &ClusterState, rollout: &Rollout) -> impl Iterator<Item = NodeId> {
    let app = state.apps.get(&rollout.plan.app);
    rollout.nodes.iter().filter_map(move |(node, progress)| {
        let has_changed = matches!(progress.step, Step::Committed | Step::Reverted { .. });
        (has_changed && app?.instances.get(node)?.observed.is_none()).then_some(*node)
    })
}

/// What a rollout is waiting for. The leader has the exact reasons. Other nodes derive them from the state and gossip.
fn waits_of(context: &ApiContext, id: RolloutId) -> Result<Vec<Waiting>, Status> {
    let member = context.member()?;
    if let Some(waiting) = member.waits.borrow().get(&id) {
        return Ok(waiting.clone());
    }
    let silence = silence_by_gossip(&member.gossip.borrow());
    derive_waits(&*context.local_state()?, id, &silence).map_err(|error| context.status(error))
}

fn derive_waits(
    state: &ClusterState,
    id: RolloutId,
    silence: &BTreeMap<NodeId, Duration>,
) -> Result<Vec<Waiting>, Rejection> {
    let rollout = state.rollout(id)?;
    // Only the leader runs the timers. A node's last event shows when its present step began.
    let age = |at| Duration::try_from(wall().duration_since(at)).unwrap_or_default();
    let events = state.events.iter().filter(|event| event.rollout == Some(id));
    let stalled = events.filter_map(|event| Some((event.node?, age(event.at)))).collect();
    let mut elapsed = rollout.elapsed;
    if rollout.phase == Phase::Preparing && rollout.paused.is_none() {
        elapsed.rollout = age(rollout.started_at);
    }
    let estimated = step(&View::new(state, rollout, silence, elapsed, &stalled)?);
    if !estimated.waiting.is_empty() {
        return Ok(estimated.waiting);
    }
    // After a pause or with a wrong clock, a deadline can seem to have passed.
    let unknown = BTreeMap::new();
    let view = View::new(state, rollout, silence, rollout.elapsed, &unknown)?;
    Ok(step(&view).waiting)
}

fn silence_by_gossip(view: &GossipView) -> BTreeMap<NodeId, Duration> {
    let now = monotonic();
    view.members
        .iter()
        .filter_map(|(node, member)| match &member.liveness {
            PeerLiveness::Alive => Some((*node, Duration::ZERO)),
            PeerLiveness::Dead { since } => Some((*node, now.since(*since))),
            PeerLiveness::Unknown => None,
        })
        .collect()
}

fn abort_mode(mode: v1::AbortMode) -> Result<AbortMode, Status> {
    match mode {
        v1::AbortMode::Unspecified => {
            Err(invalid(message!("no abort mode given"; hint: "use hold or revert")))
        }
        v1::AbortMode::Hold => Ok(AbortMode::Hold),
        v1::AbortMode::Revert => Ok(AbortMode::Revert),
    }
}
