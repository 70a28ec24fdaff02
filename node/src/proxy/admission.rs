//! The part of a site that decides who gets in, so that what a proxy has loaded can be compared with what the cluster wants.

use super::password::salt_of;
use super::site::Site;
use relupd_core::ids::NodeId;
use relupd_core::spec::Proxy;
use relupd_core::state::app::App;
use std::collections::BTreeSet;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct AdmissionRules {
    allow: BTreeSet<String>,
    trusted: BTreeSet<String>,
    has_password: bool,
    has_https: bool,
    domains_from: Option<String>,
    /// Identifies the version of the password. `None` if no password is accepted.
    salt: Option<String>,
}

impl AdmissionRules {
    pub(super) fn of_site(site: &Site) -> Self {
        Self::new(&site.proxy, site.password.as_ref().map(|password| password.salt.clone()))
    }

    /// What the proxy of this node has to enforce. `None` if the app has no `[proxy]`.
    pub(super) fn wanted(app: &App, node: NodeId) -> Option<Self> {
        let settled = app.instances.get(&node).and_then(|instance| instance.settled.as_ref());
        let of_settled = settled.and_then(|revision| app.spec_with(revision.settings).proxy);
        let proxy = of_settled.as_deref().or_else(|| app.proxy())?;
        let secret = proxy.password_secret.as_deref().and_then(|name| app.newest_secret(name));
        Some(Self::new(proxy, secret.map(|secret| salt_of(&secret.value))))
    }

    fn new(proxy: &Proxy, salt: Option<String>) -> Self {
        Self {
            allow: proxy.allow.clone(),
            trusted: proxy.trusted.clone(),
            has_password: proxy.password_secret.is_some(),
            has_https: proxy.https.is_some(),
            domains_from: proxy.domains_from.clone(),
            salt,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proxy::site::HashedPassword;
    use jiff::Timestamp;
    use relupd_core::samples;
    use relupd_core::state::rollout::Phase;
    use relupd_core::state::secret::SecretVersion;
    use std::collections::BTreeMap;
    use std::sync::Arc;

    #[test]
    fn a_site_with_an_earlier_password_or_list_is_not_what_the_cluster_wants() {
        let mut state = samples::cluster_with(samples::rollout(Phase::Completed, []));
        let mut app = state.apps.remove(&samples::app()).unwrap();
        let proxy = Proxy { password_secret: Some("DOOR".to_owned()), ..Proxy::default() };
        app.spec.proxy = Some(Box::new(proxy.clone()));
        let secret = SecretVersion {
            value: b"second".to_vec(),
            keys: BTreeMap::new(),
            set_at: Timestamp::UNIX_EPOCH,
            former_readers: BTreeSet::new(),
            origin: Default::default(),
        };
        app.secrets.entry("DOOR".to_owned()).or_default().insert(2, Arc::new(secret));
        app.spec.secrets.insert("DOOR".to_owned(), 2);
        let wanted = AdmissionRules::wanted(&app, samples::node(1)).unwrap();

        let loaded = |proxy: &Proxy, sealed: &str| {
            let password = Some(HashedPassword { salt: salt_of(sealed.as_bytes()), digest: String::new() });
            AdmissionRules::of_site(&Site { proxy: proxy.clone(), password, ..Site::default() })
        };
        assert_eq!(loaded(&proxy, "second"), wanted);
        assert_ne!(loaded(&proxy, "first"), wanted);
        assert_ne!(loaded(&Proxy { allow: ["10.0.0.0/8".to_owned()].into(), ..proxy }, "second"), wanted);
    }
}
