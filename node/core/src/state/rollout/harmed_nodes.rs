//! How a rollout records the [`Harm`] to its unchanged nodes, and which of it halts the rollout.

use super::harm::{Excuse, Harm, Symptom};
use super::kind::RolloutKind;
use super::{NodeProgress, Rollout};
use crate::ids::NodeId;
use crate::spec::{GateAction, Signal};

/// Bounds the state. One bug often has several signatures.
const MAX_PER_NODE: usize = 6;

impl NodeProgress {
    /// Whether recording this would change anything. Nodes report nothing else.
    #[must_use]
    pub fn lacks_harm(&self, harm: &Harm) -> bool {
        match self.harms.iter().find(|known| known.symptom.is_same_kind(&harm.symptom)) {
            Some(known) => harm.symptom.adds_to(&known.symptom) || known.is_ongoing != harm.is_ongoing,
            None if self.harms.len() < MAX_PER_NODE => true,
            None => harm.symptom.is_certain() && self.harms.iter().any(|known| !known.symptom.is_certain()),
        }
    }

    /// A symptom never becomes less certain. It keeps its excuse, except that a lost host explains only one episode.
    pub(crate) fn add_harm(&mut self, harm: Harm) {
        if let Some(known) = self.harms.iter_mut().find(|known| known.symptom.is_same_kind(&harm.symptom)) {
            if matches!(known.excuse, Some(Excuse::HostLost(_))) && harm.repeats(known) {
                known.excuse = harm.excuse;
            }
            known.is_ongoing = harm.is_ongoing;
            if harm.symptom.is_certain() || !known.symptom.is_certain() {
                known.symptom = harm.symptom;
            }
            return;
        }
        self.harms.push(harm);
        self.harms.sort_by_key(|known| !known.symptom.is_certain());
        self.harms.truncate(MAX_PER_NODE);
    }
}

impl Rollout {
    /// The symptoms that halt this rollout, in the order of the plan.
    #[must_use]
    pub fn failing_symptoms(&self) -> Vec<(NodeId, &Symptom)> {
        // A rollback leaves a release that may be the cause, so halting it would not help.
        let is_judged = !matches!(self.plan.kind(), RolloutKind::Rollback | RolloutKind::CatchUp);
        if !is_judged || self.spec.upgrade.peers_gate() != GateAction::Fail {
            return Vec::new();
        }
        let gates = self.spec.upgrade.gates.as_deref();
        let tolerates_crashes = gates.is_some_and(|gates| gates.action(Signal::Crashes) != GateAction::Fail);
        let mut symptoms = Vec::new();
        for (node, progress) in self.in_order() {
            for harm in progress.harms.iter().filter(|harm| harm.is_blamed()) {
                if !(tolerates_crashes && matches!(harm.symptom, Symptom::Crash(_))) {
                    symptoms.push((node, &harm.symptom));
                }
            }
        }
        symptoms
    }
}
