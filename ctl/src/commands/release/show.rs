//! `relupctl release show` and `relupctl release diff`.

use crate::connection::{Session, answer, present};
use crate::output::human;
use crate::view::release_details::release_text;
use crate::view::release_diff::diff_text;
use relupd_proto::api::v1;

pub(super) async fn show(session: &Session, name: Option<String>, version: String) -> anyhow::Result<()> {
    let request = v1::DescribeReleaseRequest { name: name.unwrap_or_default(), version };
    let described = answer(session.releases().describe_release(request).await)?;
    session.format.print(&present(described.description)?, |description| {
        release_text(description, human::now(), session.verbose)
    })
}

pub(super) async fn diff(
    session: &Session,
    name: Option<String>,
    from: String,
    to: String,
) -> anyhow::Result<()> {
    let request = v1::DiffReleasesRequest { name: name.unwrap_or_default(), from, to };
    let diff = present(answer(session.releases().diff_releases(request).await)?.diff)?;
    session.format.print(&diff, diff_text)
}
