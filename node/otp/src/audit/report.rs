//! One host's part of `relupctl audit`.

use super::sockets::{EPMD_PORT, ListeningSocket};
use super::{Exposure, VmFacts, open_epmd, ports, runtime};
use relupd_core::ids::AppName;
use relupd_host::service::user;
use relupd_host::traffic::redirect::Firewall;
use relupd_proto::api::v1::{self, FindingKind, Reach};
use std::io;
use std::net::IpAddr;

/// `own` is the host's cluster address. Blocks, and fails if the listening sockets cannot be listed.
pub fn of_host(own: IpAddr, vms: &[(AppName, Result<VmFacts, String>)]) -> io::Result<v1::HostAudit> {
    let all = ListeningSocket::all()?;
    let known = || vms.iter().filter_map(|(app, facts)| Some((app, &facts.as_ref().ok()?.process)));
    let is_epmd = |socket: &&ListeningSocket| {
        socket.address.port() == EPMD_PORT || known().any(|(_, vm)| vm.epmd.contains(socket))
    };
    let epmd = open_epmd(&all.iter().filter(is_epmd).cloned().collect::<Vec<_>>());
    let findings =
        vms.iter().flat_map(|(app, facts)| of_vm(app.as_str(), facts).into_iter().chain(of_redirect(app)));
    let sockets = all.iter().map(|socket| v1::AuditedSocket {
        protocol: if socket.is_udp { "udp" } else { "tcp" }.to_owned(),
        address: socket.address.to_string(),
        reach: reach(socket.address.ip(), own).into(),
        user: user::name_of(socket.uid),
        app: known()
            .find(|(_, vm)| vm.sockets.contains(socket))
            .map(|(app, _)| app.to_string())
            .unwrap_or_default(),
    });
    Ok(v1::HostAudit {
        sockets: sockets.collect(),
        findings: findings.chain(epmd.map(|open| finding("", FindingKind::Open, open))).collect(),
        ..Default::default()
    })
}

fn of_vm(app: &str, facts: &Result<VmFacts, String>) -> Vec<v1::AuditFinding> {
    let unknown = |why: &String| {
        finding(
            app,
            FindingKind::Unknown,
            Exposure::new("unknown", why, format!("check `relupctl app show {app}`, then audit again")),
        )
    };
    let facts = match facts {
        Ok(facts) => facts,
        Err(why) => return vec![unknown(why)],
    };
    let open = facts
        .open_distribution()
        .into_iter()
        .chain(facts.open_files())
        .chain(facts.open_past_proxy(ports::is_closed));
    let mut found: Vec<_> = open.map(|open| finding(app, FindingKind::Open, open)).collect();
    found.extend(facts.distribution.as_ref().err().or(facts.listening.as_ref().err()).map(unknown));
    match runtime::advice(&facts.process.programs) {
        Ok(advice) => {
            found.extend(advice.into_iter().map(|advice| finding(app, FindingKind::Advice, advice)))
        }
        Err(why) => found.push(unknown(&why)),
    }
    found
}

fn of_redirect(app: &AppName) -> Vec<v1::AuditFinding> {
    let Some(Firewall { port, is_listed, bypassed_in, survives_reload }) = Firewall::last_seen(app) else {
        return Vec::new();
    };
    let open = bypassed_in.map(|chain| {
        let text = format!("the redirect exposes port {port}: chain `{chain}` accepts redirected connections from any source");
        let remedy = format!("accept only the intended sources: `ip saddr ADDRESS meta l4proto tcp ct original proto-dst {port} accept`");
        finding(app.as_str(), FindingKind::Open, Exposure::new("open-redirect", text, remedy))
    });
    let lost = (!survives_reload).then(|| {
        let text = "reloading nftables removes the redirect and resets open connections";
        let remedy = r#"add `include "/run/relupd-redirect/*.nft"` to the end of /etc/nftables.conf"#;
        finding(app.as_str(), FindingKind::Advice, Exposure::new("redirect-not-included", text, remedy))
    });
    let unknown = (!is_listed).then(|| {
        let why = Exposure::new(
            "unknown",
            "cannot list the firewall's rules",
            "run `nft --json list ruleset` as root to see why",
        );
        finding(app.as_str(), FindingKind::Unknown, why)
    });
    open.into_iter().chain(lost).chain(unknown).collect()
}

fn finding(app: &str, kind: FindingKind, Exposure { code, text, remedy }: Exposure) -> v1::AuditFinding {
    v1::AuditFinding { app: app.to_owned(), kind: kind.into(), code: code.to_owned(), text, remedy }
}

fn reach(address: IpAddr, own: IpAddr) -> Reach {
    match address {
        _ if address.is_loopback() => Reach::ThisHost,
        _ if address.is_unspecified() => Reach::EveryNetwork,
        _ if address == own => Reach::ClusterNetwork,
        _ => Reach::OtherNetwork,
    }
}
