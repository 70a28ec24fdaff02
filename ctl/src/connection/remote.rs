//! Connects to whichever node of a cluster answers first, directly or through ssh. Either way, TLS ends at the daemon,
//! which authenticates the operator's certificate.

use super::fingerprint::ByFingerprint;
use super::tunnel::{self, Tunnel};
use crate::error::suggestions::{elsewhere, here};
use crate::error::{Context as _, describe};
use crate::identity::Identity;
use crate::ssh::{self, Host, Prompts};
use rustls::CertificateError;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use hyper_util::rt::TokioIo;
use relupd_core::ids::Digest;
use relupd_core::{Message, ensure, message};
use std::collections::BTreeSet;
use std::future::ready;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use tonic::transport::{self, Certificate, Channel, ClientTlsConfig, Endpoint, Uri};
use tower::service_fn;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The time limit for connecting through ssh. It includes the login, possibly through jump hosts.
const TUNNEL_TIMEOUT: Duration = Duration::from_secs(15);

/// A host that is down never responds, so the next route is tried in parallel after this delay.
const HEAD_START: Duration = Duration::from_millis(250);

/// The delay before the next route through ssh is tried in parallel. A login takes about a dozen round trips.
const TUNNEL_HEAD_START: Duration = Duration::from_secs(3);

/// The interval between pings. A watch detects a dead node within this interval plus `CONNECT_TIMEOUT`.
const KEEPALIVE: Duration = Duration::from_secs(10);

/// The ping timeout for transfers. A ping queues behind up to 1 MiB of data in flight, which takes this long at 14 kbit/s.
const TRANSFER_PING_TIMEOUT: Duration = Duration::from_mins(10);

/// How many nodes each ssh host tries, unless more are needed to cover all. This limits the attempts in a large cluster.
const NODES_PER_SSH_HOST: usize = 3;

#[derive(Clone)]
pub(crate) struct Remote {
    pub(crate) identity: Identity,
    pub(crate) addresses: Vec<String>,
    /// If empty, relupctl connects directly.
    pub(crate) ssh: Vec<Host>,
    /// The host that builds for this machine.
    pub(crate) builder: Option<Host>,
    /// The name of the context, unless an option overrides its hosts.
    pub(crate) context: Option<String>,
}

/// Two connections to the same daemon.
#[derive(Clone)]
pub(super) struct Channels {
    pub(super) calls: Channel,
    /// Waits much longer for a ping's response. It connects when it is first used.
    pub(super) transfers: Channel,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Route<'a> {
    through: Option<&'a Host>,
    address: &'a str,
}

/// Why a route did not work.
struct Failure {
    message: Message,
    /// The node's certificate is from a CA that the identity does not trust.
    has_unknown_issuer: bool,
}

impl Failure {
    fn of(error: &anyhow::Error) -> Self {
        let has_unknown_issuer = matches!(certificate_error(error), Some(CertificateError::UnknownIssuer));
        Self { message: describe(error), has_unknown_issuer }
    }
}

/// Why rustls rejected the node's certificate, if that is what failed.
fn certificate_error(error: &anyhow::Error) -> Option<&CertificateError> {
    error.chain().find_map(|mut link| {
        // The chain skips the error inside an `io::Error`.
        while let Some(inner) = link.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
            link = inner;
        }
        match link.downcast_ref()? {
            rustls::Error::InvalidCertificate(why) => Some(why),
            _ => None,
        }
    })
}

/// Lists the routes to try. Each ssh host starts with the address at its position, which `relupctl setup` makes its own.
fn routes<'a>(ssh: &'a [Host], addresses: &'a [String]) -> Vec<Route<'a>> {
    if ssh.is_empty() {
        return addresses.iter().map(|address| Route { through: None, address }).collect();
    }
    let (hosts, nodes) = (ssh.len(), addresses.len());
    let rounds = nodes.min(NODES_PER_SSH_HOST.max((nodes + 1).saturating_sub(hosts)));
    let round = |shift: usize| {
        let shifted = addresses.iter().cycle().skip(shift);
        ssh.iter().zip(shifted).map(|(host, address)| Route { through: Some(host), address })
    };
    (0..rounds).flat_map(round).collect()
}

impl Route<'_> {
    /// Whether another address is pointless after this failure. Repeated failed logins can get the user banned.
    fn rules_out(&self, failure: &str, other: &Self) -> bool {
        self.through.is_some() && self.through == other.through && !tunnel::is_behind_host(failure)
    }

    fn would_repeat_a_login(&self, running: &[Self]) -> bool {
        running.iter().any(|other| other.through == self.through)
            && self.through.is_some_and(|host| !host.is_logged_in())
    }

    fn name(&self) -> String {
        self.through.map_or_else(|| self.address.to_owned(), Host::to_string)
    }
}

