//! Carries risks in the details of an error.

use crate::api::v1::{Risk, Risks};
use prost::Message as _;
use tonic::Status;

/// Returns the status with these risks as its details.
#[must_use]
pub fn attached(status: &Status, risks: Vec<Risk>) -> Status {
    let details = Risks { risks }.encode_to_vec().into();
    Status::with_details_and_metadata(status.code(), status.message(), details, status.metadata().clone())
}

/// The risks for which a request was refused. Empty for any other error.
#[must_use]
pub fn of(status: &Status) -> Vec<Risk> {
    Risks::decode(status.details()).map(|details| details.risks).unwrap_or_default()
}
