//! The cluster at a glance, with whatever needs attention first.

use crate::connection::{answer, present, status};
use crate::dashboard::failures::{self, Failure};
use crate::dashboard::feed::{Feed, Refresh};
use crate::dashboard::usage::{self, Disk, Figures, Load, Usage};
use crate::dashboard::widgets::{self, Action, Badge, Events, MessageView, ROWS, Tone};
use crate::output::human;
use crate::view::plan::purpose;
use crate::view::site::other_notes;
use askama::Template;
use futures::future::join_all;
use relupd_proto::api::v1;
use relupd_proto::downtime::Downtime;
use std::collections::BTreeMap;
use tokio::sync::watch;

pub(super) const LAYOUT: &[&str] = &["cluster", "events"];

/// A rollout lists this many of its conditions. Its own page has them all.
const CONDITIONS: usize = 3;

/// The explanations of rollouts, by rollout ID.
type Explanations = BTreeMap<String, v1::ExplainRolloutResponse>;

#[derive(Template)]
#[template(path = "overview.html")]
struct Overview {
    id: String,
    failures: Vec<Failure>,
    attention: Vec<Attention>,
    apps: Vec<AppCard>,
    reachable: Badge,
    quorum: Badge,
    tolerance: MessageView,
    hosts: Vec<Host>,
}

struct Attention {
    tone: Tone,
    message: MessageView,
    rollout: Option<v1::RolloutSummary>,
    waits: Vec<MessageView>,
}

struct AppCard {
    name: String,
    url: String,
    health: Badge,
    is_frozen: bool,
    figures: Option<Figures>,
    /// The version, its settings, its commit, and its nodes.
    revisions: Vec<[String; 4]>,
    rollout: Option<v1::RolloutSummary>,
}

struct Host {
    node: v1::Node,
    state: Badge,
    proxy: Option<Badge>,
    load: Load,
    disk: Disk,
    role: String,
    action: Option<Action>,
}

pub(super) async fn show(feed: &Feed) -> anyhow::Result<()> {
    let latest = watch::Sender::new(Usage::Loading);
    let cluster = feed.section("cluster", Refresh::Live, async || {
        let status = status::with_traffic(&feed.session).await?;
        let (mut releases, mut explanations) = (Vec::new(), Explanations::new());
        // Without a quorum this would only time out.
        if status.cluster.as_ref().is_some_and(|cluster| cluster.confirmed) {
            let listed = feed.session.releases().list_releases(v1::ListReleasesRequest::default()).await;
            // The list only adds details to the page, and the next refresh asks again.
            releases = answer(listed).map(|list| list.releases).unwrap_or_default();
            explanations = explain(feed, &status.rollouts).await;
        }
        let page =
            Overview::new(status, &releases, &explanations, &latest.borrow(), feed.may(v1::Role::Admin))?;
        Ok(page.render()?)
    });
    let events = feed.section("events", Refresh::Live, async || {
        let all = feed.events.borrow();
        let notable = all.iter().rev().filter(|event| event.rollout.is_empty() || event.node_id.is_empty());
        Ok(Events { events: notable.take(8).collect() }.render()?)
    });
    let filter = v1::ListEventsRequest { last: 200, ..Default::default() };
    let measured = usage::follow(&feed.session, "", &latest);
    tokio::try_join!(cluster, events, measured, feed.follow_events(filter)).map(drop)
}

/// Queries the rollouts in progress. If one query fails, the next refresh repeats it.
async fn explain(feed: &Feed, rollouts: &[v1::RolloutSummary]) -> Explanations {
    let active = rollouts.iter().filter(|rollout| rollout.ended_at.is_none());
    let queries = active.map(|rollout| async move {
        let request = v1::ExplainRolloutRequest { rollout: rollout.id.clone() };
        let response = feed.session.rollouts().explain_rollout(request).await;
        Some((rollout.id.clone(), answer(response).ok()?))
    });
    join_all(queries).await.into_iter().flatten().collect()
}

