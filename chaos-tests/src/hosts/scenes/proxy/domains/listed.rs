//! The names that `shop` lists for its customers.

use super::cluster::{self, LIST_PATH, ORDER_LIMIT, STAGING, Sites, Visit, domains, wait_for_domain};
use super::visitors;
use crate::hosts::rig::ContainerHosts;
use crate::hosts::scenes::proxy::app::PATIENCE;
use crate::hosts::scenes::proxy::client::{Body, Client, DOMAIN, Protocol, get};
use crate::hosts::scenes::proxy::https::ca::{self, TestCa};
use crate::report::Figure;
use crate::wait;
use anyhow::{Context as _, ensure};
use hyper::Request;
use relupd_sys::clock::monotonic;
use serde_json::json;
use std::time::Duration;

pub(super) const CUSTOMER: &str = "vote.customer.example";
const INTERNATIONAL: &str = "xn--bcher-kva.example";
const WITHOUT_ADDRESS: &str = "late.customer.example";
const ELSEWHERE: &str = "moved.customer.example";

const SERVED_WITHIN: Duration = Duration::from_secs(90);
const MANY: usize = 500;

pub(super) fn numbered(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("shop.customer-{number}.example"))
}

/// Nothing but the app's list changes, so the time includes the wait for the next poll.
pub(super) async fn serve_customer(hosts: &ContainerHosts, sites: &Sites) -> anyhow::Result<Figure> {
    TestCa::point(CUSTOMER, &sites.addresses[2..])?;
    TestCa::point(INTERNATIONAL, &sites.addresses)?;
    TestCa::point(ELSEWHERE, &[ca::ADDRESS])?;
    let [orders, _] = sites.ca.counts()?;
    let listed = monotonic();
    let names =
        json!([CUSTOMER, "Bücher.example.", WITHOUT_ADDRESS, ELSEWHERE, STAGING, "no name", "*.a.example"]);
    sites.list(hosts, &names.to_string())?;
    sites.wait_for(Visit::to(CUSTOMER, "/page"), "shop /page").await?;
    let waited = monotonic().since(listed);
    sites.wait_for(Visit::to(INTERNATIONAL, "/page"), "shop /page").await?;

    let redirected = plain(sites, CUSTOMER).await?;
    ensure!(redirected == format!("308 https://{CUSTOMER}/page"), "HTTP gets {redirected}");
    wait_for_domain(hosts, WITHOUT_ADDRESS, |domain| {
        domain.dns == "missing" && domain.certificate == "pending"
    })
    .await?;
    wait_for_domain(hosts, ELSEWHERE, |domain| domain.dns == "elsewhere").await?;
    wait_for_domain(hosts, STAGING, |domain| {
        domain.state == "refused" && domain.text.contains("app staging")
    })
    .await?;
    wait_for_domain(hosts, "no name", |domain| domain.state == "refused").await?;
    ensure!(sites.ca.counts()?[0] == orders + 2, "a name that does not reach the cluster was ordered");
    let status = hosts.ctl(0)?.run(&["status"]).await?.stdout;
    ensure!(!status.contains("customer.example"), "{status}");

    TestCa::point(WITHOUT_ADDRESS, &sites.addresses[..1])?;
    domains(hosts, &["--refresh"]).await?;
    sites.wait_for(Visit::to(WITHOUT_ADDRESS, "/page"), "shop /page").await?;
    Ok(Figure::at_most("customer_domain_served_s", waited.as_secs_f64(), "s", SERVED_WITHIN.as_secs_f64()))
}

/// The status and the location, or else the body, that a request over HTTP gets at the third host.
async fn plain(sites: &Sites, name: &str) -> anyhow::Result<String> {
    let request = Request::get("/page").header("host", name).body(Body::default())?;
    let reply =
        Client::new((sites.addresses[2], 80).into(), None).send(Protocol::NewConnection, request).await?;
    Ok(if reply.location.is_empty() { reply.body } else { format!("{} {}", reply.status, reply.location) })
}

