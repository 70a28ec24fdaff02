//! Decides which ports of apps to close, so that clients cannot bypass the proxy. Something may depend on the open port
//! of an existing app, such as Prometheus, so that is closed only on request, or if the proxy guards its site.

use super::proxy::units_of;
use relupd_core::spec::AppSpec;
use relupd_core::{Message, ensure, message};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

pub(crate) const SCRIPT: &str = include_str!("scripts/ports.sh");

const FIRST_UNPRIVILEGED: u16 = 1024;

/// relupd's default port and the ones after it. A new host does not listen on them yet.
const DAEMON_PORTS: RangeInclusive<u16> = 7400..=7409;

/// By the name of the app. An empty set records that the user wants its ports open.
pub(crate) type ClosedPorts = BTreeMap<String, BTreeSet<u16>>;

/// `--close-ports` or `--open-ports`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PortsFlag {
    Close,
    Open,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct PortFacts {
    /// What the host's files say.
    pub(crate) closed: ClosedPorts,
    /// What the kernel says.
    loaded: BTreeSet<u16>,
    /// Each listening port, with the unit of its program.
    listening: Vec<(u16, String)>,
}

/// What is known about the project's app in the whole cluster.
pub(crate) struct OwnApp<'a> {
    pub(crate) spec: &'a AppSpec,
    pub(crate) is_new: bool,
    pub(crate) flag: Option<PortsFlag>,
}

impl PortFacts {
    /// Reads the facts `closed-ports`, `ports-table` and `listeners`.
    pub(crate) fn parse(files: &str, table: &str, listeners: &str) -> Self {
        let mut closed = ClosedPorts::new();
        for line in files.lines().filter_map(|line| line.strip_prefix("/etc/relupd/ports/")) {
            if let Some((app, text)) = line.split_once(".nft:") {
                closed.entry(app.to_owned()).or_default().extend(numbers(text));
            }
        }
        let listener = |line: &str| {
            let mut fields = line.split('\t');
            let (_, port) = fields.next()?.rsplit_once(':')?;
            Some((port.parse().ok()?, fields.nth(1).unwrap_or_default().to_owned()))
        };
        Self { closed, loaded: numbers(table), listening: listeners.lines().filter_map(listener).collect() }
    }

    /// Whether exactly these ports of the app are closed already.
    pub(crate) fn has(&self, app: &str, ports: &BTreeSet<u16>) -> bool {
        self.closed.get(app) == Some(ports) && ports.is_subset(&self.loaded)
    }
}

fn numbers(text: &str) -> BTreeSet<u16> {
    text.split(|c: char| !c.is_ascii_digit()).filter_map(|number| number.parse().ok()).collect()
}

pub(crate) fn list(ports: &BTreeSet<u16>) -> String {
    Vec::from_iter(ports.iter().map(u16::to_string)).join(", ")
}

/// The ports of the project's app that should be closed on a host, or a note that says why setup changes nothing.
/// `earlier` is what was chosen for this host, or else for another.
pub(crate) fn choose(
    app: &OwnApp<'_>,
    earlier: Option<&BTreeSet<u16>>,
    host: &PortFacts,
) -> Result<Option<BTreeSet<u16>>, Message> {
    let name = app.spec.name.as_str();
    let stays_open = app.flag.is_none() && !is_guarded(app.spec) && earlier.is_some_and(BTreeSet::is_empty);
    if app.flag == Some(PortsFlag::Open) || stays_open {
        return Ok(Some(BTreeSet::new()));
    }
    let listen = if app.spec.is_behind_proxy() { app.spec.listen.as_ref() } else { None };
    let Some(listen) = listen else {
        let Some(closed) = earlier else { return Ok(None) };
        return Err(message!(
            "the spec of {name} has no [proxy], but its ports are closed to other hosts: {}", list(closed);
            hint: "if clients connect to them directly, pass --open-ports"
        ));
    };
    let own = BTreeSet::from(listen.ports);
    // A rollback may bring back the earlier ports.
    let wanted = &own | earlier.unwrap_or(&BTreeSet::new());
    let is_harmless = (app.is_new || earlier.is_some()) && !is_used_by_another(name, &own, earlier, host);
    if is_harmless || is_guarded(app.spec) || app.flag == Some(PortsFlag::Close) {
        return Ok(Some(wanted));
    }
    Err(message!(
        "setup has not closed the ports of {name} ({}), so clients may be able to bypass the proxy", list(&own);
        hint: "once no other host needs them, pass --close-ports; to keep them open, pass --open-ports"
    ))
}

