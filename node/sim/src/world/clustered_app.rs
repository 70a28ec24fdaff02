//! An app whose nodes talk to each other. A release may harm the nodes that run an older one, and an instance may need
//! time or a quorum to become healthy.

use crate::genesis::{self, Shape, VERSIONS};
use crate::random::Random;
use relupd_core::ids::AppName;
use relupd_core::spec::MinHealthy;
use std::time::Duration;

/// What a release does to other nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Harm {
    /// Its messages crash processes on all nodes, including its own.
    Crashes,
    FailsChecks,
    EndsVms,
}

#[derive(Debug)]
pub(super) struct ClusteredApp {
    pub(super) name: AppName,
    /// For each of `VERSIONS`.
    harms: [Option<Harm>; VERSIONS.len()],
    pub(super) needs_quorum: bool,
    pub(super) warm_up: Duration,
    pub(super) random: Random,
}

impl ClusteredApp {
    pub(super) fn draw_all(seed: u64, shape: &Shape) -> Vec<Self> {
        let choices = [Harm::Crashes, Harm::Crashes, Harm::FailsChecks, Harm::EndsVms];
        let mut apps = Vec::new();
        for spec in shape.apps.iter().filter(|spec| genesis::is_clustered(spec)) {
            let mut random = Random::new(seed, &format!("harms of {}", spec.name));
            let mut harms =
                VERSIONS.map(|_| random.pick(&choices).copied().filter(|_| random.chance(shape.harmful)));
            harms[0] = None;
            apps.push(Self {
                name: spec.name.clone(),
                harms,
                needs_quorum: spec.min_healthy == Some(MinHealthy::Majority),
                warm_up: Duration::from_secs(random.between(0, 12)),
                random,
            });
        }
        apps
    }

    /// The oldest release among those that run which does this to a node with the version `own`.
    pub(super) fn cause_of(&self, harm: Harm, own: usize, running: &[Option<usize>]) -> Option<usize> {
        let reaches = |version: &usize| *version > own || (*version == own && harm == Harm::Crashes);
        running
            .iter()
            .flatten()
            .copied()
            .filter(|version| self.harms[*version] == Some(harm))
            .filter(reaches)
            .min()
    }
}
