//! Streams an app's logs from its hosts.

use super::excerpts::Excerpts;
use super::queries::{nodes_of, site_nodes_of};
use crate::api::context::{Answers, ApiContext, Follower, peer};
use crate::api::error::{invalid, refused};
use crate::api::limits::Scoped;
use crate::api::{access, resolve, view};
use crate::query::{AppQuery, QueryRouter};
use crate::trail::Action;
use regex::Regex;
use relupd_core::ids::{AppName, NodeId};
use relupd_core::state::node::Role;
use relupd_core::{chain, message};
use relupd_proto::api::v1;
use relupd_proto::peer::v1::{LogPart, LogQuestion, LogSearch};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tonic::{Request, Status};

/// How often to poll for new lines.
const INTERVAL: Duration = Duration::from_millis(500);

/// The limit on the lines that a search keeps for each node, in bytes.
const MAX_KEPT: usize = 8 << 20;

/// The size at which they are split into responses, in bytes.
const RESPONSE: usize = 256 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LogKind {
    Output,
    Requests,
}

/// Selects lines.
pub(super) struct Search {
    kind: LogKind,
    /// Unix time. `None` if the newest lines are wanted, which needs no search through the older ones.
    since_second: Option<i64>,
    /// The hosts apply it.
    pattern: String,
    /// Takes the place of the pattern. This daemon applies it, because the lines around a match may be in another part.
    excerpts: Option<Excerpts>,
}

pub(super) fn search(
    context: &ApiContext,
    request: &Request<v1::SearchLogsRequest>,
    kind: LogKind,
) -> Result<Answers<v1::FollowLogsResponse>, Status> {
    context.admit(request, Role::Operator)?;
    let v1::SearchLogsRequest { logs, since, mut pattern, around } = request.get_ref().clone();
    let mut logs = logs.unwrap_or_default();
    let wants_newest = kind == LogKind::Requests && since.is_none() && pattern.is_empty();
    let since_second = (logs.lines > 0 && !wants_newest).then(|| since.map_or(0, |since| since.seconds));
    let mut excerpts = None;
    if around > 0 {
        let matcher = Regex::new(&pattern).map_err(|error| invalid(format!("invalid search: {error}")))?;
        excerpts = Some(Excerpts::new(matcher, around));
        pattern.clear();
        if logs.lines > 0 {
            // Fewer lines might not include the last match itself.
            logs.lines = logs.lines.max(around.saturating_mul(2).saturating_add(1));
        }
    }
    if kind == LogKind::Requests {
        let state = context.local_state()?;
        let app = resolve::app(&state, &logs.app)?;
        if !app.proxy().is_some_and(|proxy| proxy.request_log) {
            return Err(refused(message!(
                "app {} has no request log", app.name();
                hint: "add `request_log = true` to [proxy] in its spec, and deploy"
            )));
        }
    }
    start(context, request, logs, Some(Search { kind, since_second, pattern, excerpts }))
}

/// Sends the existing lines from each node. With `follow`, then sends new lines until the caller disconnects.
pub(super) fn start<T: Scoped>(
    context: &ApiContext,
    request: &Request<T>,
    v1::FollowLogsRequest { app, node, lines, follow }: v1::FollowLogsRequest,
    search: Option<Search>,
) -> Result<Answers<v1::FollowLogsResponse>, Status> {
    // App logs can contain anything, including passwords.
    context.admit(request, Role::Operator)?;
    let state = context.local_state()?;
    let app = resolve::app(&state, &app)?;
    let is_requests = search.as_ref().is_some_and(|search| search.kind == LogKind::Requests);
    let nodes = if is_requests { site_nodes_of(&state, app, &node)? } else { nodes_of(&state, app, &node)? };
    let action = if is_requests { Action::ReadRequestLog } else { Action::ReadLog };
    access::record_read(context, request, action, app.name().as_str());
    let (follower, answers) = Follower::start(context.clone(), peer(request)?)?;
    let hosts = context.member()?.queries.clone();
    let excerpts = search.as_ref().and_then(|search| search.excerpts.as_ref());
    let unread = |node: &NodeId| (*node, Progress { excerpts: excerpts.cloned(), ..Progress::default() });
    let progress = nodes.iter().map(unread).collect();
    follower.spawn(|follower| {
        let reader = Reader { follower, hosts, app: app.name().clone(), lines, search, progress };
        reader.run(nodes, follow)
    });
    Ok(answers)
}

