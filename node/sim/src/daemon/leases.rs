//! Keeps the leases of this host's apps, like `relupd::apps::lease`.

use super::calls::{CallResult, Caller};
use super::context::Context;
use super::output::CallId;
use relupd_core::ids::AppName;
use relupd_core::lease::{Holder, LeaseStep, Permit, Standing};
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_raft::voters::wanted_voters;
use relupd_sys::clock::Monotonic;
use std::collections::BTreeMap;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct LeaseLoop {
    keepers: BTreeMap<AppName, Keeper>,
}

#[derive(Default)]
struct Keeper {
    is_confirmed: bool,
    /// With the permit to write if it is a proposal that is applied.
    call: Option<(CallId, Permit)>,
    due: Monotonic,
}

impl LeaseLoop {
    pub(super) fn step(&mut self, state: &ClusterState, max_voters: usize, context: &mut Context<'_>) {
        let is_kept = |name: &AppName, app: &App, context: &Context<'_>| {
            let has_marker = context.app(name).is_some_and(|host| host.permit() != Permit::Unneeded);
            app.instances.contains_key(&context.me) && (app.is_singleton() || has_marker)
        };
        self.keepers.retain(|name, _| state.apps.get(name).is_some_and(|app| is_kept(name, app, context)));
        for (name, app) in &state.apps {
            if is_kept(name, app, context) {
                let keeper = self.keepers.entry(name.clone()).or_default();
                if keeper.call.is_none() && keeper.due <= context.now {
                    keeper.step(state, app, max_voters, context);
                }
            }
        }
    }

    pub(super) fn answered(
        &mut self,
        app: &AppName,
        id: CallId,
        answer: &CallResult,
        context: &mut Context<'_>,
    ) {
        let Some(keeper) = self.keepers.get_mut(app) else { return };
        let Some((_, permit)) = keeper.call.take_if(|(call, _)| *call == id) else { return };
        keeper.due = context.now;
        match answer {
            CallResult::Read { .. } => keeper.is_confirmed = true,
            CallResult::Command(Ok(_)) => write(app, permit, context),
            CallResult::Command(Err(_)) | CallResult::Changed | CallResult::Failed => {
                keeper.due = context.now + INTERVAL
            }
        }
    }

    pub(super) fn next_due(&self) -> Option<Monotonic> {
        self.keepers.values().filter(|keeper| keeper.call.is_none()).map(|keeper| keeper.due).min()
    }
}

impl Keeper {
    /// Takes one step at a time, so that the daemon can die between any two.
    fn step(&mut self, state: &ClusterState, app: &App, max_voters: usize, context: &mut Context<'_>) {
        let (name, at) = (app.name(), context.at);
        let has_voters = wanted_voters(state.present_nodes().count(), max_voters) > 1
            || context.member.status().membership.voters.len() > 2;
        let standing = match state.nodes.get(&context.me) {
            Some(own) if !own.is_present() => Standing::Removed,
            _ if self.is_confirmed => Standing::Member,
            _ => Standing::Unconfirmed,
        };
        let Some(host) = context.apps.get_mut(name) else { return };
        let (process, uptime) = (host.process(at), context.clock.local(at));
        let holder =
            Holder { node: context.me, standing, permit: host.permit(), process, has_voters, uptime };
        self.due = context.now + Duration::from_millis(context.random.between(1, 50));
        match holder.next(app) {
            LeaseStep::Wait if standing == Standing::Unconfirmed => {
                self.call = Some((context.read(Caller::Lease(name.clone())), holder.permit));
            }
            LeaseStep::Wait => self.due = context.now + INTERVAL,
            LeaseStep::Guard => host.start_guard(at),
            LeaseStep::Write(permit) => write(name, permit, context),
            LeaseStep::Propose(command, permit) => {
                self.call = Some((context.propose(Caller::Lease(name.clone()), command), permit));
            }
        }
    }
}

fn write(app: &AppName, permit: Permit, context: &mut Context<'_>) {
    context.log(|| format!("{app}: permit: {permit:?}"));
    if let Some(host) = context.apps.get_mut(app) {
        host.write_permit(context.at, permit);
    }
}
