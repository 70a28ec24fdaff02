//! What `relupctl setup` and `relupctl app setup --proxy` share: the scripts for the proxy, and the check of its ports.

use relupd_core::{Message, message};
use std::net::{IpAddr, SocketAddr};

pub(crate) const START_SCRIPT: &str =
    concat!(include_str!("scripts/apt.sh"), include_str!("scripts/proxy.sh"));

pub(crate) const ENROLL_SCRIPT: &str = include_str!("scripts/enroll-proxy.sh");

const UNIT: &str = "relupd-proxy.service";

/// A program that listens where the proxy would.
#[derive(Clone, Debug)]
pub(crate) struct Holder {
    port: u16,
    program: String,
    /// Empty if the program is not a service.
    unit: String,
}

/// `proxy.listen` in a host's relupd.toml, which replaces ports 80 and 443.
/// Also `None` if the file is invalid, which the daemon reports when it starts.
pub(crate) fn own_address(configuration: &str) -> Option<SocketAddr> {
    configuration.parse::<toml::Table>().ok()?.get("proxy")?.get("listen")?.as_str()?.parse().ok()
}

/// `listeners` is the output of listeners.sh, and `configuration` is the host's relupd.toml.
pub(crate) fn holders(listeners: &str, configuration: &str) -> Vec<Holder> {
    let only = own_address(configuration);
    let holder = |line: &str| {
        let mut fields = line.split('\t');
        let (host, port) = fields.next()?.rsplit_once(':')?;
        let port: u16 = port.parse().ok()?;
        // A wildcard is printed as `*`, `0.0.0.0` or `[::]`, and an interface may follow the address.
        let ip = host.split('%').next()?.trim_matches(['[', ']']).parse::<IpAddr>().ok();
        let ip = ip.map(|ip| ip.to_canonical()).filter(|ip| !ip.is_unspecified());
        let collides = only.map_or([80, 443].contains(&port), |only| {
            only.port() == port && (only.ip().is_unspecified() || ip.is_none_or(|ip| ip == only.ip()))
        });
        let program = fields.next().filter(|name| !name.is_empty()).unwrap_or("an unknown program");
        let unit = fields.next().unwrap_or_default();
        (collides && unit != UNIT).then(|| Holder {
            port,
            program: program.to_owned(),
            unit: unit.to_owned(),
        })
    };
    listeners.lines().filter_map(holder).collect()
}

/// The units that may hold a port for an app, because the proxy binds it only once the app has moved behind it.
pub(crate) fn units_of(app: &str, adopted: Option<&str>) -> Vec<String> {
    let slots = [format!("relupd-app@{app}.service"), format!("relupd-app-b@{app}.service")];
    slots.into_iter().chain(adopted.map(str::to_owned)).collect()
}

/// Why the proxy must not be set up on this host.
pub(crate) fn conflict(holders: &[Holder], own_units: &[String]) -> Option<Message> {
    let Holder { port, program, unit } = holders.iter().find(|holder| !own_units.contains(&holder.unit))?;
    let unit = if unit.is_empty() { String::new() } else { format!(" ({unit})") };
    Some(message!(
        "cannot set up the proxy: port {port} is held by {program}{unit}";
        hint: "stop and disable that program, or set `proxy.listen` to a free address in \
         /etc/relupd/relupd.toml and run `systemctl restart relupd` there"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem(listeners: &str, configuration: &str) -> Option<String> {
        let found = conflict(&holders(listeners, configuration), &units_of("shop", Some("web.service")))?;
        Some(found.text.replace("cannot set up the proxy: ", ""))
    }

    #[test]
    fn the_holder_of_a_port_is_named() {
        for (listeners, expected) in [
            (
                "*:22\tsshd\tssh.service\n[::]:443\tnginx\tnginx.service",
                "port 443 is held by nginx (nginx.service)",
            ),
            ("127.0.0.1%lo:80\tnc\t", "port 80 is held by nc"),
            ("0.0.0.0:80", "port 80 is held by an unknown program"),
            (
                "*:80\tbeam.smp\trelupd-app@blog.service",
                "port 80 is held by beam.smp (relupd-app@blog.service)",
            ),
        ] {
            assert_eq!(problem(listeners, "").as_deref(), Some(expected));
        }
    }

    #[test]
    fn the_proxy_and_the_app_itself_may_hold_a_port() {
        for unit in [UNIT, "relupd-app@shop.service", "relupd-app-b@shop.service", "web.service"] {
            assert_eq!(problem(&format!("0.0.0.0:80\tprogram\t{unit}"), ""), None, "{unit}");
        }
    }

    #[test]
    fn a_configured_address_replaces_the_usual_ports() {
        for (held, listen, collides) in [
            ("0.0.0.0:80", "10.0.0.7:8080", false),
            ("127.0.0.1:8080", "10.0.0.7:8080", false),
            ("10.0.0.7:8080", "10.0.0.7:8080", true),
            ("*:8080", "10.0.0.7:8080", true),
            ("127.0.0.1:8080", "0.0.0.0:8080", true),
        ] {
            let found = problem(&format!("{held}\tnginx\t"), &format!("proxy.listen = '{listen}'"));
            assert_eq!(found.is_some(), collides, "{held} {listen}");
        }
    }
}
