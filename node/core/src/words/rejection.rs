//! Why a command was rejected, and what to do next.

use super::{Ids, Names, failure, list};
use crate::state::rejection::{BadToken, Rejection, RolloutAction, SpecLock, Superseded};
use crate::state::release::Need;
use crate::state::rollout::Phase;
use std::fmt;

#[must_use]
pub fn rejection(rejection: &Rejection, names: &dyn Names) -> String {
    let name = |node| names.of(node);
    match rejection {
        Rejection::NoSuchNode(node) => {
            format!("node {} is not in this cluster; see `relupctl node list`", name(*node))
        }
        Rejection::NodeNameTaken { name } => format!(
            "a node named {name:?} is already in this cluster; set another `name` in `[node]` of relupd.toml, or, if \
             this host replaces that node, run `relupctl cluster remove {name}` first"
        ),
        Rejection::LastNode(node) => {
            format!("node {} is the last one of this cluster and cannot be removed", name(*node))
        }
        Rejection::Token { token, reason } => format!(
            "join token {token} cannot be used: {}; make a new token with `relupctl cluster token`",
            reason.words(bad_token)
        ),
        Rejection::OperatorExists(name) => {
            format!(
                "operator {name:?} already exists; revoke it first with `relupctl operator revoke {name}`"
            )
        }
        Rejection::NoSuchOperator(name) => {
            format!("there is no operator {name:?}; see `relupctl operator list`")
        }
        Rejection::ReleaseDiffers { name, version, present, offered } => format!(
            "release {name} {version} already exists with other content ({}, not {}); give the new build a new \
             version or, if nobody has run the present one, replace it with `relupctl release push --replace FILE`",
            present.short(),
            offered.short()
        ),
        Rejection::ReleaseInUse { version, app, node } => {
            let at = node.map(|node| format!(" on node {}", name(node))).unwrap_or_default();
            format!(
                "release {version} is in use by app {app}{at} and cannot change; give the new build a new version"
            )
        }
        Rejection::ReleaseNeeded { version, app, need } => {
            let why = match need {
                Need::Use { node: Some(node) } => {
                    format!("app {app} uses it on node {}; roll another version out there first", name(*node))
                }
                Need::Use { node: None } => format!("app {app} uses it; roll another version out first"),
                Need::Rollback => {
                    format!("`relupctl rollback {app}` leads to it; it can go after the next release")
                }
                Need::Plan(plan) => {
                    format!("plan {plan} of app {app} leads to it; `--drop-plans` removes both")
                }
            };
            format!("release {version} stays: {why}")
        }
        Rejection::IdentitiesInUse { app, naming, port } => format!(
            "the nodes of {app} know each other by the names {naming:?} and port {port}; to change these, first roll the app out with `mode = \"off\"` in [distribution]"
        ),
        Rejection::PortTaken { port, app } => format!(
            "port {port} or the next one belongs to the Erlang cluster of {app}; choose another `port` in [distribution], or leave it out"
        ),
        Rejection::NoSsl { version } => format!(
            "release {version} has no `ssl`, which distribution over TLS needs: add it to `applications` in the .app.src file, or to `extra_applications` in mix.exs, and push that as a new version"
        ),
        Rejection::TlsNeedsRestart { library } => format!(
            "{library} changes and carries the TLS connections between the nodes, so it cannot be upgraded hot; set `method = \"auto\"` in [upgrade]"
        ),
        Rejection::RootNamesNode(app) => format!(
            "the `root` of app {app} contains {{{{node.name}}}}, so with another name the node would lose the app's \
             files; a node that runs this app must keep its name"
        ),
        Rejection::ReleaseRan { name, version } => {
            format!(
                "release {name} {version} has already run and cannot be replaced; give the new build a new version"
            )
        }
        Rejection::NoSuchRelease { name, version } => format!(
            "release {name} {version} is not in this cluster; push it with `relupctl release push FILE`"
        ),
        Rejection::Quarantined { version, digest, reason } => format!(
            "release {version} is quarantined: {}; to allow it again, run `relupctl quarantine lift {}`",
            reason.words(failure),
            digest.short()
        ),
        Rejection::NotQuarantined(digest) => {
            format!("{} is not quarantined; see `relupctl quarantine list`", digest.short())
        }
        Rejection::NoSuchApp(app) => {
            format!("there is no app {app}; apply its spec with `relupctl app apply FILE`")
        }
        Rejection::NobodyMatches { app, labels } => format!(
            "app {app}: no node has the labels {labels:?}; correct `nodes.labels` in the spec, or the labels in a \
             node's relupd.toml"
        ),
        Rejection::SpecConflict { app, field, when } => {
            format!("app {app}: `{field}` cannot change {}", when.words(spec_lock))
        }
        Rejection::NoSuchPlan(plan) => {
            format!("there is no plan {plan}; make one with `relupctl plan APP VERSION`")
        }
        Rejection::StalePlan { plan, app, was: _, is: _, version } => format!(
            "plan {plan} is stale: app {app} has changed since it was made; plan the same again, a version with \
             `relupctl plan {app} {version}`"
        ),
        Rejection::NothingToDo { app, version } => {
            format!("there is nothing to do: app {app} has {version} on every node that can be planned now")
        }
        Rejection::NeverRolledOut { app } => {
            format!("app {app} has no version yet; name one: `relupctl plan {app} VERSION`")
        }
        Rejection::Stopped { app } => {
            format!("app {app} is stopped; start it with `relupctl app start {app}`")
        }
        Rejection::NoEarlierRevision { app } => format!(
            "app {app} has nothing to go back to: no version and no settings from before the current ones are left; \
             see `relupctl app show {app} --history`"
        ),
        Rejection::SettingsNeedRestart { app, version, names } => format!(
            "{} changed since the app was started, which takes a restart, and the policy of app {app} is `hot`; first \
             roll out `relupctl plan {app}`, then run `relupctl plan {app} {version}`",
            names.join(", ")
        ),
        Rejection::SecretsNotSet { app, names } => {
            let first = names.first().map_or("NAME", String::as_str);
            format!(
                "app {app} has no secret {}; run `relupctl app secret set {app} {first} -`",
                names.join(", ")
            )
        }
        Rejection::NoSuchSecret { app, name } => {
            format!("app {app} has no secret {name}; see `relupctl app secret list {app}`")
        }
        Rejection::NoOpenTask { rollout } => format!(
            "no task of {rollout} waits for an answer, perhaps because somebody has given it; see `relupctl rollout why {rollout}`"
        ),
        Rejection::SecretInUse { app, name } => {
            format!("the environment of app {app} names the secret {name}; apply a spec without it first")
        }
        Rejection::RootTaken { app, node, root } => format!(
            "app {app} already runs from {root} on node {}; give this app a `root` of its own, or stop the other one \
             with `relupctl app stop {app}`",
            name(*node)
        ),
        Rejection::BeingRemoved { app, nodes } => format!(
            "app {app} is being removed, and ends on node {} once that is back; if it is gone for good, run \
             `relupctl cluster remove NODE`",
            list(names, nodes)
        ),
        Rejection::OnTrial { app, nodes } => format!(
            "app {app} is still on trial on node {}; end that first with `relupctl node repair NODE --app {app}` \
             (or `relupctl cluster remove NODE` if the node is gone for good), then plan again",
            list(names, nodes)
        ),
        Rejection::OwesOrder { app, node } => {
            let node = name(*node);
            format!(
                "app {app} on {node} has not come to the version that the cluster has decided: run \
                 `relupctl node repair {node}` first, or drain the node with `--keep-apps`"
            )
        }
        Rejection::StaleQuorumCheck => {
            "another node was drained or removed at the same time; try again".to_owned()
        }
        Rejection::Drained { app, nodes } => format!(
            "only drained nodes are left to change for {app}: {}; `relupctl node undrain NODE` brings one back, and it \
             catches up by itself",
            list(names, nodes)
        ),
        Rejection::RolloutRunning { app, rollout } => format!(
            "rollout {rollout} of app {app} is still running; watch it with `relupctl rollout watch {rollout}`, or \
             end it with `relupctl rollout abort {rollout}`"
        ),
        Rejection::NoSuchRollout(rollout) => {
            format!("there is no rollout {rollout}; see `relupctl rollout list`")
        }
        Rejection::WrongPhase { rollout, phase, what } => {
            let is = match **phase {
                Phase::NeedsOperator { .. } => "has ended and needs an operator".to_owned(),
                _ => format!("is {}", phase.name()),
            };
            format!("cannot {} rollout {rollout}: it {is}", action(*what))
        }
        Rejection::Superseded(late) => format!("superseded: {}", superseded(late, names)),
        Rejection::StaleGeneration { node, reported, newest: _ } => {
            format!("node {} answered order {reported}, which is not its newest", name(*node))
        }
        Rejection::FormatNotRaised { needs, format } => format!(
            "this needs format {needs}, but the cluster writes format {format}; upgrade relupd on every node, then \
             run `relupctl cluster raise-format`"
        ),
        Rejection::NotEverybodyReads { to, nodes } => format!(
            "node {} cannot read format {to}; upgrade relupd there first, or remove the node",
            list(names, nodes)
        ),
        Rejection::FormatRaised { format } => {
            format!("the cluster already writes format {format}; there is nothing to raise")
        }
        Rejection::DaemonTooOld { node, reads, format } => format!(
            "node {} reads up to format {reads}, but the cluster writes format {format}; install the newer relupd there",
            name(*node)
        ),
    }
}

