//! relupctl with a daemon from before the previous release.

use crate::answers::{cluster, node};
use crate::daemon::{Daemon, Prepared, text};
use relupd_proto::api::v1;

/// The node that responds runs this version, and the others run the previous release.
fn daemon_of(version: &str) -> Daemon {
    let nodes = vec![node(1), v1::Node { daemon_version: version.to_owned(), ..node(2) }, node(3)];
    Prepared::default()
        .with(v1::GetStatusResponse {
            cluster: Some(v1::ClusterStatus { nodes, ..cluster() }),
            ..Default::default()
        })
        .with(v1::ListNodesResponse { nodes: Vec::new() })
        .with(v1::RemoveNodeResponse { node_id: node(3).id, name: node(3).name })
        .with(v1::BackupClusterResponse { backup: b"a backup".to_vec() })
        .listen()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_daemon_before_the_previous_release_is_refused_with_what_to_install() {
    daemon_of("0.6.0-1").run(&["node", "list"]).await.success();
    let refused = daemon_of("0.5.0-1").run(&["node", "list"]).await.code(1).stdout("");
    let error = text(&refused.get_output().stderr);
    assert!(error.contains("runs relupd 0.5.0-1") && error.contains("relupctl cluster upgrade"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_commands_that_prepare_an_upgrade_reach_a_daemon_of_any_version() {
    let daemon = daemon_of("0.1.0-1");
    for line in ["cluster status", "cluster backup relupd.backup --unencrypted", "node remove web-3 --yes"] {
        daemon.run(&Vec::from_iter(line.split(' '))).await.success();
    }
}
