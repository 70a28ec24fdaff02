//! Runs the steps in order, and returns what each has changed.

use super::host::{self, HostFile, NotSetUp};
use super::plan::{Setup, Step};
use super::{listen, proxy};
use crate::output::OutputFormat;
use relupd_core::{bail, ensure};
use std::collections::BTreeSet;
use std::io;

/// Debian gives lower IDs to system accounts.
const FIRST_LOGIN_UID: u32 = 1000;

/// A person's account may have the app's name by chance, and may use sudo. `earlier` is the app's user so far.
pub(crate) fn refuse_login_account(app: &str, uid: Option<u32>, earlier: Option<&str>) -> anyhow::Result<()> {
    ensure!(
        earlier == Some(app) || uid.is_none_or(|uid| uid < FIRST_LOGIN_UID),
        "app {app} would run as the login account {app}, with its files and rights";
        hint: "pass --user with a new name, or `--user {app}` if you want that account"
    );
    Ok(())
}

/// Does not enable the unit: the operator may have disabled it on purpose.
pub(crate) fn set_up_again(setup: &Setup) -> anyhow::Result<Vec<Step>> {
    let mut steps = make(setup)?;
    steps.extend(disable_others(setup, None)?);
    Ok(steps)
}

pub(crate) fn set_up(
    setup: &Setup,
    wants_proxy: bool,
    closed_ports: &[u16],
    format: OutputFormat,
) -> anyhow::Result<Vec<Step>> {
    refuse_root_in_use(setup, format)?;
    let earlier = if_set_up(host::recover(&setup.app), format)?.filter(|earlier| earlier.unit != setup.unit);
    if let Some(Setup { app, unit, .. }) = &earlier {
        // The daemon would lose track of that instance.
        ensure!(
            !host::is_active(unit)?,
            "app {app} is running in {unit}";
            hint: "to keep that unit, add `--unit {unit}`; to change it, run `relupctl app stop {app} --allow-downtime` first"
        );
    }
    // The node catches up as soon as the app is prepared, and needs the proxy by then.
    let proxy_steps = if wants_proxy { proxy::make(setup, closed_ports) } else { Ok(Vec::new()) };
    // The earlier unit is disabled before the record forgets it.
    let mut steps = disable_others(setup, earlier.map(|earlier| earlier.unit))?;
    steps.extend(make(setup)?);
    steps.push(host::ensure_starts_at_boot(&setup.unit, true)?);
    steps.extend(proxy_steps?);
    Ok(steps)
}

/// Running the setup again repairs damaged files, so those only cause a warning. A file that cannot be read may be intact,
/// and describe an instance that is running.
fn if_set_up(recovered: anyhow::Result<Setup>, format: OutputFormat) -> anyhow::Result<Option<Setup>> {
    let is_unreadable = |error: &io::Error| error.kind() != io::ErrorKind::InvalidData;
    match recovered {
        Err(error) if error.is::<NotSetUp>() => Ok(None),
        Err(error) if error.downcast_ref().is_some_and(is_unreadable) => Err(error),
        recovered => Ok(format.ok_or_warn(recovered, "ignoring an earlier setup that is incomplete")),
    }
}

/// Two units that start at boot would run the app twice.
fn disable_others(setup: &Setup, earlier: Option<String>) -> anyhow::Result<Vec<Step>> {
    let others: BTreeSet<String> = earlier.into_iter().chain([setup.template()]).collect();
    let disable = |unit: &String| host::ensure_starts_at_boot(unit, false);
    others.iter().filter(|unit| **unit != setup.unit).map(disable).collect()
}

/// Only one app's user can read the releases, so another app running from the same root could not restart.
fn refuse_root_in_use(setup: &Setup, format: OutputFormat) -> anyhow::Result<()> {
    for app in host::apps()?.iter().filter(|app| **app != setup.app) {
        let Some(other) = if_set_up(host::recover(app), format)? else { continue };
        let loses_access = other.root == setup.root && other.user != setup.user;
        if loses_access
            && (host::is_active(&other.unit)? || host::is_active(&format!("relupd-app-b@{app}.service"))?)
        {
            bail!(
                "app {app} runs from {} as user {}", setup.root.display(), other.user;
                hint: "run `relupctl app stop {app} --allow-downtime`, or use another --root"
            );
        }
    }
    Ok(())
}

/// Creates or corrects the user, directories and files.
fn make(setup: &Setup) -> anyhow::Result<Vec<Step>> {
    let mut steps = Vec::new();
    let mut step = |what: String, changed: bool| steps.push(Step { what, changed });

    step(format!("user {}", setup.user), host::ensure_user(setup)?);
    step(format!("release root {}", setup.root.display()), host::ensure_release_root(&setup.root)?);
    let group = host::group_of(&setup.user)?;
    step(setup.root.join("versions").display().to_string(), host::ensure_versions(&setup.root, group)?);
    for file in HostFile::all_of(setup, group) {
        step(file.path.display().to_string(), host::ensure_file(&file)?);
    }
    let run = host::run_directory(setup);
    step(run.display().to_string(), host::ensure_run_directory(&run, &host::tmpfiles(setup))?);
    steps.extend(listen::make(setup)?);
    if steps.iter().any(|step| step.changed && step.what.starts_with("/etc/systemd")) {
        host::reload_units()?;
        host::retire_job_unit(setup)?;
    }
    Ok(steps)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_account_is_not_taken_by_default_but_is_kept() {
        assert!(refuse_login_account("shop", Some(1000), None).is_err());
        assert!(refuse_login_account("shop", Some(1000), Some("www")).is_err());
        for (uid, earlier) in [(None, None), (Some(999), None), (Some(1000), Some("shop"))] {
            refuse_login_account("shop", uid, earlier).unwrap();
        }
    }

    #[test]
    fn an_unreadable_setup_does_not_pass_as_none() {
        let stops = |error: anyhow::Error| if_set_up(Err(error), OutputFormat::Json).is_err();
        let reading = |kind| anyhow::Error::new(io::Error::from(kind)).context("cannot read shop.setup");
        assert!(stops(reading(io::ErrorKind::PermissionDenied)));
        assert!(!stops(reading(io::ErrorKind::InvalidData)));
        assert!(!stops(NotSetUp("shop".to_owned()).into()));
        assert!(!stops(anyhow::anyhow!("the drop-in is missing")));
    }
}
