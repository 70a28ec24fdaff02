//! Creates plans, and asks their nodes for the preflight checks.

use super::defaults;
use super::placement::{too_few_hosts, with_hosts};
use super::{queries, risks};
use crate::api::context::{ApiContext, Rpc};
use crate::api::error::{internal, invalid, refused, shown_risks};
use crate::api::{resolve, view};
use crate::preflight::{PreflightAnswer, ask_plan, emulator_restarts};
use relupd_core::format::Format;
use relupd_core::ids::ReleaseVersion;
use relupd_core::ids::{Digest, NodeId};
use relupd_core::risk;
use relupd_core::rollout::arrange::Skips;
use relupd_core::rollout::plan::{self, Draft, Goal};
use relupd_core::rollout::secrets::{self, Undo};
use relupd_core::spec::{AppSpec, MethodPolicy};
use relupd_core::state::ClusterState;
use relupd_core::state::actor::Actor;
use relupd_core::state::app::App;
use relupd_core::state::app::availability::planned_methods;
use relupd_core::state::command::Applied;
use relupd_core::state::node::Role;
use relupd_core::state::rejection::Rejection;
use relupd_core::state::release::ReleaseId;
use relupd_core::state::release::RevisionId;
use relupd_core::state::rollout::purpose::Purpose;
use relupd_core::state::rollout::{Exemptions, Plan, Proposal};
use relupd_core::state::rollout::{Phase, Rollout};
use relupd_core::{Message, message, words};
use relupd_proto::api::v1;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tonic::{Request, Response, Status};

pub(crate) struct PlanApi(pub(crate) ApiContext);

impl PlanApi {
    /// The spec that the request brings, and the warnings about it.
    async fn proposal(
        &self,
        state: &ClusterState,
        request: &v1::CreatePlanRequest,
        caller: &Actor,
        is_admin: bool,
    ) -> Result<(Option<Arc<Proposal>>, Vec<String>), Status> {
        let is_forward = matches!(request.goal(), v1::PlanGoal::Unspecified | v1::PlanGoal::Version);
        let version = request.version.parse().ok().filter(|_| is_forward);
        if request.spec.is_empty() {
            // When its spec was applied, an app that is to be adopted was not known to run.
            let may_differ = version.is_some() || request.goal() == v1::PlanGoal::Adopt;
            let proposal =
                if may_differ { self.rederived(state, &request.app, version.as_ref()).await? } else { None };
            return Ok((proposal, Vec::new()));
        }
        let (spec, warnings) = resolve::spec(state, &request.spec, is_admin)?;
        let spec = defaults::complete(&self.0, state, &spec, version.as_ref()).await?;
        let spec = risks::to_store(state, spec, caller);
        self.0.check_limits(|key, state| key.may_apply(state, &spec))?;
        if spec.name.as_str() != request.app || !is_forward {
            return Err(invalid("a plan with a spec must deploy a version of the app that the spec names"));
        }
        let method = match request.method() {
            v1::Method::Unspecified => None,
            v1::Method::Hot => Some(MethodPolicy::Hot),
            v1::Method::Restart => Some(MethodPolicy::Restart),
            v1::Method::First | v1::Method::Overlap => {
                return Err(invalid("the method must be hot or restart"));
            }
        };
        let lifts = if request.retry { quarantine_to_lift(state, &spec, &request.version)? } else { None };
        Ok((Some(with_hosts(&self.0, state, Proposal { method, lifts, ..Proposal::of(spec) })?), warnings))
    }

    /// The applied spec, if it now gets other derived values, such as from the release with this version.
    async fn rederived(
        &self,
        state: &ClusterState,
        app: &str,
        version: Option<&ReleaseVersion>,
    ) -> Result<Option<Arc<Proposal>>, Status> {
        let applied = resolve::app(state, app).ok().map(|app| &app.spec);
        let is_derived = |spec: &&AppSpec| spec.derived.as_ref().is_some_and(|derived| !derived.is_partial);
        let Some(applied) = applied.filter(is_derived) else { return Ok(None) };
        let spec = defaults::complete(&self.0, state, applied, version).await?;
        (!applied.derives_like(&spec)).then(|| with_hosts(&self.0, state, Proposal::of(spec))).transpose()
    }

