//! The format that a cluster needs to store a spec: the highest that any of its keys needs.

use super::app::{AppSpec, Probe};
use super::check::is_https;
use super::listen::{DEFAULT_DRAIN, is_wildcard, names_port};
use super::programs::Hooks;
use super::template::reads_the_same_in_format_1;
use crate::checks::CheckId;
use crate::format::{Change, Format};
use crate::{Message, message};

/// A key as messages name it, its first format, and whether a spec uses it.
type Key = (&'static str, Format, fn(&AppSpec) -> bool);

/// Leaving this key out needs a newer format, so its remedy is to add it.
const NO_ROOT: &str = "set `root`";

/// Everything that format 1 lacks, in any order. The keys of `[upgrade.checks]` have the formats of their checks.
const KEYS: &[Key] = &[
    ("`keep`", Change::Removals.since(), |spec| spec.keep.is_some()),
    ("`[listen]`", Change::Slots.since(), |spec| spec.listen.is_some() && spec.proxy.is_none()),
    ("`[distribution]`", Change::Distribution.since(), |spec| !spec.distribution.is_default()),
    ("`[[task]]`", Format::OF_0_2, |spec| !spec.programs.tasks.is_empty()),
    ("`[hooks]`", Format::OF_0_2, |spec| spec.programs.hooks != Hooks::default()),
    ("`paths.writable`", Format::OF_0_2, |spec| !spec.paths.writable.is_empty()),
    ("double braces that are not a node variable", Format::OF_0_2, |spec| {
        !spec.templates().all(|text| reads_the_same_in_format_1(text))
    }),
    (NO_ROOT, Change::Deploys.since(), AppSpec::follows_setup),
    ("`health.check.headers`", Format::OF_0_3, |spec| {
        probes(spec).any(|probe| matches!(probe, Probe::Http { headers, .. } if !headers.is_empty()))
    }),
    ("an https URL in `health.check.http`", Format::OF_0_3, |spec| {
        probes(spec).any(|probe| matches!(probe, Probe::Http { url, .. } if is_https(url)))
    }),
    ("`[upgrade.gates]`", Change::Gates.since(), |spec| spec.upgrade.gates.is_some()),
    ("`upgrade.window`", Change::Freezes.since(), |spec| !spec.upgrade.window.is_empty()),
    ("`upgrade.safe_modules`", Format::OF_0_3, |spec| !spec.upgrade.hot.safe_modules.is_empty()),
    ("`upgrade.restart_children`", Format::OF_0_3, |spec| !spec.upgrade.hot.restart_children.is_empty()),
    ("`packages`", Change::Packages.since(), |spec| !spec.packages.is_empty()),
    ("`[proxy]`", Change::Proxy.since(), |spec| spec.proxy.is_some()),
    ("`upgrade.after_load`", Change::AfterLoad.since(), |spec| spec.upgrade.hot.after_load.is_some()),
    ("`upgrade.canary_bake`", Change::CanaryBake.since(), |spec| spec.upgrade.canary_bake.is_some()),
    ("`upgrade.stateful`", Change::Holders.since(), |spec| spec.upgrade.hot.stateful.is_some()),
    ("`upgrade.hold_drain`", Change::HoldDrain.since(), |spec| spec.upgrade.hold_drain.is_some()),
    ("wildcards in `proxy.domains`", Change::Sites.since(), |spec| {
        spec.proxy.as_ref().is_some_and(|proxy| proxy.domains.iter().any(|domain| is_wildcard(domain)))
    }),
    ("`proxy.redirects`", Change::Sites.since(), |spec| {
        spec.proxy.as_ref().is_some_and(|proxy| !proxy.redirects.is_empty())
    }),
    ("`proxy.services`", Change::Sites.since(), |spec| {
        spec.proxy.as_ref().is_some_and(|proxy| !proxy.services.is_empty())
    }),
    ("`proxy.default_certificate`", Change::Sites.since(), |spec| {
        spec.proxy.as_ref().is_some_and(|proxy| proxy.default_certificate)
    }),
    ("`proxy.request_log`", Change::Sites.since(), |spec| {
        spec.proxy.as_ref().is_some_and(|proxy| proxy.request_log)
    }),
    ("`proxy.failover`", Change::Failover.since(), AppSpec::has_failover),
    ("`proxy.allow`", Change::PrivateSites.since(), |spec| {
        spec.proxy.as_ref().is_some_and(|proxy| !proxy.allow.is_empty())
    }),
    ("`proxy.password`", Change::PrivateSites.since(), |spec| spec.password_secret().is_some()),
    ("`proxy.https.profile`", Format::OF_0_7, |spec| {
        let https = spec.proxy.as_ref().and_then(|proxy| proxy.https.as_ref());
        https.is_some_and(|https| https.profile.is_some())
    }),
    ("`health.restart_after`", Change::Replacements.since(), |spec| spec.restart_after.is_some()),
    ("`service.memory_max`", Change::Limits.since(), |spec| spec.memory_max.is_some()),
    ("`health.min_healthy`", Change::MinHealthy.since(), |spec| spec.min_healthy.is_some()),
    ("`health.restart_stuck`", Change::StuckInstances.since(), |spec| spec.restart_stuck),
    ("`upgrade.gates.peers`", Change::Peers.since(), |spec| {
        spec.upgrade.gates.as_ref().is_some_and(|gates| gates.peers.is_some())
    }),
    ("`upgrade.already_unhealthy`", Format::OF_0_4, |spec| spec.upgrade.explicit.already_unhealthy),
    ("`upgrade.unreachable`", Format::OF_0_4, |spec| spec.upgrade.explicit.unreachable),
    ("`upgrade.old_code`", Format::OF_0_4, |spec| spec.upgrade.explicit.old_code),
];

fn probes(spec: &AppSpec) -> impl Iterator<Item = &Probe> {
    spec.health.checks.iter().map(|check| &check.probe)
}

impl AppSpec {
    /// The first format that supports every key and value of this spec.
    #[must_use]
    pub fn format(&self) -> Format {
        self.key_formats().map(|(_, format)| format).fold(Format::FIRST, Format::max)
    }

    /// Fails if a cluster of this format cannot store the spec, and names everything that would have to be removed.
    pub fn check_format(&self, format: Format) -> Result<(), Message> {
        let newer = self.key_formats().filter(|(_, needs)| *needs > format);
        let mut keys: Vec<String> = newer.map(|(key, _)| key).collect();
        if keys.is_empty() {
            return Ok(());
        }
        let ports = if self.proxy.is_some() { Change::Proxy } else { Change::Slots };
        if self.listen.is_some() && !format.has(ports) {
            keys.extend(self.keys_that_need_ports().into_iter().map(str::to_owned));
        }
        let mut remedies: Vec<String> = keys.extract_if(.., |key| key == NO_ROOT).collect();
        if !keys.is_empty() {
            remedies.push(format!("remove from the spec: {}", keys.join(", ")));
        }
        Err(message!(
            "the spec requires format {}, but the cluster uses format {format}", self.format();
            hint: "upgrade relupd on every node, then run `relupctl cluster raise-format`; until then, {}",
            remedies.join(", and ")
        ))
    }

    fn key_formats(&self) -> impl Iterator<Item = (String, Format)> {
        let used = KEYS.iter().filter(|(_, _, is_used)| is_used(self));
        let checks = self.upgrade.preflight.checks.keys().filter_map(|number| CheckId::parse(number));
        let checks = checks.map(|check| (format!("`upgrade.checks.{}`", check.name()), check.format()));
        used.map(|(key, format, _)| ((*key).to_owned(), *format)).chain(checks)
    }

    /// These stop working when `[proxy]` or `[listen]` is removed.
    fn keys_that_need_ports(&self) -> Vec<&'static str> {
        let mut keys = Vec::new();
        if let Some(overlap) = &self.upgrade.overlap {
            keys.push("`upgrade.restart`");
            // A parsed spec does not show whether its file set the default.
            keys.push(if overlap.drain == DEFAULT_DRAIN { "any `upgrade.drain`" } else { "`upgrade.drain`" });
        }
        if self.templates().any(|text| names_port(text)) {
            keys.push("{{app.port}} (write a port number)");
        }
        keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::parse;

    const SAMPLES: &[(u16, &str)] = &[
        (1, "upgrade.checks.P4 = 'warn'"),
        (1, "environment.NAME = '{{node.name}}'"),
        (11, "keep = 5"),
        (11, "listen = { address = '0.0.0.0:80', by = 'socket', ports = [8081, 8082] }"),
        (11, "distribution.mode = 'tls'"),
        (11, "task = [{ run = ['bin/migrate'] }]"),
        (11, "hooks.before_stop = ['/bin/true']"),
        (11, "paths.writable = ['data']"),
        (11, "environment.BIND = '{{0,0,0,0},8080}'"),
        (11, "upgrade.checks.P4c = 'warn'"),
        (11, "upgrade.checks.P4d = 'refuse'"),
        (11, "upgrade.checks.P16 = 'refuse'"),
        (11, "upgrade.checks.P18 = 'warn'"),
        (12, "upgrade.checks.P17 = 'warn'"),
        (12, "upgrade.checks.P20 = 'warn'"),
        (12, "health.check = [{ http = 'HTTPS://127.0.0.1/' }]"),
        (12, "health.check = [{ http = 'http://127.0.0.1/', headers = { host = 'shop.example' } }]"),
        (12, "upgrade.gates.crashes = 'fail'"),
        (12, "upgrade.window = ['Mon 09:00-16:00 UTC']"),
        (12, "upgrade.safe_modules = ['shop']"),
        (12, "upgrade.restart_children = ['shop']"),
        (13, "packages = ['libvips42']"),
        (13, "upgrade.checks.packages = 'warn'"),
        (13, "proxy.ports = [4000]"),
        (13, "upgrade.after_load.eval = 'ok'"),
        (13, "upgrade.canary_bake = '1s'"),
        (14, "upgrade.stateful = 'hot'"),
        (14, "upgrade.hold_drain = '1s'"),
        (14, "proxy = { ports = [4000], domains = ['*.a.org'] }"),
        (14, "proxy = { ports = [4000], domains = ['a.org'], redirects = { 'b.org' = 'a.org' } }"),
        (14, "proxy = { ports = [4000], domains = ['a.org'], services = { 'b.org' = '127.0.0.1:3000' } }"),
        (14, "proxy = { ports = [4000], default_certificate = true }"),
        (14, "proxy = { ports = [4000], request_log = true }"),
        (15, "proxy = { ports = [4000], allow = ['203.0.113.0/24'] }"),
        (15, "proxy = { ports = [4000], password = '{{secret.DOOR}}' }"),
        (15, "health.min_healthy = 'majority'"),
        (15, "health = { restart_after = '60s', restart_stuck = true }"),
        (15, "upgrade.gates.peers = 'warn'"),
        (
            16,
            "proxy = { ports = [4000], domains = ['a.org'], https = { accept_terms = true, profile = 'classic' } }",
        ),
    ];

    fn spec(lines: &str) -> Option<AppSpec> {
        parse(&format!("name = 'shop'\nroot = '/opt/shop'\n{lines}")).ok()
    }

    #[test]
    fn a_spec_needs_the_highest_format_of_its_keys() {
        let mut pairs = 0;
        for (format, line) in SAMPLES {
            assert_eq!(spec(line).unwrap().format(), Format(*format), "{line}");
            for (other_format, other) in SAMPLES {
                // A few keys exclude each other.
                let Some(both) = spec(&format!("{line}\n{other}")) else { continue };
                assert_eq!(both.format(), Format(*format.max(other_format)), "{line} and {other}");
                pairs += 1;
            }
        }
        assert!(pairs > 600, "only {pairs} pairs are valid");
    }

    #[test]
    fn a_refusal_names_everything_that_the_format_lacks_and_nothing_else() {
        let lines = "keep = 5\nproxy = {}\nenvironment.PORT = '{{app.port}}'\n\
                     health.check = [{ tcp = '127.0.0.1:{{app.port}}' }]\n\
                     [upgrade]\nrestart = 'overlap'\ndrain = '7s'\ncanary_bake = '1s'\nchecks.packages = 'warn'\n\
                     safe_modules = ['shop']";
        let spec = spec(lines).unwrap();
        let named = |format| spec.check_format(format).unwrap_err().line();
        let of_13 = "`[proxy]`, `upgrade.canary_bake`, `upgrade.checks.packages`, `upgrade.restart`, `upgrade.drain`, \
                     {{app.port}} (write a port number)";
        assert!(named(Format::OF_0_3).ends_with(&format!("spec: {of_13}")), "{}", named(Format::OF_0_3));
        assert!(named(Format::OF_0_2).ends_with(&format!("spec: `upgrade.safe_modules`, {of_13}")));
        spec.check_format(Format::OF_0_4).unwrap();
    }

    #[test]
    fn a_refusal_asks_for_a_missing_root() {
        let refusal =
            parse("name = 'shop'\nkeep = 5").unwrap().check_format(Format::FIRST).unwrap_err().line();
        assert!(refusal.ends_with("set `root`, and remove from the spec: `keep`"), "{refusal}");
    }
}
