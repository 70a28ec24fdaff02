//! Chooses the next step of a cluster-wide relupd upgrade. It is stateless and uses only what the nodes currently
//! report, so running the command again resumes an interrupted upgrade.
//!
//! Learners go first, then voters, then the leader, after it has transferred leadership. A node is never stopped if the
//! remaining voters would not form a quorum.
//!
//! In a cluster whose format is below [`Format::OLDEST_LIVE`], a new daemon manages no apps until every node reads that
//! format, and then raises it. Such an upgrade starts only if it can reach the end.

use crate::output::human::or_dash;
use relupd_core::format::Format;
use relupd_core::{Message, bail, ensure, message};
use relupd_proto::quorum::spare_voters;
use relupd_proto::version::OLDEST_SUPPORTED;

/// The package to install on every host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NewRelupd {
    pub(crate) version: String,
    pub(crate) architecture: String,
    /// The newest format that its daemon reads.
    pub(crate) format: u16,
    /// The digest of the key that signed it.
    pub(crate) key: String,
}

/// A node, with its response or the reason why it did not respond.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AskedNode {
    pub(crate) name: String,
    pub(crate) votes: bool,
    pub(crate) leads: bool,
    /// A drained node does not keep leadership.
    pub(crate) drained: bool,
    pub(crate) daemon: Result<InstalledRelupd, String>,
}

/// The relupd that a node runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct InstalledRelupd {
    pub(crate) version: String,
    /// Empty if it was not installed from a package.
    pub(crate) architecture: String,
    /// Whether a quorum has just confirmed that the node has the latest state.
    pub(crate) confirmed: bool,
    /// The signing keys that its host trusts.
    pub(crate) trusted: Vec<String>,
    /// Whether its host's installer is running.
    pub(crate) busy: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClusterView {
    /// The format that the cluster writes.
    pub(crate) format: u16,
    /// Rollouts in progress.
    pub(crate) rollouts: Vec<String>,
    pub(crate) nodes: Vec<AskedNode>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum UpgradeStep {
    /// Install the package on this node.
    Upgrade { node: String, because: String },
    /// Transfer leadership to another voter.
    HandOver { from: String, to: String },
    /// Wait for a temporary condition to clear.
    Wait { reason: String },
    /// Give up: waiting would not help.
    Refuse { reason: Message },
    /// Every reachable node runs the new version. `silent` lists the nodes that did not respond.
    Done { silent: Vec<String> },
}

/// Whether the new daemons will raise the cluster's format by themselves. Those of the previous release never do.
fn forces_raise(view: &ClusterView, new: &NewRelupd) -> bool {
    view.format < Format::OLDEST_LIVE.0 && new.format > Format::OLDEST_LIVE.0
}

/// What the operator has to know before the first host is changed. Empty unless the upgrade raises the format.
pub(crate) fn warnings(view: &ClusterView, new: &NewRelupd) -> Vec<String> {
    if !forces_raise(view, new) {
        return Vec::new();
    }
    vec![
        format!(
            "this upgrade raises the cluster's format from {} to {}; that cannot be undone, so you cannot go back to a \
             relupd before {OLDEST_SUPPORTED}",
            view.format,
            Format::OLDEST_LIVE
        ),
        format!(
            "upgraded hosts leave running apps and the proxy alone, but manage no apps until the last host runs relupd \
             {OLDEST_SUPPORTED} or newer"
        ),
    ]
}

/// Fails if the upgrade must not stop halfway, as it would with `--limit`.
pub(crate) fn check_may_stop(view: &ClusterView, new: &NewRelupd) -> Result<(), Message> {
    ensure!(
        !forces_raise(view, new),
        "--limit cannot be used in format {}, because the upgraded hosts would manage no apps", view.format;
        hint: "drop --limit"
    );
    Ok(())
}

pub(crate) fn next_step(view: &ClusterView, new: &NewRelupd) -> UpgradeStep {
    if let Err(reason) = check_upgradable(view, new) {
        return UpgradeStep::Refuse { reason };
    }
    let Some(next) = next_node(view, new) else { return finish(view, new) };
    if let Some(reason) = reason_to_wait(view) {
        return UpgradeStep::Wait { reason };
    }
    if next.votes {
        upgrade_voter(view, new, next)
    } else {
        UpgradeStep::Upgrade { node: next.name.clone(), because: "learner; quorum unaffected".to_owned() }
    }
}

/// Returns the next node to upgrade: learners, then voters, then the leader; by name within each.
fn next_node<'v>(view: &'v ClusterView, new: &NewRelupd) -> Option<&'v AskedNode> {
    let old = view.nodes.iter().filter(|node| runs_other(node, new));
    old.min_by_key(|node| (node.leads, node.votes, &node.name))
}

