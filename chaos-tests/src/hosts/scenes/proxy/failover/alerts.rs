//! What a webhook, `status` and the dashboard say about the visitors' requests.

use super::site::{DeployedSite, PATIENCE};
use crate::browser::{Browser, Dashboard, Screen};
use crate::cluster::APP;
use crate::hosts::rig::network::harness_address;
use crate::hosts::scenes::proxy::app::RESTARTED;
use crate::hosts::scenes::proxy::client::{DOMAIN, get};
use crate::limit::WaitLimit;
use crate::report::Figure;
use anyhow::{Context as _, ensure};
use futures::future::join_all;
use relupd_sys::clock::{Monotonic, monotonic};
use serde_json::Value;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

const MAX_REQUESTS: usize = 10_000;
const SIX_A_SECOND: Duration = Duration::from_millis(166);

/// The dashboard's figures cover a minute, and a lasting failure is reported sooner.
const OVER_A_MINUTE: Duration = Duration::from_secs(70);

/// The path of the health check is among them, because a visitor's request for it counts too.
const GOOD: &[&str] = &["/hello", "/health", "/slow", "/"];
const HALF_BROKEN: &[&str] = &["/hello", "/broken/products"];

const ALARMS: &str = "site-failing,site-recovered,instance-down,crash-loop,proxy-down,host-lost";

const NOTIFIED: WaitLimit = WaitLimit::new(Duration::from_secs(58), 4);

const SHOWN_RATE: &str = "parseFloat(document.querySelector('.figures dd').innerText)";

pub(super) async fn failing_site(site: &mut DeployedSite<'_>) -> anyhow::Result<Vec<Figure>> {
    let mut webhook = SiteWebhook::set(site, "site-failing,site-recovered").await?;
    let views = SiteViews::open(site).await?;
    let clients = SteadyClients::start(site, GOOD, SIX_A_SECOND);
    sleep(OVER_A_MINUTE).await;
    views.look(site, "good", "is healthy", "3 of 3 healthy").await?;
    let mut rate_error = views.rate_error(&clients).await?;
    site.run(0, "node drain n3").await?;
    sleep(OVER_A_MINUTE).await;
    rate_error = rate_error.max(views.rate_error(&clients).await?);
    site.run(0, "node undrain n3 --wait").await?;

    clients.paths.send_replace(HALF_BROKEN);
    let began = monotonic();
    webhook.wait_for("site-failing").await?;
    let notified = NOTIFIED.judge("failing_site_notified_s", monotonic().since(began)).await?;
    let status = views.look(site, "outage", "is failing", "has been failing").await?;
    ensure!(status.contains("3 of 3 healthy") && !status.contains("relupctl rollback"), "{status}");
    rate_error = rate_error.max(views.rate_error(&clients).await?);
    clients.paths.send_replace(GOOD);
    webhook.wait_for("site-recovered").await?;

    site.hosts.host_mut(2).cut_power();
    site.wait_for_note("unreachable: n3").await?;
    let looked = views.look(site, "dead-host", "needs attention", "unknown on 1 host").await;
    site.hosts.host_mut(2).power_on()?;
    site.hosts.host_mut(2).wait_until_booted().await?;
    looked?;
    Ok(vec![
        notified,
        Figure::exactly("failing_site_notifications", webhook.remove(site).await?, 2),
        Figure::at_most("dashboard_rate_error_percent", rate_error, "%", 5.0),
    ])
}

pub(super) async fn false_alerts(site: &DeployedSite<'_>) -> anyhow::Result<Vec<Figure>> {
    let webhook = SiteWebhook::set(site, ALARMS).await?;
    let clients = SteadyClients::start(site, GOOD, SIX_A_SECOND);
    let polls = AbortOnDropHandle::new(tokio::spawn(leave_long_polls(site.address(0))));
    site.deploy_version(0, RESTARTED).await?;
    site.run(0, "rollback --yes --watch").await?;
    for (begin, end) in
        [("node drain n2", "node undrain n2 --wait"), ("app maintenance on", "app maintenance off")]
    {
        site.run(0, begin).await?;
        sleep(OVER_A_MINUTE).await;
        let status = site.run(0, "status").await?;
        ensure!(!status.contains("has errors") && !status.contains("cancelled"), "{status}");
        site.run(0, end).await?;
    }
    drop((clients, polls));
    let _quiet = SteadyClients::start(site, HALF_BROKEN, Duration::from_secs(8));
    sleep(2 * OVER_A_MINUTE).await;
    Ok(vec![Figure::exactly("false_site_alerts", webhook.remove(site).await?, 0)])
}

/// Visitors who have fallen back to long polling, and close their tab in the middle of a poll.
async fn leave_long_polls(address: SocketAddr) {
    loop {
        let polls = (0..30).map(|_| timeout(Duration::from_secs(6), get(address, DOMAIN, "/live/longpoll")));
        join_all(polls).await;
        sleep(Duration::from_secs(1)).await;
    }
}

