//! Automatic certificates from pebble on real hosts, and an operator's own certificate.

pub(crate) mod ca;
mod cdn;
mod faults;
mod site;

use super::app::{self, BASE, PATIENCE};
use super::client::{Body, Client, DOMAIN, Protocol};
use super::load::Load;
use super::tls::Trust;
use crate::artifacts::Samples;
use crate::cluster::APP;
use crate::hosts::rig::ContainerHosts;
use crate::limit::WaitLimit;
use crate::report::{Figure, Show};
use crate::wait;
use anyhow::ensure;
use ca::{Behaviour, TestCa};
use hyper::Request;
use rcgen::KeyPair;
use relupd_sys::clock::{monotonic, wall};
use site::{ELSEWHERE, REACHABLE, WITHOUT_ADDRESS, wait_for_certificate, wait_until_served};
use std::fs;
use std::time::Duration;

const FIRST_CERTIFICATE: WaitLimit = WaitLimit::new(Duration::from_secs(25), 10);

/// Nothing restarts during a renewal, so no request is held.
const SLOWEST_REQUEST: WaitLimit = WaitLimit::new(Duration::from_secs(2), 12);

/// Before the renewal, and after it.
const REQUESTS: u64 = 1500;

/// On three hosts. `is_full` adds faults, and a renewal under load.
pub async fn play(
    hosts: &mut ContainerHosts,
    samples: &Samples,
    is_full: bool,
    show: Show,
) -> anyhow::Result<Vec<Figure>> {
    ensure!(hosts.all().len() == 3, "this scene needs three hosts");
    let mut ca = TestCa::start(hosts.directory(), wall()).await?;
    let trust = Trust::new(&ca.roots()?)?;
    let mut figures = vec![Box::pin(deploy(hosts, samples, &ca, &trust)).await?];
    show.confirmed("each host has answered a challenge, and all serve the same certificates");
    expect_redirects(hosts).await?;
    show.confirmed(
        "HTTP is redirected, except for challenges, the health URL, a trusted source and pending domains",
    );
    expect_explanations(hosts, &ca).await?;
    show.confirmed("status says where the failing domains point, and the CA's renewal time is followed");
    figures.push(Box::pin(point_a_redirect_late(hosts, &trust)).await?);
    show.confirmed("a name that redirects gets its certificate soon after it points at the cluster");
    Box::pin(certify_a_private_site(hosts, &trust)).await?;
    show.confirmed("a private site gets a certificate");
    Box::pin(deploy_without_a_proxy(hosts, samples, &trust)).await?;
    show.confirmed("a deploy names a host that does not serve HTTPS, and is silent only once all do");
    if is_full {
        Box::pin(faults::play(hosts, samples, &mut ca, &trust, show)).await?;
        figures.extend(Box::pin(renew_under_load(hosts, &mut ca, &trust, show)).await?);
        show.confirmed("the CA asks for an early renewal, which needs no reload");
        Box::pin(cdn::play(hosts, &ca, &trust)).await?;
        show.confirmed(
            "behind a CDN, status names the setting to change, and the guide's settings serve visitors",
        );
    }
    Box::pin(serve_own_certificate(hosts, &ca, &trust)).await?;
    show.confirmed(
        "an operator's certificate is served and replaced without a reload; unusable ones are refused",
    );
    expect_secret_keys(hosts).await?;
    show.confirmed("no key is in a log, in JSON, among the app's secrets, or readable by the app");
    Ok(figures)
}

async fn deploy(
    hosts: &ContainerHosts,
    samples: &Samples,
    ca: &TestCa,
    trust: &Trust,
) -> anyhow::Result<Figure> {
    let addresses = Vec::from_iter(hosts.all().iter().map(|host| host.public_address()));
    TestCa::point(DOMAIN, &addresses)?;
    TestCa::point(ELSEWHERE, &[ca::ADDRESS])?;
    for (host, domain) in hosts.all().iter().zip(&REACHABLE[1..]) {
        TestCa::point(domain, &[host.public_address()])?;
        ca.serve(host).await?;
    }
    app::prepare(hosts, samples, &[BASE]).await?;
    hosts.apply(&site::spec()).await?;
    let rolled = hosts.ctl(0)?.roll(APP, BASE).await?.summary;
    ensure!(rolled.phase == "completed", "the first rollout is {}: {}", rolled.phase, rolled.reason);
    let ended = monotonic();
    wait_until_served(hosts, trust, &REACHABLE, &[]).await?;
    FIRST_CERTIFICATE.judge("certificate_on_all_hosts_s", monotonic().since(ended)).await
}

