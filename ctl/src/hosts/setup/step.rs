//! The steps that setup can take on one host.
//!
//! To add one, add a variant to [`Step`]. The compiler then asks for its stage, its labels and its JSON in this file, and
//! for its action in `apply.rs`. Finally, insert it into the `steps` of the nodes that need it, in `plan.rs`.

use crate::hosts::ports::ClosedPorts;
use crate::output::human;
use serde::{Serialize, Serializer};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

/// Within a stage, steps run in the order of these variants. Every step must be safe to repeat.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Step {
    /// Installs the package of relupd.
    Install,
    /// Stops the daemon of a removed host, and keeps its state in a directory that the daemon does not read.
    SetStateAside,
    /// Moves the daemon away from this address, which is on loopback or no longer exists.
    Move {
        from: SocketAddr,
    },
    /// Makes this address on loopback lead to the daemon.
    Forward {
        from: SocketAddr,
    },
    /// Configures and starts the daemon of a host that is not a member yet.
    StartDaemon,
    /// Removes the lost node that this host replaces.
    RemoveNode {
        id: String,
        name: String,
    },
    /// Makes the host a member. The first host of a new cluster creates the cluster instead.
    Join,
    /// Replaces the file of keys of the tunnel account.
    UpdateTunnel {
        keys: String,
    },
    /// Removes the units and firewall rules of an app that the cluster no longer has.
    RemoveApp {
        app: String,
    },
    StartProxy,
    /// Has the proxy serve every app, which it otherwise does from its first own app on.
    EnrollProxy,
    /// Stops and disables the proxy of a host that runs no app behind it.
    StopProxy,
    /// Prepares the user for builds. This comes before the packages, because it keeps Erlang's from starting a service.
    PrepareBuilds,
    /// Installs the system packages that the host lacks.
    AddPackages(BTreeSet<String>),
    /// Changes the closed ports of these apps. Each has all the ports that are closed afterwards.
    ChangePorts(ClosedPorts),
    /// Runs `relupctl app setup` for the project's app. Apps come last, because a node catches up as soon as an app is
    /// prepared, and would be refused if it still lacked anything above.
    PrepareApp {
        app: String,
        arguments: Vec<String>,
    },
    /// Does the same for another app of the cluster.
    PrepareOtherApp {
        app: String,
        arguments: Vec<String>,
    },
}

/// All hosts complete a stage before any host begins the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The daemons come up. The cluster may not exist yet.
    Start,
    /// New hosts join, one at a time.
    Join,
    /// The tunnel account changes. An old key may have leaked, so the failure of a later step must not keep it in place.
    Access,
    /// The members get what their apps need. Most new steps belong here.
    Finish,
}

/// The plan lists the steps of a host by topic, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Topic {
    Membership,
    Apps,
    Access,
    System,
}

impl Step {
    pub(super) const fn stage(&self) -> Stage {
        match self {
            Self::Install
            | Self::SetStateAside
            | Self::Move { .. }
            | Self::Forward { .. }
            | Self::StartDaemon => Stage::Start,
            Self::RemoveNode { .. } | Self::Join => Stage::Join,
            Self::UpdateTunnel { .. } => Stage::Access,
            Self::RemoveApp { .. }
            | Self::StartProxy
            | Self::EnrollProxy
            | Self::StopProxy
            | Self::PrepareBuilds
            | Self::AddPackages(_)
            | Self::ChangePorts(_)
            | Self::PrepareApp { .. }
            | Self::PrepareOtherApp { .. } => Stage::Finish,
        }
    }

    fn labels(&self, is_first_host: bool) -> Vec<(Topic, String)> {
        let one = |topic, label: &str| vec![(topic, label.to_owned())];
        match self {
            Self::Install => one(Topic::Membership, "install"),
            Self::SetStateAside => one(Topic::Membership, "set old state aside"),
            Self::RemoveNode { name, .. } => one(Topic::Membership, &format!("remove node {name}")),
            Self::RemoveApp { app } => one(Topic::Apps, &format!("remove {app}")),
            Self::Move { .. } => one(Topic::Membership, "move"),
            // The user sees this as a part of joining.
            Self::StartDaemon => Vec::new(),
            Self::Join if is_first_host => one(Topic::Membership, "create cluster"),
            Self::Join => one(Topic::Membership, "join"),
            Self::Forward { .. } | Self::UpdateTunnel { .. } => one(Topic::Access, "update ssh access"),
            Self::StartProxy => one(Topic::System, "start proxy"),
            Self::EnrollProxy => one(Topic::System, "serve every app"),
            Self::StopProxy => one(Topic::System, "stop proxy"),
            Self::PrepareBuilds => one(Topic::System, "prepare builds"),
            Self::AddPackages(packages) => {
                one(Topic::System, &format!("add {}", human::count(packages.len(), "package")))
            }
            Self::ChangePorts(apps) => {
                let mut labels = Vec::new();
                if apps.values().any(|ports| !ports.is_empty()) {
                    labels.extend(one(Topic::System, "close ports"));
                }
                if apps.values().any(BTreeSet::is_empty) {
                    labels.extend(one(Topic::System, "leave ports open"));
                }
                labels
            }
            Self::PrepareApp { app, .. } | Self::PrepareOtherApp { app, .. } => {
                one(Topic::Apps, &format!("prepare {app}"))
            }
        }
    }

