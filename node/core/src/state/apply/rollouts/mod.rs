//! Applies the commands that plan, start, advance and end rollouts.

mod blame;
mod catch_ups;
mod controls;
mod decisions;
mod freezes;
mod harms;
mod proposals;
mod reports;
mod tasks;
