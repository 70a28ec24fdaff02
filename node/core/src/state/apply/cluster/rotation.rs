//! Applies the steps of a CA rotation.

use crate::ids::{Digest, NodeId};
use crate::state::apply::about::About;
use crate::state::apply::{Context, DONE};
use crate::state::authority::rotation::{NewAuthority, Rotation, RotationStep};
use crate::state::event::EventDetail;
use crate::state::node::OperatorRecord;
use crate::state::rejection::Rejection;
use crate::state::{ClusterState, Outcome};
use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;

impl ClusterState {
    pub(in crate::state) fn rotate(&mut self, context: Context<'_>) -> Outcome {
        if self.authority.rotation.is_none() {
            self.begin(context, None);
        }
        DONE
    }

    pub(in crate::state) fn skip_operators(&mut self) -> Outcome {
        if let Some(rotation) = self.rotation_mut() {
            rotation.waits_for_operators = false;
        }
        DONE
    }

    pub(in crate::state) fn replace_authority(
        &mut self,
        context: Context<'_>,
        nodes: &BTreeSet<NodeId>,
        serials: &BTreeSet<String>,
        pins: &BTreeMap<NodeId, Digest>,
    ) -> Outcome {
        if !nodes.iter().any(|node| self.present(*node).is_ok()) {
            return Err(Rejection::KeysChanged);
        }
        let others = self.present_nodes().map(|node| node.id).filter(|node| !nodes.contains(node));
        for node in Vec::from_iter(others) {
            self.remove_node(context, node)?;
        }
        // Without a key on record, an operator could not be told from a certificate that the old CA has forged.
        let is_kept = |operator: &OperatorRecord| {
            operator.key.is_some() && serials.contains(&operator.certificate.serial)
        };
        let others = self.authority.operators.values().filter(|operator| !is_kept(operator));
        for name in Vec::from_iter(others.map(|operator| operator.name.clone())) {
            self.revoke_operator(context, &name)?;
        }
        let authority = Arc::make_mut(&mut self.authority);
        authority.tokens.clear();
        authority.locked_out = authority.operators.keys().cloned().collect();
        self.begin(context, Some(pins.clone()));
        DONE
    }

    fn begin(&mut self, context: Context<'_>, pins: Option<BTreeMap<NodeId, Digest>>) {
        self.add_event(context, About::CLUSTER, EventDetail::RotationStarted { is_urgent: pins.is_some() });
        let outdated = self.present_nodes().map(|node| node.id).collect();
        let authority = Arc::make_mut(&mut self.authority);
        let absent = authority.absent().copied().collect();
        authority.outdated = outdated;
        authority.rotation = Some(Rotation {
            number: authority.epoch,
            step: RotationStep::Rekeying,
            since: context.at,
            confirmed: BTreeSet::new(),
            absent,
            // Nodes may still have certificates from the CAs of an interrupted rotation.
            previous: authority.rotation.take().map(|rotation| rotation.previous).unwrap_or_default(),
            previous_key: Vec::new(),
            operators: BTreeSet::new(),
            waits_for_operators: pins.is_none(),
            secrets: BTreeSet::new(),
            pins,
        });
    }

    pub(in crate::state) fn introduce(&mut self, context: Context<'_>, new: &NewAuthority) -> Outcome {
        if self.completed_step()? != RotationStep::Rekeying {
            return Err(Rejection::KeysChanged);
        }
        for (name, app) in &new.apps {
            let cluster = self.apps.get_mut(name).and_then(|app| app.cluster.as_mut());
            if let Some(cluster) = cluster.filter(|cluster| cluster.number == app.number).map(Arc::make_mut) {
                cluster.other_authorities.push(app.certificate.clone());
                cluster.cookie.clone_from(&app.cookie);
            }
        }
        let holders: Vec<NodeId> =
            self.nodes.keys().copied().filter(|node| self.has_held_key(*node)).collect();
        for (name, sealed) in &new.webhooks {
            if let Some(webhook) = self.webhooks.get_mut(name).map(Arc::make_mut) {
                webhook.settings.sealed.clone_from(sealed);
                webhook.former_readers.extend(&holders);
            }
        }
        let authority = Arc::make_mut(&mut self.authority);
        authority.sealed_keys = new.sealed_keys.clone();
        authority.former_holders.clear();
        let old = mem::replace(&mut authority.certificate, new.certificate.clone());
        if let Some(rotation) = &mut authority.rotation {
            rotation.previous.push(old);
            rotation.previous_key.clone_from(&new.previous_key);
        }
        self.enter(context, RotationStep::Trusting)
    }

