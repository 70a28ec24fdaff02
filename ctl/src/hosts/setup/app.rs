//! Translates the project's spec into what each host needs.

use crate::hosts::facts::AppFacts;
use relupd_core::spec::{AppSpec, DriverKind, HostSetup, ListenBy, ServiceKind};
use relupd_core::{Message, message};

/// Debian gives lower IDs to system accounts.
const FIRST_LOGIN_UID: u32 = 1000;

/// The arguments of `relupctl app setup`, or `None` if the host is ready. An earlier setup keeps its choices.
pub(crate) fn arguments(spec: &AppSpec, host: &AppFacts) -> Option<Vec<String>> {
    let by_socket = spec.listen.as_ref().filter(|listen| listen.by == ListenBy::Socket);
    let port = by_socket.and_then(|listen| listen.address.rsplit_once(':')?.1.parse::<u16>().ok());
    let low_port = port.filter(|port| *port < 1024 && !host.has_low_ports);
    if host.is_prepared && (low_port.is_none() || host.setup.is_none()) {
        return None;
    }
    let (root, user, unit) = match (&host.setup, &spec.service) {
        (Some(HostSetup { root, user, unit }), _) => (root, Some(user), Some(unit)),
        (None, ServiceKind::Systemd { unit }) => (&spec.root, spec.user.as_ref(), Some(unit)),
        (None, ServiceKind::Child) => (&spec.root, spec.user.as_ref(), None),
    };
    let mut arguments = vec!["app".to_owned(), "setup".to_owned(), spec.name.to_string()];
    arguments.extend((!root.is_empty()).then(|| format!("--root={root}")));
    arguments.extend(user.map(|user| format!("--user={user}")));
    let own_unit = unit.filter(|unit| **unit != format!("relupd-app@{}.service", spec.name));
    arguments.extend(own_unit.map(|unit| format!("--unit={unit}")));
    // For a passed socket, only the port matters.
    arguments.extend(low_port.map(|port| format!("--listen=0.0.0.0:{port}")));
    if let DriverKind::Restart { command } = &spec.driver {
        arguments.extend([format!("--program={}", command.display()), "--".to_owned()]);
        arguments.extend(spec.arguments.iter().cloned());
    }
    Some(arguments)
}

/// Whether setup can prepare the app unasked. Another unit may not exist yet, and a root outside /opt
/// needs an edit of relupd.toml.
pub(crate) fn is_usual(spec: &AppSpec) -> bool {
    spec.service == ServiceKind::Systemd { unit: format!("relupd-app@{}.service", spec.name) }
        && (spec.follows_setup() || (spec.root.starts_with("/opt/") && !spec.root.contains('{')))
}

/// Why the app must not get the user of its own name on this host.
pub(crate) fn login_account(spec: &AppSpec, host: &AppFacts) -> Option<Message> {
    let names_user = arguments(spec, host)?
        .iter()
        .take_while(|word| *word != "--")
        .any(|word| word.starts_with("--user=") || word.starts_with("--unit="));
    let name = spec.name.as_str();
    (!names_user && host.namesake.is_some_and(|uid| uid >= FIRST_LOGIN_UID)).then(|| {
        message!(
            "app {name} would run as the login account {name}, with its files and rights";
            hint: "set `user` in the spec to a new name, or to {name:?} if you want that account"
        )
    })
}

/// A redirect changes the host's firewall, so the user runs that command.
pub(crate) fn redirect_note(spec: &AppSpec) -> Option<Message> {
    let listen = spec.listen.as_ref().filter(|listen| listen.by == ListenBy::Redirect)?;
    let (name, address, [a, b]) = (&spec.name, &listen.address, listen.ports);
    Some(message!(
        "the spec's redirect needs firewall rules, which setup does not add";
        hint: "run `relupctl app setup {name} --listen {address} --redirect-to {a},{b}` once on each host"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::project::tests::project;

    fn line(spec: &str, host: &AppFacts) -> Option<String> {
        arguments(&project(spec).select(None).unwrap().spec, host).map(|words| words.join(" "))
    }

    const LISTEN: &str = "environment.PORT = '{{app.port}}'\nlisten = { address = '0.0.0.0:80', by = 'socket', ports = [8081, 8082] }";

    #[test]
    fn a_new_host_follows_the_spec_and_a_prepared_one_keeps_its_choices() {
        let new = AppFacts::default();
        assert_eq!(line("", &new).unwrap(), "app setup shop");
        let own = "root = '/opt/web'\nuser = 'www'\nservice = { kind = 'systemd', unit = 'web.service' }";
        assert_eq!(line(own, &new).unwrap(), "app setup shop --root=/opt/web --user=www --unit=web.service");
        let setup =
            HostSetup { root: "/opt/a".into(), user: "a".into(), unit: "relupd-app@shop.service".into() };
        let prepared = AppFacts { is_prepared: true, setup: Some(setup), ..AppFacts::default() };
        assert_eq!(line("", &prepared), None);
        assert_eq!(
            line(LISTEN, &prepared).unwrap(),
            "app setup shop --root=/opt/a --user=a --listen=0.0.0.0:80"
        );
        assert_eq!(line(&LISTEN.replace("socket", "redirect"), &new).unwrap(), "app setup shop");
    }
}
