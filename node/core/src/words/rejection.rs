//! Error messages for rejected commands, with their remedies.

use super::failure::failure;
use super::names::{Ids, Names, list};
use crate::format::Format;
use crate::state::rejection::{BadToken, Rejection, RolloutAction, SpecLock, Superseded};
use crate::state::release::Need;
use crate::state::rollout::Phase;
use crate::{Message, message};
use std::fmt;

#[must_use]
pub fn rejection(rejection: &Rejection, names: &dyn Names) -> Message {
    let name = |node| names.of(node);
    match rejection {
        Rejection::NoSuchNode(node) => {
            message!("node {} is not in this cluster", name(*node); hint: "see `relupctl node list`")
        }
        Rejection::NodeNameTaken { name } => message!(
            "a node named {name:?} already exists";
            hint: "choose another name (for a new host, `name` under `[node]` in relupd.toml), or, to \
             replace that node, first run `relupctl node remove {name}` on a node of the cluster"
        ),
        Rejection::LastNode(node) => {
            message!("cannot remove node {}: it is the last node in the cluster", name(*node))
        }
        Rejection::Token { token, reason } => message!(
            "join token {token} cannot be used: {}", reason.words(bad_token);
            hint: "create a new token with `relupctl cluster token` on a node of the cluster"
        ),
        Rejection::Frozen { app, reason } => message!(
            "app {app} is frozen: {reason}";
            hint: "run `relupctl app unfreeze {app}`, or pass --override with a reason"
        ),
        Rejection::NoSuchWebhook(name) => {
            message!("webhook {name:?} not found"; hint: "see `relupctl notify list`")
        }
        Rejection::KeysChanged => message!(
            "the cluster's keys have changed in the meantime"; hint: "try again"
        ),
        Rejection::AuthoritySuspended => {
            message!(
                "the CA is being replaced after a compromise";
                hint: "try again when `relupctl cluster rotate-ca` has completed"
            )
        }
        Rejection::OperatorExists(name) => {
            message!("operator {name:?} already exists"; hint: "run `relupctl operator revoke {name}` first")
        }
        Rejection::NoSuchOperator(name) => {
            message!("operator {name:?} not found"; hint: "see `relupctl operator list`")
        }
        Rejection::ReleaseDiffers { name, version, present, offered } => message!(
            "release {name} {version} already exists with different content ({}, not {})",
            present.short(), offered.short();
            hint: "give the new build a new version, or, if the existing one has never run, use `relupctl \
             release push --replace FILE`"
        ),
        Rejection::ReleaseInUse { version, app, node } => {
            let at = node.map(|node| format!(" on node {}", name(node))).unwrap_or_default();
            message!(
                "release {version} is in use by app {app}{at} and cannot be replaced";
                hint: "use a new version number"
            )
        }
        Rejection::ReleaseNeeded { version, app, need } => {
            let why = match need {
                Need::Use { node: Some(node) } => {
                    message!("app {app} uses it on node {}", name(*node); hint: "deploy another version first")
                }
                Need::Use { node: None } => {
                    message!("app {app} uses it"; hint: "deploy another version first")
                }
                Need::Rollback => {
                    message!("it is the rollback target of app {app}"; hint: "remove it after the next release")
                }
                Need::Plan(plan) => {
                    message!("plan {plan} of app {app} needs it"; hint: "pass `--drop-plans` to remove both")
                }
            };
            why.context(format!("cannot remove release {version}"))
        }
        Rejection::IdentitiesInUse { app, naming, port } => message!(
            "the Erlang cluster of {app} is using the node names {naming:?} and port {port}";
            hint: "to change them, first roll out the app with `mode = \"off\"` in [distribution]"
        ),
        Rejection::PortTaken { port, app } => message!(
            "port {port} or the next port is used by the Erlang cluster of {app}";
            hint: "choose a different `port` in [distribution], or omit it"
        ),
        Rejection::NoSsl { version } => message!(
            "release {version} does not include `ssl`, which TLS distribution requires";
            hint: "add it to `applications` in the .app.src file or to `extra_applications` in mix.exs, \
             then push a new version"
        ),
        Rejection::TlsNeedsRestart { library } => message!(
            "cannot hot upgrade {library}: the TLS connections between nodes depend on it";
            hint: "set `method = \"auto\"` in [upgrade]"
        ),
        Rejection::RootNamesNode(app) => message!(
            "cannot rename a node that runs app {app}: the app's `root` contains {{{{node.name}}}}, so the node would \
             lose the app's files"
        ),
        Rejection::LastMatchingNode { app, node } => message!(
            "cannot change the labels of node {}: app {app} would have no node in service", name(*node);
            hint: "first give another node the app's labels, change `nodes.labels` in its spec, or run \
             `relupctl app remove {app}`"
        ),
        Rejection::LabelInUse { app, node, label } => message!(
            "cannot change label {label:?} of node {}: app {app} depends on its value there", name(*node);
            hint: "first deploy the app with a spec that does not use this label, or take the app off the node"
        ),
        Rejection::ReleaseRan { name, version } => {
            message!(
                "release {name} {version} has already run and cannot be replaced";
                hint: "use a new version number"
            )
        }
        Rejection::NoSuchRelease { name, version } => {
            message!("release {name} {version} not found"; hint: "see `relupctl release list`; `relupctl deploy` and `relupctl release push FILE` add one")
        }
        Rejection::Quarantined { version, digest, reason } => Message::from_line(&reason.words(failure))
            .context(format!("release {version} is quarantined"))
            .with_hint(format!("to allow it again, run `relupctl quarantine lift {}`", digest.short())),
        Rejection::ReleaseOfOtherApps { version, app } => message!(
            "release {version} was pushed with a key that is not for app {app}";
            hint: "to promote it, run `relupctl deploy --from ENV` with a key for both apps"
        ),
        Rejection::NotQuarantined(digest) => {
            message!("{} is not quarantined", digest.short(); hint: "see `relupctl quarantine list`")
        }
        Rejection::NoSuchApp(app) => {
            message!("app {app} not found"; hint: "see `relupctl app list`, or run `relupctl deploy` in its project")
        }
        Rejection::NoMatchingNodes { app, labels } => message!(
            "app {app}: no node has the labels {labels:?}";
            hint: "fix `nodes.labels` in the spec, or label a node with `relupctl node label NODE KEY=VALUE`"
        ),
        Rejection::SpecConflict { app, field, when } => {
            message!("app {app}: `{field}` cannot be changed {}", when.words(spec_lock))
        }
        Rejection::NoSuchPlan(plan) => {
            message!("plan {plan} not found"; hint: "deploy again, or create one with `relupctl plan APP VERSION`")
        }
        Rejection::StalePlan { plan, app, was: _, is: _, version } => message!(
            "plan {plan} is stale: app {app} has changed since the plan was created";
            hint: "deploy again, or create another plan with `relupctl plan {app} {version}`"
        ),
        Rejection::NothingToDo { app, version } => {
            message!("nothing to do: app {app} already has {version} on every eligible node")
        }
        Rejection::NeverRolledOut { app } => {
            message!("app {app} has not been deployed yet"; hint: "run `relupctl deploy` in its project")
        }
        Rejection::Stopped { app } => {
            message!("app {app} is stopped"; hint: "run `relupctl app start {app}`")
        }
        Rejection::NoEarlierRevision { app } => message!(
            "app {app} has no earlier revision to roll back to"; hint: "see `relupctl app show {app} --history`"
        ),
        Rejection::SettingsNeedRestart { app, version, names } => message!(
            "{} requires a restart, but only a hot upgrade is allowed",
            match names.as_slice() { [] => "the running settings are unknown, so applying the spec".to_owned(), names => format!("changing {}", names.join(", ")), };
            hint: "remove --hot or `method = \"hot\"`, or roll out the settings of {app} first, and then {version}"
        ),
        Rejection::SecretsNotSet { app, names } => {
            let first = names.first().map_or("NAME", String::as_str);
            message!(
                "app {app} has no secret {}", names.join(", ");
                hint: "run `relupctl app secret set {app} {first}`"
            )
        }
        Rejection::NoSuchSecret { app, name } => {
            message!("app {app} has no secret {name}"; hint: "see `relupctl app secret list {app}`")
        }
        Rejection::NoOpenTask { rollout } => message!(
            "rollout {rollout} has no unresolved task; another operator may have resolved it";
            hint: "see `relupctl rollout why {rollout}`"
        ),
        Rejection::SecretInUse { app, name } => {
            message!("app {app} uses secret {name} in its environment or as its site's password"; hint: "apply a spec without it first")
        }
        Rejection::RootTaken { app, node, root } => message!(
            "app {app} already runs from {root} on node {}", name(*node);
            hint: "give this app its own `root`, or stop the other app with `relupctl app stop {app} --allow-downtime`"
        ),
        Rejection::DomainTaken { app, domain: Some(domain) } => message!(
            "domain {domain} belongs to app {app}";
            hint: "use another domain, or first deploy app {app} without it"
        ),
        Rejection::DomainTaken { app, domain: None } => message!(
            "app {app} already gets the requests that no other app claims";
            hint: "set `domains` under `[proxy]` for this app, or first for app {app}"
        ),
        Rejection::DefaultCertificateTaken(app) => message!(
            "app {app} already provides the default certificate";
            hint: "remove `default_certificate` from this spec, or first deploy app {app} without it"
        ),
        Rejection::SlotPortTaken { app, port } => message!(
            "port {port} belongs to app {app}";
            hint: "set `ports` to two other ports for this app, or first deploy app {app} with others"
        ),
        Rejection::NotBehindProxy(app) => message!(
            "app {app} is not behind the proxy, which serves the maintenance page";
            hint: "add `[proxy]` to its spec, then run `relupctl setup` and `relupctl deploy`"
        ),
        Rejection::BeingRemoved { app, nodes } => message!(
            "app {app} is still being removed from node {}", list(names, nodes);
            hint: "wait for the node, or if it is permanently lost, run `relupctl node remove NODE`"
        ),
        Rejection::OnTrial { app, nodes } => message!(
            "app {app} is still on trial on node {}", list(names, nodes);
            hint: "run `relupctl node repair NODE --app {app}` (or `relupctl node remove NODE` if the node \
             is permanently lost), then plan again"
        ),
        Rejection::PendingOrder { app, node } => {
            let node = name(*node);
            message!(
                "app {app} on {node} has a pending commit or rollback";
                hint: "restore the node if it is down, or run `relupctl node repair {node}`; to drain it \
                 now, run `relupctl node drain {node} --keep-apps`"
            )
        }
        Rejection::StaleQuorumCheck => {
            message!("another node was drained or removed at the same time"; hint: "try again")
        }
        Rejection::Drained { app, nodes } => message!(
            "the only nodes left to update for app {app} are drained: {}", list(names, nodes);
            hint: "run `relupctl node undrain NODE`, and the node will catch up automatically"
        ),
        Rejection::RolloutRunning { app, rollout } => message!(
            "rollout {rollout} of app {app} is in progress";
            hint: "follow it with `relupctl rollout watch {rollout}`, or stop it with `relupctl rollout \
             abort {rollout}`"
        ),
        Rejection::NoSuchRollout(rollout) => {
            message!("rollout {rollout} not found"; hint: "see `relupctl rollout list`")
        }
        Rejection::WrongPhase { rollout, phase, what } => {
            let is = match **phase {
                Phase::NeedsOperator { .. } => "has ended and needs an operator".to_owned(),
                Phase::Reverting { .. } => "is rolling back".to_owned(),
                Phase::Reverted { .. } => "is rolled back".to_owned(),
                _ => format!("is {}", phase.name()),
            };
            message!("cannot {} rollout {rollout}: it {is}", action(*what))
        }
        Rejection::Superseded(late) => message!("superseded: {}", superseded(late, names)),
        Rejection::StaleGeneration { node, reported, newest: _ } => {
            message!("node {} reported on order {reported}, which is not its latest order", name(*node))
        }
        Rejection::FormatNotRaised { format, .. } if *format < Format::OLDEST_LIVE => message!(
            "this node manages no apps and makes no changes while the cluster uses format {format}";
            hint: "`relupctl status` shows what it is waiting for"
        ),
        Rejection::FormatNotRaised { needs, format } => message!(
            "this requires format {needs}, but the cluster uses format {format}";
            hint: "upgrade relupd on every node, then run `relupctl cluster raise-format`"
        ),
        Rejection::FormatUnsupported { to, nodes } => message!(
            "node {} cannot read format {to}", list(names, nodes);
            hint: "upgrade relupd on the node first, or remove the node"
        ),
        Rejection::FormatRaised { format } => {
            message!("nothing to do: the cluster already uses format {format}")
        }
        Rejection::DaemonTooOld { node, reads, format } => message!(
            "node {} supports up to format {reads}, but the cluster uses format {format}", name(*node);
            hint: "upgrade its relupd"
        ),
    }
}

