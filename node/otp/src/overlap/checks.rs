//! `P18` and `P19`: whether a second life has memory, a port and a name beside the VM that runs.

use super::redirect::permit::Permit;
use crate::driver::{ErlangDriver, from_link};
use crate::launcher::distribution::LOOPBACK;
use crate::launcher::managed::ADDRESS_FLAG;
use crate::peer_list::OwnAppIdentity;
use relupd_core::chain;
use relupd_core::driver::{Check, CheckResult, DriverError, Outlook, PlannedCheck};
use relupd_core::ids::AppName;
use relupd_core::slots::Slot;
use relupd_core::spec::{ListenBy, Listening};
use relupd_host::driver::checks::{check, failed};
use relupd_host::service::ServiceState;
use std::fs;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv6Addr, TcpListener};

const REDIRECT: &str = "P19 root has set the redirect up";

impl ErlangDriver {
    /// None if the app does not run: then nothing overlaps.
    pub async fn second_instance_checks(&self) -> Result<Vec<PlannedCheck>, DriverError> {
        let ServiceState::Running { pid, .. } = self.service.state(self.instance()).await? else {
            return Ok(Vec::new());
        };
        let listening = self.vm.listening().await.map_err(|error| from_link("preflight", error))?;
        let Some(listening) = listening else { return Ok(Vec::new()) };
        let slot = self.slots().await?.current;
        let line = String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default())
            .into_owned();
        let lacking = taken_port(listening.address.ip(), *slot.other().of(&listening.ports))
            .or_else(|| lacks_name(&line.split('\0').collect::<Vec<_>>(), *slot.of(&listening.ports)))
            .or_else(|| self.taken_identity(&line, slot));
        let used = kilobytes(&format!("/proc/{pid}/status"), "VmRSS:");
        let outlook = match used.zip(kilobytes("/proc/meminfo", "MemAvailable:")) {
            Some((used, free)) => room(used, free),
            None => Outlook::Unknown { reason: "/proc does not tell how much memory is in use".to_owned() },
        };
        let second = check(Check::SECOND_INSTANCE, lacking.unwrap_or(CheckResult::Passed));
        Ok(vec![PlannedCheck { name: Check::MEMORY.to_owned(), outlook }, second.into()])
    }

    /// Under TLS the second life has the second port of the app's Erlang cluster.
    fn taken_identity(&self, line: &str, slot: Slot) -> Option<CheckResult> {
        let identity = line
            .contains(ADDRESS_FLAG)
            .then(|| OwnAppIdentity::read(&self.layout.peer_list(), slot.other()))?
            .ok()?;
        taken_port(identity.address, identity.port)
    }

    /// For settings that are to come, if they have a redirect.
    #[must_use]
    pub fn check_redirect(&self, next: &Listening) -> Option<Check> {
        let app = &self.settings.app;
        let permit = Permit::all(app).map_err(|error| chain(&error));
        (next.by == ListenBy::Redirect).then(|| check(REDIRECT, permits(app, permit, next)))
    }
}

/// PURE.
fn permits(app: &AppName, permit: Result<Vec<Permit>, String>, next: &Listening) -> CheckResult {
    let Listening { address, ports: [a, b], .. } = next;
    let reason = match permit {
        Ok(allowed) if allowed.contains(&next.into()) => return CheckResult::Passed,
        Ok(_) => format!("root has allowed no redirect from {address} to {a} and {b} on this host"),
        Err(reason) => reason,
    };
    failed(
        reason,
        &format!(
            "as root on this node, add `--listen {address} --redirect-to {a},{b}` to `relupctl app setup {app}`"
        ),
    )
}

/// The port at the address that the app has. For an app on all addresses, a listener on any of them is in the way.
fn taken_port(address: IpAddr, port: u16) -> Option<CheckResult> {
    let is_taken_at = |address: IpAddr| {
        TcpListener::bind((address, port)).is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
    };
    let is_taken =
        is_taken_at(address) || (address.is_unspecified() && is_taken_at(Ipv6Addr::UNSPECIFIED.into()));
    let remedy =
        format!("end what listens there (`ss -tlpn sport = {port}` names it), or choose other ports");
    is_taken.then(|| failed(format!("port {port}, which the second life needs, is taken"), &remedy))
}

/// PURE. relupd names the second life where it has named the first, or where no other host knows the name. Any other name
/// is the operator's, and peers may depend on it.
fn lacks_name(arguments: &[&str], port: u16) -> Option<CheckResult> {
    let name = arguments.iter().skip_while(|word| !["-name", "-sname"].contains(word)).nth(1)?;
    let is_ours = arguments.contains(&ADDRESS_FLAG) || arguments.contains(&LOOPBACK);
    (!is_ours && !name.contains(&port.to_string())).then(|| {
        failed(
            format!("the VM is named {name}, and a second one cannot have that name"),
            "set `mode = \"tls\"` or `\"off\"` in [distribution], or put {{app.port}} into the name; roll that out once \
             with `restart = \"stop\"`",
        )
    })
}

/// PURE. In kB. The new VM is taken to grow as large as the old one, and a little more while it boots.
fn room(used: u64, free: u64) -> Outlook {
    let needed = used + used / 15;
    let note = format!("needs {} beside the {} in use, {} are free", size(needed), size(used), size(free));
    if needed <= free {
        return Outlook::Passes { note };
    }
    let remedy = "free some memory, or set `restart = \"stop\"`; if a new VM needs less: `P18 = \"warn\"` in [upgrade.checks]";
    Outlook::Known(failed(format!("a second life {note}"), remedy))
}

fn size(kilobytes: u64) -> String {
    match kilobytes * 1024 / 1_000_000 {
        megabytes @ ..1000 => format!("{megabytes} MB"),
        megabytes => format!("{}.{} GB", megabytes / 1000, megabytes % 1000 / 100),
    }
}

fn kilobytes(file: &str, key: &str) -> Option<u64> {
    let text = String::from_utf8_lossy(&fs::read(file).ok()?).into_owned();
    text.lines().find_map(|line| line.strip_prefix(key)?.trim().strip_suffix(" kB")?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_life_needs_as_much_as_the_first_and_a_little_more() {
        let note = "needs 309 MB beside the 290 MB in use, 1.9 GB are free".to_owned();
        assert_eq!(room(283_300, 1_900_000), Outlook::Passes { note });
        assert!(matches!(room(283_300, 290_000), Outlook::Known(CheckResult::Failed { .. })));
    }

    #[test]
    fn a_name_that_other_hosts_know_is_not_changed() {
        let lacks = |line: &str| lacks_name(&line.split(' ').collect::<Vec<_>>(), 8081).is_some();
        assert!(lacks("beam -name shop@10.0.0.1") && lacks("beam -sname shop"));
        for line in [
            "beam -noshell",
            "beam -name shop_8081@10.0.0.1",
            "beam -sname shop -kernel inet_dist_use_interface {127,0,0,1}",
            "beam -name shop@10.0.0.1 -relupd_address 10.0.0.1",
        ] {
            assert!(!lacks(line), "{line}");
        }
    }

    #[test]
    fn a_redirect_needs_the_very_ports_that_root_has_allowed() {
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