async fn certify_a_private_site(hosts: &ContainerHosts, trust: &Trust) -> anyhow::Result<()> {
    const PRIVATE: &str = "private.example.com";
    let address = hosts.all()[1].public_address();
    TestCa::point(PRIVATE, &[address])?;
    let spec = site::spec().replace("domains = [", &format!("domains = [{PRIVATE:?}, "));
    hosts.apply(&format!("{spec}allow = [\"198.51.100.0/24\"]\n")).await?;
    wait_until_served(hosts, trust, &[PRIVATE], &[]).await?;
    let request = Request::get("/hello").header("host", PRIVATE).body(Body::default())?;
    let reply =
        Client::new((address, 443).into(), Some(trust)).send(Protocol::NewConnection, request).await?;
    ensure!(reply.status == 403, "a stranger gets {reply:?}");

    // This name points nowhere, so its certificate stays pending.
    const PENDING: &str = "pending.example.com";
    hosts.ctl(0)?.run_with_input(&["secrets", "set", APP, "DOOR"], "open-sesame").await?;
    let spec = spec.replace("domains = [", &format!("domains = [{PENDING:?}, "));
    hosts.apply(&format!("{spec}password = \"{{{{secret.DOOR}}}}\"\n")).await?;
    for (name, port, trust, status) in [(PRIVATE, 443, Some(trust), 401), (PENDING, 80, None, 403)] {
        let request = Request::get("/hello").header("host", name).body(Body::default())?;
        let reply = Client::new((address, port).into(), trust).send(Protocol::NewConnection, request).await?;
        ensure!(reply.status == status, "a stranger at {name}:{port} gets {reply:?}");
    }
    hosts.ctl(0)?.run(&["app", "make-public", APP]).await?;
    hosts.apply(&site::spec()).await
}

async fn point_a_redirect_late(hosts: &ContainerHosts, trust: &Trust) -> anyhow::Result<Figure> {
    const LATE: &str = "late.example.com";
    let ctl = hosts.ctl(0)?;
    hosts.apply(&format!("{}redirects = {{ {LATE:?} = {DOMAIN:?} }}\n", site::spec())).await?;
    // Each failure doubles the back-off, until it is longer than this test waits.
    let too_late = || Some(wall() + PATIENCE * 3);
    while wait_for_certificate(&ctl, LATE, |found| found.retry_at > Some(wall())).await?.retry_at < too_late()
    {
        site::renew(&ctl).await?;
    }
    TestCa::point(LATE, &[hosts.all()[0].public_address()])?;
    let pointed = monotonic();
    wait_until_served(hosts, trust, &[LATE], &[]).await?;
    let waited = monotonic().since(pointed);
    hosts.apply(&site::spec()).await?;
    FIRST_CERTIFICATE.judge("certificate_after_dns_s", waited).await
}

async fn deploy_without_a_proxy(
    hosts: &ContainerHosts,
    samples: &Samples,
    trust: &Trust,
) -> anyhow::Result<()> {
    let (ctl, host) = (hosts.ctl(0)?, &hosts.all()[2]);
    let (archive, spec) = (samples.archive(BASE), hosts.directory().join("app.toml"));
    let (archive, spec) = (archive.to_string_lossy(), spec.to_string_lossy());
    let deploy = async || anyhow::Ok(ctl.run(&["deploy", "--yes", "--spec", &spec, &archive]).await?.stderr);

    host.run(&["systemctl", "stop", "relupd-proxy"]).await?;
    let warning = format!("{} may not serve HTTPS: the proxy is not running", host.name());
    let warns = async || Ok(deploy().await?.contains(&warning).then_some(()));
    wait::until("a deploy names the host", PATIENCE, warns).await?;

    host.run(&["systemctl", "start", "relupd-proxy"]).await?;
    let is_silent = async || Ok((!deploy().await?.contains("serve HTTPS")).then_some(()));
    wait::until("a deploy confirms all hosts", PATIENCE, is_silent).await?;
    site::served(hosts, trust, &REACHABLE).await.map(drop)
}

async fn expect_redirects(hosts: &ContainerHosts) -> anyhow::Result<()> {
    let host = &hosts.all()[0];
    let [public, trusted] = [host.public_address(), host.cluster_address()].map(|ip| (ip, 80).into());
    for (address, domain, path, status, expected) in [
        (public, "shop.example.com:80", "/hello?a=b", 308, "https://shop.example.com/hello?a=b"),
        (public, DOMAIN, "/.well-known/acme-challenge/a_b-C", 200, "a_b-C."),
        (public, DOMAIN, "/.well-known/acme-challenge/%3Cb%3E", 404, "not found"),
        (public, DOMAIN, "/.relupd/health/shop", 200, "ready"),
        (public, WITHOUT_ADDRESS, "/hello", 200, "hello"),
        (trusted, DOMAIN, "/hello", 200, "hello"),
    ] {
        let reply = site::forwarded(address, domain, path).await?;
        let is_expected =
            reply.status == status && (reply.location == expected || reply.body.starts_with(expected));
        ensure!(is_expected, "{domain}{path} at {address}: {reply:?}");
    }
    Ok(())
}

