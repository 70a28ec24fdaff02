//! The daemon tells its version, and checks that of relupctl.

use super::daemon::{Served, refusal};
use super::world::{World, spec};
use relupd_proto::api::v1;
use relupd_proto::version::DAEMON_KEY;
use tonic::transport::{Channel, Endpoint};
use v1::node_service_client::NodeServiceClient;

const VERSION: &str = env!("CARGO_PKG_VERSION");

async fn client(served: &Served, agent: &'static str) -> NodeServiceClient<Channel> {
    let endpoint = Endpoint::from_shared(format!("unix://{}", served.socket.display())).unwrap();
    NodeServiceClient::new(endpoint.user_agent(agent).unwrap().connect().await.unwrap())
}

#[tokio::test]
async fn only_a_relupctl_before_the_previous_release_is_refused() {
    let served = Served::start(World::settled(1, spec())).await;
    for agent in ["relupctl/0.6.0", "relupctl/9.0.0", "grpc-go/0.1.0"] {
        let listed = client(&served, agent).await.list_nodes(v1::ListNodesRequest {}).await;
        assert!(listed.is_ok(), "{agent}: {listed:?}");
    }
    let mut outdated = client(&served, "relupctl/0.5.0").await;
    let (_, name, message) = refusal(outdated.list_nodes(v1::ListNodesRequest {}).await);
    assert_eq!(name, "rejected");
    assert!(message.ends_with(&format!("install relupctl {VERSION}")), "{message}");
}

#[tokio::test]
async fn responses_and_errors_have_the_version_of_the_daemon() {
    let served = Served::start(World::settled(1, spec())).await;
    let mut client = client(&served, "grpc-go/1.0.0").await;
    let listed = client.list_nodes(v1::ListNodesRequest {}).await.unwrap();
    assert_eq!(listed.metadata().get(DAEMON_KEY).unwrap().to_str().unwrap(), VERSION);
    let error = client.get_node(v1::GetNodeRequest { node: "n9".to_owned() }).await.unwrap_err();
    assert_eq!(error.metadata().get(DAEMON_KEY).unwrap().to_str().unwrap(), VERSION);
}
