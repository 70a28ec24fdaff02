//! Tries a challenge from this host before the CA does. It only warns: behind a CDN or NAT, the CA may see otherwise.

use crate::health::probe::innermost;
use crate::proxy::CHALLENGE_PATH;
use futures::future::join_all;
use relupd_core::{Message, message};
use reqwest::Client;
use reqwest::redirect::Policy;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::net::lookup_host;
use tokio::time::{sleep, timeout};

const TOKEN: &str = "relupd-check";
/// The state stores the result of a check only as text, so this must stay the same in all versions.
const REACHED: &str = "where the cluster reaches the proxy";
const TIMEOUT: Duration = Duration::from_secs(3);
const MAX_ADDRESSES: usize = 16;

/// The hosts learn a new domain or account at the same time as the leader, and need a moment to reload their proxies.
const ATTEMPTS: u32 = 4;
const PAUSE: Duration = Duration::from_secs(1);

/// Says where the domain points. An error if the CA will probably fail.
pub(super) async fn check(domain: &str, thumbprint: &str) -> Result<Message, Message> {
    let addresses = addresses(domain).await;
    if addresses.is_empty() {
        // The CA may resolve the domain anyway, so the proxies still need that moment.
        sleep(PAUSE * ATTEMPTS).await;
        return Err(message!(
            "{domain} has no address in DNS"; hint: "add an A or AAAA record that points to the app's hosts"
        ));
    }
    let mut problems = Vec::new();
    let points =
        format!("{domain} points to {}", Vec::from_iter(addresses.iter().map(IpAddr::to_string)).join(", "));
    for _ in 0..ATTEMPTS {
        let answers = join_all(addresses.iter().map(|address| ask(domain, *address, thumbprint))).await;
        problems = answers.into_iter().filter_map(Result::err).collect();
        if problems.is_empty() {
            return Ok(message!(
                "{points}, {REACHED}";
                hint: "check that port 80 is open to the internet, and that public DNS has the same addresses"
            ));
        }
        sleep(PAUSE).await;
    }
    Err(message!(
        "{points}, but {}", problems.join(", and ");
        hint: "point the domain only to the app's hosts, and open port 80 in their firewall"
    ))
}

/// Whether the check that left this warning had failed.
pub(super) fn was_unreachable(warning: &str) -> bool {
    !warning.contains(REACHED)
}

/// A single attempt at each address.
pub(super) async fn is_reachable(domain: &str, thumbprint: &str) -> bool {
    let addresses = addresses(domain).await;
    let answers = join_all(addresses.iter().map(|address| ask(domain, *address, thumbprint))).await;
    !answers.is_empty() && answers.iter().all(Result::is_ok)
}

async fn addresses(domain: &str) -> Vec<IpAddr> {
    // The final dot turns off the resolver's search list.
    let resolved = timeout(TIMEOUT, lookup_host((format!("{domain}."), 80))).await;
    let addresses = BTreeSet::from_iter(resolved.into_iter().flatten().flatten().map(|found| found.ip()));
    addresses.into_iter().take(MAX_ADDRESSES).collect()
}

async fn ask(domain: &str, address: IpAddr, thumbprint: &str) -> Result<(), String> {
    let exchange = async {
        let client =
            Client::builder().no_proxy().redirect(Policy::none()).timeout(TIMEOUT).user_agent("relupd");
        let client =
            client.tls_built_in_root_certs(false).resolve(domain, SocketAddr::new(address, 80)).build()?;
        let mut response = client.get(format!("http://{domain}{CHALLENGE_PATH}{TOKEN}")).send().await?;
        reqwest::Result::Ok((response.status(), response.chunk().await?.unwrap_or_default()))
    };
    match exchange.await {
        Ok((_, body)) if body == format!("{TOKEN}.{thumbprint}") => Ok(()),
        Ok((status, _)) => Err(format!("{address} responds with {status} instead of the challenge's answer")),
        Err(error) if error.is_timeout() => Err(format!("{address} does not respond on port 80")),
        Err(error) => Err(format!("port 80 of {address} fails with {}", innermost(&error))),
    }
}
