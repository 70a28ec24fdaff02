//! Tests of the relupctl binary: `tour` covers its output for people, `exit_codes` what programs rely on.
#![allow(clippy::unwrap_used, reason = "a failed setup fails the test")]

mod answers;
mod daemon;
mod encrypted_backup;
mod exit_codes;
mod installer;
mod layers;
mod logs;
mod newer_specs;
mod restore;
mod settings;
mod target;
mod terminal;
mod tour;
mod versions;
