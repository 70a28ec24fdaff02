//! Runs the monitor of each app on this host: takes samples from its VM, asks other nodes and Prometheus during a trial,
//! and passes the judgement to the agent. `relupd_core::gates` decides.

mod app;
mod peers;
mod prometheus;
mod recent;
mod usage;

pub(crate) use app::{AppMonitor, MonitorContext};
