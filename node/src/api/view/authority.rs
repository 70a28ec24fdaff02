//! The CA, its rotation, and who has held its key.

use super::{node_name, node_names};
use crate::api::caller::ClientCertificate;
use jiff::{SignedDuration, Timestamp};
use relupd_core::ids::NodeId;
use relupd_core::spec::ServiceKind;
use relupd_core::state::ClusterState;
use relupd_core::state::app::App;
use relupd_core::state::authority::rotation::RotationStep;
use relupd_core::state::node::OperatorRecord;
use relupd_core::words;
use relupd_core::{Message, message};
use relupd_net::identity::{certificate_digest, pem};
use relupd_proto::api::v1;
use std::collections::BTreeMap;

pub(crate) fn authority(state: &ClusterState) -> v1::Authority {
    let authority = &state.authority;
    let rotation = authority.rotation.as_ref().map(|rotation| v1::Rotation {
        step: rotation.step as u32 + 1,
        urgent: rotation.is_urgent(),
        waiting_for_nodes: node_names(state, &state.pending_nodes()),
        waiting_for_operators: rotation.pending_operators().cloned().collect(),
    });
    let signer = pem::decode(authority.signer(RotationStep::Renewing));
    v1::Authority {
        fingerprint: signer.map(|signer| certificate_digest(&signer).to_string()).unwrap_or_default(),
        absent_nodes: node_names(state, authority.absent()),
        steps: RotationStep::ALL.map(|step| words::rotation_step(step).to_owned()).into(),
        locked_out_operators: authority.locked_out.iter().cloned().collect(),
        rotation,
    }
}

pub(super) fn notes(state: &ClusterState) -> Vec<Message> {
    let rotating = state.authority.rotation.as_ref().map(|rotation| {
        message!(
            "a CA rotation is {}", words::rotation_step(rotation.step);
            hint: "`relupctl cluster ca` shows what it waits for"
        )
    });
    let absent = (state.authority.absent().next().is_some() && !state.authority.is_suspended()).then(|| {
        let v1::Authority { absent_nodes, fingerprint, .. } = authority(state);
        message!(
            "{} missed the replacement of the CA", absent_nodes.join(", ");
            hint: "run `relupctl cluster rejoin --ca {fingerprint}` there"
        )
    });
    rotating.into_iter().chain(absent).collect()
}

/// How long before an identity expires a note appears. One that is in use and can be written renews itself much earlier.
const RENEWAL_DUE: SignedDuration = SignedDuration::from_hours(30 * 24);

pub(super) fn expiry_note(operator: &OperatorRecord, now: Timestamp) -> Option<Message> {
    let name = &operator.name;
    let end = operator.certificate.not_after;
    let verb = if now < end { "expires" } else { "expired" };
    (!operator.is_temporary() && end.duration_since(now) < RENEWAL_DUE).then(|| {
        message!(
            "the identity of operator {name} {verb} on {}", end.strftime("%F");
            hint: "renew it with `relupctl operator renew {name} --print`, or revoke it if nobody uses it"
        )
    })
}

/// Warns about each app through which a limited key could take over the daemon.
pub(crate) fn limit_warnings(state: &ClusterState, operator: &OperatorRecord) -> Vec<Message> {
    let apps = operator.limits.apps.iter().filter_map(|app| state.apps.get(app));
    let unconfined = apps.filter(|app| app.spec.service == ServiceKind::Child);
    let warning = |app: &App| {
        message!(
            "app {} is a child process of relupd, so its code may get the daemon's rights despite the key's limits", app.name();
            hint: "run it under systemd, with its own user"
        )
    };
    unconfined.map(warning).collect()
}