impl Overview {
    fn new(
        status: v1::GetStatusResponse,
        releases: &[v1::Release],
        explanations: &Explanations,
        usage: &Usage,
        is_admin: bool,
    ) -> anyhow::Result<Self> {
        let cluster = present(status.cluster)?;
        let notes = other_notes(&cluster);
        let v1::ClusterStatus { cluster_id, confirmed, nodes, tolerance, unconfirmed, .. } = cluster;
        let alive = nodes.iter().filter(|node| node.liveness() == v1::Liveness::Alive).count();
        let quorum =
            if confirmed { Badge::new(Tone::Good, "available") } else { Badge::new(Tone::Bad, "lost") };
        let reachable = Badge::new(
            if alive == nodes.len() { Tone::Good } else { Tone::Bad },
            format!("{alive} of {} reachable", nodes.len()),
        );
        let is_about_visitors = |note: &String| status.apps.iter().any(|app| app.failing == *note);
        let is_repeated = |note: &&String| status.apps.iter().any(|app| failures::is_repeated_by(note, app));
        let notes = notes.iter().filter(|note| !is_repeated(note)).map(|note| Attention {
            tone: if *note == unconfirmed || is_about_visitors(note) { Tone::Bad } else { Tone::Warn },
            message: MessageView::new(note),
            rollout: None,
            waits: Vec::new(),
        });
        let rollouts = status.rollouts.iter().filter_map(|rollout| {
            let waits = explanations.get(&rollout.id).map(|explained| blockers(explained, &nodes));
            troubled(rollout, waits.unwrap_or_default())
        });
        let mut attention: Vec<Attention> = rollouts.chain(notes).collect();
        attention.sort_by_key(|one| one.tone);
        let mut apps: Vec<AppCard> =
            status.apps.iter().map(|app| AppCard::new(app, releases, &status.rollouts, usage)).collect();
        apps.sort_by_key(|app| app.health.tone.min(Tone::Muted));
        let mut hosts: Vec<Host> =
            nodes.into_iter().map(|node| Host::new(node, &status.apps, usage, is_admin)).collect();
        hosts.sort_by_cached_key(|host| (host.state.tone, human::name_order(&host.node.name)));
        Ok(Self {
            id: cluster_id,
            failures: status.apps.iter().flat_map(failures::of).collect(),
            attention,
            apps,
            reachable,
            quorum,
            tolerance: MessageView::new(&tolerance),
            hosts,
        })
    }
}

/// What the rollout is waiting for, without its normal steps.
fn blockers(explained: &v1::ExplainRolloutResponse, nodes: &[v1::Node]) -> Vec<MessageView> {
    // A restarted daemon cannot tell how long a node has been unreachable.
    let is_lost = |id: &str| nodes.iter().any(|node| node.id == id && node.liveness() != v1::Liveness::Alive);
    let waits =
        explained.waiting_for.iter().filter(|one| widgets::needs_attention(one) || is_lost(&one.node_id));
    let troubles = explained.troubles.iter().filter(|one| widgets::needs_attention(one));
    waits.chain(troubles).take(CONDITIONS).map(widgets::wait).collect()
}

fn troubled(rollout: &v1::RolloutSummary, waits: Vec<MessageView>) -> Option<Attention> {
    let (tone, state) = match Badge::of_rollout(rollout) {
        Badge { tone, text } if tone <= Tone::Warn => {
            (tone, format!("{text}{}", human::prefixed(": ", &rollout.reason)))
        }
        _ if waits.is_empty() => return None,
        _ => (Tone::Warn, "waiting".to_owned()),
    };
    let message =
        MessageView::new(&format!("{}, {state}", purpose(rollout.goal(), &rollout.app, &rollout.version)));
    Some(Attention { tone, message, rollout: Some(rollout.clone()), waits })
}

impl AppCard {
    fn new(app: &v1::App, releases: &[v1::Release], rollouts: &[v1::RolloutSummary], usage: &Usage) -> Self {
        let revision = |((version, settings), nodes): ((String, String), Vec<String>)| {
            let release =
                releases.iter().find(|release| release.name == app.release && release.version == version);
            let commit = release.map(|release| widgets::commit(&release.commit)).unwrap_or_default();
            [version, settings, commit, widgets::few(&nodes)]
        };
        Self {
            name: app.name.clone(),
            url: app.url.clone(),
            health: Badge::of_app(app),
            is_frozen: app.freeze.is_some(),
            figures: usage.of_app(app),
            revisions: widgets::by_revision(app).into_iter().map(revision).collect(),
            rollout: rollouts.iter().rfind(|rollout| rollout.app == app.name).cloned(),
        }
    }
}

