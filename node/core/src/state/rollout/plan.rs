//! The data types of plans. `crate::rollout::plan` creates them.

use super::purpose::Purpose;
use crate::driver::{Method, RollbackStrategy};
use crate::format::FactOrText;
use crate::ids::{AppName, Digest, NodeId, PlanId, ReleaseVersion, RolloutId};
use crate::spec::{AppSpec, MethodPolicy};
use crate::state::actor::Actor;
use crate::state::release::RevisionId;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The steps of a rollout, in order. Immutable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    pub id: PlanId,
    pub app: AppName,
    /// The app's `basis` when the plan was created.
    pub basis: u64,
    /// The target revision for every node.
    pub to: RevisionId,
    /// In execution order.
    pub steps: Vec<PlanStep>,
    pub purpose: Purpose,
    pub made_by: FactOrText<Actor>,
    pub made_at: Timestamp,
    /// Nodes that the app is removed from when the rollout completes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leaving: Vec<NodeId>,
    /// Whether the app's tasks run before any node changes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub runs_tasks: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proposal: Option<Arc<Proposal>>,
    #[serde(default, skip_serializing_if = "Exemptions::is_empty")]
    pub exemptions: Exemptions,
}

/// The rules that a rollout does not enforce.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exemptions {
    /// Its tasks bring new migrations, so trouble on the nodes that it has not changed does not halt it. For a rollback:
    /// migrations stay applied, so its canary bakes long enough to see requests.
    pub migrates: bool,
    /// An operator accepts fewer healthy instances than `min_healthy`, and a rollback that takes the site down.
    pub allows_downtime: bool,
}

impl Exemptions {
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        !self.migrates && !self.allows_downtime
    }
}

/// A spec that is on trial while the rollout of its plan runs, and commits with it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    pub spec: AppSpec,
    /// Replaces the spec's `upgrade.method` for this rollout only.
    pub method: Option<MethodPolicy>,
    /// The quarantine to lift along with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lifts: Option<Digest>,
    /// The hosts that the plan has chosen, if the spec has `instances`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub hosts: BTreeSet<NodeId>,
}

impl Proposal {
    /// A proposal that brings only this spec.
    #[must_use]
    pub const fn of(spec: AppSpec) -> Self {
        Self { spec, method: None, lifts: None, hosts: BTreeSet::new() }
    }
}

/// One node's part of a plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanStep {
    pub node: NodeId,
    /// `None` if nothing is installed.
    pub from: Option<RevisionId>,
    pub method: Method,
    pub because: FactOrText<Because>,
    /// The applicable rollback strategies, in fallback order.
    #[serde(rename = "way_back")]
    pub rollback: Vec<RollbackStrategy>,
    pub canary: bool,
    /// Why the rollout leaves this node out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skip: Option<LeftOut>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Because {
    /// Nothing is installed yet.
    First,
    /// The app's policy is `restart`.
    Policy,
    /// The app's driver can only restart.
    Driver,
    /// The fake driver supports every method.
    Fake,
    /// The running version is not in the catalog.
    Unknown {
        version: ReleaseVersion,
    },
    /// The releases have different ERTS versions, or one has none.
    OtherErts {
        from: Option<String>,
        to: Option<String>,
    },
    /// The upgrade changes a library that TLS distribution depends on.
    CarriesTls {
        library: String,
    },
    /// The relup of `to` contains an upgrade from `from`.
    Up {
        from: ReleaseVersion,
        to: ReleaseVersion,
        back: RelupBack,
    },
    /// The relup of `from` contains a downgrade to `to`.
    Down {
        from: ReleaseVersion,
        to: ReleaseVersion,
        back: RelupBack,
    },
    NoRelup {
        from: ReleaseVersion,
        to: ReleaseVersion,
    },
    /// A relup was derived between the two versions. Each node decides whether its VM can take it.
    Derived {
        from: ReleaseVersion,
        to: ReleaseVersion,
    },
    /// A hot upgrade between the same releases has failed, possibly on old state.
    FailedHot {
        rollout: RolloutId,
    },
    /// These settings have changed, and a VM reads them only at startup. Empty if the VM's settings are unknown.
    Settings {
        names: Vec<String>,
    },
    /// The app is stopped for its tasks, because they may open its data files.
    Tasks,
    /// An operator requested a restart.
    Ordered,
    /// The app was started on this node outside relupd.
    Adopted,
    /// The policy requires `hot` despite this reason; preflight refuses the rollout.
    #[serde(rename = "Insists")]
    HotRequired {
        against: Box<Because>,
    },
}

/// Whether the relup also supports a hot rollback.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RelupBack {
    Hot,
    /// Only by restart, which the policy accepts.
    Accepted,
    /// Only by restart.
    Missing,
}

/// Why a rollout skips a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LeftOut {
    OutOfReach {
        silent_for: Duration,
    },
    /// Its app was not healthy before the rollout.
    #[serde(rename = "sick")]
    Unhealthy,
    /// It is unknown whether its app was healthy before the rollout.
    HealthUnknown,
    Removed,
    /// An operator named it, although it was reachable.
    Requested,
    /// It failed the checks of a rollback, or did not finish them in time.
    NotPrepared,
    /// The app has turned out to have local data, which this node lacks.
    WithoutData,
}