fn runs_other(node: &AskedNode, new: &NewRelupd) -> bool {
    node.daemon.as_ref().is_ok_and(|daemon| daemon.version != new.version)
}

fn check_upgradable(view: &ClusterView, new: &NewRelupd) -> Result<(), Message> {
    let NewRelupd { version, architecture, format, key } = new;
    if *format < view.format {
        bail!(
            "relupd {version} is too old: it reads format {format}, but the cluster uses format {}",
            view.format
        );
    }
    for AskedNode { name, daemon, .. } in view.nodes.iter().filter(|node| runs_other(node, new)) {
        let Ok(daemon) = daemon else { continue };
        if daemon.architecture.is_empty() {
            bail!("relupd {} on {name} was not installed from a package", daemon.version; hint: "upgrade it manually");
        }
        if daemon.architecture != *architecture {
            bail!("the package is for {architecture}, but {name} is {}", daemon.architecture);
        }
        ensure!(
            daemon.trusted.contains(key),
            "{name} does not trust the signing key";
            hint: "export it with `relupctl upgrade key`, then run `relupctl upgrade trust KEY.pem` on \
             that host as root"
        );
    }
    if forces_raise(view, new) {
        check_all_reachable(view)?;
    }
    // A catch-up may start as soon as the last host is done.
    if let [rollout, ..] = view.rollouts.as_slice()
        && next_node(view, new).is_some()
    {
        ensure!(
            !forces_raise(view, new),
            "rollout {rollout} is in progress";
            hint: "finish or abort it on a host that is not upgraded; if it waits for an upgraded host, install the \
             package on the other hosts by hand"
        );
        bail!(
            "rollout {rollout} is in progress";
            hint: "wait for it to finish, or see `relupctl rollout why {rollout}`"
        );
    }
    Ok(())
}

/// Fails if a node does not respond, because the raise of the format would wait for it.
fn check_all_reachable(view: &ClusterView) -> Result<(), Message> {
    for AskedNode { name, daemon, .. } in &view.nodes {
        if let Err(why) = daemon {
            bail!(
                "{name} is unreachable ({why}), and upgraded hosts manage no apps until every node is upgraded";
                hint: "bring it back, or run `relupctl node remove {name}`"
            );
        }
    }
    Ok(())
}

/// Returns a temporary condition to wait for: an election, a daemon that is catching up, or a running installer.
fn reason_to_wait(view: &ClusterView) -> Option<String> {
    if !view.nodes.iter().any(|node| node.leads) {
        return Some("no leader has been elected yet".to_owned());
    }
    for node in &view.nodes {
        let Ok(daemon) = &node.daemon else { continue };
        if daemon.busy {
            return Some(format!("the installer on {} is running", node.name));
        }
        if !daemon.confirmed {
            return Some(format!("{} is still catching up with the leader", node.name));
        }
    }
    None
}