impl Host {
    fn new(node: v1::Node, apps: &[v1::App], usage: &Usage, is_admin: bool) -> Self {
        let state = match (node.liveness(), &node.drain) {
            (_, Some(drain)) if !drain.waits_for.is_empty() => Badge::new(Tone::Busy, "draining"),
            (_, Some(_)) => Badge::new(Tone::Muted, "drained"),
            (v1::Liveness::Alive, None) => Badge::new(Tone::Good, "reachable"),
            (v1::Liveness::Dead, None) => Badge::new(Tone::Bad, "unreachable"),
            (_, None) => Badge::new(Tone::Warn, "unknown"),
        };
        let name = &node.name;
        // The cluster refuses a drain that only `min_healthy` rules out, and says why.
        let is_last = |why| !matches!(why, Downtime::BelowMinimum { left: 1.., .. });
        let affected = apps.iter().filter(|app| app.downtime_without(&node.id).is_some_and(is_last));
        let affected = Vec::from_iter(affected.map(|app| app.name.as_str())).join(" and ");
        let (label, action, question) = match node.drain {
            None if !affected.is_empty() => (
                "Drain",
                "drain",
                format!("Drain {name}? No other host serves {affected}, so the site goes down."),
            ),
            None => ("Drain", "drain", format!("Drain {name}? Its apps stop, and rollouts skip it.")),
            Some(_) => ("Undrain", "undrain", format!("Return {name} to service? Its apps start again.")),
        };
        let action = is_admin.then(|| Action::new(label, action, &node.id, question));
        let role = if node.leader { "leader".to_owned() } else { human::label(node.raft_role()) };
        let disk = usage.of_host(&node);
        let proxy = Badge::of_proxy(&node);
        let load = usage.load_of(&node);
        Self { node, state, proxy, load, disk, role, action }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn among_200_hosts_a_lost_one_comes_first_and_names_stay_text() {
        let node = |number| v1::Node {
            name: format!("<i>{number}"),
            liveness: if number == 150 { v1::Liveness::Dead } else { v1::Liveness::Alive }.into(),
            ..Default::default()
        };
        let cluster = v1::ClusterStatus { nodes: (0..200).map(node).collect(), ..Default::default() };
        let status = v1::GetStatusResponse { cluster: Some(cluster), ..Default::default() };
        let page = Overview::new(status, &[], &Explanations::new(), &Usage::Loading, false).unwrap();
        assert_eq!(page.hosts[0].node.name, "<i>150");
        let html = page.render().unwrap();
        assert!(html.contains("184 more") && !html.contains("<i>") && !html.contains("<button"));
    }

    #[test]
    fn a_rollback_needs_attention_only_if_it_cannot_continue_by_itself() {
        let page = |cause: v1::WaitCause, liveness: v1::Liveness| {
            let node = v1::Node { id: "1".to_owned(), liveness: liveness.into(), ..Default::default() };
            let cluster = v1::ClusterStatus { confirmed: true, nodes: vec![node], ..Default::default() };
            let rollout = v1::RolloutSummary {
                id: "r2".to_owned(),
                phase: v1::Phase::Preparing.into(),
                goal: v1::PlanGoal::Earlier.into(),
                ..Default::default()
            };
            let status = v1::GetStatusResponse {
                cluster: Some(cluster),
                rollouts: vec![rollout],
                ..Default::default()
            };
            let condition = v1::Condition {
                node_id: "1".to_owned(),
                text: "the condition".to_owned(),
                cause: cause.into(),
                ..Default::default()
            };
            let explained = v1::ExplainRolloutResponse { waiting_for: vec![condition], ..Default::default() };
            let explanations = Explanations::from([("r2".to_owned(), explained)]);
            Overview::new(status, &[], &explanations, &Usage::Loading, false).unwrap().render().unwrap()
        };
        for (cause, liveness, is_listed) in [
            (v1::WaitCause::Progress, v1::Liveness::Alive, false),
            (v1::WaitCause::Unspecified, v1::Liveness::Alive, false),
            (v1::WaitCause::Unspecified, v1::Liveness::Dead, true),
            (v1::WaitCause::Operator, v1::Liveness::Alive, true),
            (v1::WaitCause::Node, v1::Liveness::Alive, true),
        ] {
            let html = page(cause, liveness);
            for text in ["Needs attention", "Rollback r2", "the condition"] {
                assert_eq!(html.contains(text), is_listed, "{cause:?} {liveness:?} {text}");
            }
        }
    }

    #[test]
    fn settings_are_named_only_where_they_tell_nodes_apart() {
        let shown = |settings: [&str; 2]| {
            let instance = |settings: &str| v1::Instance {
                run_state: v1::RunState::Up.into(),
                running: "0.1.0".to_owned(),
                settings: settings.to_owned(),
                ..Default::default()
            };
            let app = v1::App { instances: settings.map(instance).into(), ..Default::default() };
            Vec::from_iter(widgets::by_revision(&app).into_keys().map(|(_, settings)| settings))
        };
        assert_eq!(shown(["s1", "s1"]), [""]);
        assert_eq!(shown(["s1", "s2"]), ["settings s1", "settings s2"]);
    }
}
