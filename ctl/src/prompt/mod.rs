//! Asks the operator for consent or for a secret.
//!
//! A question belongs here, with what happens when nobody can answer it. The caller decides whether to ask.

pub(crate) mod confirm;
pub(crate) mod hidden;
pub(crate) mod risk;
pub(crate) mod terminal;
