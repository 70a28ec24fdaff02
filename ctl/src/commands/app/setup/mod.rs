//! `relupctl app setup`: the steps that need root on an app's host. It is idempotent and does not need a daemon.

mod args;

pub(crate) use args::SetupArgs;

#[cfg(target_os = "linux")]
mod apply;
#[cfg(target_os = "linux")]
mod host;
#[cfg(target_os = "linux")]
mod listen;
#[cfg(target_os = "linux")]
mod plan;
#[cfg(target_os = "linux")]
mod proxy;

#[cfg(target_os = "linux")]
pub(crate) use apply::run;

#[cfg(not(target_os = "linux"))]
pub(crate) fn run(_: SetupArgs, _: crate::output::OutputFormat) -> anyhow::Result<crate::error::exit::Exit> {
    relupd_core::bail!("this command runs on an app's Linux host"; hint: "from here, use `relupctl setup`")
}
