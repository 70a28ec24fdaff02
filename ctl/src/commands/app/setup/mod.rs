//! `relupctl app setup`: the steps that need root on an app's host. It is idempotent and does not need a daemon.

mod args;

pub(crate) use args::SetupArgs;

#[cfg(target_os = "linux")]
mod run;

#[cfg(target_os = "linux")]
pub(crate) use run::run;

#[cfg(not(target_os = "linux"))]
pub(crate) fn run(_: SetupArgs, _: crate::output::OutputFormat) -> anyhow::Result<crate::error::exit::Exit> {
    relupd_core::bail!("this command runs on an app's Linux host"; hint: "from here, use `relupctl setup`")
}
