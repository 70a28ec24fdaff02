//! Keys that are limited to some apps. Three checks each stop such a key, and all refuse what they do not know:
//!
//! - `requests`: a request cannot be admitted unless its type says what it is about.
//! - `ClusterState::visible_to`: a service reads a state without the other apps.
//! - `commands`: only some commands can be proposed, and `spec_keys` checks what they change in a spec.

mod commands;
mod key;
mod requests;
mod spec_keys;

pub(crate) use key::LimitedKey;
pub(crate) use requests::Scoped;
