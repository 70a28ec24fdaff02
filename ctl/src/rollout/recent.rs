//! Reads what has just happened to an app and what it runs now, for the commands that undo or repeat a rollout.

use crate::connection::{Session, present};
use crate::error::exit::ServerError;
use crate::output::human;
use crate::scope::time_limit;
use crate::view::app::versions;
use crate::view::rollout::CLUSTER;
use crate::view::site::healthy_instances;
use relupd_core::message;
use relupd_core::risk::Risk;
use relupd_proto::api::v1;
use std::time::Duration;

/// How long a failed rollout waits for the instances that it has rolled back to be healthy.
const RECOVERY: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) struct Recent {
    app: v1::App,
    history: Vec<v1::PastPair>,
    /// Newest first.
    rollouts: Vec<v1::RolloutSummary>,
}

impl Recent {
    /// A rollback is urgent, so a failure is only a warning. The plan reports an app that does not exist.
    pub(crate) async fn read(session: &Session, name: &str) -> Option<Self> {
        let read = async {
            let app = v1::GetAppRequest { name: name.to_owned() };
            let rollouts = v1::ListRolloutsRequest { app: name.to_owned() };
            let (found, listed) = tokio::try_join!(
                time_limit::call(session, async { session.apps().get_app(app).await }),
                time_limit::call(session, async { session.rollouts().list_rollouts(rollouts).await }),
            )?;
            anyhow::Ok(Self { app: present(found.app)?, history: found.history, rollouts: listed.rollouts })
        };
        match Box::pin(read).await {
            Err(error) if error.downcast_ref().is_some_and(is_unknown_app) => None,
            Err(error) if error.downcast_ref().is_some_and(is_forbidden) => None,
            read => session.format.ok_or_warn(read, &format!("cannot tell what {name} runs now")),
        }
    }

    /// An instance that a rollback has restarted needs a moment to pass its health checks. Without waiting for that, a
    /// rollback that worked would seem to have left the app down.
    pub(crate) async fn after(session: &Session, app: &str, rollout: &v1::Rollout) -> Option<Self> {
        let deadline = tokio::time::sleep(RECOVERY);
        tokio::pin!(deadline);
        let was_restarted = |instance: &&v1::Instance| {
            let node = rollout.nodes.iter().find(|node| node.node_name == instance.node_name);
            // A task may have stopped it.
            let ran_task = rollout.tasks.iter().any(|task| task.node_name == instance.node_name);
            node.is_some_and(|node| {
                (node.step() == v1::NodeStep::Reverted || ran_task) && !node.from.is_empty()
            })
        };
        loop {
            let recent = Self::read(session, app).await?;
            let mut restarted = recent.app.instances.iter().filter(was_restarted);
            // A node that has got its earlier spec back takes a moment to find its VM again.
            let states = || recent.app.instances.iter().map(v1::Instance::run_state);
            let is_known = states().any(|state| state == v1::RunState::Up)
                || states().all(|state| state == v1::RunState::Down);
            if (is_known || recent.app.current.is_empty())
                && restarted.all(|instance| instance.health() == v1::Health::Healthy)
            {
                return Some(recent);
            }
            tokio::select! {
                () = &mut deadline => return Some(recent),
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
        }
    }

    /// A version with its commit, if the history has one.
    pub(crate) fn named(&self, version: &str) -> String {
        let revision = self.history.iter().find(|revision| revision.version == version);
        match revision.and_then(|revision| revision.commit.as_ref()) {
            Some(commit) => format!("{version} ({})", human::commit(commit)),
            None => version.to_owned(),
        }
    }

    pub(crate) fn current(&self) -> String {
        self.named(&self.app.current)
    }

    /// The risk of a rollback to `target` if the newest deploy never took effect. Only a 0.6.0 daemon leaves this to relupctl.
    pub(crate) fn undone_deploy(&self, target: &str) -> Option<Risk> {
        let is_change =
            |one: &&v1::RolloutSummary| one.goal() != v1::PlanGoal::Restart && one.started_by != CLUSTER;
        let mut changes = self.rollouts.iter().filter(is_change);
        // A rollback that failed has changed nothing either.
        let last =
            changes.find(|one| one.goal() != v1::PlanGoal::Earlier || one.phase() == v1::Phase::Completed)?;
        let outcome = match last.phase() {
            v1::Phase::Reverted => "has already been rolled back",
            v1::Phase::Refused => "was refused, and changed nothing",
            v1::Phase::Held => "was halted, and never completed",
            _ => return None,
        };
        let failure = format!("the last deploy, rollout {} to {}, {outcome}", last.id, last.version);
        Some(Risk::already_rolled_back(&failure, &self.app.current, target))
    }

    /// The last line of a rollout that has failed.
    pub(crate) fn serving(&self) -> String {
        let v1::App { name, current, instances, .. } = &self.app;
        let (healthy, expected) = healthy_instances(&self.app);
        let health = format!("{healthy} of {expected} instances are healthy");
        if instances.iter().all(|instance| instance.running.is_empty()) {
            format!("no instance of {name} runs now")
        } else if instances.iter().all(|instance| instance.running == *current) {
            format!("{name} now runs {}; {health}", self.current())
        } else {
            format!("{name} now runs {}; {health}", versions(instances))
        }
    }
}

fn is_unknown_app(error: &ServerError) -> bool {
    error.has_code("not-found") || error.has_code("invalid")
}

/// The command's own request is refused as well, and reports it.
fn is_forbidden(error: &ServerError) -> bool {
    error.has_code("forbidden")
}

/// Names the changes that a restart has not applied, such as a new variable.
pub(crate) async fn note_pending(session: &Session, app: &str) {
    let diff =
        time_limit::call(session, session.apps().diff_app(v1::DiffAppRequest { name: app.to_owned() })).await;
    if diff.as_ref().is_err_and(|error| error.downcast_ref().is_some_and(is_forbidden)) {
        return;
    }
    let Some(diff) = session.format.ok_or_warn(diff, "cannot tell whether changes are pending") else {
        return;
    };
    let mut names = Vec::from_iter(diff.changes.into_iter().map(|change| change.key));
    names.extend(
        diff.hosts.into_iter().flat_map(|host| host.names).map(|name| format!("host variable {name}")),
    );
    names.sort();
    names.dedup();
    if !names.is_empty() {
        session.format.note(message!(
            "note: these changes stay pending: {}", names.join(", ");
            hint: "to apply them, run `relupctl deploy` in the app's project"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use v1::Phase::{Completed, Refused, Reverted};
    use v1::PlanGoal::{Earlier, Restart, Settings, Version};

    #[test]
    fn only_a_deploy_or_a_rollback_that_completes_hides_a_failed_deploy() {
        for (newest_first, is_undone) in [
            (&[(Version, Reverted), (Version, Completed)][..], true),
            (&[(Settings, Refused)], true),
            (&[(Restart, Completed), (Version, Reverted)], true),
            (&[(Earlier, Reverted), (Version, Reverted)], true),
            (&[(Earlier, Reverted), (Version, Completed)], false),
            (&[(Earlier, Completed), (Version, Reverted)], false),
            (&[(Restart, Reverted), (Version, Completed)], false),
            (&[], false),
        ] {
            let rollouts = newest_first.iter().map(|(goal, phase)| v1::RolloutSummary {
                goal: (*goal).into(),
                phase: (*phase).into(),
                ..Default::default()
            });
            let recent =
                Recent { app: v1::App::default(), history: Vec::new(), rollouts: rollouts.collect() };
            assert_eq!(recent.undone_deploy("1").is_some(), is_undone, "{newest_first:?}");
        }
    }
}
