//! A key for staging, on a cluster that also runs production and an unrelated app.

mod api;
mod dashboard;
mod escapes;
mod expiry;
mod releases;
mod shared_cluster;
mod spec_keys;
