//! Requests the cluster's status, for `relupctl status` and the dashboard.

use super::{Session, answer};
use relupd_proto::api::v1;

pub(crate) async fn with_traffic(session: &Session) -> anyhow::Result<v1::GetStatusResponse> {
    let request = v1::GetStatusRequest { with_traffic: true, ..Default::default() };
    Ok(answer(session.cluster().get_status(request).await)?)
}
