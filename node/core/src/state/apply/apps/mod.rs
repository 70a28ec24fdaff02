//! Applies the commands that concern an app outside of its rollouts.

mod data;
mod https;
mod identities;
mod late_crashes;
mod listed;
mod placement;
mod proxy;
mod replacements;
mod secrets;
mod settings;
mod sites;
mod spec_trials;
pub(super) mod specs;
