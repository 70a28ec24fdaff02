//! Everything about formats before [`Format::OLDEST_LIVE`](crate::format::Format::OLDEST_LIVE).
//!
//! Snapshots are rare, so any cluster may replay entries of such a format at each start, and must reach the same bytes as
//! the release that wrote them. But no daemon manages apps in one. It waits until the cluster has been raised.

pub(super) mod first;
mod raise;
pub(super) mod rules;
mod waiting;
