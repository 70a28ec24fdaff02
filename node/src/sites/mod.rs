//! What visitors get. Each host counts its responses, and the leader records when a site fails and recovers.
//! `relupd_core::site` decides.

pub(crate) mod leader;
pub(crate) mod lists;
pub(crate) mod meter;
pub(crate) mod survey;
