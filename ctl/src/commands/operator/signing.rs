//! Has the cluster sign an operator's certificate.

use super::limits::LimitArgs;
use crate::connection::{Session, answer, present};
use crate::error::Context as _;
use crate::identity::role::RoleArg;
use crate::identity::{self, Identity, Issued};
use relupd_core::Message;
use relupd_proto::api::v1;

/// Whose certificate it is.
#[derive(Clone)]
pub(super) enum Holder {
    New(RoleArg, LimitArgs),
    /// The operator exists, and gets another key.
    Existing,
}

pub(super) async fn create(
    session: &Session,
    name: String,
    holder: Holder,
) -> anyhow::Result<(Identity, v1::Operator)> {
    let (key, request) = identity::new_key()?;
    let added = sign(session, name, holder, request).await?;
    Ok((
        Identity { key: key.serialize_pem(), issued: Issued::from(&added), directory: None },
        present(added.operator)?,
    ))
}

pub(super) async fn sign(
    session: &Session,
    name: String,
    holder: Holder,
    certificate_request: Vec<u8>,
) -> anyhow::Result<v1::AddOperatorResponse> {
    // Only voters hold the CA's key.
    let voter = session.with_voter().await;
    let mut operators = voter.as_ref().unwrap_or(session).operators();
    let signed = match holder {
        Holder::New(role, limits) => {
            let request = v1::AddOperatorRequest {
                name,
                role: v1::Role::from(role).into(),
                certificate_request,
                valid_for: limits.expires_in.map(TryInto::try_into).transpose().context("--expires-in")?,
                apps: limits.apps,
            };
            operators.add_operator(request).await
        }
        Holder::Existing => {
            operators.replace_operator_key(v1::ReplaceOperatorKeyRequest { name, certificate_request }).await
        }
    };
    let signed = answer(signed)?;
    for warning in &signed.warnings {
        session.format.note(Message::from_line(warning).context("warning"));
    }
    Ok(signed)
}
