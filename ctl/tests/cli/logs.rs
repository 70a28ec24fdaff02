//! `relupctl logs` with a daemon that can neither search nor remove colours.

use crate::daemon::{Prepared, text};
use relupd_proto::api::v1;

#[tokio::test]
async fn an_older_daemon_shows_no_colour_codes_and_never_ignores_a_filter() {
    let part = v1::FollowLogsResponse {
        node_name: "web-1".to_owned(),
        text: "\x1b[1;31mfailed\x1b[0m\x1b[2J\n".to_owned(),
        ..Default::default()
    };
    let daemon = Prepared::default().with(vec![part]).listen();
    daemon.run(&["logs", "shop"]).await.success().stdout("web-1  failed\\u{1b}[2J\n");
    for filter in ["--grep=ok", "--since=1h"] {
        let refused = daemon.run(&["logs", "shop", filter]).await.code(1).stdout("");
        assert!(text(&refused.get_output().stderr).contains("upgrade relupd"), "{filter}");
    }
}
