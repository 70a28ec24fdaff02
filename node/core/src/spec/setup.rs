//! A spec without `root` takes its root, user and unit from each host, as `relupctl app setup` recorded them.

use super::app::{AppSpec, ServiceKind};
use serde::{Deserialize, Serialize};

/// The content of `APP.setup`, next to the app's host variables.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostSetup {
    pub root: String,
    pub user: String,
    pub unit: String,
}

impl AppSpec {
    #[must_use]
    pub const fn follows_setup(&self) -> bool {
        self.root.is_empty()
    }

    /// A user or a unit that the spec names is kept.
    #[must_use]
    pub fn with_setup(&self, HostSetup { root, user, unit }: HostSetup) -> Self {
        let default = ServiceKind::Systemd { unit: format!("relupd-app@{}.service", self.name) };
        let service =
            if self.service == default { ServiceKind::Systemd { unit } } else { self.service.clone() };
        Self { root, user: self.user.clone().or(Some(user)), service, ..self.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{parse, to_toml};

    #[test]
    fn the_host_fills_in_what_the_spec_leaves_out() {
        let setup = || HostSetup { root: "/srv/shop".into(), user: "web".into(), unit: "web.service".into() };
        let short = parse("name = \"shop\"").unwrap();
        assert_eq!(parse(&to_toml(&short)).unwrap(), short);
        let whole = "name = 'shop'\nroot = '/srv/shop'\nuser = 'web'\nservice = { kind = 'systemd', unit = 'web.service' }";
        assert_eq!(short.with_setup(setup()), parse(whole).unwrap());
        assert_eq!(parse("name = 'shop'\nuser = 'own'").unwrap().with_setup(setup()).user.unwrap(), "own");
        assert!(
            parse("name = 'shop'\nservice.kind = 'child'").unwrap_err().to_string().contains("needs `root`")
        );
    }
}
