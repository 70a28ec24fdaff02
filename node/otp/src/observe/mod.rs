//! Determines what runs on this host.

pub(crate) mod classify;
pub(crate) mod digests;
pub(crate) mod observer;