/// Fails if the site is private in the project's spec or in the cluster's, because its open port would admit everybody.
pub(crate) fn check_opening(spec: &AppSpec, deployed: &[AppSpec]) -> Result<(), Message> {
    let name = &spec.name;
    let guarded =
        Vec::from_iter(deployed.iter().chain([spec]).filter(|app| app.name == *name && is_guarded(app)));
    ensure!(
        !guarded.iter().any(|app| app.proxy.as_ref().is_some_and(|proxy| proxy.is_private())),
        "cannot open the ports of {name}: its site is private, and clients could bypass the proxy";
        hint: "first remove `proxy.allow` and `proxy.password` from the spec, and run `relupctl app make-public {name}`"
    );
    ensure!(
        guarded.is_empty(),
        "cannot open the ports of {name}: clients could bypass the proxy, and read its list of domains";
        hint: "first remove `proxy.domains_from` from the spec, and deploy"
    );
    Ok(())
}

/// The ports to close for the private site of another project. Any operator can apply a spec, so it must not make root
/// close the port of a system service or of another program.
pub(crate) fn of_other_site(
    spec: &AppSpec,
    earlier: Option<&BTreeSet<u16>>,
    host: &PortFacts,
) -> Option<BTreeSet<u16>> {
    let own = BTreeSet::from(spec.listen.as_ref().filter(|_| is_guarded(spec))?.ports);
    let is_harmless = own.iter().all(|port| *port >= FIRST_UNPRIVILEGED && !DAEMON_PORTS.contains(port))
        && !is_used_by_another(spec.name.as_str(), &own, earlier, host);
    is_harmless.then(|| &own | earlier.unwrap_or(&BTreeSet::new()))
}

/// Whether the proxy keeps visitors from all of the site, or from its list of domains.
pub(crate) fn is_guarded(spec: &AppSpec) -> bool {
    spec.is_behind_proxy() && spec.proxy.as_ref().is_some_and(|proxy| proxy.guards().is_some())
}

/// Whether a program other than the app listens on one of these ports that is not closed yet.
fn is_used_by_another(
    app: &str,
    own: &BTreeSet<u16>,
    earlier: Option<&BTreeSet<u16>>,
    host: &PortFacts,
) -> bool {
    let units = units_of(app, None);
    host.listening.iter().any(|(port, unit)| {
        own.contains(port) && !units.contains(unit) && earlier.is_none_or(|closed| !closed.contains(port))
    })
}

