//! Tests of the Erlang driver with real releases in real VMs.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod driver;
mod elixir;
mod layouts;
mod long_running;
mod observation;
mod outdated;
mod placed_releases;
mod preflight;
mod release_contents;
mod removal;
mod starts;
mod support;
mod vm_modules;
