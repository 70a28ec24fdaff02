//! Role checks over mutual TLS, with certificates of a real CA.

use super::daemon::{MemoryCluster, Parts, authority, plan, refusal, status};
use super::world::{World, spec};
use jiff::Timestamp;
use relupd::api::serve_tls;
use relupd_core::ids::ClusterId;
use relupd_core::state::command::Command;
use relupd_core::state::node::{Certificate, OperatorRecord, Role};
use relupd_net::identity::{
    CertificateAuthority, PrivateKey, Revocations, Serial, api_server_name, pem, random,
};
use relupd_net::transport::{Credentials, api_server_config};
use relupd_proto::api::v1;
use relupd_sys::clock::wall;
use std::net::SocketAddr;
use std::sync::Arc;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::Code;
use tonic::transport::{Channel, ClientTlsConfig, Endpoint, Identity};
use v1::cluster_service_client::ClusterServiceClient;

/// The cluster of `World`.
fn cluster() -> ClusterId {
    ClusterId::from_parts(1, 1)
}

struct Remote {
    ca: CertificateAuthority,
    state: Arc<MemoryCluster>,
    address: SocketAddr,
    _stop: DropGuard,
    _directory: TempDir,
}

/// A key and a certificate, PEM.
struct Login {
    serial: Serial,
    certificate: String,
    key: String,
}

impl Remote {
    async fn start() -> Self {
        let ca = authority(cluster());
        let parts = Parts::new(World::settled(3, spec()), &ca).await;
        let credentials = Credentials::new(&parts.identity, Revocations::default()).unwrap();
        let tls = api_server_config(&credentials);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let stop = CancellationToken::new();
        tokio::spawn(serve_tls(listener, tls, parts.daemon, stop.clone()));
        Self { ca, state: parts.cluster, address, _stop: stop.drop_guard(), _directory: parts.directory }
    }

    fn sign(&self, ca: &CertificateAuthority, name: &str, role: Role) -> Login {
        let key = PrivateKey::generate().unwrap();
        let serial = Serial::from_random(random());
        let request = key.signing_request().unwrap();
        let signed = ca.sign_operator(&request, &name.parse().unwrap(), role, serial, wall()).unwrap();
        Login { serial, certificate: pem::encode(&signed), key: key.to_pem() }
    }

    /// An operator of the cluster, with this role.
    async fn operator(&self, name: &str, role: Role) -> Login {
        let login = self.sign(&self.ca, name, role);
        let certificate = Certificate { serial: login.serial.to_string(), not_after: Timestamp::MAX };
        let added_at = Timestamp::UNIX_EPOCH;
        self.state
            .change(Command::AddOperator {
                operator: OperatorRecord {
                    name: name.to_owned(),
                    role,
                    certificate,
                    added_at,
                    console: false,
                    limits: Default::default(),
                    key: None,
                },
            })
            .await;
        login
    }

    async fn connect(&self, login: &Login) -> Result<Channel, tonic::transport::Error> {
        let tls = ClientTlsConfig::new()
            .ca_certificate(tonic::transport::Certificate::from_pem(pem::encode(self.ca.certificate())))
            .identity(Identity::from_pem(&login.certificate, &login.key))
            .domain_name(api_server_name(cluster()));
        Endpoint::from_shared(format!("https://{}", self.address)).unwrap().tls_config(tls)?.connect().await
    }
}

#[tokio::test]
async fn a_viewer_may_read_and_not_plan() {
    let remote = Remote::start().await;
    let channel = remote.connect(&remote.operator("ada", Role::Viewer).await).await.unwrap();
    assert!(status(&channel).await.confirmed);
    let (code, name, message) = refusal(plan(&channel, "0.2.0").await);
    assert_eq!((code, name.as_str()), (Code::PermissionDenied, "forbidden"));
    assert!(message.contains("requires role operator, but operator ada has role viewer"), "{message}");
}

#[tokio::test]
async fn an_operator_may_plan_and_not_create_tokens() {
    let remote = Remote::start().await;
    let channel = remote.connect(&remote.operator("ada", Role::Operator).await).await.unwrap();
    let plan = plan(&channel, "0.2.0").await.unwrap().into_inner().plan.unwrap();
    assert_eq!(plan.made_by, "ada");
    let mut client = ClusterServiceClient::new(channel);
    let (code, _, _) = refusal(client.create_token(v1::CreateTokenRequest { ttl: None }).await);
    assert_eq!(code, Code::PermissionDenied);
}