struct Reader {
    follower: Follower<v1::FollowLogsResponse>,
    hosts: QueryRouter,
    app: AppName,
    lines: u32,
    search: Option<Search>,
    progress: BTreeMap<NodeId, Progress>,
}

/// How far one node's log has been read.
#[derive(Default)]
struct Progress {
    position: String,
    /// The error from the last poll.
    trouble: String,
    /// Whether the lines that existed at the start have been read.
    has_caught_up: bool,
    matches: Newest,
    excerpts: Option<Excerpts>,
}

impl Reader {
    async fn run(mut self, nodes: Vec<NodeId>, follow: bool) {
        // Without a quorum the other nodes may not respond, which must not delay this node's lines.
        let me = self.follower.context().control().me();
        let (own, others): (Vec<NodeId>, Vec<NodeId>) = nodes.iter().partition(|node| **node == me);
        let mut due = [own, others];
        loop {
            for mut asked in due {
                while !asked.is_empty() {
                    let Some(more) = self.send_parts(&asked).await else { return };
                    asked = more;
                    // A long search sends nothing, so it would not notice that the caller has disconnected.
                    if !asked.is_empty() && !self.follower.pause(Duration::ZERO, Role::Operator).await {
                        return;
                    }
                }
            }
            if !follow || !self.follower.pause(INTERVAL, Role::Operator).await {
                return;
            }
            due = [nodes.clone(), Vec::new()];
        }
    }

    fn query(&self, node: NodeId) -> AppQuery {
        let after = self.progress.get(&node).map(|progress| progress.position.clone()).unwrap_or_default();
        let Some(search) = &self.search else {
            return AppQuery::Log(LogQuestion { lines: self.lines, after });
        };
        let asked = LogSearch {
            since_second: search.since_second,
            after,
            pattern: search.pattern.clone(),
            lines: self.lines,
        };
        match search.kind {
            LogKind::Output => AppQuery::LogSearch(asked),
            LogKind::Requests => AppQuery::RequestSearch(asked),
        }
    }

    /// Reads one part from each node. Returns the nodes that have more, or `None` if the caller has disconnected.
    async fn send_parts(&mut self, nodes: &[NodeId]) -> Option<Vec<NodeId>> {
        let asked: Vec<(NodeId, AppQuery)> = nodes.iter().map(|node| (*node, self.query(*node))).collect();
        let answers = self.hosts.ask_each(Some(&self.app), asked).await;
        let limit = self.search.is_some().then_some(self.lines as usize);
        let mut have_more = Vec::new();
        for (node, answer) in answers {
            let part = answer.map(|answer| answer.log.unwrap_or_default()).map_err(|error| chain(&error));
            have_more.extend(part.as_ref().is_ok_and(|part| part.more).then_some(node));
            let responses = self.progress.entry(node).or_default().advance(part, limit);
            let node_name = self
                .follower
                .context()
                .state()
                .map(|state| view::node_name(&state, node))
                .unwrap_or_default();
            for response in responses {
                if !self
                    .follower
                    .send(v1::FollowLogsResponse { node_name: node_name.clone(), ..response })
                    .await
                {
                    return None;
                }
            }
        }
        Some(have_more)
    }
}