fn bad_token(reason: &BadToken) -> String {
    match reason {
        BadToken::Unknown => {
            "it is unknown to this cluster (forged, issued by another cluster, or expired long ago)"
        }
        BadToken::Expired => "it has expired",
        BadToken::Used => "it has already been used",
        BadToken::KnownHost => {
            "a host with this id has joined before, so its state directory must be emptied first"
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
        RolloutAction::SettleTask => "resolve a task of",
        RolloutAction::Decide => "apply a decision to",
    }
}

fn superseded(late: &Superseded, names: &dyn Names) -> String {
    match late {
        Superseded::Sequence { rollout, is, decided } => {
            format!("the decision is for sequence {decided} of {rollout}, which is already at {is}")
        }
        Superseded::Full { rollout, limit } => {
            format!("{rollout} may have at most {limit} nodes of the app in progress")
        }
        Superseded::OrderWaits { node } => {
            format!("node {} still has an order from a finished rollout", names.of(*node))
        }
        Superseded::NotInRollout { node, rollout } => {
            format!("node {} is not part of {rollout}", names.of(*node))
        }
        Superseded::Order { node, order } => {
            format!("node {} cannot be ordered to {} in its current step", names.of(*node), order.verb())
        }
        Superseded::Task => "the app is running a different task, or none".to_owned(),
        Superseded::Placement => "the app has changed since its hosts were chosen".to_owned(),
        Superseded::Lease => "the lease has changed, or another node has it".to_owned(),
        Superseded::Schedule => "the schedule or its run has just changed".to_owned(),
        Superseded::Report { order } => {
            format!("the report on the order to {} does not match the node's current step", order.verb())
        }
    }
}

impl miette::Diagnostic for Rejection {
    fn help(&self) -> Option<Box<dyn fmt::Display + '_>> {
        Some(Box::new(rejection(self, &Ids).hints().last()?.to_owned()))
    }
}