impl Remote {
    /// Connects directly to the nodes that the identity lists.
    pub(super) fn of(identity: Identity) -> Self {
        Self {
            addresses: identity.issued.profile.addresses.clone(),
            identity,
            ssh: Vec::new(),
            builder: None,
            context: None,
        }
    }

    /// Connects to any of the nodes. With a fingerprint, it verifies nodes by that CA instead of the identity's.
    pub(super) async fn connect(&self, fingerprint: Option<Digest>) -> anyhow::Result<Channels> {
        ensure!(
            !self.addresses.is_empty(),
            "no node addresses are configured";
            hint: "specify one with --address HOST:PORT"
        );
        let mut failures = match self.race(fingerprint).await {
            Ok(channel) => return Ok(channel),
            Err(failures) => failures,
        };
        let mut named = BTreeSet::new();
        failures.retain(|(route, _)| named.insert(route.name()));
        for (route, failure) in failures.iter_mut().filter(|(_, failure)| ssh::can_ask(&failure.message.text))
        {
            match self.open(*route, Prompts::Allowed, fingerprint).await {
                Ok(channel) => return Ok(channel),
                Err(error) => *failure = Failure::of(&error),
            }
        }
        let hint = match self.ssh.first() {
            _ if failures.iter().any(|(_, failure)| failure.has_unknown_issuer) => match fingerprint {
                Some(_) => {
                    elsewhere("compare the fingerprint with `relupctl cluster ca` on a host").to_owned()
                }
                None => here(
                    "if the cluster's CA was replaced, ask an admin for its fingerprint, and run \
                         `relupctl cluster rejoin --ca FINGERPRINT`",
                )
                .to_owned(),
            },
            None => "try another --address HOST:PORT, or reach the cluster with --ssh HOST".to_owned(),
            Some(_) if failures.iter().any(|(_, failure)| tunnel::is_behind_host(&failure.message.text)) => {
                "check that relupd runs there, and AllowTcpForwarding and PermitOpen in sshd_config"
                    .to_owned()
            }
            Some(host) => format!("check that `ssh {host}` works, and that relupd runs there"),
        };
        let failures =
            Message::join(failures.into_iter().map(|(route, why)| why.message.context(route.name())), "; ");
        Err(message!("cannot connect to any node ({failures})")
            .with_hints_of(&failures)
            .with_hint(hint)
            .into())
    }

    async fn race(&self, fingerprint: Option<Digest>) -> Result<Channels, Vec<(Route<'_>, Failure)>> {
        let head_start = if self.ssh.is_empty() { HEAD_START } else { TUNNEL_HEAD_START };
        let mut waiting = routes(&self.ssh, &self.addresses);
        // A deploy logs in to the builder anyway.
        if let Some(index) = waiting.iter().position(|route| route.through == self.builder.as_ref()) {
            waiting[..=index].rotate_right(1);
        }
        let mut running = Vec::new();
        let mut attempts = FuturesUnordered::new();
        let mut failures = Vec::new();
        loop {
            if let Some(index) = waiting.iter().position(|route| !route.would_repeat_a_login(&running)) {
                let route = waiting.remove(index);
                running.push(route);
                attempts.push(async move { (route, self.open(route, Prompts::Never, fingerprint).await) });
            }
            match timeout(head_start, attempts.next()).await {
                Err(_) => {}
                Ok(None) => return Err(failures),
                Ok(Some((_, Ok(channels)))) => return Ok(channels),
                Ok(Some((route, Err(error)))) => {
                    let failure = Failure::of(&error);
                    running.retain(|other| *other != route);
                    waiting.retain(|other| !route.rules_out(&failure.message.text, other));
                    failures.push((route, failure));
                }
            }
        }
    }

    async fn open(
        &self,
        Route { through, address }: Route<'_>,
        prompts: Prompts,
        fingerprint: Option<Digest>,
    ) -> anyhow::Result<Channels> {
        let endpoint = self.endpoint(address, fingerprint)?;
        let Some(host) = through else {
            let endpoint = endpoint.connect_timeout(CONNECT_TIMEOUT);
            let calls = endpoint.connect().await?;
            return Ok(Channels { calls, transfers: for_transfers(endpoint).connect_lazy() });
        };
        let log = Arc::new(tempfile::tempfile().context("cannot create a temporary file")?);
        let stderr = Arc::clone(&log);
        let host = host.clone();
        let address = address.to_owned();
        let connector = service_fn(move |_: Uri| {
            ready(Tunnel::open(&host, &address, prompts, &stderr).map(TokioIo::new))
        });
        let endpoint =
            if prompts == Prompts::Never { endpoint.connect_timeout(TUNNEL_TIMEOUT) } else { endpoint };
        let calls = endpoint.connect_with_connector(connector.clone()).await.map_err(|error| {
            // A certificate error is not in ssh's output, which may be just a banner.
            let error = anyhow::Error::from(error);
            match tunnel::failure(&log) {
                Some(reported) if certificate_error(&error).is_none() => Message::from(reported).into(),
                Some(_) | None => error,
            }
        })?;
        Ok(Channels { calls, transfers: for_transfers(endpoint).connect_with_connector_lazy(connector) })
    }