/// A note about closed ports that belong to none of these apps. Their app may still await its first deploy.
pub(crate) fn left_behind(host: &PortFacts, apps: &[&str]) -> Option<Message> {
    let (name, ports) =
        host.closed.iter().find(|(name, ports)| !ports.is_empty() && !apps.contains(&name.as_str()))?;
    Some(message!(
        "the cluster has no app {name}, but its ports are closed to other hosts: {}", list(ports);
        hint: "if it was removed, run `relupctl setup --remove-app {name}`"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use PortsFlag::{Close, Open};

    #[test]
    fn only_the_unused_ports_of_a_new_app_are_closed_unasked() {
        let spec = relupd_core::spec::parse("name = 'shop'\nproxy.ports = [4000]").unwrap();
        let foreign = "*:4000\tbeam.smp\tshop.service";
        for (is_new, flag, earlier, listeners, expected) in [
            (true, None, None, "", "4000"),
            (true, None, None, foreign, "a note"),
            (false, None, None, "", "a note"),
            (false, Some(Close), None, foreign, "4000"),
            (false, Some(Close), Some(""), "", "4000"),
            (false, None, Some("4000"), foreign, "4000"),
            (false, None, Some("3000"), "*:4000\tbeam.smp\trelupd-app@shop.service", "3000, 4000"),
            (false, None, Some("3000"), foreign, "a note"),
            (false, Some(Open), Some("4000"), "", ""),
            (true, None, Some(""), "", ""),
        ] {
            let app = OwnApp { spec: &spec, is_new, flag };
            let chosen = choose(&app, earlier.map(numbers).as_ref(), &PortFacts::parse("", "", listeners));
            let chosen = chosen.map_or_else(|_| "a note".to_owned(), |ports| list(&ports.unwrap()));
            assert_eq!(chosen, expected, "{is_new} {flag:?} {earlier:?} {listeners}");
        }
    }

    #[test]
    fn the_ports_of_a_private_site_are_closed_without_a_flag() {
        let private = |port: u16| {
            let text = format!("name = 'shop'\nproxy = {{ ports = [{port}], allow = ['10.0.0.0/8'] }}");
            relupd_core::spec::parse(&text).unwrap()
        };
        let (spec, bare) = (private(4000), PortFacts::default());
        let app = OwnApp { spec: &spec, is_new: false, flag: None };
        for earlier in [None, Some(&BTreeSet::new())] {
            assert_eq!(choose(&app, earlier, &bare).unwrap(), Some(BTreeSet::from([4000])));
            assert_eq!(of_other_site(&spec, earlier, &bare), Some(BTreeSet::from([4000])));
        }
        let shared = PortFacts::parse("", "", "*:4000\tpostgres\tpostgresql.service");
        assert_eq!(of_other_site(&spec, None, &shared), None);
        assert_eq!(of_other_site(&private(22), None, &bare), None);
    }

    #[test]
    fn the_ports_of_a_private_site_cannot_be_opened() {
        let spec = |name: &str, line: &str| {
            relupd_core::spec::parse(&format!("name = '{name}'\nproxy.ports = [4000]\n{line}")).unwrap()
        };
        let allow = "proxy.allow = ['10.0.0.0/8']";
        assert!(check_opening(&spec("shop", allow), &[]).is_err());
        assert!(check_opening(&spec("shop", ""), &[spec("shop", allow)]).is_err());
        assert!(check_opening(&spec("shop", ""), &[spec("shop", ""), spec("blog", allow)]).is_ok());
    }

    #[test]
    fn the_ports_of_an_app_that_lists_domains_are_closed_and_stay_so() {
        let text =
            "name = 'shop'\nproxy = { ports = [4000], domains = ['a.org'], domains_from = '/domains' }";
        let spec = relupd_core::spec::parse(text).unwrap();
        let app = OwnApp { spec: &spec, is_new: false, flag: None };
        let closed = choose(&app, Some(&BTreeSet::new()), &PortFacts::default()).unwrap();
        assert_eq!(closed, Some(BTreeSet::from([4000])));
        assert!(check_opening(&spec, &[]).unwrap_err().text.contains("list of domains"));
    }

    #[test]
    fn ports_are_closed_only_while_the_table_is_loaded() {
        let files = "/etc/relupd/ports/shop2.nft:add element inet relupd_ports closed { 4001,4002 }";
        let ports = BTreeSet::from([4001, 4002]);
        assert!(PortFacts::parse(files, "elements = { 4001, 4002,\n 5000 }", "").has("shop2", &ports));
        assert!(!PortFacts::parse(files, "", "").has("shop2", &ports));
    }
}