    /// Whether a plan that moves forward has to run the app's tasks. If they stop the app, they run only if the release
    /// or the spec changes what they do.
    async fn needs_tasks(&self, state: &ClusterState, app: &App, to: &ReleaseId) -> Result<bool, Status> {
        let Some(current) = app.current.as_ref().filter(|_| app.data_policy().tasks.is_offline) else {
            return Ok(true);
        };
        let (from, tasks) = (current.release(), &app.spec.programs.tasks);
        let is_deployed =
            |rollout: &&Arc<Rollout>| rollout.plan.app == *app.name() && rollout.plan.to.is_of(&from);
        let earlier =
            state.rollouts.values().filter(is_deployed).find(|rollout| rollout.phase == Phase::Completed);
        let earlier = earlier.map(|rollout| &rollout.spec).or(app.deployed_settings(current.settings));
        let has_new_host = app
            .instances
            .values()
            .any(|instance| instance.settled.as_ref().is_none_or(|settled| !settled.is_of(&from)));
        if has_new_host || earlier.is_none_or(|spec| spec.programs.tasks != *tasks) {
            return Ok(true);
        }
        let commands = tasks.iter().map(|task| task.run.clone()).collect();
        // If the releases cannot be compared, running the tasks is the safe choice.
        Ok(self.0.member()?.releases.changes_tasks(&from, to, commands).await.unwrap_or(true))
    }

    fn supposing(
        &self,
        state: Arc<ClusterState>,
        proposal: Option<&Proposal>,
    ) -> Result<Arc<ClusterState>, Status> {
        let Some(proposal) = proposal else { return Ok(state) };
        state.supposing(proposal).map(Arc::new).map_err(|rejection| self.0.status(rejection))
    }

    fn require_tasks(&self, state: &ClusterState, app: &str) -> Result<(), Status> {
        if resolve::app(state, app)?.spec.programs.tasks.is_empty() {
            return Err(refused(
                message!("app {app} has no tasks"; hint: "add a [[task]] to its spec, or remove --run-tasks"),
            ));
        }
        Ok(())
    }

    fn skips(&self, state: &ClusterState, request: &v1::CreatePlanRequest) -> Result<Skips, Status> {
        let named = request.skip_nodes.iter().map(|text| resolve::node(state, text).map(|node| node.id));
        let requested: BTreeSet<NodeId> = named.collect::<Result<_, _>>()?;
        let mut dead = self.0.observed().dead_for();
        dead.retain(|node, _| request.skip_dead || requested.contains(node));
        Ok(Skips { requested, dead })
    }

    /// Runs the preflight checks on every node of a plan. Empty if this node was removed from the cluster.
    async fn preflight(&self, state: &ClusterState, plan: &Plan) -> BTreeMap<NodeId, PreflightAnswer> {
        let Ok(member) = self.0.member() else { return BTreeMap::new() };
        let steps = plan.steps.iter().filter(|step| step.skip.is_none()).cloned().collect();
        let plan = Plan { steps, ..plan.clone() };
        ask_plan(state, &member.releases, Arc::clone(&member.preflight_peers), &plan).await
    }

    /// `state` is the `real` one with the spec that the plan brings.
    async fn view(
        &self,
        (real, state): (&ClusterState, &ClusterState),
        plan: &Plan,
        answers: &BTreeMap<NodeId, PreflightAnswer>,
        caller: &Actor,
    ) -> v1::Plan {
        let restarts = match self.0.member() {
            Ok(member) => emulator_restarts(&member.releases, plan).await,
            Err(_) => BTreeSet::new(),
        };
        let shown = view::plan::plan(state, &self.0.observed(), plan, answers, &restarts);
        let shown = Box::pin(risks::with_consequences(&self.0, state, plan, shown)).await;
        if real.basis_of(&plan.app) != plan.basis {
            return shown;
        }
        let target = state.apps.get(&plan.app).filter(|_| shown.goal() != v1::PlanGoal::Restart);
        let target = target.map(|app| app.spec_with(plan.to.settings));
        let mut found = risks::of_plan(real, plan, &shown, caller);
        found.extend(risks::of_kept_state(state, plan, answers));
        v1::Plan {
            risks: shown_risks(&found),
            dropped_domains: target.map(|spec| risks::dropped_domains(real, &spec)).unwrap_or_default(),
            ..shown
        }
    }

