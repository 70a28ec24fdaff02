//! Checks how the host's firewall affects a redirect. Only root can list the rules, so `relupd redirect` inspects them
//! and stores the result for `relupctl audit`.

use super::permit::{KEPT, NFT, Permit, redirect_state_file};
use relupd_core::ids::AppName;
use relupd_sys::durable::if_found;
use relupd_sys::failure::LogFailure as _;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::process::Command;
use std::{fs, io};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Firewall {
    /// The port that clients connect to.
    pub port: u16,
    /// Whether nftables listed its rules. If not, a bypass cannot be detected.
    pub is_listed: bool,
    /// A chain that accepts redirected connections from any source, although `port` itself is restricted.
    pub bypassed_in: Option<String>,
    pub survives_reload: bool,
}

impl Firewall {
    pub(super) fn inspect(permit: Permit) -> Self {
        // `is_listed` reports a failure of nft.
        let listed = Command::new(NFT).args(["--json", "--terse", "list", "ruleset"]).output().ok();
        let listed: Value =
            listed.and_then(|listed| serde_json::from_slice(&listed.stdout).ok()).unwrap_or_default();
        let ruleset = listed["nftables"].as_array();
        Self {
            port: permit.address.port(),
            is_listed: ruleset.is_some(),
            bypassed_in: ruleset.and_then(|ruleset| bypass(ruleset, permit)),
            survives_reload: survives_reload(fs::read("/etc/nftables.conf")),
        }
    }

    /// The result of the last `relupd redirect`. `None` if the app has no redirect.
    pub fn last_seen(app: &AppName) -> Option<Self> {
        const FAILED: &str = "cannot read how the firewall affects an app's redirect";
        let json = if_found(fs::read(redirect_state_file(app, "firewall"))).ok_or_warn(FAILED)??;
        serde_json::from_slice::<Option<Self>>(&json).ok_or_warn(FAILED)?
    }
}

