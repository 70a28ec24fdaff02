//! `host-setup` and `second-slot`: the host lets the next instance receive clients at its `listen.address`.

use crate::error::Result;
use crate::settings::ErlangSettings;
use relupd_core::chain;
use relupd_core::checks::CheckName;
use relupd_core::driver::{Check, CheckResult};
use relupd_core::ids::AppName;
use relupd_core::spec::{ListenBy, Listening};
use relupd_host::driver::checks::{check, failed};
use relupd_host::service::Service;
use relupd_host::settings::start::StartSettings;
use relupd_host::traffic::redirect::permit::Permit;
use relupd_sys::failure::LogFailure as _;
use std::path::Path;

const FIRST_OPEN_PORT: &str = "/proc/sys/net/ipv4/ip_unprivileged_port_start";

pub(crate) async fn check_address(
    settings: &ErlangSettings,
    service: &dyn Service,
    next: &StartSettings,
) -> Result<Option<Check>> {
    let Some(listening) = &next.network.listening else { return Ok(None) };
    let Listening { address, by: ListenBy::Socket, .. } = listening else {
        return Ok(check_redirect(&settings.app, listening));
    };
    // The setting also applies to IPv6.
    let first =
        std::fs::read_to_string(FIRST_OPEN_PORT).ok_or_debug("cannot read the first unprivileged port");
    let first: u16 = first.and_then(|port| port.trim().parse().ok()).unwrap_or(1024);
    if address.port() >= first {
        return Ok(None);
    }
    if service.may_use_low_ports(next.user.as_deref()).await? {
        return Ok(Some(check(CheckName::SET_UP, CheckResult::Passed)));
    }
    // The daemon holds the host variables only for a child process.
    let remedy = match settings.variables {
        None => {
            format!("run `{} --listen {address}` as root on this node", setup_command(settings))
        }
        Some(_) => format!("use a port from {first} in `listen.address`, or run the app under systemd"),
    };
    let reason = format!("the app's user may not listen on {address}, because the port is below {first}");
    Ok(Some(check(CheckName::SET_UP, failed(reason, &remedy))))
}

/// `app setup` would reset a root or user that is left out to its default.
fn setup_command(ErlangSettings { app, root, user, .. }: &ErlangSettings) -> String {
    let mut command = format!("relupctl app setup {app}");
    if *root != Path::new("/opt").join(app.as_str()) {
        command += &format!(" --root {}", root.display());
    }
    if let Some(user) = user.as_ref().filter(|user| user.name != app.as_str()) {
        command += &format!(" --user {}", user.name);
    }
    command
}

/// Checks the redirect of the next settings, if they have one.
fn check_redirect(app: &AppName, next: &Listening) -> Option<Check> {
    let permit = Permit::all(app).map_err(|error| chain(&error));
    (next.by == ListenBy::Redirect).then(|| check(CheckName::REDIRECT, permits(app, permit, next)))
}

fn permits(app: &AppName, permit: Result<Vec<Permit>, String>, next: &Listening) -> CheckResult {
    let Listening { address, ports: [a, b], .. } = next;
    let reason = match permit {
        Ok(allowed) if allowed.contains(&next.into()) => return CheckResult::Passed,
        Ok(_) => format!("the redirect from {address} to {a} and {b} is not set up on this host"),
        Err(reason) => reason,
    };
    failed(
        reason,
        &format!(
            "as root on this node, add `--listen {address} --redirect-to {a},{b}` to `relupctl app setup {app}`"
        ),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_needs_exactly_the_ports_that_root_has_allowed() {
        let (app, address) = ("shop".parse().unwrap(), "0.0.0.0:80".parse().unwrap());
        let next =
            Listening { address, by: ListenBy::Redirect, ports: [4001, 4002], of_b: Default::default() };
        let allowed =
            |ports| permits(&app, Ok(vec![Permit { address, ports }]), &next) == CheckResult::Passed;
        assert!(allowed([4001, 4002]) && !allowed([4002, 4001]) && !allowed([4001, 22]));
        let CheckResult::Failed { remedy, .. } = permits(&app, Ok(Vec::new()), &next) else { panic!() };
        assert!(remedy.contains("--listen 0.0.0.0:80 --redirect-to 4001,4002"), "{remedy}");
    }
}