    /// Returns a plan's exemptions. Rejects it if `min_healthy` rules out its restarts, which the rollout checks again.
    async fn exemptions(
        &self,
        state: &ClusterState,
        draft: &Draft,
        allow_downtime: bool,
    ) -> Result<Exemptions, Status> {
        let app = state.app(&draft.app).map_err(|rejection| self.0.status(rejection))?;
        let observed = self.0.observed();
        let shortfall =
            state.foreseen_shortfall(app, planned_methods(&draft.steps), |node| !observed.is_silent(node));
        if !allow_downtime && let Some(shortfall) = shortfall {
            return Err(refused(
                Message::from(words::shortfall(&shortfall, state)).with_hint(words::RESTORE_INSTANCES),
            ));
        }
        let mut migrates = false;
        let is_rollback = draft.purpose == Purpose::Rollback;
        if draft.runs_tasks || is_rollback {
            let migrations = super::migrations::compare(&self.0, state, app, &draft.to.release()).await;
            migrates = migrations.is_some_and(|found| {
                found.incomplete || !(if is_rollback { found.kept } else { found.added }).is_empty()
            });
        }
        // The peers of an instance that is stopped for a task notice that.
        migrates |= draft.runs_tasks && app.data_policy().tasks.is_offline;
        Ok(Exemptions { migrates, allows_downtime: allow_downtime })
    }

    /// Rejects a release that lacks the program of one of these commands, each of which is named after what runs it.
    async fn refuse_missing_programs(
        &self,
        spec: &AppSpec,
        to: &RevisionId,
        commands: Vec<(String, &[String])>,
    ) -> Result<(), Status> {
        let member = self.0.member()?;
        for (user, command) in commands {
            let Some(program) = command.first() else { continue };
            let has_it = member.releases.has_program(&to.release(), program).await;
            if !has_it.map_err(|error| self.0.status(error))? {
                return Err(refused(message!(
                    "release {} has no executable {program:?} for {user} of app {}",
                    to.version, spec.name;
                    hint: "fix `run` in the spec, or add the program to the release"
                )));
            }
        }
        Ok(())
    }
}

