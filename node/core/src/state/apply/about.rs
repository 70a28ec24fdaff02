//! The subject of an event.

use crate::ids::{AppName, NodeId, RolloutId};

/// The subject of an event.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct About<'a> {
    pub(crate) app: Option<&'a AppName>,
    pub(crate) node: Option<NodeId>,
    pub(crate) rollout: Option<RolloutId>,
}

impl<'a> About<'a> {
    pub(crate) const CLUSTER: Self = Self { app: None, node: None, rollout: None };

    pub(crate) const fn node(node: NodeId) -> Self {
        Self { app: None, node: Some(node), rollout: None }
    }

    pub(crate) const fn app(app: &'a AppName) -> Self {
        Self { app: Some(app), node: None, rollout: None }
    }

    pub(crate) const fn rollout(app: &'a AppName, rollout: RolloutId) -> Self {
        Self { app: Some(app), node: None, rollout: Some(rollout) }
    }

    pub(crate) const fn step(app: &'a AppName, rollout: RolloutId, node: NodeId) -> Self {
        Self { app: Some(app), node: Some(node), rollout: Some(rollout) }
    }
}
