//! Metrics of what the visitors of this host get.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use relupd_core::ids::AppName;
use relupd_core::site::Responses;
use std::collections::BTreeMap;

type ByApp = Family<Vec<(&'static str, String)>, Counter>;

#[derive(Clone, Debug, Default)]
pub(crate) struct SiteMetrics {
    requests: ByApp,
    failed: ByApp,
    maintenance: ByApp,
}

impl SiteMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "Requests from visitors to this host, without those during maintenance";
        registry.register("site_requests", help, self.requests.clone());
        let help = "Requests from visitors that failed, including the proxy's own errors";
        registry.register("site_failed_requests", help, self.failed.clone());
        let help = "Requests that got the 503 page of an app that was stopped or in maintenance";
        registry.register("site_maintenance_requests", help, self.maintenance.clone());
    }

    pub(crate) fn add(&self, period: &BTreeMap<AppName, Responses>) {
        for (app, responses) in period {
            let labels = vec![("app", app.to_string())];
            self.requests.get_or_create(&labels).inc_by(responses.tally.requests);
            self.failed.get_or_create(&labels).inc_by(responses.tally.failed);
            self.maintenance.get_or_create(&labels).inc_by(responses.maintenance);
        }
    }
}
