//! Lists schedules, shows their runs, and starts one.

use super::placement::await_leader;
use crate::api::context::{ApiContext, Rpc};
use crate::api::error::{internal, not_found, refused};
use crate::api::{resolve, view};
use crate::scheduler::free_memory;
use relupd_core::scheduler::hosts::for_run;
use relupd_core::state::app::App;
use relupd_core::state::app::schedule::{Obstacle, ScheduleChange, ScheduleRecord};
use relupd_core::state::command::Command;
use relupd_core::state::node::Role;
use relupd_core::toml_reader::nearest;
use relupd_core::{message, words};
use relupd_proto::api::v1;
use relupd_sys::clock::wall;
use tonic::{Request, Response, Status};

pub(crate) struct ScheduleApi(pub(crate) ApiContext);

impl v1::schedule_service_server::ScheduleService for ScheduleApi {
    async fn list_schedules(
        &self,
        request: Request<v1::ListSchedulesRequest>,
    ) -> Rpc<v1::ListSchedulesResponse> {
        self.0.admit(&request, Role::Viewer)?;
        let (state, name) = (self.0.local_state()?, request.into_inner().app);
        let apps =
            if name.is_empty() { state.apps.values().collect() } else { vec![resolve::app(&state, &name)?] };
        let schedules = apps.into_iter().flat_map(|app| view::schedules::schedules(&state, app, wall()));
        Ok(Response::new(v1::ListSchedulesResponse { schedules: schedules.collect() }))
    }

    async fn get_run(&self, request: Request<v1::GetRunRequest>) -> Rpc<v1::GetRunResponse> {
        self.0.admit(&request, Role::Operator)?;
        let v1::GetRunRequest { app, schedule, id } = request.into_inner();
        let state = self.0.local_state()?;
        let mut runs =
            record(resolve::app(&state, &app)?, &schedule)?.into_iter().flat_map(|record| &record.runs);
        let found = runs.rfind(|run| id.is_empty() || run.id.to_string().eq_ignore_ascii_case(&id));
        let run = found.ok_or_else(|| match id.is_empty() {
            true => not_found(message!("schedule {schedule} has not run yet")),
            false => not_found(message!(
                "schedule {schedule} has no run {id:?}"; hint: "see `relupctl schedule show {app} {schedule}`"
            )),
        })?;
        let (output, dropped) = (run.output.kept.clone(), run.output.dropped);
        Ok(Response::new(v1::GetRunResponse {
            run: Some(view::schedules::run(&state, run)),
            output,
            dropped,
        }))
    }

    async fn start_run(&self, request: Request<v1::StartRunRequest>) -> Rpc<v1::StartRunResponse> {
        let actor = self.0.admit(&request, Role::Operator)?;
        let v1::StartRunRequest { app, schedule: name } = request.into_inner();
        self.0.fresh_state().await?;
        let is_known = |_: &_, app: &App| !matches!(record(app, &name), Ok(None));
        let state = await_leader(&self.0, &app, is_known).await?;
        let found = resolve::app(&state, &app)?;
        let cannot = |obstacle| {
            refused(message!(
                "cannot start schedule {name}: {}", words::schedule_obstacle(obstacle);
                hint: "see `relupctl schedule show {app} {name}` and `relupctl status`"
            ))
        };
        if record(found, &name)?.is_some_and(|record| record.open_run().is_some()) {
            return Err(cannot(Obstacle::PreviousRun));
        }
        let node = for_run(&state, found, &free_memory(&state, &self.0.observed().gossip));
        let change =
            ScheduleChange::Order { node: node.ok_or_else(|| cannot(Obstacle::NoHost))?, firing: None };
        let order = Command::ChangeSchedule {
            app: found.name().clone(),
            name: name.clone(),
            change: Box::new(change),
        };
        self.0.propose(actor, order).await?;
        let state = self.0.local_state()?;
        let runs = record(resolve::app(&state, &app)?, &name)?.map(|record| record.runs.as_slice());
        let run = runs.and_then(|runs| runs.iter().rfind(|run| run.due.is_none()));
        let run = run.ok_or_else(|| internal("the run was ordered, but the cluster no longer has it"))?;
        Ok(Response::new(v1::StartRunResponse { run: Some(view::schedules::run(&state, run)) }))
    }
}

/// `None` if the app has the schedule, but the leader has not recorded it yet.
fn record<'a>(app: &'a App, name: &str) -> Result<Option<&'a ScheduleRecord>, Status> {
    let active = Vec::from_iter(app.active_schedules().iter().map(|schedule| schedule.name.as_str()));
    if app.schedules.contains_key(name) || active.contains(&name) {
        return Ok(app.schedules.get(name).map(AsRef::as_ref));
    }
    let hint = match nearest(name, &active) {
        Some(meant) => format!("did you mean {meant}?"),
        None => {
            format!("see `relupctl schedule list {}`; a new schedule appears once it is deployed", app.name())
        }
    };
    Err(not_found(message!("app {} has no schedule {name:?}", app.name(); hint: "{hint}")))
}
