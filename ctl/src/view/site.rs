//! Whether an app is all right, for `status` and the dashboard.

use relupd_core::instance::StateName;
use relupd_proto::api::v1;

/// The fewest failures within a minute that count. Fewer are stray errors.
const NOTABLE_FAILURES: u64 = 3;
const NOTABLE_PERCENT: f64 = 5.0;

/// The overall state of an app. Worse ones sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SiteState {
    /// No host's proxy listens, so no request is even counted.
    Down,
    Failing,
    Unhealthy,
    /// Requests have failed in the last minute, but not for long enough to notify anybody.
    HasErrors,
    NeedsAttention,
    InRollout,
    InMaintenance,
    Healthy,
    NotDeployed,
    Stopped,
    BeingRemoved,
}

impl SiteState {
    pub(crate) fn of(app: &v1::App) -> Self {
        let (healthy, expected) = healthy_instances(app);
        let is_known = |instance: &v1::Instance| {
            instance.drained
                || instance.health() == v1::Health::Failed
                || (instance.run_state() == v1::RunState::Down
                    && StateName::parse(&instance.state) != StateName::Booting)
        };
        let has_errors = |traffic: v1::SiteTraffic| {
            let is_mostly_abandoned =
                traffic.abandoned >= NOTABLE_FAILURES && traffic.abandoned > traffic.requests;
            is_mostly_abandoned
                || (traffic.failed >= NOTABLE_FAILURES && failed_percent(&traffic) >= Some(NOTABLE_PERCENT))
        };
        if app.being_removed {
            Self::BeingRemoved
        } else if !app.running {
            Self::Stopped
        } else if is_unreachable(app) {
            Self::Down
        } else if app.maintenance.is_some() {
            Self::InMaintenance
        } else if !app.failing.is_empty() {
            Self::Failing
        } else if app.traffic.is_some_and(has_errors) {
            Self::HasErrors
        } else if !app.rollout.is_empty() {
            Self::InRollout
        } else if app.current.is_empty() {
            Self::NotDeployed
        } else if healthy == 0 && app.instances.iter().all(is_known) {
            Self::Unhealthy
        } else if serving_hosts(app) < expected || has_problem(app) {
            Self::NeedsAttention
        } else {
            Self::Healthy
        }
    }

    /// Whether its visitors cannot use it.
    pub(crate) const fn is_outage(self) -> bool {
        matches!(self, Self::Down | Self::Failing | Self::Unhealthy)
    }

    /// Describes the state, in words that follow the app's name.
    pub(crate) const fn text(self) -> &'static str {
        match self {
            Self::Down => "is down",
            Self::Failing => "is failing",
            Self::Unhealthy => "is unhealthy",
            Self::HasErrors => "has errors",
            Self::NeedsAttention => "needs attention",
            Self::InRollout => "is in a rollout",
            Self::InMaintenance => "is in maintenance",
            Self::Healthy => "is healthy",
            Self::NotDeployed => "is not deployed yet",
            Self::Stopped => "is stopped",
            Self::BeingRemoved => "is being removed",
        }
    }
}

/// Whether every host that should serve the app has a proxy that is down, and no other host takes over.
fn is_unreachable(app: &v1::App) -> bool {
    let is_cut_off = |instance: &v1::Instance| instance.service() == v1::Service::ProxyDown;
    let is_up_or_unknown = |instance: &v1::Instance| match instance.service() {
        v1::Service::Unspecified | v1::Service::Serves | v1::Service::Forwards => true,
        v1::Service::NotServing => !instance.drained,
        v1::Service::ProxyDown => false,
    };
    app.instances.iter().any(is_cut_off) && !app.instances.iter().any(is_up_or_unknown)
}

/// Whether an instance, a proxy or a certificate has a problem. The last two turn visitors away before a request is counted.
fn has_problem(app: &v1::App) -> bool {
    app.instances
        .iter()
        .any(|instance| !instance.trouble.is_empty() || instance.service() == v1::Service::ProxyDown)
        || app.certificates.iter().any(|certificate| !certificate.text.is_empty())
}

/// How many instances are healthy, and how many should be. Those on drained nodes are stopped on purpose.
pub(crate) fn healthy_instances(app: &v1::App) -> (usize, usize) {
    let expected = app.instances.iter().filter(|instance| !instance.drained);
    let healthy = expected.clone().filter(|instance| instance.health() == v1::Health::Healthy).count();
    (
        healthy,
        if app.wanted_instances == 0 { expected.count() } else { healthy.max(app.wanted_instances as usize) },
    )
}

fn serving_hosts(app: &v1::App) -> usize {
    app.instances.iter().filter(|instance| instance.serves()).count()
}

/// Returns the percentage of requests that failed. `None` without requests.
pub(crate) fn failed_percent(traffic: &v1::SiteTraffic) -> Option<f64> {
    (traffic.requests > 0).then(|| traffic.failed as f64 * 100.0 / traffic.requests as f64)
}

/// Returns the notes, without the one on fault tolerance.
pub(crate) fn other_notes(cluster: &v1::ClusterStatus) -> Vec<String> {
    cluster.notes.iter().filter(|note| **note != cluster.tolerance).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passing_health_checks_do_not_make_a_site_healthy() {
        let state = |change: fn(&mut v1::App)| {
            let instances = vec![v1::Instance {
                health: v1::Health::Healthy.into(),
                run_state: v1::RunState::Up.into(),
                service: v1::Service::Serves.into(),
                ..Default::default()
            }];
            let traffic = Some(v1::SiteTraffic { requests: 8, failed: 2, ..Default::default() });
            let mut app =
                v1::App { running: true, current: "1".to_owned(), instances, traffic, ..Default::default() };
            change(&mut app);
            SiteState::of(&app)
        };
        assert_eq!(state(|_| {}), SiteState::Healthy);
        assert_eq!(state(|app| app.traffic.as_mut().unwrap().failed = 4), SiteState::HasErrors);
        assert_eq!(state(|app| app.traffic.as_mut().unwrap().abandoned = 50), SiteState::HasErrors);
        assert_eq!(state(|app| app.failing = "since noon".to_owned()), SiteState::Failing);
        assert_eq!(state(|app| app.instances[0].trouble = "no proxy".to_owned()), SiteState::NeedsAttention);
        assert_eq!(state(|app| app.instances[0].set_service(v1::Service::ProxyDown)), SiteState::Down);
        assert_eq!(
            state(|app| app.instances[0].set_service(v1::Service::NotServing)),
            SiteState::NeedsAttention
        );
        let unknown: fn(&mut v1::App) = |app| {
            app.instances[0].set_health(v1::Health::Unknown);
            app.instances[0].set_service(v1::Service::NotServing);
        };
        assert_eq!(state(unknown), SiteState::NeedsAttention);
        assert_eq!(state(|app| app.instances[0].set_health(v1::Health::Failed)), SiteState::Unhealthy);
    }

    #[test]
    fn the_note_on_tolerance_may_have_any_words_and_position() {
        let notes = ["a", "b", "c"].map(str::to_owned).to_vec();
        let cluster = v1::ClusterStatus { notes, tolerance: "b".to_owned(), ..Default::default() };
        assert_eq!(other_notes(&cluster), ["a", "c"]);
    }
}