/// `configuration` is the content of `/etc/nftables.conf`. Without that file, nothing reloads the rules.
fn survives_reload(configuration: io::Result<Vec<u8>>) -> bool {
    let includes = |line: &str| line.trim_start().starts_with("include") && line.contains(KEPT);
    match configuration {
        Ok(bytes) => String::from_utf8_lossy(&bytes).lines().any(includes),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

/// The input hook sees the port after the redirect, so rules about the public port no longer apply.
fn bypass(ruleset: &[Value], permit: Permit) -> Option<String> {
    let accepting =
        unrestricted_rules(ruleset).filter(|rule| statements(rule).any(|it| it.get("accept").is_some()));
    let accepting: Vec<&Value> = accepting.collect();
    let having = |test: &dyn Fn(&Value) -> bool| accepting.iter().find(|rule| conditions(rule).any(test));
    let is_public = having(&|condition| is_about_port(condition, permit.address.port())).is_some();
    if is_public || permit.address.ip().is_loopback() {
        return None;
    }
    let rule = accepting.iter().find(|rule| {
        let mut ports = conditions(rule).filter(|condition| is_port(condition)).peekable();
        match ports.peek() {
            Some(_) => ports.all(|condition| permit.ports.iter().any(|port| is_about_port(condition, *port))),
            None => conditions(rule)
                .any(|it| it["left"]["ct"]["key"] == "status" && contains(&it["right"], &"dnat".into())),
        }
    })?;
    Some(["family", "table", "chain"].map(|key| rule[key].as_str().unwrap_or_default()).join(" "))
}

/// The rules reachable from an input hook that can match a new TCP connection from any source.
fn unrestricted_rules(ruleset: &[Value]) -> impl Iterator<Item = &Value> {
    let chain_of = |item: &Value, name: &Value| [item["family"].clone(), item["table"].clone(), name.clone()];
    let hooked = ruleset.iter().map(|item| &item["chain"]).filter(|chain| chain["hook"] == "input");
    let mut chains: Vec<_> = hooked.map(|chain| chain_of(chain, &chain["name"])).collect();
    let (mut found, mut next) = (Vec::new(), 0);
    while let Some(chain) = chains.get(next).cloned() {
        next += 1;
        let rules =
            ruleset.iter().map(|item| &item["rule"]).filter(|rule| chain_of(rule, &rule["chain"]) == chain);
        for rule in rules.filter(|rule| conditions(rule).all(ignores_source)) {
            let targets = statements(rule).filter_map(|it| it.get("jump").or_else(|| it.get("goto")));
            let targets: Vec<_> =
                targets.map(|to| chain_of(rule, &to["target"])).filter(|to| !chains.contains(to)).collect();
            chains.extend(targets);
            found.push(rule);
        }
    }
    found.into_iter()
}

fn statements(rule: &Value) -> impl Iterator<Item = &Value> {
    rule["expr"].as_array().into_iter().flatten()
}

fn conditions(rule: &Value) -> impl Iterator<Item = &Value> {
    statements(rule).filter_map(|statement| statement.get("match"))
}

fn ignores_source(condition: &Value) -> bool {
    let (left, right) = (&condition["left"], &condition["right"]);
    is_port(condition)
        || left["ct"]["key"] == "status"
        || left["meta"]["key"] == "nfproto"
        || (left["ct"]["key"] == "state" && contains(right, &"new".into()))
        || (left["meta"]["key"] == "l4proto" && contains(right, &"tcp".into()))
}

fn is_port(condition: &Value) -> bool {
    let left = &condition["left"];
    (left["payload"]["field"] == "dport" && left["payload"]["protocol"] != "udp")
        || left["ct"]["key"] == "proto-dst"
}

fn is_about_port(condition: &Value, port: u16) -> bool {
    is_port(condition) && contains(&condition["right"], &port.into()) == (condition["op"] != "!=")
}

/// Whether an nftables value, list, set or range contains `wanted`.
fn contains(values: &Value, wanted: &Value) -> bool {
    match (values.as_array().or_else(|| values["set"].as_array()), values["range"].as_array()) {
        (Some(values), _) => values.iter().any(|value| contains(value, wanted)),
        (None, Some(ends)) => {
            matches!(&ends[..], [low, high] if (low.as_u64()..=high.as_u64()).contains(&wanted.as_u64()))
        }
        (None, None) => values == wanted,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configuration_that_is_unreadable_or_not_utf8_does_not_count_as_missing() {
        assert!(survives_reload(Err(io::ErrorKind::NotFound.into())));
        assert!(!survives_reload(Err(io::ErrorKind::PermissionDenied.into())));
        assert!(!survives_reload(Ok(b"# J\xfcrgen\nflush ruleset\n".to_vec())));
        assert!(survives_reload(Ok(b"# J\xfcrgen\ninclude \"/run/relupd-redirect/*.nft\"\n".to_vec())));
    }
}

/// These need nftables, so the checks skip them whenever it skips the host tests.
#[cfg(test)]
mod needs_hosts {
    use super::*;

    /// Loads the rules into a separate network namespace, so that the JSON comes from the installed nftables.
    fn bypass_of(address: &str, input: &str, more: &str) -> Option<String> {
        let rules = format!(
            "table inet f {{\n{more}\nchain in {{ type filter hook input priority 0; policy drop\n{input}\n}}\n}}"
        );
        let script = format!("echo \"$0\" | {NFT} -f - && {NFT} --json --terse list ruleset");
        let listed = Command::new("unshare")
            .args(["--map-root-user", "--net", "sh", "-c", &script, &rules])
            .output()
            .unwrap();
        assert!(listed.status.success(), "{}", String::from_utf8_lossy(&listed.stderr));
        let ruleset: Value = serde_json::from_slice(&listed.stdout).unwrap();
        bypass(
            ruleset["nftables"].as_array().unwrap(),
            Permit { address: address.parse().unwrap(), ports: [8081, 8082] },
        )
    }

    #[test]
    fn a_rule_that_bypasses_a_restricted_port_is_found() {
        for rule in [
            "ct status dnat accept",
            "tcp dport { 8081, 8082 } counter accept",
            "ct state new tcp dport 8000-9000 accept",
        ] {
            let input = format!("ip saddr 10.0.0.9 tcp dport 80 accept\n{rule}");
            assert_eq!(bypass_of("0.0.0.0:80", &input, "").as_deref(), Some("inet f in"), "{rule}");
            assert_eq!(bypass_of("127.0.0.1:80", &input, ""), None, "{rule}");
        }
        assert_eq!(
            bypass_of("0.0.0.0:80", "jump web", "chain web { ct status dnat accept; }").as_deref(),
            Some("inet f web")
        );
    }

    #[test]
    fn restricted_rules_and_public_ports_are_not_reported() {
        for (input, more) in [
            ("ip saddr 10.0.0.9 meta l4proto tcp ct original proto-dst 80 accept", ""),
            ("meta l4proto tcp ct original proto-dst 80 accept", ""),
            ("tcp dport { 80, 443 } accept\nct status dnat accept", ""),
            ("ct state established,related accept\niif lo accept\ntcp dport 22 accept", ""),
            ("ip saddr 10.0.0.9 jump web", "chain web { ct status dnat accept; }"),
            ("", "chain out { type filter hook forward priority 0; ct status dnat accept; }"),
        ] {
            assert_eq!(bypass_of("0.0.0.0:80", input, more), None, "{input} {more}");
        }
    }
}