    fn add_to<'a>(&'a self, json: &mut JsonFields<'a>) {
        match self {
            Self::Install => json.installs = true,
            Self::Move { from } => json.moves_from = Some(*from),
            Self::Forward { from } => json.forwards = Some(*from),
            Self::StartDaemon | Self::UpdateTunnel { .. } => {}
            Self::Join => json.joins = true,
            Self::SetStateAside => json.sets_state_aside = true,
            Self::RemoveNode { name, .. } => json.removes_node = Some(name),
            Self::RemoveApp { app } => json.removes_app = Some(app),
            Self::StartProxy => json.starts_proxy = true,
            Self::EnrollProxy => json.enrolls_proxy = true,
            Self::StopProxy => json.stops_proxy = true,
            Self::PrepareBuilds => json.prepares_builds = true,
            Self::AddPackages(packages) => json.packages.clone_from(packages),
            Self::ChangePorts(apps) => json.closed_ports.clone_from(apps),
            Self::PrepareApp { arguments, .. } => json.app_setup = Some(arguments),
            Self::PrepareOtherApp { app, arguments } => {
                json.other_app_setups.insert(app, arguments);
            }
        }
    }
}

/// The steps of a host in `--output json`. These fields are a stable interface.
#[derive(Default, Serialize)]
struct JsonFields<'a> {
    installs: bool,
    joins: bool,
    moves_from: Option<SocketAddr>,
    forwards: Option<SocketAddr>,
    app_setup: Option<&'a [String]>,
    other_app_setups: BTreeMap<&'a str, &'a [String]>,
    starts_proxy: bool,
    enrolls_proxy: bool,
    stops_proxy: bool,
    closed_ports: ClosedPorts,
    packages: BTreeSet<String>,
    prepares_builds: bool,
    sets_state_aside: bool,
    removes_node: Option<&'a str>,
    removes_app: Option<&'a str>,
}

pub(super) fn serialize<S: Serializer>(steps: &BTreeSet<Step>, serializer: S) -> Result<S::Ok, S::Error> {
    let mut json = JsonFields::default();
    for step in steps {
        step.add_to(&mut json);
    }
    json.serialize(serializer)
}

/// The steps of a host, as the plan's table lists them.
pub(crate) fn summary(steps: &BTreeSet<Step>, is_first_host: bool) -> String {
    if steps.is_empty() {
        return "none".to_owned();
    }
    let mut labels = Vec::from_iter(steps.iter().flat_map(|step| step.labels(is_first_host)));
    labels.sort_by_key(|(topic, _)| *topic);
    labels.dedup();
    Vec::from_iter(labels.into_iter().map(|(_, label)| label)).join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn steps() -> BTreeSet<Step> {
        let from = "127.0.0.1:7400".parse().unwrap();
        BTreeSet::from([
            Step::PrepareOtherApp { app: "blog".into(), arguments: vec!["b".into()] },
            Step::PrepareApp { app: "shop".into(), arguments: vec!["s".into()] },
            Step::ChangePorts([("blog".into(), [].into()), ("shop".into(), [4000].into())].into()),
            Step::AddPackages(["git".into()].into()),
            Step::PrepareBuilds,
            Step::StartProxy,
            Step::UpdateTunnel { keys: String::new() },
            Step::Join,
            Step::StartDaemon,
            Step::Forward { from },
            Step::Move { from },
            Step::Install,
        ])
    }

    #[test]
    fn the_plan_lists_steps_by_topic() {
        assert_eq!(
            summary(&steps(), false),
            "install, move, join, prepare shop, prepare blog, update ssh access, start proxy, prepare builds, \
             add 1 package, close ports, leave ports open"
        );
        assert_eq!(summary(&[Step::StartDaemon, Step::Join].into(), true), "create cluster");
        assert_eq!(summary(&BTreeSet::new(), true), "none");
    }

    #[test]
    fn the_json_keeps_its_released_fields() {
        let json = serialize(&steps(), serde_json::value::Serializer).unwrap();
        let idle = serialize(&BTreeSet::new(), serde_json::value::Serializer).unwrap();
        for (field, with_step, without_step) in [
            ("installs", json!(true), json!(false)),
            ("joins", json!(true), json!(false)),
            ("moves_from", json!("127.0.0.1:7400"), json!(null)),
            ("forwards", json!("127.0.0.1:7400"), json!(null)),
            ("app_setup", json!(["s"]), json!(null)),
            ("other_app_setups", json!({ "blog": ["b"] }), json!({})),
            ("starts_proxy", json!(true), json!(false)),
            ("closed_ports", json!({ "blog": [], "shop": [4000] }), json!({})),
            ("packages", json!(["git"]), json!([])),
            ("prepares_builds", json!(true), json!(false)),
        ] {
            assert_eq!(json.get(field), Some(&with_step), "{field}");
            assert_eq!(idle.get(field), Some(&without_step), "{field}");
        }
    }
}
