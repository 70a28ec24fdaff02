//! Sends the output of an app to a caller.

use crate::api::context::Follower;
use crate::api::view;
use crate::logs::AppLogs;
use futures::{StreamExt as _, stream};
use relupd_core::chain;
use relupd_core::ids::{AppName, NodeId};
use relupd_core::state::node::Role;
use relupd_proto::api::v1;
use std::collections::BTreeMap;
use std::time::Duration;

/// How often to ask for new lines.
const INTERVAL: Duration = Duration::from_millis(500);

/// Nodes that are asked at the same time.
const AT_ONCE: usize = 16;

pub(super) struct LogsWanted {
    pub(super) app: AppName,
    pub(super) nodes: Vec<NodeId>,
    /// Of each node, to begin with.
    pub(super) lines: u32,
    pub(super) follow: bool,
}

/// Sends what there is, and then what comes, until the caller leaves.
pub(super) async fn send_logs(follower: Follower<v1::FollowLogsResponse>, logs: AppLogs, wanted: LogsWanted) {
    let LogsWanted { app, nodes, lines, follow } = wanted;
    // Where the next lines of each node begin, and what was told of it last.
    let mut known: BTreeMap<NodeId, (String, String)> = BTreeMap::new();
    loop {
        let asked = nodes.iter().map(|node| (*node, known.get(node).cloned().unwrap_or_default().0));
        let answers = stream::iter(asked.collect::<Vec<_>>())
            .map(async |(node, after)| (node, logs.read(node, &app, lines, &after).await))
            .buffered(AT_ONCE)
            .collect::<Vec<_>>()
            .await;
        for (node, answer) in answers {
            let (next, told) = known.entry(node).or_default();
            let (text, trouble) = match answer {
                Ok(part) => {
                    next.clone_from(&part.next);
                    (part.text, String::new())
                }
                Err(error) => (String::new(), chain(&error)),
            };
            // A trouble is told once.
            let is_news = !text.is_empty() || (!trouble.is_empty() && *told != trouble);
            told.clone_from(&trouble);
            let node_name = follower.context().state().map(|state| view::node_name(&state, node));
            let node_name = node_name.unwrap_or_default();
            if is_news && !follower.send(v1::FollowLogsResponse { node_name, text, trouble }).await {
                return;
            }
        }
        if !follow || !follower.pause(INTERVAL, Role::Operator).await {
            return;
        }
    }
}