fn bad_token(reason: &BadToken) -> String {
    match reason {
        BadToken::Unknown => {
            "this cluster does not know it, so it is forged, from another cluster, or expired long ago"
        }
        BadToken::Expired => "it has expired",
        BadToken::Used => "it has already been used",
        BadToken::KnownHost => {
            "this host's id has already joined once, so empty the host's state directory and join again"
        }
    }
    .to_owned()
}

fn spec_lock(lock: &SpecLock) -> String {
    match lock {
        SpecLock::Installed => "while the app is installed".to_owned(),
    }
}

const fn action(what: RolloutAction) -> &'static str {
    match what {
        RolloutAction::Pause => "pause",
        RolloutAction::Resume => "resume",
        RolloutAction::Promote => "promote",
        RolloutAction::Abort => "abort",
        RolloutAction::SettleTask => "settle a task of",
        RolloutAction::Decide => "apply a decision to",
    }
}

fn superseded(late: &Superseded, names: &dyn Names) -> String {
    match late {
        Superseded::Sequence { rollout, is, decided } => {
            format!("the decision is for revision {decided} of {rollout}, which is now at {is}")
        }
        Superseded::Full { rollout, limit } => {
            format!("{rollout} may have at most {limit} nodes of the app at work")
        }
        Superseded::OrderWaits { node } => {
            format!("node {} still has an order of an ended rollout", names.of(*node))
        }
        Superseded::NotInRollout { node, rollout } => {
            format!("node {} is not part of {rollout}", names.of(*node))
        }
        Superseded::Order { node, order } => {
            format!("node {} cannot be ordered to {} in its current step", names.of(*node), order.verb())
        }
        Superseded::Task => "another task of the app runs, or none".to_owned(),
        Superseded::Report { order } => {
            format!("the report on the order to {} does not fit the node's current step", order.verb())
        }
    }
}

impl fmt::Display for Superseded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&superseded(self, &Ids))
    }
}