    fn endpoint(&self, address: &str, fingerprint: Option<Digest>) -> anyhow::Result<Endpoint> {
        let Identity { key, issued, .. } = &self.identity;
        let tls = ClientTlsConfig::new()
            .identity(transport::Identity::from_pem(&issued.certificate, key))
            .domain_name(&issued.profile.server_name);
        // ssh would take a path for a Unix socket, such as the daemon's, which needs no certificate.
        let endpoint = Endpoint::from_shared(format!("https://{address}"))
            .ok()
            .filter(|endpoint| endpoint.uri().port().is_some() && !address.contains('/'))
            .context("invalid address: expected HOST:PORT")?;
        let endpoint = match fingerprint {
            Some(fingerprint) => endpoint.tls_config_with_verifier(tls, Arc::new(ByFingerprint(fingerprint))),
            None => endpoint.tls_config(tls.ca_certificate(Certificate::from_pem(&issued.authority))),
        };
        let endpoint = endpoint.context("the identity has an invalid certificate or key")?;
        let endpoint = endpoint.user_agent(relupd_proto::version::user_agent())?;
        Ok(endpoint.http2_keep_alive_interval(KEEPALIVE).keep_alive_timeout(CONNECT_TIMEOUT))
    }
}

/// Tunes an endpoint for transfers. An adaptive window keeps the daemon's pings from queueing behind too much data.
fn for_transfers(endpoint: Endpoint) -> Endpoint {
    endpoint.keep_alive_timeout(TRANSFER_PING_TIMEOUT).http2_adaptive_window(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn order(ssh: &str, addresses: &str) -> String {
        let ssh: Vec<Host> = ssh.chars().map(|name| name.to_string().parse().unwrap()).collect();
        let addresses: Vec<String> = addresses.chars().map(String::from).collect();
        let routes = routes(&ssh, &addresses);
        Vec::from_iter(routes.iter().map(|route| route.name() + route.address)).join(" ")
    }

    #[test]
    fn hosts_try_their_own_node_first_and_every_node_is_tried() {
        assert_eq!(order("abc", "123"), "a1 b2 c3 a2 b3 c1 a3 b1 c2");
        assert_eq!(order("a", "12345"), "a1 a2 a3 a4 a5");
        assert_eq!(order("ab", "12345"), "a1 b2 a2 b3 a3 b4 a4 b5");
        assert_eq!(order("abc", "1"), "a1 b1 c1");
    }

    #[test]
    fn a_host_that_refuses_the_login_is_tried_once() {
        let (ssh, addresses) =
            (["a".parse().unwrap(), "b".parse().unwrap()], ["1".to_owned(), "2".to_owned()]);
        let [a1, b2, a2, _] = routes(&ssh, &addresses)[..] else { panic!() };
        assert!(a1.rules_out("Permission denied (publickey).", &a2));
        assert!(!a1.rules_out("Permission denied (publickey).", &b2));
        assert!(!a1.rules_out("channel 0: open failed: connect failed: Connection refused", &a2));
    }

    #[tokio::test]
    async fn an_unknown_issuer_is_recognized_by_its_type() {
        let node = rcgen::generate_simple_self_signed(["node".to_owned()]).unwrap();
        let key = rustls::pki_types::PrivateKeyDer::Pkcs8(node.signing_key.serialize_der().into());
        let config =
            rustls::ServerConfig::builder_with_provider(Arc::new(crate::connection::fingerprint::provider()))
                .with_safe_default_protocol_versions()
                .unwrap()
                .with_no_client_auth()
                .with_single_cert(vec![node.cert.der().clone()], key)
                .unwrap();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = Endpoint::from_shared(format!("https://{}", listener.local_addr().unwrap())).unwrap();
        std::thread::spawn(move || {
            let mut server = rustls::ServerConnection::new(Arc::new(config)).unwrap();
            server.complete_io(&mut listener.accept().unwrap().0)
        });
        let endpoint = endpoint.tls_config(ClientTlsConfig::new().domain_name("node")).unwrap();
        let error = endpoint.connect_timeout(CONNECT_TIMEOUT).connect().await.unwrap_err();
        assert!(Failure::of(&error.into()).has_unknown_issuer);
        assert!(!Failure::of(&anyhow::anyhow!("invalid peer certificate: UnknownIssuer")).has_unknown_issuer);
    }
}