    pub(in crate::state) fn advance(&mut self, context: Context<'_>) -> Outcome {
        let step = self.completed_step()?;
        // An urgent rotation leaves these behind. In its last step, they already have what they need to come back.
        if !matches!(step, RotationStep::Rekeying | RotationStep::Retiring) {
            let late = self.pending_nodes();
            Arc::make_mut(&mut self.authority).outdated.extend(late);
        }
        match step {
            RotationStep::Rekeying => Err(Rejection::KeysChanged),
            RotationStep::Trusting => {
                // The others could not connect to renew their certificates.
                let can_renew = |operator: &&OperatorRecord| {
                    operator.certificate.not_after > context.at
                        && !operator.limits.has_expired(context.at)
                        && !self.authority.locked_out.contains(&operator.name)
                };
                let operators = self
                    .authority
                    .operators
                    .values()
                    .filter(can_renew)
                    .map(|operator| operator.name.clone())
                    .collect();
                self.rotation_mut().ok_or(Rejection::KeysChanged)?.operators = operators;
                self.enter(context, RotationStep::Operators)
            }
            RotationStep::Operators => {
                self.switch_apps();
                let secrets = self.all_secrets().map(|found| found.version).collect();
                let rotation = self.rotation_mut().ok_or(Rejection::KeysChanged)?;
                (rotation.secrets, rotation.previous_key) = (secrets, Vec::new());
                // They name the old CA.
                Arc::make_mut(&mut self.authority).tokens.clear();
                self.enter(context, RotationStep::Renewing)
            }
            RotationStep::Renewing => {
                for cluster in self.apps.values_mut().filter_map(|app| app.cluster.as_mut()) {
                    Arc::make_mut(cluster).other_authorities.clear();
                }
                let rotation = self.rotation_mut().ok_or(Rejection::KeysChanged)?;
                rotation.previous.clear();
                let left_behind = mem::take(&mut rotation.operators);
                Arc::make_mut(&mut self.authority).locked_out.extend(left_behind);
                self.enter(context, RotationStep::Retiring)
            }
            RotationStep::Retiring => {
                Arc::make_mut(&mut self.authority).rotation = None;
                self.add_event(context, About::CLUSTER, EventDetail::RotationCompleted);
                DONE
            }
        }
    }

    /// Makes each app's new CA the one that signs.
    fn switch_apps(&mut self) {
        for cluster in self.apps.values_mut().filter_map(|app| app.cluster.as_mut()).map(Arc::make_mut) {
            let Some(next) = cluster.other_authorities.last_mut() else { continue };
            mem::swap(next, &mut cluster.authority);
            cluster.outdated = cluster.identities.keys().copied().collect();
        }
    }

    /// The current step, if it may end. The leader decides how long an urgent rotation waits.
    fn completed_step(&self) -> Result<RotationStep, Rejection> {
        let is_complete = |rotation: &&Rotation| {
            rotation.is_urgent()
                || (self.pending_nodes().is_empty() && rotation.pending_operators().next().is_none())
        };
        self.authority
            .rotation
            .as_ref()
            .filter(is_complete)
            .map(|rotation| rotation.step)
            .ok_or(Rejection::KeysChanged)
    }

    fn enter(&mut self, context: Context<'_>, step: RotationStep) -> Outcome {
        if let Some(rotation) = self.rotation_mut() {
            (rotation.step, rotation.since, rotation.confirmed) = (step, context.at, BTreeSet::new());
        }
        self.add_event(context, About::CLUSTER, EventDetail::RotationStep(step));
        DONE
    }

    pub(in crate::state) fn confirm_step(
        &mut self,
        node: NodeId,
        number: u64,
        step: RotationStep,
    ) -> Outcome {
        if let Some(rotation) =
            self.rotation_mut().filter(|found| (found.number, found.step) == (number, step))
        {
            rotation.confirmed.insert(node);
        }
        DONE
    }

    pub(in crate::state) fn rotation_mut(&mut self) -> Option<&mut Rotation> {
        Arc::make_mut(&mut self.authority).rotation.as_mut()
    }
}