async fn expect_explanations(hosts: &ContainerHosts, ca: &TestCa) -> anyhow::Result<()> {
    let (ctl, elsewhere) = (hosts.ctl(0)?, format!("points to {}, but port 80", ca::ADDRESS));
    for (domain, expected) in [(WITHOUT_ADDRESS, "has no address in DNS"), (ELSEWHERE, elsewhere.as_str())] {
        let failed = wait_for_certificate(&ctl, domain, |found| found.retry_at.is_some()).await?;
        ensure!(failed.state == "pending" && failed.text.contains("could not validate"), "{failed:?}");
        let status = ctl.run(&["status"]).await?.stdout;
        ensure!(status.contains(&format!("{domain} {expected}")), "{status}");
    }
    let suggested = Some(ca.suggested.as_second());
    wait_for_certificate(&ctl, DOMAIN, |found| found.renews_at.map(|at| at.as_second()) == suggested)
        .await
        .map(drop)
}

async fn renew_under_load(
    hosts: &ContainerHosts,
    ca: &mut TestCa,
    trust: &Trust,
    show: Show,
) -> anyhow::Result<Vec<Figure>> {
    let load = Load::start(hosts, Some(trust), show).await?;
    let send_more = async || {
        let wanted = load.tally().await.requests + REQUESTS;
        wait::until("clients send requests", PATIENCE, async || {
            Ok((load.tally().await.requests >= wanted).then_some(()))
        })
        .await
    };
    send_more().await?;
    let (before, processes) = (site::served(hosts, trust, &REACHABLE).await?, site::processes(hosts).await?);
    ca.behave(Behaviour::WantsRenewals).await?;
    site::renew(&hosts.ctl(0)?).await?;
    wait_until_served(hosts, trust, &REACHABLE, &before).await?;
    send_more().await?;
    ensure!(site::processes(hosts).await? == processes, "a proxy was reloaded, or a VM restarted");
    Ok(load.stop("renewal", REQUESTS * 2, SLOWEST_REQUEST).await?.requests)
}

async fn serve_own_certificate(hosts: &ContainerHosts, ca: &TestCa, trust: &Trust) -> anyhow::Result<()> {
    let (ctl, file) = (hosts.ctl(0)?, hosts.directory().join("own.pem").to_string_lossy().into_owned());
    let set = async |pem: &str| {
        fs::write(&file, pem)?;
        ctl.try_run(&["app", "certificate", "set", APP, "--certificate", &file]).await
    };
    let domains = [DOMAIN, ELSEWHERE];
    let automatic = site::served(hosts, trust, &[DOMAIN]).await?;
    ensure!(set(&ca.sign("*.example.com", 4000)?).await?.code == 0, "the certificate was refused");
    let first = wait_until_served(hosts, trust, &domains, &automatic).await?;

    let (valid, other) = (ca.sign("*.example.com", 4000)?, ca.sign("example.org", 4000)?);
    let wrong_key = KeyPair::generate()?.serialize_pem() + &valid;
    for (pem, expected) in
        [(&wrong_key, "does not match"), (&ca.sign(DOMAIN, 2020)?, "expired"), (&other, "is for example.org")]
    {
        let refused = set(pem).await?;
        ensure!(refused.code != 0 && refused.stderr.contains(expected), "{refused:?}");
    }
    ensure!(site::served(hosts, trust, &domains).await? == first, "a refused certificate is served");

    let processes = site::processes(hosts).await?;
    ensure!(set(&valid).await?.code == 0, "the second certificate was refused");
    wait_until_served(hosts, trust, &domains, &first).await?;
    ensure!(site::processes(hosts).await? == processes, "a proxy was reloaded, or a VM restarted");
    Ok(())
}

async fn expect_secret_keys(hosts: &ContainerHosts) -> anyhow::Result<()> {
    // In PKCS #8, every P-256 key starts with the second text, and every P-384 key with the third.
    let signs = ["PRIVATE KEY", "MIGHAgEAMBMGByqGSM49", "MIG2AgEAMBAGByqGSM49"];
    let shows_key = |text: &str| signs.iter().any(|sign| text.contains(sign));
    let ctl = hosts.ctl(0)?;
    for command in [&["status"][..], &["events"], &["app", "show", APP]] {
        let shown = ctl.run(&[&["--output", "json"], command].concat()).await?.stdout;
        ensure!(!shows_key(&shown), "{command:?} shows a key");
    }
    let secrets: Vec<serde_json::Value> = ctl.json(&["app", "secret", "list", APP]).await?;
    let are_own = secrets.iter().all(|secret| secret["name"] == "DOOR");
    ensure!(are_own, "the app has other secrets than its site's password: {secrets:?}");
    for host in hosts.all() {
        ensure!(
            !shows_key(&host.run(&["journalctl", "--no-pager"]).await?),
            "the journal of {} has a key",
            host.name()
        );
        let search = ["grep", "-rls", "PRIVATE KEY", "/var/lib/relupd-proxy", "/opt", "/var/lib/relupd-app"];
        let as_root = host.try_run(&search).await?.stdout;
        let are_for_proxy = as_root.lines().all(|path| path.starts_with("/var/lib/relupd-proxy/"));
        ensure!(are_for_proxy && !as_root.is_empty(), "keys are in {as_root:?}");
        let as_app = host.try_run(&[&["runuser", "-u", APP, "--"], &search[..]].concat()).await?;
        ensure!(as_app.code == 2 && as_app.stdout.is_empty(), "the app's search for keys: {as_app:?}");
    }
    Ok(())
}