impl Progress {
    /// Returns what to send for a part or an error. A search has a `limit`: it reads the log from its oldest line on,
    /// so it knows the newest matches only at the end.
    fn advance(
        &mut self,
        part: Result<LogPart, String>,
        limit: Option<usize>,
    ) -> Vec<v1::FollowLogsResponse> {
        let LogPart { mut text, next, more, notice } = match part {
            Ok(part) => part,
            // Report each error only once.
            Err(trouble) if trouble == self.trouble => return Vec::new(),
            Err(trouble) => {
                self.trouble.clone_from(&trouble);
                return vec![v1::FollowLogsResponse { trouble, ..Default::default() }];
            }
        };
        self.trouble.clear();
        self.position = next;
        if let Some(excerpts) = &mut self.excerpts {
            text = excerpts.select(&text);
        }
        let mut responses = vec![v1::FollowLogsResponse { notice, ..Default::default() }];
        match limit {
            Some(limit) if !self.has_caught_up => {
                self.matches.add(&text, limit);
                if !more {
                    responses.extend(std::mem::take(&mut self.matches).into_responses(limit));
                }
            }
            Some(_) | None => responses[0].text = text,
        }
        responses.retain(|response| !response.text.is_empty() || !response.notice.is_empty());
        // An empty response tells a search without matches from a node that did not answer.
        if limit.is_some() && !more && !self.has_caught_up && responses.is_empty() {
            responses.push(v1::FollowLogsResponse::default());
        }
        self.has_caught_up |= !more;
        responses
    }
}

/// The newest of the lines that were added.
#[derive(Default)]
struct Newest {
    lines: VecDeque<String>,
    bytes: usize,
    dropped: usize,
}

impl Newest {
    fn add(&mut self, text: &str, limit: usize) {
        self.lines.extend(text.split_inclusive('\n').map(str::to_owned));
        self.bytes += text.len();
        while self.lines.len() > limit || self.bytes > MAX_KEPT {
            let Some(oldest) = self.lines.pop_front() else { break };
            self.bytes -= oldest.len();
            self.dropped += 1;
        }
    }

    fn into_responses(self, limit: usize) -> Vec<v1::FollowLogsResponse> {
        let (shown, all) = (self.lines.len(), self.lines.len() + self.dropped);
        let notice = match self.dropped {
            0 => String::new(),
            _ if shown == limit => {
                format!("showing the last {shown} of {all} selected lines; --lines shows more")
            }
            _ => format!(
                "showing the last {shown} of {all} selected lines, because they fill {} MiB",
                MAX_KEPT >> 20
            ),
        };
        let (mut responses, mut next) = (Vec::new(), v1::FollowLogsResponse { notice, ..Default::default() });
        for line in self.lines {
            next.text += &line;
            if next.text.len() >= RESPONSE {
                responses.push(std::mem::take(&mut next));
            }
        }
        responses.push(next);
        responses
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(text: &str, more: bool) -> Result<LogPart, String> {
        Ok(LogPart { text: text.to_owned(), more, ..LogPart::default() })
    }

    #[test]
    fn a_search_limits_the_existing_matches_but_not_new_ones() {
        let mut progress = Progress::default();
        assert!(progress.advance(part("1\n2\n3\n", true), Some(2)).is_empty());
        assert!(progress.advance(part("", true), Some(2)).is_empty());
        let existing = progress.advance(part("4\n", false), Some(2));
        assert_eq!((existing.len(), existing[0].text.as_str()), (1, "3\n4\n"));
        assert!(existing[0].notice.contains("last 2 of 4"), "{existing:?}");
        assert_eq!(progress.advance(part("5\n6\n7\n", false), Some(2))[0].text, "5\n6\n7\n");
    }

    #[test]
    fn a_search_without_matches_answers_once() {
        let mut progress = Progress::default();
        assert_eq!(progress.advance(part("", false), Some(2)), [v1::FollowLogsResponse::default()]);
        assert!(progress.advance(part("", false), Some(2)).is_empty());
    }

    #[test]
    fn an_error_is_reported_once() {
        let mut progress = Progress::default();
        assert_eq!(progress.advance(Err("down".to_owned()), None)[0].trouble, "down");
        assert!(progress.advance(Err("down".to_owned()), None).is_empty());
        assert_eq!(progress.advance(part("1\n", true), None)[0].text, "1\n");
        assert_eq!(progress.advance(Err("down".to_owned()), None).len(), 1);
    }
}
