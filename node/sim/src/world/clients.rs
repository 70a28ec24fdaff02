//! The clients that carry out the operators' orders, and how far each has come.

use crate::intervention::OperatorOrder;
use crate::random::Random;
use relupd_core::ids::PlanId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[derive(Debug)]
pub(super) struct Client {
    pub(super) order: OperatorOrder,
    pub(super) tries: u32,
    pub(super) stage: ClientStage,
    /// The host that it called last, and the run of that host's daemon.
    pub(super) asked: Option<(usize, u64)>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum ClientStage {
    /// Waits for a linearizable read, to see everything acknowledged before.
    Reading,
    /// Waits for the plan's id.
    Planning,
    /// Waits before it starts the plan.
    Waiting { until: Duration, plan: PlanId },
    /// Waits for the answer to its last command.
    Asking,
    /// Needs a token before the node can join.
    AskingForToken,
}

#[derive(Debug)]
pub struct Operators {
    pub(super) clients: BTreeMap<u64, Client>,
    pub(super) next: u64,
    /// The hosts whose removal was requested. It may be applied long after its client has given up.
    pub(super) leaving: BTreeSet<usize>,
    pub(super) random: Random,
}

impl Operators {
    pub fn new(random: Random) -> Self {
        Self { clients: BTreeMap::new(), next: 0, leaving: BTreeSet::new(), random }
    }
}
