//! `relupctl logs`.

use crate::daemon::Prepared;
use relupd_proto::api::v1;

#[tokio::test]
async fn control_characters_in_a_log_never_reach_the_terminal() {
    let part = v1::FollowLogsResponse {
        node_name: "web-1".to_owned(),
        text: "failed\x1b[2J\n".to_owned(),
        ..Default::default()
    };
    let daemon = Prepared::default().with(vec![part]).listen();
    for option in ["--lines=1", "--grep=failed", "--requests"] {
        daemon.run(&["logs", "shop", option]).await.success().stdout("web-1  failed\\u{1b}[2J\n");
    }
}
