//! One app: its usage, instances, history, crashes, logs, peers and audit findings.

use super::visitors;
use crate::connection::{answer, present, status};
use crate::dashboard::failures;
use crate::dashboard::feed::{Feed, Refresh};
use crate::dashboard::usage::{self, Figures, Usage};
use crate::dashboard::widgets::{self, Action, Badge, Errors, MessageView, ROWS};
use crate::error::Context as _;
use crate::error::exit::ServerError;
use crate::output::{human, log_line, printable};
use crate::rollout::migrations;
use crate::view::node::running;
use crate::view::plan::purpose;
use askama::Template;
use relupd_proto::api::v1;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tokio::sync::watch;
use tokio_stream::StreamExt as _;

pub(super) const LAYOUT: &[&str] =
    &["app", "charts", "failures", "instances", "schedules", "history", "errors", "logs", "peers", "audit"];

const REVISIONS: usize = 10;
const LOG_LINES: usize = 300;

#[derive(Template)]
#[template(path = "app.html")]
struct Summary {
    app: v1::App,
    figures: Option<Figures>,
    pending: Vec<v1::SettingDiff>,
    actions: Vec<Action>,
}

#[derive(Template)]
#[template(path = "instances.html")]
struct InstanceCards {
    app: v1::App,
    instances: Vec<Row>,
    rollouts: Vec<v1::RolloutSummary>,
    secrets: Vec<v1::Secret>,
}

struct Row {
    instance: v1::Instance,
    badge: Badge,
    settings: String,
    usage: String,
}

#[derive(Template)]
#[template(path = "history.html")]
struct History<'a> {
    /// Each with its difference from the one before, if their releases differ and the cluster still has both.
    revisions: Vec<(&'a v1::PastPair, Option<&'a v1::ReleaseDiff>)>,
}

#[derive(Template)]
#[template(path = "logs.html")]
struct Logs<'a> {
    /// Numbered, with the node's name.
    lines: &'a VecDeque<(u64, String, String)>,
    may_read: bool,
}

#[derive(Template)]
#[template(path = "peers.html")]
struct Peers(v1::ListPeersResponse);

#[derive(Template)]
#[template(path = "audit.html")]
struct Audit {
    /// Each finding with the nodes that have it.
    findings: BTreeMap<(v1::FindingKind, String, String), Vec<String>>,
    unanswered: Vec<v1::Unanswered>,
}

pub(super) async fn show(feed: &Feed, name: &str) -> anyhow::Result<()> {
    let (app, session) = (|| name.to_owned(), &feed.session);
    let latest = watch::Sender::new(Usage::Loading);
    let measured = usage::follow(session, name, &latest);
    let summary = feed
        .section("app", Refresh::Live, async || Ok(Summary::query(feed, name, &latest).await?.render()?));
    let charts = feed.section("charts", Refresh::Seconds(10), async || visitors::charts(feed, name).await);
    let failed_requests =
        feed.section("failures", Refresh::Seconds(5), async || visitors::failures(feed, name).await);
    let instances = feed.section("instances", Refresh::Live, async || {
        Ok(InstanceCards::query(feed, name, &latest).await?.render()?)
    });
    let schedules =
        feed.section("schedules", Refresh::Seconds(5), async || super::schedules::section(feed, name).await);
    let mut diffs = BTreeMap::new();
    let history =
        feed.section("history", Refresh::Seconds(2), async || history(feed, name, &mut diffs).await);
    let errors = feed.section("errors", Refresh::Seconds(5), async || {
        let found = answer(
            session.apps().list_errors(v1::ListErrorsRequest { app: app(), node: String::new() }).await,
        )?;
        Ok(Errors { title: "Errors", found }.render()?)
    });
    let logs = feed.section("logs", Refresh::Seconds(5), async || logs(feed, name).await);
    let peers = feed.section("peers", Refresh::Seconds(10), async || {
        let mut found = answer(session.apps().list_peers(v1::ListPeersRequest { app: app() }).await)?;
        found.peers.sort_by_key(|peer| peer.misses.is_empty());
        Ok(Peers(found).render()?)
    });
    let audit = feed.section("audit", Refresh::Seconds(120), async || {
        let v1::AuditResponse { hosts, unanswered, .. } =
            answer(session.audits().audit(v1::AuditRequest { app: app() }).await)?;
        let mut findings: BTreeMap<_, Vec<String>> = BTreeMap::new();
        for host in hosts {
            for finding in host.findings {
                findings
                    .entry((finding.kind(), finding.text, finding.remedy))
                    .or_default()
                    .push(host.node_name.clone());
            }
        }
        Ok(Audit { findings, unanswered }.render()?)
    });
    let events = feed.follow_events(v1::ListEventsRequest { last: 1, ..Default::default() });
    tokio::try_join!(
        summary,
        measured,
        charts,
        failed_requests,
        instances,
        schedules,
        history,
        errors,
        logs,
        peers,
        audit,
        events
    )
    .map(drop)
}

impl Summary {
    /// Queries the app's state. The status needs no quorum, so the page shows what visitors get even without one.
    async fn query(feed: &Feed, name: &str, latest: &watch::Sender<Usage>) -> anyhow::Result<Self> {
        let session = &feed.session;
        let status = status::with_traffic(session).await?;
        let app = status.apps.into_iter().find(|app| app.name == name);
        let app = app.with_context(|| format!("there is no app {name:?}"))?;
        let mut pending = Vec::new();
        let mut actions = Vec::new();
        if status.cluster.is_some_and(|cluster| cluster.confirmed) {
            let diff = session.apps().diff_app(v1::DiffAppRequest { name: name.to_owned() }).await;
            // An app that was never deployed has nothing to compare.
            // After any other failure, the next refresh asks again.
            pending = answer(diff).map(|diff| diff.changes).unwrap_or_default();
            if feed.may(v1::Role::Operator) && app.rollout.is_empty() {
                actions.extend(restart_action(&app));
                actions.extend(rollback_action(feed, name).await?);
            }
        }
        let figures = latest.borrow().of_app(&app);
        Ok(Self { app, figures, pending, actions })
    }
}