/// Sends requests to the hosts in turn, without waiting for their responses.
struct SteadyClients {
    paths: watch::Sender<&'static [&'static str]>,
    sent_at: watch::Receiver<Vec<Monotonic>>,
    _sending: AbortOnDropHandle<()>,
}

impl SteadyClients {
    fn start(site: &DeployedSite<'_>, paths: &'static [&'static str], interval: Duration) -> Self {
        let hosts = site.hosts.apps();
        let (paths, chosen) = watch::channel(paths);
        let (sent, sent_at) = watch::channel(Vec::new());
        let sending = tokio::spawn(async move {
            let mut open = JoinSet::new();
            for (number, (_, address)) in hosts.into_iter().cycle().take(MAX_REQUESTS).enumerate() {
                let paths = *chosen.borrow();
                open.spawn(get(address, DOMAIN, paths[number % paths.len()]));
                sent.send_modify(|times| times.push(monotonic()));
                sleep(interval).await;
            }
        });
        Self { paths, sent_at, _sending: AbortOnDropHandle::new(sending) }
    }

    fn per_second(&self) -> f64 {
        let now = monotonic();
        self.sent_at.borrow().iter().filter(|at| now.since(**at).as_secs() < 60).count() as f64 / 60.0
    }
}

pub(super) struct SiteWebhook {
    /// By their IDs.
    events: watch::Receiver<BTreeMap<String, Value>>,
    _serving: AbortOnDropHandle<std::io::Result<()>>,
}

impl SiteWebhook {
    pub(super) async fn set(site: &DeployedSite<'_>, topics: &str) -> anyhow::Result<Self> {
        let listener = TcpListener::bind((harness_address(), 0)).await?;
        let url = format!("http://{}/", listener.local_addr()?);
        let (received, events) = watch::channel(BTreeMap::new());
        let show = site.show;
        let receive = async move |body: String| {
            show.block(&body);
            let message: Value = serde_json::from_str(&body).unwrap_or_default();
            let new = message["events"].as_array().into_iter().flatten();
            received.send_modify(|all| all.extend(new.map(|event| (event["id"].to_string(), event.clone()))));
        };
        let serving =
            tokio::spawn(async { axum::serve(listener, axum::Router::new().fallback(receive)).await });
        let set = ["notify", "set", "site", "--event", topics];
        site.hosts.ctl(0)?.run_with_input(&set, &url).await?;
        Ok(Self { events, _serving: AbortOnDropHandle::new(serving) })
    }

    /// Returns the text of the events with this topic.
    pub(super) async fn wait_for(&mut self, topic: &str) -> anyhow::Result<String> {
        let has_topic = |event: &&Value| event["type"] == topic;
        let arrived = self.events.wait_for(|events| events.values().any(|event| has_topic(&event)));
        let events =
            timeout(PATIENCE, arrived).await.with_context(|| format!("no {topic} has arrived"))??;
        Ok(events.values().filter(has_topic).map(|event| event["text"].to_string()).collect())
    }

    /// Returns the number of events, once a test has shown that none is still on its way.
    pub(super) async fn remove(mut self, site: &DeployedSite<'_>) -> anyhow::Result<u64> {
        site.run(0, "notify test site").await?;
        self.wait_for("test").await?;
        site.run(0, "notify remove site").await?;
        Ok(self.events.borrow().len() as u64 - 1)
    }
}

struct SiteViews {
    desk: Browser,
    phone: Browser,
    _dashboard: Dashboard,
}

impl SiteViews {
    async fn open(site: &DeployedSite<'_>) -> anyhow::Result<Self> {
        let mut dashboard = Dashboard::start(&site.hosts.ctl(0)?, &[])?;
        let desk = Browser::open(&dashboard.link(true).await?, Screen::LightDesktop).await?;
        desk.shows(&["Overview"]).await?;
        let phone = Browser::open(&dashboard.link(false).await?, Screen::DarkPhone).await?;
        Ok(Self { desk, phone, _dashboard: dashboard })
    }

    /// Returns the output of `status`, which must start with the `verdict`.
    async fn look(
        &self,
        site: &DeployedSite<'_>,
        day: &str,
        verdict: &str,
        shown: &str,
    ) -> anyhow::Result<String> {
        let status = site.run(0, "status").await?;
        ensure!(status.starts_with(&format!("{APP} {verdict}")), "{status}");
        for (browser, screen) in [(&self.desk, "desk"), (&self.phone, "phone")] {
            for (page, name, part) in
                [("apps/shop", "app", "Resident memory"), ("overview", "overview", "Quorum")]
            {
                browser.go(page).await?;
                browser.shows(&[shown, part, "Requests: last minute"]).await?;
                browser.inspect(&format!("{day}-{name}-{screen}")).await?;
            }
        }
        Ok(status)
    }

    /// In percent of the clients' own count.
    async fn rate_error(&self, clients: &SteadyClients) -> anyhow::Result<f64> {
        let shown = self.desk.evaluate(SHOWN_RATE).await?.as_f64().context("the dashboard shows no rate")?;
        Ok((shown / clients.per_second() - 1.0).abs() * 100.0)
    }
}
