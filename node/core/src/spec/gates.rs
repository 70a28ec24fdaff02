//! `[upgrade.gates]`: which signals halt a rollout, apart from the health checks of an upgraded node.

use super::check;
use super::template::{Addresses, NodeVariables, TemplateError, check_text, expand};
use crate::toml_reader::Section;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A signal that relupd collects in the VM.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Signal {
    Crashes,
    Errors,
    ServerErrors,
    Latency,
    Memory,
}

impl Signal {
    pub const ALL: [Self; 5] = [Self::Crashes, Self::Errors, Self::ServerErrors, Self::Latency, Self::Memory];

    /// Its key in `[upgrade.gates]`.
    #[must_use]
    pub const fn key(self) -> &'static str {
        match self {
            Self::Crashes => "crashes",
            Self::Errors => "errors",
            Self::ServerErrors => "http_5xx",
            Self::Latency => "latency",
            Self::Memory => "memory",
        }
    }

    /// Whether an outage fails a node by this signal unless the spec sets its gate.
    pub(super) const fn shows_outages(self) -> bool {
        matches!(self, Self::ServerErrors | Self::Latency)
    }

    const fn default_action(self) -> GateAction {
        if matches!(self, Self::Crashes) { GateAction::Fail } else { GateAction::Warn }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GateAction {
    Fail,
    Warn,
    Ignore,
}

const ACTIONS: [(&str, GateAction); 3] =
    [("fail", GateAction::Fail), ("warn", GateAction::Warn), ("ignore", GateAction::Ignore)];

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gates {
    /// The actions that differ from a signal's default, and any that the spec sets for a signal that shows outages.
    pub actions: BTreeMap<Signal, GateAction>,
    /// A bake does not end before the node has served this many requests.
    pub min_requests: u32,
    pub prometheus: Vec<PrometheusCheck>,
    /// `None` if the spec does not set it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peers: Option<GateAction>,
}

impl Gates {
    #[must_use]
    pub fn action(&self, signal: Signal) -> GateAction {
        self.actions.get(&signal).copied().unwrap_or_else(|| signal.default_action())
    }

    /// The action if most requests fail by this signal. A spec that tolerates crashes also tolerates their responses.
    #[must_use]
    pub fn action_in_outage(&self, signal: Signal, is_by_crashes: bool) -> GateAction {
        let tolerates = is_by_crashes && self.action(Signal::Crashes) != GateAction::Fail;
        self.actions.get(&signal).copied().unwrap_or(if tolerates {
            GateAction::Warn
        } else {
            GateAction::Fail
        })
    }

    /// Whether a bake needs a result from these gates before it can end.
    #[must_use]
    pub fn need_a_result(&self) -> bool {
        self.min_requests > 0 || self.prometheus.iter().any(|check| check.action == GateAction::Fail)
    }
}

/// An instant query, every value of which must be within the thresholds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrometheusCheck {
    pub name: String,
    /// The server's base URL.
    pub url: String,
    pub query: String,
    pub min: Option<Threshold>,
    pub max: Option<Threshold>,
    pub action: GateAction,
}

impl PrometheusCheck {
    /// The URL and the query, with this node's values.
    pub fn on(&self, node: &NodeVariables) -> Result<(String, String), TemplateError> {
        Ok((expand(&self.url, node, Addresses::Bracketed)?, expand(&self.query, node, Addresses::Bracketed)?))
    }
}

/// A number that is not NaN.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Threshold(pub f64);

impl Eq for Threshold {}

/// Reads `[upgrade.gates]`; `None` without the section.
pub(super) fn gates(upgrade: &mut Section<'_, '_>) -> Option<Gates> {
    let is_present = upgrade.has("gates");
    let mut section = upgrade.section("gates");
    let mut gates = Gates::default();
    for signal in Signal::ALL {
        let is_set = signal.shows_outages() && section.has(signal.key());
        let action = section.choice(signal.key(), &ACTIONS, signal.default_action());
        gates.actions.extend((is_set || action != signal.default_action()).then_some((signal, action)));
    }
    let has_peers = section.has("peers");
    let peers = section.choice("peers", &ACTIONS, GateAction::Warn);
    gates.peers = has_peers.then_some(peers);
    gates.min_requests = section.integer("min_requests", 0..=u32::MAX, 0);
    for mut table in section.sections("prometheus") {
        let check = prometheus(&mut table);
        if let Some(PrometheusCheck { name, .. }) = &check
            && (name.is_empty() || gates.prometheus.iter().any(|other| other.name == *name))
        {
            table.reject(
                "name",
                format_args!("{name:?} is empty or already taken; give each check a unique name"),
            );
        }
        gates.prometheus.extend(check);
        table.finish();
    }
    section.finish();
    is_present.then_some(gates)
}