/// What an urgent rotation has removed, and what has to be changed.
pub(crate) fn replaced(before: &ClusterState, after: &ClusterState) -> v1::ReplaceCaResponse {
    let removed: Vec<NodeId> =
        after.nodes.values().filter(|node| !node.is_present()).map(|node| node.id).collect();
    let mut exposed = BTreeMap::<(String, &str), Vec<String>>::new();
    for node in &removed {
        let secrets = before.ever_readable_by(*node).map(|found| (found.app.to_string(), found.name));
        let webhooks = before
            .webhooks
            .iter()
            .filter(|(_, webhook)| before.has_held_key(*node) || webhook.former_readers.contains(node));
        for secret in secrets.chain(webhooks.map(|(name, _)| (String::new(), name.as_str()))) {
            exposed.entry(secret).or_default().push(node_name(after, *node));
        }
    }
    // An app has several HTTPS keys under one name.
    exposed.values_mut().for_each(Vec::dedup);
    let now_removed = before.present_nodes().filter(|node| removed.contains(&node.id));
    let revoked =
        before.authority.operators.keys().filter(|name| !after.authority.operators.contains_key(*name));
    let secret =
        |((app, name), nodes): ((_, &str), _)| v1::ExposedSecret { app, name: name.to_owned(), nodes };
    v1::ReplaceCaResponse {
        removed_nodes: now_removed.map(|node| node.name.clone()).collect(),
        revoked_operators: revoked.cloned().collect(),
        exposed: exposed.into_iter().map(secret).collect(),
    }
}

pub(crate) fn key_holders(state: &ClusterState) -> Vec<v1::KeyHolder> {
    let holders = state.nodes.values().filter(|node| state.has_held_key(node.id));
    let holder = holders.map(|node| v1::KeyHolder {
        node_name: node.name.clone(),
        deleted: node.is_present() && !state.authority.sealed_keys.contains_key(&node.id),
        removed: !node.is_present(),
    });
    holder.collect()
}

/// Whether the operator has yet to connect with a certificate from the newest CA.
pub(crate) fn is_awaited(state: &ClusterState, name: &str) -> bool {
    let authority = &state.authority;
    authority.locked_out.contains(name)
        || authority.rotation.iter().any(|rotation| rotation.operators.contains(name))
}

pub(crate) fn needs_certificate(
    state: &ClusterState,
    record: &OperatorRecord,
    current: &ClientCertificate,
    now: Timestamp,
) -> bool {
    has_old_ca(state, current) || current.validity.is_in_last_third(now) || record.key.is_none()
}

pub(crate) fn renewal(
    state: &ClusterState,
    record: &OperatorRecord,
    current: &ClientCertificate,
    now: Timestamp,
) -> v1::Renewal {
    if is_awaited(state, &record.name) || has_old_ca(state, current) {
        v1::Renewal::NewCa
    } else if current.validity.is_in_last_third(now) {
        v1::Renewal::Expiring
    } else if record.key.is_none() {
        v1::Renewal::Unrecorded
    } else {
        v1::Renewal::Unspecified
    }
}

fn has_old_ca(state: &ClusterState, current: &ClientCertificate) -> bool {
    !current.digests.is_from(state.authority.signer(RotationStep::Operators))
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::state::node::{Certificate, Role};

    #[test]
    fn an_identity_is_due_a_month_before_it_expires() {
        let at = |day: &str| format!("{day}T00:00:00Z").parse::<Timestamp>().unwrap();
        let operator = OperatorRecord {
            name: "ci".to_owned(),
            role: Role::Operator,
            certificate: Certificate { serial: "1".to_owned(), not_after: at("2030-03-01") },
            added_at: at("2029-03-01"),
            console: false,
            limits: Default::default(),
            key: None,
        };
        let note = |day| expiry_note(&operator, at(day)).map(|note| note.line()).unwrap_or_default();
        assert_eq!(note("2030-01-15"), "");
        assert!(
            note("2030-02-15")
                .contains("expires on 2030-03-01; hint: renew it with `relupctl operator renew ci")
        );
        assert!(note("2030-03-15").contains("expired on"));
    }
}
