//! Makes an app's [`Site`] from the cluster's state.

use super::opened::OpenedCertificates;
use super::password::SitePassword;
use super::site::Site;
use crate::cluster::SecretKeeper;
use relupd_core::Message;
use relupd_core::https::{self, Domain};
use relupd_core::spec::Proxy;
use relupd_core::state::app::App;
use relupd_sys::clock::wall;

/// Belongs to one app, whose keys and password it decrypts only once.
pub(super) struct SiteBuilder {
    certificates: OpenedCertificates,
    password: SitePassword,
    serves_https: bool,
}

impl SiteBuilder {
    pub(super) fn new(secrets: SecretKeeper, serves_https: bool) -> Self {
        let password = SitePassword::new(secrets.clone());
        Self { certificates: OpenedCertificates::new(secrets), password, serves_https }
    }

    pub(super) fn build(&mut self, app: &App, proxy: Proxy, boot_route: String) -> Site {
        let now = wall();
        let domains = if self.serves_https { https::domains(&app.https, &proxy, now) } else { Vec::new() };
        Site {
            certificates: self.certificates.of(app, &domains, now),
            is_ordering: domains.iter().any(Domain::is_being_ordered),
            password: self.password.of(app, &proxy),
            ..without_secrets(app, proxy.clone(), boot_route)
        }
    }

    /// Why the site accepts no password, although it has one.
    pub(super) fn password_problem(&self) -> Option<Message> {
        self.password.problem()
    }
}

/// The site on a host that may not read its keys. If it has a password, it admits nobody by that.
pub(super) fn without_secrets(app: &App, proxy: Proxy, boot_route: String) -> Site {
    let account = proxy.https.as_ref().and(app.https.account.as_ref());
    Site {
        thumbprint: account.map(|account| account.thumbprint.clone()),
        hidden_paths: app.hidden_paths(),
        has_listed_names: proxy.domains_from.is_some() || !app.listed.names.is_empty(),
        proxy,
        boot_route,
        ..Site::default()
    }
}
