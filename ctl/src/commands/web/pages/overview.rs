//! The cluster at a glance, with whatever needs attention first.

use crate::commands::plan::purpose;
use crate::commands::web::feed::{Feed, Refresh};
use crate::commands::web::widgets::{self, Action, Badge, Events, MessageView, ROWS, Tone};
use crate::connection::{answer, present};
use crate::human;
use askama::Template;
use relupd_proto::api::v1;

pub(super) const LAYOUT: &[&str] = &["cluster", "events"];

#[derive(Template)]
#[template(path = "overview.html")]
struct Overview {
    id: String,
    attention: Vec<Attention>,
    tiles: [(&'static str, Badge, String); 2],
    apps: Vec<AppCard>,
    hosts: Vec<Host>,
}

struct Attention {
    tone: Tone,
    message: MessageView,
    rollout: Option<String>,
}

struct AppCard {
    name: String,
    health: Badge,
    is_frozen: bool,
    /// The version, its settings, its commit, and its nodes.
    revisions: Vec<[String; 4]>,
    rollout: Option<v1::RolloutSummary>,
}

struct Host {
    node: v1::Node,
    state: Badge,
    role: String,
    action: Option<Action>,
}

pub(super) async fn show(feed: &Feed) -> anyhow::Result<()> {
    let cluster = feed.section("cluster", Refresh::Live, async || {
        let status = answer(feed.session.cluster().get_status(v1::GetStatusRequest::default()).await)?;
        let mut releases = Vec::new();
        // Without a quorum this would only time out.
        if status.cluster.as_ref().is_some_and(|cluster| cluster.confirmed) {
            let listed = feed.session.releases().list_releases(v1::ListReleasesRequest::default()).await;
            releases = answer(listed).map(|list| list.releases).unwrap_or_default();
        }
        Ok(Overview::new(status, &releases, feed.may(v1::Role::Admin))?.render()?)
    });
    let events = feed.section("events", Refresh::Live, async || {
        let all = feed.events.borrow();
        let notable = all.iter().rev().filter(|event| event.rollout.is_empty() || event.node_id.is_empty());
        Ok(Events { events: notable.take(8).collect() }.render()?)
    });
    let filter = v1::ListEventsRequest { last: 200, ..Default::default() };
    tokio::try_join!(cluster, events, feed.follow_events(filter)).map(drop)
}

impl Overview {
    fn new(status: v1::GetStatusResponse, releases: &[v1::Release], is_admin: bool) -> anyhow::Result<Self> {
        let v1::ClusterStatus { cluster_id, confirmed, nodes, mut notes, .. } = present(status.cluster)?;
        // The note on fault tolerance is always there: first, or after the one about a lost quorum.
        let position = usize::from(!confirmed);
        let tolerance = if position < notes.len() { notes.remove(position) } else { String::new() };
        let alive = nodes.iter().filter(|node| node.liveness() == v1::Liveness::Alive).count();
        let quorum =
            if confirmed { Badge::new(Tone::Good, "available") } else { Badge::new(Tone::Bad, "lost") };
        let reachable = Badge::new(
            if alive == nodes.len() { Tone::Good } else { Tone::Bad },
            format!("{alive} of {} reachable", nodes.len()),
        );
        let leader = nodes
            .iter()
            .find(|node| node.leader)
            .map_or_else(|| "no leader".to_owned(), |node| format!("{} is the leader", node.name));
        let notes = notes.iter().enumerate().map(|(index, note)| Attention {
            tone: if index == 0 && !confirmed { Tone::Bad } else { Tone::Warn },
            message: MessageView::new(note),
            rollout: None,
        });
        let mut attention: Vec<Attention> =
            status.rollouts.iter().filter_map(troubled).chain(notes).collect();
        attention.sort_by_key(|one| one.tone);
        let mut apps: Vec<AppCard> =
            status.apps.iter().map(|app| AppCard::new(app, releases, &status.rollouts)).collect();
        apps.sort_by_key(|app| app.health.tone.min(Tone::Muted));
        let mut hosts: Vec<Host> = nodes.into_iter().map(|node| Host::new(node, is_admin)).collect();
        hosts.sort_by_cached_key(|host| (host.state.tone, host.node.name.len(), host.node.name.clone()));
        Ok(Self {
            id: cluster_id,
            attention,
            tiles: [("Quorum", quorum, tolerance), ("Hosts", reachable, leader)],
            apps,
            hosts,
        })
    }
}

fn troubled(rollout: &v1::RolloutSummary) -> Option<Attention> {
    let Badge { tone, text } = Some(Badge::of_rollout(rollout)).filter(|badge| badge.tone <= Tone::Warn)?;
    let reason = human::prefixed(": ", &rollout.reason);
    let message = MessageView::new(&format!(
        "{}, {text}{reason}",
        purpose(rollout.goal(), &rollout.app, &rollout.version)
    ));
    Some(Attention { tone, message, rollout: Some(rollout.id.clone()) })
}

impl AppCard {
    fn new(app: &v1::App, releases: &[v1::Release], rollouts: &[v1::RolloutSummary]) -> Self {
        let revision = |((version, settings), nodes): ((String, String), Vec<String>)| {
            let release =
                releases.iter().find(|release| release.name == app.release && release.version == version);
            let commit = release.map(|release| widgets::commit(&release.commit)).unwrap_or_default();
            [version, settings, commit, widgets::few(&nodes)]
        };
        Self {
            name: app.name.clone(),
            health: Badge::of_app(app),
            is_frozen: app.freeze.is_some(),
            revisions: widgets::by_revision(app).into_iter().map(revision).collect(),
            rollout: rollouts.iter().rfind(|rollout| rollout.app == app.name).cloned(),
        }
    }
}

impl Host {
    fn new(node: v1::Node, is_admin: bool) -> Self {
        let state = match (node.liveness(), &node.drain) {
            (_, Some(drain)) if !drain.waits_for.is_empty() => Badge::new(Tone::Busy, "draining"),
            (_, Some(_)) => Badge::new(Tone::Muted, "drained"),
            (v1::Liveness::Alive, None) => Badge::new(Tone::Good, "reachable"),
            (v1::Liveness::Dead, None) => Badge::new(Tone::Bad, "unreachable"),
            (_, None) => Badge::new(Tone::Warn, "unknown"),
        };
        let name = &node.name;
        let (label, action, question) = match node.drain {
            None => ("Drain", "drain", format!("Drain {name}? Its apps stop, and rollouts skip it.")),
            Some(_) => ("Undrain", "undrain", format!("Return {name} to service? Its apps start again.")),
        };
        let action = is_admin.then(|| Action::new(label, action, &node.id, question));
        let role = if node.leader { "leader".to_owned() } else { human::label(node.raft_role()) };
        Self { node, state, role, action }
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
        let page = Overview::new(status, &[], false).unwrap();
        assert_eq!(page.hosts[0].node.name, "<i>150");
        let html = page.render().unwrap();
        assert!(html.contains("184 more") && !html.contains("<i>") && !html.contains("<button"));
    }
}