fn upgrade_voter(view: &ClusterView, new: &NewRelupd, next: &AskedNode) -> UpgradeStep {
    let voters: Vec<&AskedNode> = view.nodes.iter().filter(|node| node.votes).collect();
    let (all, answering) = (voters.len(), voters.iter().filter(|node| node.daemon.is_ok()).count());
    if all == 1 {
        return UpgradeStep::Upgrade {
            node: next.name.clone(),
            because: "only voter; changes are blocked for a few seconds, but apps keep running".to_owned(),
        };
    }
    let needed = all / 2 + 1;
    if spare_voters(all, answering).unwrap_or_default() == 0 {
        let silent: Vec<String> = voters
            .iter()
            .filter_map(|node| Some(format!("{} ({})", node.name, node.daemon.as_ref().err()?)))
            .collect();
        return UpgradeStep::Refuse {
            reason: message!(
                "upgrading {} would leave {} of {all} voters, but a quorum needs {needed}; unreachable: {}",
                next.name,
                answering - 1,
                or_dash(&silent.join(", "))
            ),
        };
    }
    let successor = voters.iter().filter(|node| !node.leads && !node.drained && node.daemon.is_ok());
    // Prefer an upgraded node, so that leadership is transferred only once.
    let successor = successor.min_by_key(|node| (runs_other(node, new), &node.name));
    match successor {
        Some(to) if next.leads => UpgradeStep::HandOver { from: next.name.clone(), to: to.name.clone() },
        Some(_) | None => UpgradeStep::Upgrade {
            node: next.name.clone(),
            because: format!("voter; {} of {all} stay available, a quorum needs {needed}", answering - 1),
        },
    }
}

/// The step once every reachable node runs the new version.
fn finish(view: &ClusterView, new: &NewRelupd) -> UpgradeStep {
    if forces_raise(view, new) {
        let reason = format!("the daemons have not raised the format to {} yet", Format::OLDEST_LIVE);
        return UpgradeStep::Wait { reason };
    }
    let silent = view.nodes.iter().filter(|node| node.daemon.is_err());
    UpgradeStep::Done { silent: silent.map(|node| node.name.clone()).collect() }
}

