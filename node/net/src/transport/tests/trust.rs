use super::*;
use crate::identity::{OperatorName, Role};
use crate::transport::error::StreamError;
use crate::transport::join::JoinHandler;
use crate::transport::join::{Admitted, JoinError, JoinRequest, RejoinRequest};
use crate::transport::quic;
use crate::transport::tls::{self, node_server_name};
use quinn::EndpointConfig;

#[tokio::test(flavor = "multi_thread")]
async fn nodes_of_one_cluster_talk_over_every_protocol() {
    let cluster = Cluster::new(1);
    let (a, b) = (cluster.node(1), cluster.node(2));
    for protocol in [Protocol::Gossip, Protocol::Raft, Protocol::Store, Protocol::Preflight] {
        let connection = a.dial(b.id(), b.address(), protocol).await.unwrap();
        assert_eq!(connection.node(), b.id());
        assert_eq!(ask(&connection, "hello").await, "n2: hello");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_foreign_ca_is_refused_by_both_sides() {
    let (ours, foreign) = (Cluster::new(1), Cluster::new(2));
    let (a, outsider) = (ours.node(1), foreign.node(2));
    let error = a.connect(&outsider).await.err().unwrap();
    assert!(matches!(error, ConnectError::NotTrusted { .. }), "{error}");

    // This client accepts any server, so our server has to refuse it.
    let error = dial_without_check(&outsider, &a, Protocol::Raft).await.unwrap_err();
    assert!(error.contains("UnknownIssuer") || error.contains("unknown"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_ca_with_the_same_cluster_id_is_still_foreign() {
    let (ours, forged) = (Cluster::new(1), Cluster::new(1));
    let (a, outsider) = (ours.node(1), forged.node(2));
    let error = a.connect(&outsider).await.err().unwrap();
    assert!(matches!(error, ConnectError::NotTrusted { .. }), "{error}");
    dial_without_check(&outsider, &a, Protocol::Raft).await.unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
async fn node_a_is_refused_where_node_b_was_dialled() {
    let cluster = Cluster::new(1);
    let (a, b, c) = (cluster.node(1), cluster.node(2), cluster.node(3));
    let error = c.dial(b.id(), a.address(), Protocol::Raft).await.err().unwrap();
    let text = error.to_string();
    assert!(matches!(error, ConnectError::NotTrusted { .. }), "{text}");
    assert!(text.contains(&format!("reached node {}", a.id())), "{text}");
    assert!(text.contains(&b.id().to_string()), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_certificate_is_refused_by_both_sides() {
    let cluster = Cluster::new(1);
    let good = cluster.node(1);
    let expired = Node::start(cluster.identity_signed_at(2, clock::wall() - 31 * DAY));
    let error = good.connect(&expired).await.err().unwrap();
    assert!(matches!(error, ConnectError::TheirsOutOfTime { .. }), "{error}");
    let error = expired.connect(&good).await.err().unwrap();
    assert!(matches!(error, ConnectError::OursOutOfTime { .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_join_admits_a_caller_without_a_certificate() {
    struct RefuseAll;
    #[async_trait]
    impl JoinHandler for RefuseAll {
        async fn readmit(&self, _: RejoinRequest) -> Result<Admitted, JoinError> {
            Err(JoinError::BadRequest("unknown node".into()))
        }

        async fn admit(&self, _: JoinRequest) -> Result<Admitted, JoinError> {
            Err(JoinError::Unavailable("joining is disabled".into()))
        }
    }

    let cluster = Cluster::new(1);
    let node = cluster.node(1);
    node.transport.register_join_handler(Arc::new(RefuseAll));
    for protocol in [Protocol::Gossip, Protocol::Raft, Protocol::Store, Protocol::Preflight] {
        let error = dial(without_certificate(&node, protocol), &node).await.unwrap_err();
        assert!(error.contains("requires a node certificate"), "{protocol}: {error}");
    }
    let quic = connect_raw(without_certificate(&node, Protocol::Join), &node).await.unwrap();
    let (mut send, mut receive) = quic.open_bi().await.unwrap();
    send.write_all(b"not a join request").await.unwrap();
    send.finish().unwrap();
    assert!(!receive.read_to_end(LIMIT).await.unwrap().is_empty(), "the join protocol answers");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_is_not_a_node() {
    let cluster = Cluster::new(1);
    let node = cluster.node(1);
    let key = PrivateKey::generate().unwrap();
    let name: OperatorName = "anna".parse().unwrap();
    let request = key.signing_request().unwrap();
    let serial = Serial::from_random(random());
    let certificate = cluster.ca.sign_operator(&request, &name, Role::Admin, serial, clock::wall()).unwrap();

    let builder = tls::client_builder().with_custom_certificate_verifier(trusting(&node));
    let config = builder.with_client_auth_cert(vec![certificate], key.to_der().into()).unwrap();
    let error = dial(with_alpn(config, Protocol::Raft), &node).await.unwrap_err();
    assert!(error.contains("for nodes only"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unknown_protocol_is_refused() {
    let cluster = Cluster::new(1);
    let node = cluster.node(1);
    let mut config = without_certificate(&node, Protocol::Join);
    config.alpn_protocols = vec![b"h3".to_vec()];
    dial(config, &node).await.unwrap_err();
}

/// The verifier of the node itself, which trusts the node's own certificate.
fn trusting(node: &Node) -> Arc<dyn rustls::client::danger::ServerCertVerifier> {
    Arc::new(crate::transport::tls::ServerVerifier(Arc::clone(node.transport.credentials())))
}

fn without_certificate(node: &Node, protocol: Protocol) -> rustls::ClientConfig {
    let builder = tls::client_builder().with_custom_certificate_verifier(trusting(node));
    with_alpn(builder.with_no_client_auth(), protocol)
}

fn with_alpn(mut config: rustls::ClientConfig, protocol: Protocol) -> rustls::ClientConfig {
    config.alpn_protocols = vec![protocol.alpn().into()];
    config
}

/// Dials `to` with the certificate of `from`, and accepts whatever `to` presents.
async fn dial_without_check(from: &Node, to: &Node, protocol: Protocol) -> Result<(), String> {
    let builder = tls::client_builder().with_custom_certificate_verifier(trusting(to));
    let chain = vec![from.identity.certificate.clone()];
    let config = builder.with_client_auth_cert(chain, from.identity.key.to_der().into()).unwrap();
    dial(with_alpn(config, protocol), to).await
}

/// Waits for the hello, which only an accepted caller gets.
async fn dial(config: rustls::ClientConfig, to: &Node) -> Result<(), String> {
    let quic = connect_raw(config, to).await?;
    quic.accept_uni().await.map(drop).map_err(|error| error.to_string())
}

async fn connect_raw(config: rustls::ClientConfig, to: &Node) -> Result<quinn::Connection, String> {
    let binding = loopback(0);
    let endpoint = quic::endpoint(&binding, binding.udp().unwrap(), EndpointConfig::default(), None).unwrap();
    endpoint
        .connect_with(quic::client_config(config), to.address(), &node_server_name(to.id()))
        .unwrap()
        .await
        .map_err(|error| error.to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_peer_loses_its_live_connections_and_gets_no_new_one() {
    let cluster = Cluster::new(1);
    let (a, b, c) = (cluster.node(1), cluster.node(2), cluster.node(3));
    let outgoing = a.connect(&b).await.unwrap();
    let incoming = b.connect(&a).await.unwrap();
    let bystander = c.connect(&a).await.unwrap();
    ask(&incoming, "before").await;

    a.revoke(&b);
    let end = tokio::time::timeout(TIME_LIMIT, incoming.closed()).await.unwrap();
    assert!(end.to_string().contains("revoked"), "{end}");
    tokio::time::timeout(TIME_LIMIT, outgoing.closed()).await.unwrap();

    // With session resumption it would get in again here.
    for _ in 0..2 {
        let error = b.connect(&a).await.err().unwrap();
        assert!(matches!(error, ConnectError::Refused { .. }), "{error}");
    }
    let error = a.connect(&b).await.err().unwrap();
    assert!(error.to_string().contains("Revoked"), "{error}");
    assert_eq!(ask(&bystander, "still here").await, "n1: still here");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_node_is_refused_with_any_certificate() {
    let cluster = Cluster::new(1);
    let (a, b) = (cluster.node(1), cluster.node(2));
    let live = b.connect(&a).await.unwrap();
    let revocations = Revocations { nodes: [b.id()].into(), ..Revocations::default() };
    a.transport.credentials().set_revocations(revocations);
    tokio::time::timeout(TIME_LIMIT, live.closed()).await.unwrap();

    let again = Node::start(cluster.identity(2));
    let error = again.connect(&a).await.err().unwrap();
    assert!(matches!(error, ConnectError::Refused { .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_read_from_a_peer_after_its_revocation() {
    let cluster = Cluster::new(1);
    let (a, b) = (cluster.node(1), cluster.node(2));
    let connection = a.connect(&b).await.unwrap();
    a.revoke(&b);
    // Whether or not the connection is closed already, the reply must be discarded.
    let error = connection.request(b"hello", LIMIT, TIME_LIMIT).await.unwrap_err();
    assert!(
        matches!(
            error,
            StreamError::Revoked | StreamError::Connection(_) | StreamError::Write(_) | StreamError::Read(_)
        ),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renewed_certificate_is_used_without_a_restart() {
    let cluster = Cluster::new(1);
    let (a, b) = (cluster.node(1), cluster.node(2));
    let live = b.connect(&a).await.unwrap();
    let old = a.serial();

    let key = PrivateKey::generate().unwrap();
    let serial = Serial::from_random(random());
    let request = key.signing_request().unwrap();
    let certificate = cluster.ca.sign_node(&request, a.id(), serial, clock::wall()).unwrap();
    let renewed = a.identity.renewed(key, certificate).unwrap();
    a.transport.credentials().replace(&renewed).unwrap();

    assert_eq!(ask(&live, "live connections stay open").await, "n1: live connections stay open");
    assert_eq!(live.peer().serial(), old);
    let fresh = b.dial(a.id(), a.address(), Protocol::Store).await.unwrap();
    assert_eq!(fresh.peer().serial(), serial, "as a server");

    // The certificate is used as a client, too: b has revoked the old one and still accepts a.
    let revocations = Revocations { serials: [old].into(), ..Revocations::default() };
    b.transport.credentials().set_revocations(revocations);
    let outgoing = a.connect(&b).await.unwrap();
    assert_eq!(ask(&outgoing, "hello").await, "n2: hello");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_of_another_node_is_not_swapped_in() {
    let cluster = Cluster::new(1);
    let (a, b) = (cluster.node(1), cluster.node(2));
    let error = a.transport.credentials().replace(&b.identity).unwrap_err();
    assert!(error.to_string().contains(&b.id().to_string()), "{error}");
    assert!(b.connect(&a).await.is_ok(), "the current certificate stays in use");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_ends_when_the_peers_certificate_expires() {
    let cluster = Cluster::new(1);
    let a = cluster.node(1);
    let lifetime = crate::identity::NODE_LIFETIME;
    // On a busy machine the certificate may expire before the connection is up, so retry with a longer validity.
    for soon in [2, 4, 8, 16, 32].map(SignedDuration::from_secs) {
        let b = Node::start(cluster.identity_signed_at(2, clock::wall() - lifetime + soon));
        let Ok(live) = b.connect(&a).await else { continue };
        let end = tokio::time::timeout(TIME_LIMIT, live.closed()).await.unwrap();
        assert!(end.to_string().contains("expired"), "{end}");
        return;
    }
    panic!("no certificate was valid for long enough to connect");
}

#[tokio::test(flavor = "multi_thread")]
async fn while_keys_are_pinned_the_ca_cannot_vouch_for_another_key() {
    let cluster = Cluster::new(1);
    let (a, b, forged) = (cluster.node(1), cluster.node(2), cluster.node(2));
    let open = forged.connect(&a).await.unwrap();
    let key = crate::identity::CertificateDigests::of(&b.identity.certificate).unwrap().key;
    let pins = crate::identity::Pins { keys: [(b.id(), key)].into(), new_authority: None };
    a.transport.credentials().set_revocations(Revocations { pins: Some(pins), ..Revocations::default() });
    assert!(open.closed().await.to_string().contains("no longer trusted"));
    assert!(forged.connect(&a).await.is_err() && b.connect(&a).await.is_ok());
    assert!(forged.transport.removed_by().borrow().is_empty(), "a node that is cut off is not removed");
}
