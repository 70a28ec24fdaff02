//! `--lost`: the hosts that the user knows to be gone. A failed lookup or a timeout proves nothing.

use crate::ssh::Destination;

/// Whether one of the `lost` names this node, or its host. `login` is an ssh destination, and may be empty.
pub(crate) fn is_named(lost: &[String], node: &str, login: &str) -> bool {
    let machine = Destination::parse(login).map(|destination| destination.name);
    lost.iter()
        .filter(|name| !name.is_empty())
        .any(|name| name.eq_ignore_ascii_case(node) || name == login || machine.as_ref() == Some(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_named_by_its_node_its_login_or_its_address() {
        let names = |name: &str, login| is_named(&[name.to_owned()], "web-1", login);
        for name in ["web-1", "WEB-1", "root@203.0.113.7", "203.0.113.7"] {
            assert!(names(name, "root@203.0.113.7"), "{name}");
        }
        assert!(!names("203.0.113.70", "root@203.0.113.7"));
        assert!(!names("", ""));
    }
}