#[tokio::test]
async fn not_even_an_admin_may_init_a_cluster_remotely() {
    let remote = Remote::start().await;
    let channel = remote.connect(&remote.operator("ada", Role::Admin).await).await.unwrap();
    let mut client = ClusterServiceClient::new(channel);
    client.create_token(v1::CreateTokenRequest { ttl: None }).await.unwrap();
    let (_, _, message) = refusal(client.init_cluster(v1::InitClusterRequest {}).await);
    assert!(message.contains("on that host"), "{message}");
}

#[tokio::test]
async fn a_revoked_operator_is_refused_on_the_open_connection() {
    let remote = Remote::start().await;
    let channel = remote.connect(&remote.operator("ada", Role::Admin).await).await.unwrap();
    status(&channel).await;
    remote.state.change(Command::RevokeOperator { name: "ada".to_owned() }).await;
    let (code, _, message) = refusal(plan(&channel, "0.2.0").await);
    assert_eq!(code, Code::PermissionDenied);
    assert!(message.contains("revoked"), "{message}");
}

#[tokio::test]
async fn a_revoked_operators_watch_ends() {
    let remote = Remote::start().await;
    let channel = remote.connect(&remote.operator("ada", Role::Viewer).await).await.unwrap();
    let mut client = v1::event_service_client::EventServiceClient::new(channel);
    let request = v1::ListEventsRequest { follow: true, last: 1, ..Default::default() };
    let mut events = client.list_events(request).await.unwrap().into_inner();
    events.message().await.unwrap();
    remote.state.change(Command::RevokeOperator { name: "ada".to_owned() }).await;
    assert_eq!(events.message().await.unwrap_err().code(), Code::PermissionDenied);
}

#[tokio::test]
async fn a_certificate_that_the_cluster_did_not_record_is_refused() {
    let remote = Remote::start().await;
    let channel = remote.connect(&remote.sign(&remote.ca, "eve", Role::Admin)).await.unwrap();
    let answer = ClusterServiceClient::new(channel).get_status(v1::GetStatusRequest::default()).await;
    assert_eq!(refusal(answer).0, Code::PermissionDenied);
}

#[tokio::test]
async fn a_certificate_of_a_foreign_authority_gets_no_connection() {
    let remote = Remote::start().await;
    let login = remote.sign(&authority(cluster()), "eve", Role::Admin);
    let ask = async |login: &Login| -> anyhow::Result<()> {
        let mut client = ClusterServiceClient::new(remote.connect(login).await?);
        client.get_status(v1::GetStatusRequest::default()).await?;
        Ok(())
    };
    // A TLS 1.3 client learns of the refusal when it first reads, which may be before or after it has connected.
    let error = ask(&login).await.unwrap_err();
    let answer =
        error.downcast_ref::<tonic::Status>().and_then(|status| status.metadata().get("relupd-code"));
    assert_eq!(answer, None, "the request reached the API: {error:?}");
    // The same request succeeds with the cluster's own certificate, so the certificate was the cause.
    ask(&remote.operator("eve", Role::Admin).await).await.unwrap();
}

#[tokio::test]
async fn a_refused_client_that_is_still_writing_gets_the_alert() {
    use rustls::pki_types::{PrivateKeyDer, pem::PemObject as _};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    let remote = Remote::start().await;
    let login = remote.sign(&authority(cluster()), "eve", Role::Admin);
    let mut roots = rustls::RootCertStore::empty();
    roots.add(remote.ca.certificate().clone()).unwrap();
    let key = PrivateKeyDer::from_pem_slice(login.key.as_bytes()).unwrap();
    let config = rustls::ClientConfig::builder_with_provider(relupd_net::transport::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots);
    let config = config.with_client_auth_cert(vec![pem::decode(&login.certificate).unwrap()], key).unwrap();
    let socket = tokio::net::TcpStream::connect(remote.address).await.unwrap();
    let name = api_server_name(cluster()).try_into().unwrap();
    let mut stream = tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, socket).await.unwrap();
    // More than the sockets' buffers hold, so the daemon has to read it. It is not encrypted, which is faster.
    stream.get_mut().0.write_all(&vec![0; 16 << 20]).await.unwrap();
    let error = stream.read_u8().await.unwrap_err().to_string();
    assert!(error.contains("received fatal alert"), "{error}");
}
