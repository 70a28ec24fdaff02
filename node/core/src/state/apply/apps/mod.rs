//! Applies the commands that concern an app outside of its rollouts.

mod data;
mod https;
mod identities;
mod instances;
mod late_crashes;
mod leases;
mod listed;
mod placement;
mod proxy;
mod replacements;
mod schedules;
mod secrets;
mod settings;
mod sites;
mod spec_trials;
pub(super) mod specs;
