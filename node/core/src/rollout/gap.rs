//! Describes the downtime of an app that moves behind the proxy, or leaves it.

use crate::spec::{AppSpec, Probe};

/// Which clients are refused if the app moves behind the proxy or leaves it. `from` is `None` if the settings of the
/// running VM are unknown.
#[must_use]
pub fn gap(from: Option<&AppSpec>, next: &AppSpec) -> Option<String> {
    let (old, new) = (from.and_then(port), port(next));
    match (from.is_some_and(AppSpec::is_behind_proxy), next.is_behind_proxy()) {
        (false, true) => {
            let keeps_port =
                old == new && next.listen.as_ref().is_some_and(|own| own.ports[0] == own.ports[1]);
            let clients = old.map_or_else(|| "its old address".to_owned(), |port| format!("port {port}"));
            let afterwards = match old {
                None => ", and must use the proxy's port afterwards if the app's port changes",
                Some(80) => "",
                Some(_) if keeps_port => "; later restarts hold only the requests to the proxy's port",
                Some(_) => ", and must use the proxy's port afterwards",
            };
            Some(format!(
                "the app moves behind the proxy; clients of {clients} are refused during the restart{afterwards}"
            ))
        }
        (true, false) => {
            let afterwards = match new {
                None => ", and must use the app's own port afterwards".to_owned(),
                Some(80) => String::new(),
                Some(port) => format!(", and must use port {port} afterwards"),
            };
            Some(format!(
                "the app leaves the proxy; the proxy's clients are refused during the restart{afterwards}"
            ))
        }
        (true, true) | (false, false) => None,
    }
}

/// The port at which clients reach the app directly: that of `listen`, or else of the first health check with one.
fn port(spec: &AppSpec) -> Option<u16> {
    let checked = spec.health.checks.iter().filter_map(|check| match &check.probe {
        Probe::Http { url, .. } => url.split('/').nth(2),
        Probe::Tcp { address } => Some(address.as_str()),
        Probe::Exec { .. } => None,
    });
    let mut addresses = spec.listen.iter().map(|listen| listen.address.as_str()).chain(checked);
    addresses.find_map(|address| address.rsplit_once(':')?.1.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::parse;

    fn spec(rest: &str) -> AppSpec {
        parse(&format!("name = \"shop\"\n{rest}")).unwrap()
    }

    #[test]
    fn only_a_move_to_or_from_the_proxy_has_a_gap() {
        let direct = spec("[[health.check]]\nhttp = \"http://127.0.0.1:4000/up\"");
        let fixed = spec("[proxy]\nports = [4000]");
        let slotted = spec("[proxy]\nports = [4000, 4001]\n[environment]\nPORT = \"{{app.port}}\"");
        for (from, next, end) in [
            (
                Some(&direct),
                &slotted,
                "port 4000 are refused during the restart, and must use the proxy's port afterwards",
            ),
            (Some(&direct), &fixed, "later restarts hold only the requests to the proxy's port"),
            (None, &fixed, "if the app's port changes"),
            (Some(&slotted), &direct, "and must use port 4000 afterwards"),
        ] {
            let text = gap(from, next).unwrap();
            assert!(text.ends_with(end), "{text}");
        }
        assert_eq!([gap(Some(&fixed), &slotted), gap(Some(&direct), &direct)], [None, None]);
    }
}