fn restart_action(app: &v1::App) -> Option<Action> {
    let question = format!(
        "Restart {}? A rollout replaces each instance, and what they keep in memory is lost. New values of secrets take effect.",
        app.name
    );
    (app.running && !app.current.is_empty()).then(|| Action::new("Restart", "restart", &app.name, question))
}

async fn rollback_action(feed: &Feed, name: &str) -> anyhow::Result<Option<Action>> {
    let history =
        answer(feed.session.apps().get_app(v1::GetAppRequest { name: name.to_owned() }).await)?.history;
    let Some(to) = history.iter().skip(1).find(|revision| revision.unusable.is_empty()) else {
        return Ok(None);
    };
    let kept = migrations::kept_under(&feed.session, name, &to.version)
        .await
        .unwrap_or_else(|_| Some("it is unknown whether migrations stay applied.".to_owned()));
    let warning = human::prefixed(" Warning: ", &kept.unwrap_or_default());
    let question = format!("Roll {name} back to {} with settings {}?{warning}", to.version, to.settings);
    let mut action = Action::new("Roll back", "rollback", name, question);
    action.seen = format!("{} {}", to.version, to.settings);
    Ok(Some(action))
}

impl InstanceCards {
    async fn query(feed: &Feed, name: &str, latest: &watch::Sender<Usage>) -> anyhow::Result<Self> {
        let session = &feed.session;
        let own = || name.to_owned();
        let (found, rollouts, secrets) = tokio::join!(
            async { session.apps().get_app(v1::GetAppRequest { name: own() }).await },
            async { session.rollouts().list_rollouts(v1::ListRolloutsRequest { app: own() }).await },
            async { session.apps().list_secrets(v1::ListSecretsRequest { app: own() }).await },
        );
        let app = present(answer(found)?.app)?;
        let row = |instance: &v1::Instance| Row {
            instance: instance.clone(),
            badge: Badge::of_instance(instance, &app),
            settings: widgets::settings(instance, &app),
            usage: latest.borrow().of_instance(instance),
        };
        let mut instances: Vec<Row> = app.instances.iter().map(row).collect();
        instances.sort_by_cached_key(|row| (row.badge.tone, human::name_order(&row.instance.node_name)));
        let rollouts = answer(rollouts)?.rollouts.into_iter().take(5).collect();
        Ok(Self { app, instances, rollouts, secrets: answer(secrets)?.secrets })
    }
}

/// Renders the app's history. Comparing releases is expensive, so `diffs` keeps the results, and each call adds only one.
async fn history(
    feed: &Feed,
    name: &str,
    diffs: &mut BTreeMap<[String; 2], Option<v1::ReleaseDiff>>,
) -> anyhow::Result<String> {
    let v1::GetAppResponse { app, history } =
        answer(feed.session.apps().get_app(v1::GetAppRequest { name: name.to_owned() }).await)?;
    let versions = |index: usize| {
        Some([history.get(index + 1)?.version.clone(), history[index].version.clone()])
            .filter(|[from, to]| from != to)
    };
    let shown = 0..history.len().min(REVISIONS);
    if let Some([from, to]) = shown.clone().filter_map(versions).find(|pair| !diffs.contains_key(pair)) {
        let request =
            v1::DiffReleasesRequest { name: present(app)?.release, from: from.clone(), to: to.clone() };
        let found = match answer(feed.session.releases().diff_releases(request).await) {
            Err(error) if error.is_lost() => return Err(error.into()),
            // The cluster may no longer have an old release, and the history is useful without the comparison.
            found => found.ok(),
        };
        diffs.insert([from, to], found.and_then(|found| found.diff));
    }
    let revisions =
        shown.map(|index| (&history[index], versions(index).and_then(|pair| diffs.get(&pair)?.as_ref())));
    Ok(History { revisions: revisions.collect() }.render()?)
}

/// Follows the app's logs. It updates its section itself, for as long as the stream lasts.
async fn logs(feed: &Feed, name: &str) -> anyhow::Result<String> {
    let (mut lines, mut number, may_read) = (VecDeque::new(), 0, feed.may(v1::Role::Operator));
    if may_read {
        feed.show("logs", &Logs { lines: &lines, may_read }.render()?).await;
        let request =
            v1::FollowLogsRequest { app: name.to_owned(), node: String::new(), lines: 30, follow: true };
        let stream = answer(feed.session.apps().follow_logs(request).await)?;
        let mut batches = std::pin::pin!(stream.chunks_timeout(256, Duration::from_millis(200)));
        while let Some(batch) = batches.next().await {
            for part in batch {
                let v1::FollowLogsResponse { node_name, text, trouble, notice } =
                    part.map_err(ServerError::from)?;
                for line in
                    notice.lines().chain(text.lines()).chain(trouble.lines()).filter(|line| !line.is_empty())
                {
                    number += 1;
                    let start = &line[..line.floor_char_boundary(2000)];
                    lines.push_back((
                        number,
                        node_name.clone(),
                        printable(&log_line::with_one_time(start).replace('\t', "    ")),
                    ));
                }
                lines.drain(..lines.len().saturating_sub(LOG_LINES));
            }
            feed.show("logs", &Logs { lines: &lines, may_read }.render()?).await;
        }
    }
    Ok(Logs { lines: &lines, may_read }.render()?)
}
