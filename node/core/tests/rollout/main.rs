//! Tests of rollouts: the real `state::apply` and `crate::rollout`, with simulated nodes. Every run ends with
//! one more step, which must change nothing.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking, and so do its helpers")]
#![expect(unreachable_pub, reason = "modules of one test program share their helpers")]

mod alerts;
mod applying;
mod availability;
mod bad_input;
mod bakes;
mod bookkeeping;
mod deliveries;
mod derived;
mod drains;
mod forward_secrets;
mod freezes;
mod hosts;
mod https;
mod identities;
mod labels;
mod late_crashes;
mod limits;
mod listed;
mod once;
mod packages;
mod placement;
mod planning;
mod proposals;
mod proxy;
mod raises;
mod recorded;
mod remembered;
mod removals;
mod replacements;
mod restores;
mod rotation;
mod script;
mod settings;
mod sites;
mod spec_keys;
mod spec_trials;
mod stale_decisions;
mod tasks;
mod turns;
mod world;
