//! The `memory` and `second-slot` checks: whether there is memory, a port and a name for a second instance.

use super::data::INSPECT_TIMEOUT;
use crate::audit::sockets::{ListeningSocket, first_ephemeral_port};
use crate::error::{Result, from_link};
use crate::launcher::distribution::LOOPBACK;
use crate::launcher::managed::ADDRESS_FLAG;
use crate::link::LinkError;
use crate::queries::app_vm::AppVm;
use crate::root::peer_list::OwnAppIdentity;
use crate::root::release_root::ReleaseRoot;
use crate::settings::ErlangSettings;
use crate::vm::VmClient;
use relupd_core::chain;
use relupd_core::checks::CheckName;
use relupd_core::driver::{CheckResult, CheckStatus, DriverError, PlannedCheck};
use relupd_core::ids::AppName;
use relupd_core::slots::Slot;
use relupd_core::spec::ListenBy;
use relupd_host::driver::checks::{check, failed, warning};
use relupd_host::limits::memory;
use relupd_host::limits::request::Limits;
use relupd_host::service::{Service, ServiceState};
use relupd_host::traffic::SlotRecord;
use relupd_sys::durable::if_found;
use relupd_sys::failure::LogFailure as _;
use socket2::{Domain, Socket, Type};
use std::fs;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

pub(crate) struct OverlapChecks {
    pub(crate) settings: Arc<ErlangSettings>,
    pub(crate) vm: VmClient,
    pub(crate) service: Arc<dyn Service>,
    pub(crate) root: Arc<ReleaseRoot>,
    pub(crate) slots: Arc<SlotRecord>,
}

impl OverlapChecks {
    /// Returns no checks if the app is not running or has only one port, because it cannot overlap then.
    pub(crate) async fn run(&self, app_vm: &AppVm) -> Result<Vec<PlannedCheck>> {
        let ServiceState::Running { pid, .. } = self.service.state(self.settings.app.as_str()).await? else {
            return Ok(Vec::new());
        };
        let listening = match self.vm.listening().await {
            // An error would be retried until the rollout times out, although a VM that hangs needs its restart most.
            Err(error @ (LinkError::TimedOut(_) | LinkError::Absent)) => {
                let reason = format!("cannot tell which ports the VM listens on: {error}");
                let second = PlannedCheck::new(CheckName::SECOND_INSTANCE, CheckStatus::Unknown { reason });
                return Ok(vec![check_memory(&self.settings.app, pid), second]);
            }
            answer => answer.map_err(|error| from_link("preflight", error))?,
        };
        let Some(listening) = listening.filter(|own| own.ports[0] != own.ports[1]) else {
            return Ok(Vec::new());
        };
        let slot = self.slots.read().await?.current;
        let path = PathBuf::from(format!("/proc/{pid}/cmdline"));
        let line = if_found(fs::read(&path)).map_err(|source| DriverError::Io {
            what: "preflight",
            path,
            source,
        })?;
        // A VM that has just exited has no name that could be in the way.
        let line = String::from_utf8_lossy(&line.unwrap_or_default()).into_owned();
        let mut lacking = taken_port(listening.address.ip(), *slot.other().of(&listening.ports))
            .or_else(|| lacks_name(&line.split('\0').collect::<Vec<_>>(), *slot.of(&listening.ports)))
            .or_else(|| self.taken_identity(&line, slot));
        if lacking.is_none() && listening.by == ListenBy::Proxy {
            lacking = match fixed_port_of(app_vm, pid, *slot.of(&listening.ports), &line).await {
                Ok(port) => port.map(|port| {
                    warning(format!(
                        "the VM also listens on port {port}, which a second instance could not use"
                    ))
                }),
                Err(error) => {
                    Some(warning(format!("cannot tell which ports the VM listens on: {}", chain(&error))))
                }
            };
        }
        let second = check(CheckName::SECOND_INSTANCE, lacking.unwrap_or(CheckResult::Passed));
        Ok(vec![check_memory(&self.settings.app, pid), second.into()])
    }

    /// With TLS, the second instance uses the second port of the app's Erlang cluster.
    fn taken_identity(&self, line: &str, slot: Slot) -> Option<CheckResult> {
        if !line.contains(ADDRESS_FLAG) {
            return None;
        }
        // Another check reports a peer list that cannot be read.
        let identity = OwnAppIdentity::read(&self.root.layout.peer_list(), slot.other())
            .ok_or_debug("cannot find the second instance in the app's peer list")?;
        taken_port(identity.address, identity.port)
    }
}

fn check_memory(app: &AppName, pid: u32) -> PlannedCheck {
    let limit = Limits::read(app).and_then(|limits| limits.memory_here());
    let status = match memory::used_by(pid).zip(memory::available()) {
        Some((used, free)) => headroom(used, free, limit),
        None => CheckStatus::Unknown { reason: "cannot read memory usage from /proc".to_owned() },
    };
    PlannedCheck::new(CheckName::MEMORY, status)
}

