//! Tries a challenge from this host before the CA does. It only warns: behind a CDN or NAT, the CA may see otherwise.
//! Also finds out whether a CDN turns the redirect to HTTPS into a loop.

use super::cdn::{DomainResponse, POINT_TO_HOSTS};
use crate::health::probe::innermost;
use crate::http_client;
use crate::proxy::{CHALLENGE_PATH, SCHEME_PATH};
use futures::future::join_all;
use relupd_core::state::app::listed::DnsState;
use relupd_core::{Message, message};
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
    let mut problems: Vec<Message> = Vec::new();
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
    let problems = Message::join(problems, ", and ");
    Err(Message::join([Message::from(points), problems], ", but "))
}

/// Whether the check that left this warning had failed.
pub(super) fn was_unreachable(warning: &str) -> bool {
    !warning.contains(REACHED)
}

/// Whether an order is worth trying. Makes a single attempt at each address.
pub(super) async fn is_reachable(domain: &str, thumbprint: &str) -> bool {
    let addresses = addresses(domain).await;
    let answers = join_all(addresses.iter().map(|address| ask(domain, *address, thumbprint))).await;
    !answers.is_empty() && answers.iter().all(Result::is_ok) && cause_of_loop(domain).await.is_none()
}

/// Where a name points. It reaches the cluster if a proxy answers at one of its addresses, and no other server responds at
/// another: a host may be down, and this one may lack IPv6. With `minds_loops`, the redirect to HTTPS must be safe, too.
pub(crate) async fn dns_state(domain: &str, thumbprint: &str, minds_loops: bool) -> DnsState {
    let addresses = addresses(domain).await;
    if addresses.is_empty() {
        return DnsState::Missing;
    }
    // Customers choose these addresses, and must not have this host request anything from itself or its provider.
    if let Some(address) = addresses.iter().find(|address| is_local(**address)) {
        return DnsState::Elsewhere(format!("it points to {address}, which is no public address"));
    }
    let answers = join_all(addresses.iter().map(|address| try_challenge(domain, *address, thumbprint))).await;
    let is_reached = answers.iter().any(Result::is_ok);
    let mut problems = answers.into_iter().filter_map(Result::err);
    let problem = match problems.find(|problem| problem.has_response || !is_reached) {
        Some(problem) => Some(problem.reason),
        None if minds_loops => cause_of_loop_at(domain, &addresses).await,
        None => None,
    };
    problem.map_or(DnsState::Ready, |problem| DnsState::Elsewhere(problem.line()))
}

fn is_local(address: IpAddr) -> bool {
    let address = address.to_canonical();
    let is_link_local = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    address.is_loopback() || address.is_unspecified() || is_link_local
}

/// Why visitors get a redirect loop whenever the hosts have a certificate for the domain. `None` if they do not, or if
/// that is unknown.
pub(super) async fn cause_of_loop(domain: &str) -> Option<Message> {
    cause_of_loop_at(domain, &addresses(domain).await).await
}

async fn cause_of_loop_at(domain: &str, addresses: &[IpAddr]) -> Option<Message> {
    if addresses.is_empty() {
        return None;
    }
    // Without a CDN, this request fails until the hosts have a certificate.
    let response = get(&format!("https://{domain}{SCHEME_PATH}"), domain, addresses).await.ok()?;
    response.cause_of_loop(domain)
}

async fn addresses(domain: &str) -> Vec<IpAddr> {
    // The final dot turns off the resolver's search list.
    let resolved = timeout(TIMEOUT, lookup_host((format!("{domain}."), 80))).await;
    let addresses = BTreeSet::from_iter(resolved.into_iter().flatten().flatten().map(|found| found.ip()));
    addresses.into_iter().take(MAX_ADDRESSES).collect()
}

/// Why an address has not answered a challenge.
struct FailedChallenge {
    reason: Message,
    /// Whether some server has responded there.
    has_response: bool,
}

async fn ask(domain: &str, address: IpAddr, thumbprint: &str) -> Result<(), Message> {
    try_challenge(domain, address, thumbprint).await.map_err(|failed| failed.reason)
}

async fn try_challenge(domain: &str, address: IpAddr, thumbprint: &str) -> Result<(), FailedChallenge> {
    let answer = format!("{TOKEN}.{thumbprint}");
    let url = |scheme: &str| format!("{scheme}://{domain}{CHALLENGE_PATH}{TOKEN}");
    let response = get(&url("http"), domain, &[address]).await.map_err(|error| {
        let reason = match error.is_timeout() {
            true => message!("{address} does not respond on port 80"),
            false => message!("port 80 of {address} fails with {}", innermost(&error)),
        };
        FailedChallenge { reason: reason.with_hint(POINT_TO_HOSTS), has_response: false }
    })?;
    if response.body == answer {
        return Ok(());
    }
    // A CA follows this redirect too.
    if response.redirects_to_https(domain) {
        let followed = get(&url("https"), domain, &[address]).await;
        if followed.is_ok_and(|followed| followed.body == answer) {
            return Ok(());
        }
    }
    Err(FailedChallenge { reason: response.failed_challenge(domain, address), has_response: true })
}

/// Connects to one of these addresses. Like a CA that follows a redirect, it accepts any certificate: neither the request
/// nor the response is secret.
async fn get(url: &str, domain: &str, addresses: &[IpAddr]) -> reqwest::Result<DomainResponse> {
    // Port 0 stands for the usual port of the URL's scheme.
    let addresses = Vec::from_iter(addresses.iter().map(|address| SocketAddr::new(*address, 0)));
    let client = http_client::unverified()
        .no_proxy()
        .redirect(Policy::none())
        .timeout(TIMEOUT)
        .user_agent("relupd")
        .resolve_to_addrs(domain, &addresses)
        .build()?;
    let mut response = client.get(url).send().await?;
    let body = response.chunk().await?.unwrap_or_default();
    Ok(DomainResponse { status: response.status(), headers: response.headers().clone(), body })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listed_name_cannot_lead_to_the_host_itself_or_its_link() {
        for (address, expected) in [
            ("127.0.0.53", true),
            ("::ffff:127.0.0.1", true),
            ("0.0.0.0", true),
            ("169.254.0.9", true),
            ("fe80::1", true),
            ("10.0.0.7", false),
            ("203.0.113.7", false),
        ] {
            assert_eq!(is_local(address.parse().unwrap()), expected, "{address}");
        }
    }
}