impl v1::plan_service_server::PlanService for PlanApi {
    async fn create_plan(&self, request: Request<v1::CreatePlanRequest>) -> Rpc<v1::CreatePlanResponse> {
        let actor = self.0.admit(&request, Role::Operator)?;
        let is_admin = self.0.admit(&request, Role::Admin).is_ok();
        let request = request.into_inner();
        let app = resolve::parse(&request.app)?;
        if let Some(key) = self.0.limited_key().filter(|_| request.goal() == v1::PlanGoal::Adopt) {
            return Err(key.refusal("adopt instances").into());
        }
        queries::await_variables(&self.0, &app).await;
        let mut state = self.0.fresh_state().await?;
        let (proposal, unheeded) = Box::pin(self.proposal(&state, &request, &actor, is_admin)).await?;
        let applied =
            state.apps.get(&app).filter(|_| request.goal() != v1::PlanGoal::Adopt).map(|app| &app.spec);
        if let Some(spec) = proposal.as_deref().map(|proposal| &proposal.spec).or(applied)
            && Box::pin(defaults::generate_signing_key(&self.0, &state, spec, &actor)).await?
        {
            state = self.0.fresh_state().await?;
        }
        let mut response = v1::CreatePlanResponse { unheeded, ..Default::default() };
        let usage = Box::pin(super::usage::of_app(&self.0, &state, &app)).await;
        if let Some(Proposal { spec, .. }) = proposal.as_deref() {
            super::usage::refuse_low_limit(&self.0, &state, spec, &usage)?;
            response.risks = shown_risks(&risk::of_spec(&state, spec, &actor));
            response.dropped_domains = risks::dropped_domains(&state, spec);
            response.lost_entries = risks::lost_entries(&state, spec, &actor);
        }
        let (before, state) = (Arc::clone(&state), self.supposing(state, proposal.as_deref())?);
        if let Some(planned) = state.apps.get(&app).filter(|app| proposal.is_some() || app.current.is_none())
        {
            // `--hot` and `--restart` replace the method for one rollout, and change no spec.
            let mut spec = planned.spec.clone();
            spec.upgrade.method = proposal.as_ref().map_or(&planned.spec, |one| &one.spec).upgrade.method;
            let applied = before.apps.get(&app).map(|app| view::settings::changed_keys(&app.spec, &spec));
            response.changed_keys = applied.unwrap_or_default();
            response.derived = view::data::derived(defaults::changes(&before, &state, planned));
        }
        if proposal.as_ref().is_some_and(|proposal| proposal.spec.memory_max.is_some()) {
            response
                .unheeded
                .extend(view::limits::overcommitted(&state, &self.0.observed()).iter().map(Message::line));
        }
        response.unheeded.extend(proposal.as_deref().and_then(too_few_hosts));
        if request.run_tasks {
            self.require_tasks(&state, &request.app)?;
        }
        let requests =
            usage.iter().filter_map(|(node, usage)| Some((*node, usage.traffic?.requests))).collect();
        let (skips, brings_spec) = (self.skips(&state, &request)?, !request.spec.is_empty());
        let (mut goal, mut proposal) = (goal(&state, &request)?, proposal);
        if let Some(app) = state.apps.get(&app).filter(|app| goal == Goal::RestartWithSecrets && app.running)
        {
            response.applied_secrets = secrets::pending(app).into_keys().collect();
            if !response.applied_secrets.is_empty() && state.format < Format::OF_0_7 {
                (goal, proposal) = (Goal::Settings, Some(secrets_by_deploy(&state, app)?));
            }
        }
        let draft = plan::draft(&state, &app, &goal).and_then(|draft| {
            Draft { proposal, ..draft }.with_idle_nodes_last(&requests).arranged(&state, &skips)
        });
        let draft = match draft {
            Err(Rejection::NothingToDo { .. }) if brings_spec => return Ok(Response::new(response)),
            Err(nothing @ Rejection::NothingToDo { .. }) => {
                let uninstalled = state.apps.get(&app).and_then(|app| view::uninstalled::note(&state, app));
                return Err(uninstalled.map_or_else(|| self.0.status(nothing), refused));
            }
            draft => draft.map_err(|rejection| self.0.status(rejection))?,
        };
        if !draft.steps.is_empty() && draft.steps.iter().all(|step| step.skip.is_some()) {
            let nodes = view::node_names(&state, draft.steps.iter().map(|step| &step.node)).join(", ");
            return Err(refused(message!(
                "all nodes that need a change are unreachable or skipped: {nodes}"; hint: "see `relupctl status`"
            )));
        }
        response.unconfirmed_skips = view::node_names(&state, &draft.unconfirmed_skips(&state, &skips));
        Box::pin(super::lost::refuse_lost(&self.0, &state, &draft)).await?;
        let planned = state.app(&app).map_err(|rejection| self.0.status(rejection))?;
        let runs_tasks = request.run_tasks
            || (draft.runs_tasks && Box::pin(self.needs_tasks(&state, planned, &draft.to.release())).await?);
        let draft = draft.with_tasks(planned, runs_tasks);
        let tasks = planned.spec.programs.tasks.iter().filter(|_| runs_tasks);
        // A rollback must not fail for a program that only newer releases have.
        let schedules = planned.spec.schedules.iter().filter(|_| matches!(goal, Goal::Version(_)));
        let programs = tasks.map(|task| (format!("task {}", task.name), &task.run[..])).chain(
            schedules
                .filter(|one| one.run[0] != "eval")
                .map(|one| (format!("schedule {}", one.name), &one.run[..])),
        );
        self.refuse_missing_programs(&planned.spec, &draft.to, programs.collect()).await?;
        let exemptions = Box::pin(self.exemptions(&state, &draft, request.allow_downtime)).await?;
        let command = Draft { exemptions, ..draft }.into_command();
        let Applied::Plan(id) = self.0.propose(actor.clone(), command).await? else {
            return Err(internal("the plan was saved, but the cluster did not return its id"));
        };
        let real = self.0.local_state()?;
        let plan = resolve::plan(&real, &id.to_string())?;
        let state = self.supposing(Arc::clone(&real), plan.proposal.as_deref())?;
        let answers = if request.unchecked { BTreeMap::new() } else { self.preflight(&state, plan).await };
        let plan = self.view((&real, &state), plan, &answers, &actor).await;
        Ok(Response::new(v1::CreatePlanResponse { risks: plan.risks.clone(), plan: Some(plan), ..response }))
    }

