//! `host-setup` and `second-slot`: the host lets the next instance receive clients at its `listen.address`.

use crate::driver::ErlangDriver;
use crate::settings::ErlangSettings;
use relupd_core::checks::CheckName;
use relupd_core::driver::{Check, CheckResult, DriverError};
use relupd_core::spec::{ListenBy, Listening};
use relupd_host::driver::checks::{check, failed};
use relupd_host::settings::start::StartSettings;
use std::path::Path;

const FIRST_OPEN_PORT: &str = "/proc/sys/net/ipv4/ip_unprivileged_port_start";

impl ErlangDriver {
    pub(crate) async fn check_address(&self, next: &StartSettings) -> Result<Option<Check>, DriverError> {
        let Some(listening) = &next.network.listening else { return Ok(None) };
        let Listening { address, by: ListenBy::Socket, .. } = listening else {
            return Ok(self.check_redirect(listening));
        };
        // The setting also applies to IPv6.
        let first = std::fs::read_to_string(FIRST_OPEN_PORT).ok().and_then(|port| port.trim().parse().ok());
        let first: u16 = first.unwrap_or(1024);
        if address.port() >= first {
            return Ok(None);
        }
        if self.service.may_use_low_ports(next.user.as_deref()).await? {
            return Ok(Some(check(CheckName::SET_UP, CheckResult::Passed)));
        }
        // The daemon holds the host variables only for a child process.
        let remedy = match self.settings.variables {
            None => {
                format!("run `{} --listen {address}` as root on this node", setup_command(&self.settings))
            }
            Some(_) => format!("use a port from {first} in `listen.address`, or run the app under systemd"),
        };
        let reason = format!("the app's user may not listen on {address}, because the port is below {first}");
        Ok(Some(check(CheckName::SET_UP, failed(reason, &remedy))))
    }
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
