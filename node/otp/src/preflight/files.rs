//! Checks that the release root has the files that a VM needs to start.

use super::WHAT;
use crate::configuration::start_files;
use crate::error::Result;
use crate::instance::files::WorkingFiles;
use crate::root::disk::RegisteredReleases;
use crate::root::layout::{Layout, boot_stem};
use crate::root::peer_list::OwnAppIdentity;
use crate::root::release_root::{ReleaseRoot, missing};
use backon::{ConstantBuilder, Retryable as _};
use relupd_core::checks::CheckName;
use relupd_core::driver::{Check, CheckResult};
use relupd_core::ids::ReleaseVersion;
use relupd_core::slots::Slot;
use relupd_core::{Message, message};
use relupd_host::driver::checks::{check, failed};
use relupd_host::files::{AtPath as _, PathError, blocking, exists, read_optional};
use relupd_release::fit::{check_configuration, has_variables};
use std::path::Path;

const MAX_LISTED: usize = 3;

pub(crate) async fn check_placed(
    root: &ReleaseRoot,
    registered: &RegisteredReleases,
    version: &ReleaseVersion,
) -> Result<Check> {
    let remedy = "plan again; a rollout places missing files while it prepares";
    let Some(entry) = registered.entry(version).cloned() else {
        return Ok(check(
            CheckName::PLACED,
            failed(format!("{version} is not registered in RELEASES"), remedy),
        ));
    };
    let (layout, version) = (root.layout.clone(), version.clone());
    let absent = blocking(WHAT, move || missing(&layout, &version, &entry)).await?;
    Ok(match absent {
        None => check(CheckName::PLACED, CheckResult::Passed),
        Some(path) => check(CheckName::PLACED, failed(format!("{} is missing", path.display()), remedy)),
    })
}

/// `release-present`: warns if a file that this version changes would not take effect.
pub(crate) async fn check_own_files(files: &WorkingFiles, version: &ReleaseVersion) -> Option<Check> {
    let reason = match files.conflicts(version).await {
        Ok(paths) if paths.is_empty() => return None,
        Ok(paths) => message!(
            "the app will not get the new {}{}, because this host has its own",
            paths[..paths.len().min(MAX_LISTED)].join(", "),
            if paths.len() > MAX_LISTED { " and more" } else { "" };
            hint: "to use the release's, move the host's file away first; for SQLite, stop the app and also move its journal files"
        ),
        Err(error) => Message::of(&error).context("cannot compare the working directory with the release"),
    };
    Some(check(CheckName::OWN_FILES, CheckResult::Warning { reason: reason.line() }))
}

/// `configuration`: the version has its boot files and a readable configuration.
pub(crate) async fn check_boot(root: &ReleaseRoot, version: &ReleaseVersion) -> Result<Check> {
    let (layout, of) = (root.layout.clone(), version.clone());
    let result = blocking(WHAT, move || check_boot_files(&layout, &of)).await?;
    Ok(check(CheckName::boot_files(version), result))
}

/// `node-name`: warns if an unnamed VM will get a name once the release's own script starts it.
pub(crate) async fn check_new_vm_name(
    root: &ReleaseRoot,
    from: Option<&ReleaseVersion>,
) -> Result<Option<Check>> {
    let Some(from) = from.cloned() else { return Ok(None) };
    let (layout, name) = (root.layout.clone(), root.settings.release.clone());
    let gets_name = blocking(WHAT, move || start_files::gets_new_name(&layout, &name, &from)).await?;
    let reason = "the VM has no node name yet and gets one from its release at the next start; it is then \
                  reachable only from this host, unless the release or [environment] sets an address";
    Ok(gets_name.then(|| check(CheckName::NEW_VM_NAME, CheckResult::Warning { reason: reason.to_owned() })))
}

/// Fails if a VM with TLS could not start. Retries, because the peer list may be about to be written.
pub(crate) async fn check_peer_list(root: &ReleaseRoot) -> Check {
    let path = root.layout.peer_list();
    let read = (|| async { OwnAppIdentity::read(&path, Slot::A) }).retry(ConstantBuilder::new()).await;
    let remedy = "check this node's daemon log to see why it cannot write the file";
    let result = read
        .map_or_else(|error| failed(format!("{}: {error}", path.display()), remedy), |_| CheckResult::Passed);
    check(CheckName::CERTIFICATE, result)
}

/// Checks that a release has its boot files and a readable configuration. OTP treats an unreadable configuration as
/// empty during an installation, and fails on it at boot.
pub(crate) fn check_boot_files(layout: &Layout, version: &ReleaseVersion) -> Result<CheckResult, PathError> {
    let release = &layout.release(version);
    if !exists(&boot_stem(release).with_added_extension("boot"))? {
        let reason = format!("{} has no start.boot", release.display());
        return Ok(failed(reason, "build the release with rebar3/relx or mix"));
    }
    // Only the app can read a rendered configuration, and `relupd render` has already checked it.
    let config = layout.shipped_config(version);
    let Some(bytes) = read_optional(&config).at(&config)? else {
        return Ok(if exists(&release.join("sys.config.src"))? {
            if start_files::completes_configuration(layout, version)? {
                return Ok(CheckResult::Passed);
            }
            failed(
                "the release ships only sys.config.src, which its start script does not expand",
                "ship a sys.config, and have the app read environment variables at startup",
            )
        } else {
            failed(format!("{} is missing", config.display()), "build the release with a sys.config")
        });
    };
    let is_replaced = has_variables(&bytes) && start_files::completes_configuration(layout, version)?;
    Ok(match check_configuration(&config.display().to_string(), &bytes) {
        Err(error) if !is_replaced => failed(error.to_string(), "fix the file and rebuild the release"),
        Ok(()) | Err(_) => CheckResult::Passed,
    })
}

/// Fails if the VM would start without the release's VM arguments.
pub(crate) fn check_vm_args(release: &Path) -> Result<CheckResult, PathError> {
    let lacks = !exists(&release.join("vm.args"))? && exists(&release.join("vm.args.src"))?;
    Ok(if lacks {
        failed(
            "the release ships only vm.args.src, which its start script does not expand, so the VM would ignore it",
            "ship a vm.args without variables",
        )
    } else {
        CheckResult::Passed
    })
}
