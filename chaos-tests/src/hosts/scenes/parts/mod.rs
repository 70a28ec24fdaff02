//! The parts that several scenes play.

pub(super) mod deploys;
pub(super) mod elixir;
pub(super) mod figures;
pub(super) mod isolation;
pub(super) mod programs;
pub(super) mod settings;
