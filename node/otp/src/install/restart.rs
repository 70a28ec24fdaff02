//! Installs a version as a trial by restarting the app.

use crate::error::Result;
use crate::instance::AppInstance;
use crate::root::disk;
use relupd_core::driver::{DriverError, Transition};
use relupd_host::driver::checks::or_nothing;
use relupd_host::driver::start::Direction;
use relupd_host::files::blocking;
use relupd_release::pointer::StartErl;

/// Stops the app, writes the trial file, and starts the app. A reboot removes the trial file.
pub(crate) async fn install_by_restart(instance: &AppInstance, transition: &Transition) -> Result<()> {
    const WHAT: &str = "install by restart";
    let AppInstance { root, observer, .. } = instance;
    let observed = observer.observation().await?;
    if observed.is_whole() && observed.version() == Some(&transition.to.version) {
        return Ok(());
    }
    if observed.permanent_version() != transition.old_version() {
        return Err(DriverError::Refused {
            what: WHAT,
            reason: format!(
                "the permanent version is {}, expected {}",
                or_nothing(observed.permanent_version()),
                or_nothing(transition.old_version())
            ),
            remedy: "create a new plan".to_owned(),
        });
    }
    let registered = root.registered(WHAT).await?;
    let entry = registered.entry(&transition.to.version).ok_or_else(|| DriverError::Refused {
        what: WHAT,
        reason: format!("{} is not registered", transition.to.version),
        remedy: "plan again; a rollout places missing files while it prepares".to_owned(),
    })?;
    if let Some(from) = observed.version().filter(|running| Some(*running) == transition.old_version()) {
        instance.save_launch(from).await?;
    }
    instance.end_foreign(WHAT).await?;
    instance.halt().await?;
    let pointer = StartErl { erts: entry.erts.clone(), release: transition.to.version.clone() };
    let layout = root.layout.clone();
    blocking(WHAT, move || disk::write_trial(&layout, &pointer)).await?;
    instance.boot(WHAT, Some(&transition.to.version), Direction::Forward).await.map(drop)
}
