//! Adds an operator to the cluster, which signs their certificate.

use crate::connection::{Session, answer, present};
use crate::identity::role::RoleArg;
use crate::identity::{self, Identity, Issued};
use relupd_proto::api::v1;

pub(super) async fn create(
    session: &Session,
    name: String,
    role: RoleArg,
) -> anyhow::Result<(Identity, v1::Operator)> {
    let (key, request) = identity::new_key()?;
    let added = sign(session, name, role, request).await?;
    Ok((
        Identity { key: key.serialize_pem(), issued: Issued::from(&added), directory: None },
        present(added.operator)?,
    ))
}

pub(super) async fn sign(
    session: &Session,
    name: String,
    role: RoleArg,
    certificate_request: Vec<u8>,
) -> anyhow::Result<v1::AddOperatorResponse> {
    let request = v1::AddOperatorRequest { name, role: v1::Role::from(role).into(), certificate_request };
    // Only voters hold the CA's key.
    let voter = session.with_voter().await;
    Ok(answer(voter.as_ref().unwrap_or(session).operators().add_operator(request).await)?)
}