async fn fixed_port_of(app_vm: &AppVm, pid: u32, own: u16, line: &str) -> Result<Option<u16>> {
    let sockets = app_vm.inspect(pid, INSPECT_TIMEOUT).await?.sockets;
    let distribution = app_vm.distribution().await?;
    let ephemeral = first_ephemeral_port();
    // relupd gives each slot its own port for distribution over TLS.
    let mut differing = [distribution.plain, distribution.tls].concat();
    differing.retain(|port| *port >= ephemeral || line.contains(ADDRESS_FLAG));
    differing.push(own);
    Ok(fixed_port(&sockets, &differing, ephemeral))
}

/// A port that would be the same in the other slot. A UDP socket on an ephemeral port is taken for a client's. A TCP
/// listener there is not, because fixed ports such as gRPC's 50051 are in that range.
fn fixed_port(sockets: &[ListeningSocket], differing: &[u16], ephemeral: u16) -> Option<u16> {
    let servers = sockets.iter().filter(|socket| !socket.is_udp || socket.address.port() < ephemeral);
    servers.map(|socket| socket.address.port()).find(|port| !differing.contains(port))
}

/// Checks the port on the app's address. If the app listens on all addresses, a listener on any of them conflicts.
fn taken_port(address: IpAddr, port: u16) -> Option<CheckResult> {
    let is_taken_at = |address: IpAddr| {
        probe((address, port).into()).is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
    };
    let is_taken =
        is_taken_at(address) || (address.is_unspecified() && is_taken_at(Ipv6Addr::UNSPECIFIED.into()));
    let remedy = format!("stop the listener (see `ss -tlpn sport = {port}`), or use other ports");
    is_taken.then(|| failed(format!("port {port} for the second instance is in use"), &remedy))
}

/// Binds without listening, which conflicts only with a listener. A probe that listened would itself hold the port
/// against another check or a booting instance, also in any child that the daemon forks meanwhile.
fn probe(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

/// relupd names the second instance if it named the first, or if no other host knows the name. Any other name was
/// chosen by the operator, and peers may depend on it.
fn lacks_name(arguments: &[&str], port: u16) -> Option<CheckResult> {
    let name = arguments.iter().skip_while(|word| !["-name", "-sname"].contains(word)).nth(1)?;
    let is_ours = arguments.contains(&ADDRESS_FLAG) || arguments.contains(&LOOPBACK);
    (!is_ours && !name.contains(&port.to_string())).then(|| {
        failed(
            format!("the VM is named {name}, and a second instance cannot use the same name"),
            "set `mode = \"tls\"` or `\"off\"` in [distribution], or include {{app.port}} in the name; roll that out once \
             with `restart = \"stop\"`",
        )
    })
}

/// Assumes that the new VM grows as large as the old one, and slightly larger while it boots. `limit` is for both.
fn headroom(used: u64, free: u64, limit: Option<u64>) -> CheckStatus {
    let needed = used + used / 15;
    let (left, kind, remedy) = match limit.map(|limit| limit.saturating_sub(used)) {
        Some(left) if left < free => (left, "left of `service.memory_max`", "raise the limit"),
        Some(_) | None => (free, "free", "free some memory"),
    };
    let note = format!(
        "needs {} on top of the {} in use; {} {kind}",
        memory::text(needed),
        memory::text(used),
        memory::text(left)
    );
    if needed <= left {
        return CheckStatus::Passes { note };
    }
    let remedy = format!(
        "{remedy}, or set `restart = \"stop\"`; if a new VM needs less, set `memory = \"warn\"` in [upgrade.checks]"
    );
    CheckStatus::Known(failed(format!("a second instance {note}"), &remedy))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn a_port_is_taken_by_a_listener_and_not_by_another_check() {
        let other_check = probe("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = other_check.local_addr().unwrap().as_socket().unwrap();
        assert_eq!(taken_port(address.ip(), address.port()), None);
        let _instance = TcpListener::bind(address).unwrap();
        assert!(taken_port(address.ip(), address.port()).is_some());
    }

    #[test]
    fn any_other_server_has_a_fixed_port() {
        let fixed = |is_udp, port: u16| {
            let socket =
                ListeningSocket { is_udp, address: (Ipv6Addr::LOCALHOST, port).into(), uid: 0, inode: 1 };
            fixed_port(&[socket], &[4001], 32_768).is_some()
        };
        assert!(fixed(false, 9568) && fixed(false, 50_051) && fixed(true, 8125));
        assert!(!fixed(false, 4001) && !fixed(true, 50_051));
    }

    #[test]
    fn a_second_instance_needs_slightly_more_memory_than_the_first() {
        let note = "needs 309 MB on top of the 290 MB in use; 1.9 GB free".to_owned();
        assert_eq!(headroom(290_099_200, 1_945_600_000, None), CheckStatus::Passes { note });
        for (free, limit) in [(296_960_000, None), (1_945_600_000, Some(590_000_000))] {
            assert!(matches!(
                headroom(290_099_200, free, limit),
                CheckStatus::Known(CheckResult::Failed { .. })
            ));
        }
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
}
