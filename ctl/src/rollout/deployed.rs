//! Reads what is deployed, and tells whether a deploy would undo somebody else's.

use crate::connection::{Session, answer};
use crate::output::human;
use crate::project::git::{Ancestry, Git};
use crate::view::rollout::CLUSTER;
use relupd_core::ids::AppName;
use relupd_core::risk::{Risk, RiskKind};
use relupd_core::{Message, ensure, message};
use relupd_proto::api::v1;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// An app at one moment. A build or a prompt can take minutes, so a deploy reads it again after each.
#[derive(Clone, Debug, Default)]
pub(crate) struct Deployed {
    /// `None` before the first deploy.
    pub(crate) app: Option<v1::App>,
    /// The revision that the app is committed to.
    revision: Option<v1::PastPair>,
    /// The newest deploy or rollback that completed. The history of revisions does not show a rollback.
    last: Option<v1::RolloutSummary>,
    /// The last rollback, unless another version has been deployed since.
    rollback: Option<Rollback>,
}

#[derive(Clone, Debug)]
struct Rollback {
    rollout: v1::RolloutSummary,
    /// The versions that were deployed after the one that it went back to.
    undone: Vec<String>,
}

impl Deployed {
    /// Reads the app's state. While a rollout is in progress, this `waits` for its end, or else fails.
    pub(crate) async fn read(session: &Session, name: &AppName, waits: bool) -> anyhow::Result<Self> {
        let mut waited = Duration::ZERO;
        let mut awaited = String::new();
        loop {
            let now = Self::read_once(session, name).await?;
            let Some(v1::App { rollout, .. }) = now.app.as_ref().filter(|app| !app.rollout.is_empty()) else {
                return Ok(now);
            };
            ensure!(
                waits,
                "rollout {rollout} of {name} is in progress";
                hint: "add --wait, follow it with `relupctl rollout watch {rollout}`, or stop it with `relupctl \
                 rollout abort {rollout}`"
            );
            ensure!(
                session.timeout.is_none_or(|limit| waited < limit),
                "rollout {rollout} of {name} is still in progress, so nothing was deployed";
                hint: "see `relupctl rollout why {rollout}`, or raise --timeout"
            );
            if awaited != *rollout {
                awaited.clone_from(rollout);
                session.format.note(format!("waiting for rollout {rollout} of {name} to end"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            waited += POLL_INTERVAL;
        }
    }

    async fn read_once(session: &Session, name: &AppName) -> anyhow::Result<Self> {
        let (found, rollouts) = tokio::join!(
            async { session.apps().get_app(v1::GetAppRequest { name: name.to_string() }).await },
            async {
                session.rollouts().list_rollouts(v1::ListRolloutsRequest { app: name.to_string() }).await
            },
        );
        let v1::GetAppResponse { app, history } = match answer(found) {
            Err(error) if error.has_code("not-found") => return Ok(Self::default()),
            found => found?,
        };
        let mut completed = answer(rollouts)?.rollouts;
        completed.retain(|one| {
            one.phase() == v1::Phase::Completed
                && one.goal() != v1::PlanGoal::Restart
                && one.started_by != CLUSTER
        });
        let rollback = last_rollback(&completed);
        Ok(Self { app, revision: history.into_iter().next(), last: completed.into_iter().next(), rollback })
    }

    /// The risk of a `version` that was rolled back. Only a 0.6.0 daemon leaves this to relupctl.
    pub(crate) fn undoes_rollback(&self, version: &str) -> Option<Risk> {
        let rollback =
            self.rollback.as_ref().filter(|rollback| rollback.undone.iter().any(|one| one == version))?;
        let v1::RolloutSummary { id, app, started_by, .. } = &rollback.rollout;
        Some(Risk::rolled_back(app, version, started_by, id))
    }

    /// The risk of replacing a colleague's uncommitted changes with `version`, likewise for a 0.6.0 daemon.
    pub(crate) fn uncommitted_work(&self, version: &str, caller: &v1::GetCallerResponse) -> Option<Risk> {
        let revision =
            self.revision.as_ref().filter(|revision| !revision.by.is_empty() && !is_by(revision, caller))?;
        let is_replaced = self.commit()?.dirty && revision.version != version;
        is_replaced.then(|| Risk::uncommitted_work(&revision.by, &revision.version))
    }

    /// What another command has deployed, rolled back or applied since `earlier`. A restart or a catch-up is no change.
    pub(crate) fn change_since(&self, earlier: &Self) -> Option<Risk> {
        let revision =
            |one: &Self| one.revision.as_ref().map(|one| (one.version.clone(), one.settings.clone()));
        let rollout =
            self.last.as_ref().filter(|last| earlier.last.as_ref().is_none_or(|seen| seen.id != last.id));
        let change = match (&self.app, &earlier.app, rollout) {
            (None, None, _) => return None,
            (None, Some(app), _) => format!("{} was removed", app.name),
            (Some(app), _, Some(rollout @ v1::RolloutSummary { id, started_by, version, .. })) => {
                let how = if rollout.goal() == v1::PlanGoal::Earlier { "rolled back to" } else { "deployed" };
                let commit = app.commit.as_ref().map(|commit| format!(", {}", human::commit(commit)));
                format!("{started_by} {how} {version} (rollout {id}{})", commit.unwrap_or_default())
            }
            (Some(app), _, None) if revision(self) != revision(earlier) => {
                format!("{} was deployed", app.name)
            }
            (Some(app), Some(before), None) if app.spec == before.spec => return None,
            (Some(app), _, None) => format!("the spec of {} was changed", app.name),
        };
        let what = message!("{change} after this command began, and this deploy may undo that");
        Some(Risk::new(RiskKind::ConcurrentChange, what))
    }

    pub(crate) fn commit(&self) -> Option<&v1::Commit> {
        self.app.as_ref()?.commit.as_ref()
    }

    /// Whether the change since `earlier` is a deploy of a commit that `next` includes, so that nothing is undone.
    pub(crate) fn has_advanced_toward(&self, earlier: &Self, git: Git<'_>, next: &v1::Commit) -> bool {
        let is_deploy = self.last.as_ref().is_some_and(|last| last.goal() == v1::PlanGoal::Version);
        let is_included =
            |commit: &v1::Commit| !commit.dirty && git.ancestry(&commit.id, &next.id) == Ancestry::Ancestor;
        is_deploy && self.commit() != earlier.commit() && self.commit().is_some_and(is_included)
    }

    /// Warns if `next` may lack something that is deployed. That is no risk, because every rebase and squash looks like it.
    pub(crate) fn missing_work(&self, git: Git<'_>, next: &v1::Commit) -> Option<Message> {
        let deployed = self.commit()?;
        let shown = human::commit(deployed);
        match git.ancestry(&deployed.id, &next.id) {
            Ancestry::Ancestor => None,
            Ancestry::Unrelated => Some(message!(
                "the deployed commit is not an ancestor of this one, so this may undo it: {shown}"
            )),
            Ancestry::Unknown => Some(message!(
                "this checkout lacks the history to tell whether it includes the deployed commit: {shown}";
                hint: "fetch all of it"
            )),
        }
    }
}

/// Whether the caller deployed the revision. The history names a caller on a local socket differently, so only the uid
/// identifies them.
fn is_by(revision: &v1::PastPair, caller: &v1::GetCallerResponse) -> bool {
    revision.by == caller.name || (caller.local_uid.is_some() && caller.local_uid == revision.by_local_uid)
}

/// Finds the rollback to the current version in `completed`, newest first. It passes over later changes of settings.
fn last_rollback(completed: &[v1::RolloutSummary]) -> Option<Rollback> {
    let current = &completed.first()?.version;
    let switch = completed.iter().position(|rollout| rollout.version != *current)?;
    let (of_current, earlier) = completed.split_at(switch);
    let rollout = of_current.last().filter(|rollout| rollout.goal() == v1::PlanGoal::Earlier)?.clone();
    let versions = earlier.iter().map(|rollout| &rollout.version);
    let undone = versions.take_while(|version| *version != current).cloned().collect();
    Some(Rollback { rollout, undone })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deployed(version: &str, rollout: &str, spec: &str) -> Deployed {
        let revision =
            v1::PastPair { version: version.to_owned(), by: "ci".to_owned(), ..Default::default() };
        let app = v1::App { name: "shop".to_owned(), spec: spec.to_owned(), ..Default::default() };
        let last = v1::RolloutSummary {
            id: rollout.to_owned(),
            version: version.to_owned(),
            started_by: "ci".to_owned(),
            ..Default::default()
        };
        Deployed { app: Some(app), revision: Some(revision), last: Some(last), rollback: None }
    }

    #[test]
    fn a_version_counts_as_rolled_back_until_the_next_deploy() {
        use v1::PlanGoal::{Earlier, Version};
        let undone = |rollouts: &[(v1::PlanGoal, &str)]| {
            let summary = |(goal, version): &(v1::PlanGoal, &str)| v1::RolloutSummary {
                goal: (*goal).into(),
                version: (*version).to_owned(),
                ..Default::default()
            };
            let rollback = last_rollback(&Vec::from_iter(rollouts.iter().map(summary)));
            rollback.map(|rollback| rollback.undone).unwrap_or_default()
        };
        assert_eq!(
            undone(&[(Earlier, "1"), (Version, "3"), (Version, "2"), (Version, "1"), (Version, "0")]),
            ["3", "2"]
        );
        assert!(undone(&[(Version, "3"), (Earlier, "1"), (Version, "2"), (Version, "1")]).is_empty());
        assert!(
            undone(&[(Earlier, "2"), (Version, "2"), (Version, "1")]).is_empty(),
            "only settings went back"
        );

        assert_eq!(
            undone(&[(Version, "1"), (Earlier, "1"), (Version, "2"), (Version, "1")]),
            ["2"],
            "new secrets were applied since"
        );

        let mut after_rollback = deployed("1", "r3", "a");
        let rollout = after_rollback.last.clone().unwrap();
        after_rollback.rollback = Some(Rollback { rollout, undone: vec!["2".to_owned()] });
        let warning = after_rollback.undoes_rollback("2").unwrap().what.text;
        assert_eq!(warning, "ci rolled back 2 in rollout r3, and this deploys it again");
        assert!(after_rollback.undoes_rollback("3").is_none());
    }

    #[test]
    fn a_deploy_a_rollback_a_new_spec_and_a_removal_are_changes() {
        let (none, before) = (Deployed::default(), deployed("1", "r1", "a"));
        for (earlier, now, expected) in [
            (&before, deployed("2", "r2", "a"), "ci deployed 2 (rollout r2)"),
            (&before, deployed("1", "r3", "a"), "ci deployed 1 (rollout r3)"),
            (&before, deployed("2", "r1", "a"), "shop was deployed"),
            (&before, deployed("1", "r1", "b"), "the spec of shop was changed"),
            (&before, none.clone(), "shop was removed"),
            (&none, before.clone(), "ci deployed 1"),
        ] {
            let what = now.change_since(earlier).unwrap().what.text;
            assert!(what.starts_with(expected), "{what}");
        }
        assert_eq!(none.change_since(&none), None);
        let mut restarted = before.clone();
        restarted.app.as_mut().unwrap().basis += 1;
        assert_eq!(restarted.change_since(&before), None);
    }

    #[test]
    fn uncommitted_changes_of_a_colleague_are_pointed_out() {
        let commit = v1::Commit { id: "9f2c1ab".to_owned(), dirty: true, ..Default::default() };
        let mut now = deployed("1", "r1", "a");
        now.app.as_mut().unwrap().commit = Some(commit);
        let warning = |name| now.uncommitted_work("2", &caller(name, None));
        assert!(
            warning("laptop").unwrap().what.text.starts_with("ci deployed changes that were not committed")
        );
        assert_eq!(warning("ci"), None);
    }

    fn caller(name: &str, local_uid: Option<u32>) -> v1::GetCallerResponse {
        v1::GetCallerResponse { name: name.to_owned(), local_uid, ..Default::default() }
    }

    #[test]
    fn a_local_caller_is_recognized_by_uid_under_any_name() {
        let revision =
            |by: &str, by_local_uid| v1::PastPair { by: by.to_owned(), by_local_uid, ..Default::default() };
        assert!(is_by(&revision("root", Some(0)), &caller("root at web-1", Some(0))));
        assert!(!is_by(&revision("root", Some(0)), &caller("ada at web-1", Some(1000))));
        assert!(!is_by(&revision("ada", None), &caller("bob", None)));
    }
}