pub(super) async fn keep_names(hosts: &ContainerHosts, sites: &Sites) -> anyhow::Result<()> {
    for path in [
        LIST_PATH,
        "/internal/domains/",
        "//internal//domains?x=1",
        "/x/../internal/domains",
        "/a%2Fb/../internal/domains",
        "/internal/./%64omains",
        "/Internal/Domains.json",
        "/internal;x/domains",
        "/internal%2Fdomains",
    ] {
        for name in [DOMAIN, CUSTOMER] {
            sites.expect(Visit::to(name, path), "404").await?;
        }
    }
    sites.expect(Visit::to(DOMAIN, "/settings/domains"), "shop /settings/domains").await?;

    let ctl = hosts.ctl(0)?;
    let refusal = ctl.expect_refusal(&["domains", "--drop", CUSTOMER]).await?;
    ensure!(refusal.contains("still lists"), "{refusal}");
    sites.list(hosts, "<html>")?;
    let refusal = ctl.expect_refusal(&["domains", "--refresh"]).await?;
    ensure!(refusal.contains("not JSON"), "{refusal}");
    sites.list(hosts, "[]")?;
    let absent = domains(hosts, &["--refresh"]).await?.into_iter().filter(|domain| domain.state == "absent");
    ensure!(absent.count() == 4, "an empty list has dropped a name");
    sites.expect(Visit::to(CUSTOMER, "/page"), "shop /page").await?;

    sites.list(hosts, &json!([CUSTOMER]).to_string())?;
    ctl.run(&["domains", "--drop", "Bücher.example"]).await?;
    let is_dropped = async || {
        let has_certificate = sites.trust.certificate(sites.addresses[2], INTERNATIONAL).await.is_ok();
        Ok((!has_certificate && plain(sites, INTERNATIONAL).await? == "rest /page").then_some(()))
    };
    wait::until("the dropped name is like any other", PATIENCE, is_dropped).await?;
    ctl.run(&["domains", "--drop-absent"]).await?;
    let left = Vec::from_iter(domains(hosts, &[]).await?.into_iter().filter(|domain| domain.listed));
    ensure!(matches!(&left[..], [only] if only.name == CUSTOMER && only.state == "served"), "{left:?}");
    Ok(())
}

pub(super) async fn add_many(hosts: &ContainerHosts, sites: &Sites) -> anyhow::Result<Vec<Figure>> {
    TestCa::point_all_others(sites.addresses[2])?;
    let workers = cluster::workers(hosts).await?;
    let [orders, _] = sites.ca.counts()?;
    let names = Vec::from_iter(numbered(MANY).chain([CUSTOMER.to_owned()]));
    let adding = async {
        // In five steps, as sign-ups come.
        for step in 1..=5 {
            sites.list(hosts, &json!(names[MANY - step * MANY / 5..]).to_string())?;
            domains(hosts, &["--refresh"]).await?;
        }
        let have_settled = async || {
            let all = domains(hosts, &[]).await?;
            let is_settled = |domain: &&cluster::DomainJson| {
                domain.certificate == "valid" || domain.text.contains("limit")
            };
            Ok((all.iter().filter(|domain| domain.listed).filter(is_settled).count() == names.len())
                .then_some(all))
        };
        let all =
            wait::until("each name has a certificate, or waits for the limit", PATIENCE * 4, have_settled)
                .await?;
        let waiting = all.iter().rfind(|domain| domain.certificate == "pending").context("no name waits")?;
        for &host in &sites.addresses {
            ensure!(
                get((host, 80).into(), &waiting.name, "/page").await?.body == "shop /page",
                "{waiting:?}"
            );
        }
        Ok(())
    };
    let visits = visitors::during(sites, adding).await?;
    ensure!(cluster::workers(hosts).await? == workers, "a proxy was reloaded");
    let placed = sites.ca.counts()?[0] - orders;
    Ok(vec![
        Figure::at_least("domain_changes_requests", visits.requests, 200),
        Figure::exactly(
            "domain_changes_lost_requests",
            (visits.lost.len() + visits.misrouted.len()) as u64,
            0,
        ),
        Figure::at_most("listed_orders", placed as f64, "orders", ORDER_LIMIT.into()),
    ])
}