fn prometheus(table: &mut Section<'_, '_>) -> Option<PrometheusCheck> {
    let name = table.string("name").unwrap_or_else(|| "prometheus".to_owned());
    let url = table.required("url", "\"http://127.0.0.1:9090\"");
    let query = table.required("query", "\"sum(rate(orders_total[1m]))\"");
    if !table.has("min") && !table.has("max") {
        table.reject("", "has no threshold; set `min`, `max` or both");
    }
    let (min, max) = (table.number("min"), table.number("max"));
    if min.zip(max).is_some_and(|(min, max)| min > max) {
        table.reject("min", "greater than `max`, so the check could never pass");
    }
    let action = table.choice("action", &ACTIONS, GateAction::Fail);
    let (url, query) = (url?, query?);
    check_text(table, "url", &url, |text| {
        check::is_plain(text).and_then(|()| check::http_url(text)).map(drop)
    });
    match check::http_url(&url) {
        Ok(url) if url.password().is_some() || !url.username().is_empty() => {
            table.reject(
                "url",
                "contains credentials, which every viewer could read; query through a proxy that adds them",
            );
        }
        Ok(url) if url.query().or(url.fragment()).is_some() || url.path().contains("/api/v1") => {
            table.reject("url", "must be the server's base URL, such as \"http://127.0.0.1:9090\"");
        }
        Ok(_) | Err(_) => {}
    }
    check_text(table, "query", &query, |_| Ok(()));
    if query.trim().is_empty() {
        table.reject("query", "empty; use e.g. \"sum(rate(orders_total[1m]))\"");
    }
    Some(PrometheusCheck { name, url, query, min: min.map(Threshold), max: max.map(Threshold), action })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{AppSpec, parse, to_toml};

    fn spec(lines: &str) -> Result<AppSpec, String> {
        parse(&format!("name = \"shop\"\nroot = \"/opt/shop\"\n{lines}")).map_err(|error| error.to_string())
    }

    const CHECK: &str = "[[upgrade.gates.prometheus]]\nurl = \"http://{{node.address}}:9090\"\n";

    #[test]
    fn gates_are_written_as_they_were_read() {
        let query = r#"query = 'sum(rate(orders{node="{{node.name}}"}[1m]))'"#;
        let lines = format!(
            "[upgrade.gates]\ncrashes = \"warn\"\nhttp_5xx = \"fail\"\nmin_requests = 50\n{CHECK}{query}\nmin = 1_000\nmax = 2.5e3"
        );
        let read = spec(&lines).unwrap();
        let gates = read.upgrade.gates.as_deref().unwrap();
        let actions = Signal::ALL.map(|signal| gates.action(signal));
        assert_eq!(actions.map(|action| action == GateAction::Fail), [false, false, true, false, false]);
        assert_eq!(
            (gates.prometheus[0].min, gates.prometheus[0].max),
            (Some(Threshold(1e3)), Some(Threshold(2.5e3)))
        );
        let (url, query) = gates.prometheus[0].on(&NodeVariables::sample()).unwrap();
        assert_eq!((&*url, &*query), ("http://192.0.2.1:9090", r#"sum(rate(orders{node="node"}[1m]))"#));
        assert_eq!(parse(&to_toml(&read)), Ok(read));
    }

    #[test]
    fn a_gate_that_the_spec_sets_also_applies_to_an_outage() {
        for (line, expected) in [
            ("min_requests = 1", [GateAction::Fail; 3]),
            ("http_5xx = 'warn'", [GateAction::Warn, GateAction::Warn, GateAction::Fail]),
            ("latency = 'ignore'", [GateAction::Fail, GateAction::Fail, GateAction::Ignore]),
            ("crashes = 'warn'", [GateAction::Warn, GateAction::Fail, GateAction::Fail]),
        ] {
            let read = spec(&format!("upgrade.gates.{line}")).unwrap();
            let gates = read.upgrade.gates.as_deref().unwrap();
            let outages =
                [(Signal::ServerErrors, true), (Signal::ServerErrors, false), (Signal::Latency, false)];
            assert_eq!(
                outages.map(|(signal, by_crashes)| gates.action_in_outage(signal, by_crashes)),
                expected
            );
            assert_eq!(parse(&to_toml(&read)), Ok(read));
        }
    }

    #[test]
    fn a_url_has_no_credentials_and_nothing_after_its_base() {
        for url in
            ["http://token@host", "http://a:b@host", "http://host/?token=a", "http://host/api/v1/query"]
        {
            let error = spec(&format!("[[upgrade.gates.prometheus]]\nurl = '{url}'\nquery = 'up'\nmin = 1"))
                .unwrap_err();
            assert!(error.contains("url: ") && !error.contains("token"), "{error}");
        }
    }

    #[test]
    fn a_check_that_cannot_work_is_rejected() {
        for (lines, error) in [
            ("query = \"up\"", "has no threshold"),
            ("query = \"up\"\nmin = 2\nmax = 1", "could never pass"),
            ("query = \"up\"\nmax = nan", "not a finite number"),
            ("query = \"up\"\nmax = \"1\"", "expected a number"),
            ("query = \" \"\nmax = 1", "empty"),
            ("query = \"{{node.nam}}\"\nmax = 1", "unknown variable"),
            (&format!("query = \"up\"\nmax = 1\n{CHECK}query = \"up\"\nmax = 1"), "already taken"),
        ] {
            let found = spec(&format!("{CHECK}{lines}")).unwrap_err();
            assert!(found.contains(error), "{lines}: {found}");
        }
    }
}
