//! Has the cluster sign an operator's certificate.

use crate::connection::{Session, answer, present};
use crate::identity::role::RoleArg;
use crate::identity::{self, Identity, Issued};
use relupd_proto::api::v1;

/// Whose certificate it is.
#[derive(Clone)]
pub(super) enum Holder {
    New(RoleArg),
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
        Holder::New(role) => {
            let role = v1::Role::from(role).into();
            operators.add_operator(v1::AddOperatorRequest { name, role, certificate_request }).await
        }
        Holder::Existing => {
            operators.replace_operator_key(v1::ReplaceOperatorKeyRequest { name, certificate_request }).await
        }
    };
    Ok(answer(signed)?)
}
