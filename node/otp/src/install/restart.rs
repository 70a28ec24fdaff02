//! Installs a version as a trial by restarting the app.

use crate::error::Result;
use crate::instance::AppInstance;
use crate::root::disk;
use relupd_core::driver::DriverError;
use relupd_core::driver::Transition;
use relupd_host::driver::checks::or_nothing;
use relupd_host::files::blocking;
use relupd_release::pointer::StartErl;

/// Stops the app, writes the trial file, and starts the app. A reboot removes the trial file.
pub(crate) async fn install_by_restart(instance: &AppInstance, transition: &Transition) -> Result<()> {
    const WHAT: &str = "install by restart";
    let AppInstance { root, observer, .. } = instance;
    let observed = observer.observation().await?;
    if observed.is_consistent() && observed.version() == Some(&transition.to.version) {
        return Ok(());
    }
    if observed.permanent_version() != transition.old_version() {
        let [found, expected] = [observed.permanent_version(), transition.old_version()].map(or_nothing);
        let reason = format!("the permanent version is {found}, expected {expected}");
        return Err(DriverError::refused(WHAT, reason, "create a new plan"));
    }
    let registered = root.registered(WHAT).await?;
    let Some(entry) = registered.entry(&transition.to.version) else {
        let reason = format!("{} is not registered", transition.to.version);
        return Err(DriverError::refused(
            WHAT,
            reason,
            "plan again; a rollout places missing files while it prepares",
        ));
    };
    instance.end_foreign(WHAT).await?;
    instance.halt().await?;
    let pointer = StartErl { erts: entry.erts.clone(), release: transition.to.version.clone() };
    let layout = root.layout.clone();
    blocking(WHAT, move || disk::write_trial(&layout, &pointer)).await?;
    instance.boot(WHAT, Some(&transition.to.version)).await.map(drop)
}