/// All steps, assuming that each succeeds. Used by `--dry-run`.
pub(crate) fn all_steps(mut view: ClusterView, new: &NewRelupd) -> Vec<UpgradeStep> {
    let mut steps = Vec::new();
    loop {
        let step = next_step(&view, new);
        steps.push(step.clone());
        match &step {
            UpgradeStep::Upgrade { node, .. } => {
                let upgraded = view.nodes.iter_mut().find(|other| other.name == *node);
                if let Some(Ok(daemon)) = upgraded.map(|node| &mut node.daemon) {
                    daemon.version.clone_from(&new.version);
                }
                if forces_raise(&view, new) && next_node(&view, new).is_none() {
                    view.format = Format::OLDEST_LIVE.0;
                }
            }
            UpgradeStep::HandOver { to, .. } => {
                for node in &mut view.nodes {
                    node.leads = node.name == *to;
                }
            }
            UpgradeStep::Wait { .. } | UpgradeStep::Refuse { .. } | UpgradeStep::Done { .. } => return steps,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = "0.6.0-1";
    const NEW: &str = "0.7.0-1";

    fn new_relupd() -> NewRelupd {
        NewRelupd {
            version: NEW.to_owned(),
            architecture: "amd64".to_owned(),
            format: Format::OF_0_7.0,
            key: "ada".to_owned(),
        }
    }

    fn node(name: &str, votes: bool, leads: bool) -> AskedNode {
        let daemon = InstalledRelupd {
            version: OLD.to_owned(),
            architecture: "amd64".to_owned(),
            confirmed: true,
            trusted: vec!["ada".to_owned()],
            busy: false,
        };
        AskedNode { name: name.to_owned(), votes, leads, drained: false, daemon: Ok(daemon) }
    }

    /// Three voters, led by the first, and two learners.
    fn five() -> ClusterView {
        let nodes = vec![
            node("n1", true, true),
            node("n2", true, false),
            node("n3", true, false),
            node("n4", false, false),
            node("n5", false, false),
        ];
        ClusterView { format: Format::OLDEST_LIVE.0, rollouts: Vec::new(), nodes }
    }

    /// A cluster in a format that the new daemons raise by themselves.
    fn outdated() -> ClusterView {
        ClusterView { format: Format::OLDEST_LIVE.0 - 1, ..five() }
    }

    fn silence(view: &mut ClusterView, name: &str) {
        let node = view.nodes.iter_mut().find(|node| node.name == name).unwrap();
        node.daemon = Err("no answer within 5s".to_owned());
    }

    fn at<'v>(view: &'v mut ClusterView, name: &str) -> &'v mut InstalledRelupd {
        let node = view.nodes.iter_mut().find(|node| node.name == name).unwrap();
        node.daemon.as_mut().unwrap()
    }

    /// `n4` for an upgrade of it, `n1>n2` for a change of leader.
    fn order(view: ClusterView) -> Vec<String> {
        let name = |step: UpgradeStep| match step {
            UpgradeStep::Upgrade { node, .. } => node,
            UpgradeStep::HandOver { from, to } => format!("{from}>{to}"),
            UpgradeStep::Wait { reason } => format!("wait: {reason}"),
            UpgradeStep::Refuse { reason } => format!("refuse: {reason}"),
            UpgradeStep::Done { silent } => format!("done {}", silent.join(" ")).trim_end().to_owned(),
        };
        all_steps(view, &new_relupd()).into_iter().map(name).collect()
    }

    fn refusal(view: &ClusterView) -> String {
        match next_step(view, &new_relupd()) {
            UpgradeStep::Refuse { reason } => reason.line(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn learners_come_first_voters_next_and_the_leader_last_after_handing_over() {
        assert_eq!(order(five()), ["n4", "n5", "n2", "n3", "n1>n2", "n1", "done"]);
    }

    #[test]
    fn leadership_goes_to_a_voter_that_is_done_and_is_handed_over_once() {
        for leader in 0..3 {
            let mut view = five();
            for (index, node) in view.nodes.iter_mut().enumerate() {
                node.leads = index == leader;
            }
            let order = order(view);
            assert_eq!(order.iter().filter(|step| step.contains('>')).count(), 1, "{order:?}");
            let name = format!("n{}", leader + 1);
            assert_eq!(order[order.len() - 2], name, "the leader is not the last: {order:?}");
        }
    }

    #[test]
    fn an_interrupted_upgrade_resumes() {
        let whole = order(five());
        let mut view = five();
        for done in ["n4", "n5", "n2"] {
            at(&mut view, done).version = NEW.to_owned();
        }
        assert_eq!(order(view), whole[3..]);
    }

    #[test]
    fn nothing_is_left_to_do_where_every_node_runs_the_version() {
        let mut view = five();
        for name in ["n1", "n2", "n3", "n4", "n5"] {
            at(&mut view, name).version = NEW.to_owned();
        }
        assert_eq!(order(view), ["done"]);
    }

    #[test]
    fn no_node_is_stopped_whose_absence_would_cost_the_quorum() {
        let mut view = five();
        silence(&mut view, "n3");
        // Learners do not affect the quorum.
        assert_eq!(order(view.clone())[..2], ["n4", "n5"]);
        for done in ["n4", "n5"] {
            at(&mut view, done).version = NEW.to_owned();
        }
        let reason = refusal(&view);
        assert!(reason.contains("upgrading n2 would leave 1 of 3 voters, but a quorum needs 2"), "{reason}");
        assert!(reason.contains("n3 (no answer within 5s)"), "{reason}");
    }

    #[test]
    fn an_unreachable_learner_is_skipped_and_reported_at_the_end() {
        let mut view = five();
        silence(&mut view, "n4");
        assert_eq!(order(view), ["n5", "n2", "n3", "n1>n2", "n1", "done n4"]);
    }

    #[test]
    fn a_single_voter_is_upgraded_last_with_a_warning() {
        let mut view = five();
        view.nodes.retain(|node| ["n1", "n5"].contains(&node.name.as_str()));
        assert_eq!(order(view.clone()), ["n5", "n1", "done"]);
        at(&mut view, "n5").version = NEW.to_owned();
        let UpgradeStep::Upgrade { because, .. } = next_step(&view, &new_relupd()) else {
            panic!("it can be upgraded")
        };
        assert!(because.contains("only voter"), "{because}");
    }

    #[test]
    fn a_rollout_in_progress_blocks_the_upgrade() {
        let view = ClusterView { rollouts: vec!["r7".to_owned()], ..five() };
        assert!(refusal(&view).contains("rollout r7 is in progress"));
    }

    #[test]
    fn a_package_with_an_older_format_is_refused() {
        let view = ClusterView { format: 17, ..five() };
        assert!(refusal(&view).contains("reads format 16, but the cluster uses format 17"));
    }

    #[test]
    fn an_upgrade_that_raises_the_format_warns_of_both_effects_and_takes_no_limit() {
        let found = warnings(&outdated(), &new_relupd());
        assert!(found[0].contains("cannot be undone") && found[1].contains("manage no apps"), "{found:?}");
        assert!(check_may_stop(&outdated(), &new_relupd()).unwrap_err().text.contains("--limit"));
        assert_eq!(order(outdated()), order(five()));
    }

    #[test]
    fn neither_a_live_format_nor_a_package_of_the_previous_release_forces_a_raise() {
        let previous = NewRelupd { format: Format::OLDEST_LIVE.0, ..new_relupd() };
        for (mut view, new) in [(five(), new_relupd()), (outdated(), previous)] {
            silence(&mut view, "n4");
            assert!(warnings(&view, &new).is_empty() && check_may_stop(&view, &new).is_ok());
            assert_eq!(
                all_steps(view, &new).pop(),
                Some(UpgradeStep::Done { silent: vec!["n4".to_owned()] })
            );
        }
    }

    #[test]
    fn even_a_dead_learner_stops_an_upgrade_that_raises_the_format() {
        let mut view = outdated();
        silence(&mut view, "n4");
        let reason = refusal(&view);
        assert!(
            reason.starts_with("n4 is unreachable") && reason.contains("relupctl node remove n4"),
            "{reason}"
        );
    }

    #[test]
    fn the_upgrade_ends_only_after_the_raise_which_no_rollout_blocks() {
        let mut view = ClusterView { rollouts: vec!["r7".to_owned()], ..outdated() };
        assert!(refusal(&view).contains("rollout r7 is in progress"));
        for name in ["n1", "n2", "n3", "n4", "n5"] {
            at(&mut view, name).version = NEW.to_owned();
        }
        assert_eq!(order(view), ["wait: the daemons have not raised the format to 15 yet"]);
    }

    #[test]
    fn a_wrong_architecture_or_untrusted_key_is_refused_before_any_change() {
        let mut view = five();
        at(&mut view, "n3").architecture = "arm64".to_owned();
        assert!(refusal(&view).contains("the package is for amd64, but n3 is arm64"));
        let mut view = five();
        at(&mut view, "n2").trusted = vec!["bob".to_owned()];
        assert!(refusal(&view).contains("n2 does not trust the signing key"));
        let mut view = five();
        at(&mut view, "n1").architecture.clear();
        assert!(refusal(&view).contains("was not installed from a package"));
        // Nodes that are already upgraded are not checked.
        let mut view = five();
        at(&mut view, "n2").version = NEW.to_owned();
        at(&mut view, "n2").trusted.clear();
        assert_eq!(order(view)[0], "n4");
    }

    #[test]
    fn elections_installers_and_nodes_that_catch_up_are_waited_for() {
        let waits = |view: &ClusterView, reason: &str| match next_step(view, &new_relupd()) {
            UpgradeStep::Wait { reason: given } => assert!(given.contains(reason), "{given}"),
            other => panic!("{reason}: {other:?}"),
        };
        let mut view = five();
        view.nodes[0].leads = false;
        waits(&view, "no leader");
        let mut view = five();
        at(&mut view, "n2").confirmed = false;
        waits(&view, "n2 is still catching up");
        let mut view = five();
        at(&mut view, "n5").busy = true;
        waits(&view, "the installer on n5");
    }
}
