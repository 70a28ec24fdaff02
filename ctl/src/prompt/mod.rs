//! Asks the operator for consent, for a secret, or for the lines of a console.
//!
//! A question belongs here, with what happens when nobody can answer it. The caller decides whether to ask.

pub(crate) mod confirm;
pub(crate) mod hidden;
pub(crate) mod risk;
pub(crate) mod terminal;
