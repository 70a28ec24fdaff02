//! The `exposure` checks: who can reach the VM and read its secrets.

use super::WHAT;
use crate::audit::{CLOSE_DISTRIBUTION, Exposure, open_epmd};
use crate::configuration::start_files;
use crate::error::Result;
use crate::queries::app_vm::AppVm;
use crate::root::peer_list::OwnAppIdentity;
use crate::root::release_root::ReleaseRoot;
use relupd_core::chain;
use relupd_core::checks::CheckName;
use relupd_core::driver::{Check, CheckResult, Transition};
use relupd_host::driver::checks::{check, failed};
use relupd_host::files::{PathError, blocking};
use relupd_host::settings::start::Environment;

/// Checks the running VM, and predicts the next one from the target's files and its environment, `next`.
pub(crate) async fn exposure_checks(
    root: &ReleaseRoot,
    app_vm: &AppVm,
    transition: &Transition,
    next: &Environment,
) -> Result<Vec<Check>> {
    let (layout, to, environment) =
        (root.layout.clone(), transition.to.version.clone(), root.settings.environment.clone());
    let (from, next) = (transition.old_version().cloned(), next.clone());
    let (opened, opens, identity) = blocking(WHAT, move || {
        Ok((
            from.as_ref().is_some_and(|from| {
                start_files::opens_distribution(&layout, from, &environment).is_ok_and(|opens| opens)
            }),
            start_files::opens_distribution(&layout, &to, &next),
            // Only an app with TLS has this file. relupd rewrites a damaged one within a minute.
            OwnAppIdentity::read(&layout.peer_list(), layout.slots().current()).ok(),
        ))
    })
    .await?;
    let unknown = |why: &str| CheckResult::Warning { reason: format!("cannot be checked: {why}") };
    let (closed, private) = match app_vm.facts().await {
        Ok(Some(facts)) => {
            let mut open = facts.open_distribution();
            let uses_epmd =
                facts.distribution.as_ref().map_or(facts.process.is_named, |dist| !dist.plain.is_empty());
            if uses_epmd {
                open.extend(open_epmd(&facts.process.epmd));
            }
            let closed = match &facts.distribution {
                Err(why) if open.is_empty() && facts.process.is_named => unknown(why),
                Ok(_) | Err(_) => result_of(&open),
            };
            (closed, Some(result_of(&facts.open_files())))
        }
        Ok(None) => (CheckResult::Passed, None),
        Err(error) => (unknown(&chain(&error)), None),
    };
    let closed = match (closed, opens) {
        // If the running VM is closed although its files also open it, the host's variables override them.
        (CheckResult::Passed, Ok(true)) if private.is_none() || !opened || identity.is_some() => failed(
            format!("{} starts distribution on all addresses without TLS", transition.to.version),
            CLOSE_DISTRIBUTION,
        ),
        (CheckResult::Passed, Err(PathError { path, source })) => {
            unknown(&format!("cannot read {}: {source}", path.display()))
        }
        (result, _) => result,
    };
    let private = private.map(|result| check(CheckName::PRIVATE, result));
    Ok([check(CheckName::CLOSED, closed)].into_iter().chain(private).collect())
}

fn result_of(open: &[Exposure]) -> CheckResult {
    let texts: Vec<&str> = open.iter().map(|opening| opening.text.as_str()).collect();
    open.first().map_or(CheckResult::Passed, |first| failed(texts.join("; "), &first.remedy))
}