    async fn get_plan(&self, request: Request<v1::GetPlanRequest>) -> Rpc<v1::GetPlanResponse> {
        let asks = !request.get_ref().ask.is_empty();
        let actor = self.0.admit(&request, if asks { Role::Operator } else { Role::Viewer })?;
        let request = request.into_inner();
        let real = self.0.fresh_state().await?;
        let plan = resolve::plan(&real, &request.id)?;
        let is_current = real.basis_of(&plan.app) == plan.basis;
        let proposal = if is_current { plan.proposal.as_deref() } else { None };
        let state = self.supposing(Arc::clone(&real), proposal)?;
        let answers = if asks && is_current {
            let steps = plan.steps.iter().filter(|step| request.ask.contains(&step.node.to_string()));
            let asked = Plan { steps: steps.cloned().collect(), ..plan.clone() };
            self.preflight(&state, &asked).await
        } else {
            BTreeMap::new()
        };
        let shown = self.view((&real, &state), plan, &answers, &actor).await;
        Ok(Response::new(v1::GetPlanResponse { plan: Some(shown) }))
    }
}

fn quarantine_to_lift(state: &ClusterState, spec: &AppSpec, version: &str) -> Result<Option<Digest>, Status> {
    let Ok(release) = state.release(&spec.release, &resolve::parse(version)?) else { return Ok(None) };
    Ok(state.refuse_quarantined(&release.id).is_err().then_some(release.id.manifest))
}

fn goal(state: &ClusterState, request: &v1::CreatePlanRequest) -> Result<Goal, Status> {
    Ok(match request.goal() {
        v1::PlanGoal::Unspecified | v1::PlanGoal::Version => Goal::Version(resolve::parse(&request.version)?),
        v1::PlanGoal::Settings => Goal::Settings,
        v1::PlanGoal::Restart if request.node.is_empty() && request.keep_settings => {
            Goal::Restart { only: None }
        }
        v1::PlanGoal::Restart if request.node.is_empty() => Goal::RestartWithSecrets,
        v1::PlanGoal::Restart => {
            let app = resolve::app(state, &request.app)?;
            Goal::Restart { only: Some(node_of(state, app, &request.node)?) }
        }
        v1::PlanGoal::Earlier if request.version.is_empty() && request.settings.is_empty() => {
            Goal::Earlier { to: None, undo: undo(request) }
        }
        v1::PlanGoal::Earlier => {
            let app = resolve::app(state, &request.app)?;
            let to = resolve::earlier_revision(state, app, &request.version, &request.settings)?;
            Goal::Earlier { to: Some(to), undo: undo(request) }
        }
        v1::PlanGoal::Adopt => Goal::Adopt,
    })
}

const fn undo(request: &v1::CreatePlanRequest) -> Undo {
    match (request.keep_settings, request.restore_secrets) {
        (true, _) => Undo::Release,
        (false, true) => Undo::RevisionAndSecrets,
        (false, false) => Undo::Revision,
    }
}

/// Before format 16, only a deploy of the applied spec can bring secrets to a restart. Returns its proposal.
fn secrets_by_deploy(state: &ClusterState, app: &App) -> Result<Arc<Proposal>, Status> {
    if !secrets::is_nothing_else_pending(state, app) {
        return Err(refused(message!(
            "secrets and other settings are pending; to apply only the secrets requires format {}, but the cluster \
             uses format {}", Format::OF_0_7, state.format;
            hint: "add --keep-settings to apply none of them, or run `relupctl deploy` to apply all"
        )));
    }
    Ok(Arc::new(Proposal::of(app.spec.clone())))
}

/// Finds a node by id or name, and checks that it has the app installed.
fn node_of(state: &ClusterState, app: &App, text: &str) -> Result<NodeId, Status> {
    let node = resolve::node(state, text)?;
    if app.instances.get(&node.id).is_some_and(|instance| !instance.is_empty()) {
        return Ok(node.id);
    }
    let name = app.name();
    Err(refused(message!(
        "app {name} is not installed on {}", node.name; hint: "see `relupctl app show {name}`"
    )))
}
