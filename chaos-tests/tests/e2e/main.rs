//! End-to-end tests, with real daemons, the real command line and a real BEAM.

#![allow(clippy::unwrap_used, reason = "helpers may fail the test")]

mod adopting;
mod answers;
mod apps;
mod changes;
mod console;
mod crash_cells;
mod damage;
mod data;
mod deploys;
mod distribution;
mod drains;
mod elixir;
mod freezes;
mod gates;
mod hints;
mod incidents;
mod libraries;
mod library_path;
mod logs;
mod long_running;
mod manual;
mod membership;
mod monitoring;
mod notifications;
mod overlaps;
mod planning;
mod proposed_spec;
mod pushes;
mod recovery;
mod refusals;
mod released;
mod relups;
mod relx;
mod removals;
mod restores;
mod rollouts;
mod room;
mod rotation;
mod secrets;
mod settings;
mod support;
mod tasks;
mod upgrades;
mod web;
