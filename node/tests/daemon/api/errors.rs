//! Requests that are refused: the answer names the problem and the remedy, and nothing has changed.

use super::daemon::{Served, apply_spec, connect, plan, plan_id, refusal, start, status};
use super::world::{World, spec};
use relupd_proto::api::v1;
use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::Ordering;
use tonic::Code;
use v1::cluster_service_client::ClusterServiceClient;
use v1::node_service_client::NodeServiceClient;
use v1::quarantine_service_client::QuarantineServiceClient;
use v1::release_service_client::ReleaseServiceClient;

async fn settled() -> Served {
    Served::start(World::settled(3, spec())).await
}

#[tokio::test]
async fn a_spec_with_an_unknown_key_names_the_key() {
    let served = settled().await;
    let before = served.cluster.states.borrow().clone();
    let spec = "name = \"shop\"\nroot = \"/opt/shop\"\nrooot = \"/\"\n";
    let (code, name, message) = refusal(apply_spec(&connect(&served).await, spec).await);
    assert_eq!((code, name.as_str()), (Code::InvalidArgument, "invalid"));
    assert!(message.contains("rooot"), "{message}");
    assert_eq!(*served.cluster.states.borrow(), before);
}

#[tokio::test]
async fn a_plan_for_an_unknown_version_explains_how_to_push_it() {
    let served = settled().await;
    let (_, name, message) = refusal(plan(&connect(&served).await, "9.9.9").await);
    assert_eq!(name, "not-found");
    assert!(message.contains("9.9.9") && message.contains("relupctl release push"), "{message}");
}

#[tokio::test]
async fn a_plan_for_the_installed_version_is_refused() {
    let served = settled().await;
    let (_, _, message) = refusal(plan(&connect(&served).await, "0.1.0").await);
    let expected = "nothing to do: app shop already has 0.1.0 on every eligible node";
    assert!(message.contains(expected), "{message}");
}

#[tokio::test]
async fn a_second_rollout_of_an_app_names_the_first() {
    let served = settled().await;
    let channel = connect(&served).await;
    let (first, second) = (plan_id(&channel, "0.2.0").await, plan_id(&channel, "0.2.0").await);
    let started = start(&channel, &first).await.unwrap().into_inner().rollout.unwrap();
    let id = started.summary.unwrap().id;
    let (_, _, message) = refusal(start(&channel, &second).await);
    assert!(message.contains(&id), "{message}");
}

#[tokio::test]
async fn a_stale_plan_explains_how_to_create_a_new_one() {
    let served = settled().await;
    let channel = connect(&served).await;
    let plan = plan_id(&channel, "0.2.0").await;
    apply_spec(&channel, "name = \"shop\"\nroot = \"/opt/shop\"\n[upgrade]\nbake = \"5s\"\n").await.unwrap();
    let (_, _, message) = refusal(start(&channel, &plan).await);
    assert!(message.contains("stale") && message.contains("relupctl plan shop 0.2.0"), "{message}");
}

#[tokio::test]
async fn unknown_names_are_not_found() {
    let served = settled().await;
    let channel = connect(&served).await;
    let node = v1::GetNodeRequest { node: "n9".to_owned() };
    let (code, _, message) = refusal(NodeServiceClient::new(channel.clone()).get_node(node).await);
    assert_eq!(code, Code::NotFound);
    assert!(message.contains("relupctl node list"), "{message}");
    let release = v1::GetReleaseRequest { name: String::new(), version: "9.9.9".to_owned() };
    let (code, _, _) = refusal(ReleaseServiceClient::new(channel.clone()).get_release(release).await);
    assert_eq!(code, Code::NotFound);
    let digest = v1::LiftQuarantineRequest { digest: "abcdef".to_owned() };
    let (code, _, _) = refusal(QuarantineServiceClient::new(channel).lift_quarantine(digest).await);
    assert_eq!(code, Code::NotFound);
}

#[tokio::test]
async fn nodes_are_found_by_id_and_by_name() {
    let served = settled().await;
    let mut client = NodeServiceClient::new(connect(&served).await);
    let id = super::world::node(2).to_string();
    for text in ["n2", &id, &id.to_lowercase()] {
        let found = client.get_node(v1::GetNodeRequest { node: text.to_owned() }).await.unwrap();
        assert_eq!(found.into_inner().node.unwrap().name, "n2");
    }
}

#[tokio::test]
async fn without_quorum_changes_fail_and_status_answers() {
    let served = settled().await;
    let channel = connect(&served).await;
    served.cluster.quorum.store(false, Ordering::Relaxed);
    let (code, name, message) = refusal(plan(&channel, "0.2.0").await);
    assert_eq!((code, name.as_str()), (Code::Unavailable, "no-quorum"));
    assert!(message.contains("node n1"), "{message}");
    let status = status(&channel).await;
    assert!(!status.confirmed);
    assert!(status.notes[0].contains("no leader confirmed the state"), "{:?}", status.notes);
}

#[tokio::test]
async fn the_status_of_two_nodes_shows_which_one_can_fail() {
    let served = Served::start(World::settled(2, spec())).await;
    let status = status(&connect(&served).await).await;
    let note = status.notes.last().unwrap();
    assert!(note.contains("n2 can fail") && note.contains("while n1 is down"), "{note}");
}

/// A host before `init`.
async fn outside() -> Served {
    let served = Served::start(World::empty(1, spec())).await;
    served.daemon.in_cluster.store(false, Ordering::Relaxed);
    served
}

#[tokio::test]
async fn before_init_the_status_explains_how_to_start() {
    let served = outside().await;
    let status = status(&connect(&served).await).await;
    assert_eq!(status.cluster_id, "");
    assert!(status.notes[0].contains("relupctl cluster init"), "{:?}", status.notes);
}

#[tokio::test]
async fn before_init_other_requests_explain_how_to_start() {
    let served = outside().await;
    let (code, name, message) = refusal(plan(&connect(&served).await, "0.2.0").await);
    assert_eq!((code, name.as_str()), (Code::FailedPrecondition, "not-initialized"));
    assert!(message.contains("relupctl cluster join TOKEN"), "{message}");
}

#[tokio::test]
async fn a_member_cannot_init_or_join_again() {
    let served = outside().await;
    let mut client = ClusterServiceClient::new(connect(&served).await);
    client.init_cluster(v1::InitClusterRequest {}).await.unwrap();
    let (_, name, _) = refusal(client.init_cluster(v1::InitClusterRequest {}).await);
    assert_eq!(name, "already-member");
    let token = "good".to_owned();
    let (_, name, _) = refusal(client.join_cluster(v1::JoinClusterRequest { token }).await);
    assert_eq!(name, "already-member");
}

#[tokio::test]
async fn only_its_owner_can_use_the_socket() {
    let served = outside().await;
    let mode = std::fs::metadata(&served.socket).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}
