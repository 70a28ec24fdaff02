//! One rollout, live.

use crate::connection::{answer, present};
use crate::dashboard::chart::{self, Chart};
use crate::dashboard::feed::{Feed, Refresh};
use crate::dashboard::timeline::{self, Axis, Segment};
use crate::dashboard::widgets::{self, Action, Badge, Errors, Events, MessageView, ROWS, Tone};
use crate::output::human;
use crate::view::plan::purpose;
use askama::Template;
use relupd_proto::api::v1::{self, NodeStep};
use std::collections::BTreeMap;

pub(super) const LAYOUT: &[&str] = &["rollout", "charts", "crashes", "events"];

/// Each is queried every other second.
const CHARTED_NODES: usize = 4;

/// The charts show this much of the time before and after the rollout, in seconds.
const MARGIN: f64 = 30.0;

#[derive(Template)]
#[template(path = "rollout.html")]
struct Progress {
    rollout: v1::Rollout,
    summary: v1::RolloutSummary,
    actions: Vec<Action>,
    /// What concerns no single node, with its CSS classes.
    waits: Vec<(&'static str, MessageView)>,
    /// Each method with its reason, and the nodes that it applies to.
    methods: BTreeMap<(String, String), Vec<String>>,
    labels: [String; 5],
    lanes: Vec<Lane>,
}

struct Lane {
    name: String,
    is_canary: bool,
    step: Badge,
    segments: Vec<Segment>,
    notes: Vec<String>,
}

#[derive(Template)]
#[template(path = "charts.html")]
struct Charts {
    /// The canary, then the others.
    groups: [String; 2],
    charts: Vec<Chart>,
    labels: [String; 5],
    /// Where the rollout starts, in percent.
    start: f64,
    unanswered: Vec<v1::Unanswered>,
}

pub(super) async fn show(feed: &Feed, id: &str) -> anyhow::Result<()> {
    let mut plan = None;
    let progress = feed.section("rollout", Refresh::Live, async || {
        let request = v1::ExplainRolloutRequest { rollout: id.to_owned() };
        let explained = answer(feed.session.rollouts().explain_rollout(request).await)?;
        if plan.is_none()
            && let Some(rollout) = &explained.rollout
        {
            let request = v1::GetPlanRequest { id: rollout.plan_id.clone(), ask: Vec::new() };
            plan = match answer(feed.session.plans().get_plan(request).await) {
                Ok(found) => Some(found.plan.unwrap_or_default()),
                // The cluster keeps only the newest plans.
                Err(error) if error.has_code("not-found") => Some(v1::Plan::default()),
                // The page works without the plan's reasons, and the next refresh asks again.
                Err(_) => None,
            };
        }
        Ok(Progress::new(feed, explained, plan.as_ref())?.render()?)
    });
    let get = async || {
        let request = v1::GetRolloutRequest { rollout: id.to_owned() };
        let rollout = present(answer(feed.session.rollouts().get_rollout(request).await)?.rollout)?;
        anyhow::Ok((present(rollout.summary)?, rollout.nodes))
    };
    let charts = feed.section("charts", Refresh::Seconds(2), async || {
        let (summary, nodes) = get().await?;
        Ok(Charts::query(feed, &summary, &nodes).await?.render()?)
    });
    let crashes = feed.section("crashes", Refresh::Seconds(3), async || {
        let summary = get().await?.0;
        let request = v1::ListErrorsRequest { app: summary.app, node: String::new() };
        let mut found = answer(feed.session.apps().list_errors(request).await)?;
        let started = timeline::seconds(summary.started_at);
        found.errors.retain(|error| {
            error.first_version == summary.version && timeline::seconds(error.last_at) >= started
        });
        Ok(Errors { title: "New crashes", found }.render()?)
    });
    let events = feed.section("events", Refresh::Live, async || {
        Ok(Events { events: feed.events.borrow().iter().rev().take(12).collect() }.render()?)
    });
    let filter = v1::ListEventsRequest { rollout: id.to_owned(), ..Default::default() };
    tokio::try_join!(progress, charts, crashes, events, feed.follow_events(filter)).map(drop)
}

impl Progress {
    fn new(
        feed: &Feed,
        explained: v1::ExplainRolloutResponse,
        plan: Option<&v1::Plan>,
    ) -> anyhow::Result<Self> {
        let rollout = present(explained.rollout)?;
        let summary = present(rollout.summary.clone())?;
        let (axis, events) = (Axis::of(&summary), feed.events.borrow());
        let mut segments = timeline::segments(axis, events.iter());
        let conditions = |node: &str| {
            let all = explained.waiting_for.iter().chain(&explained.troubles);
            Vec::from_iter(all.filter(|one| one.node_id == node).map(|one| one.text.clone()))
        };
        let lane = |node: &v1::NodeProgress| {
            let mut notes = conditions(&node.node_id);
            let failed = node.checks.iter().filter(|check| check.result() == v1::CheckResult::Failed);
            notes.extend(failed.map(|check| format!("{}: {}", check.name, check.reason)));
            notes
                .extend(node.observed.iter().map(|observed| format!("{} {}", node.node_name, observed.text)));
            notes
                .extend(node.exercise.iter().map(|exercise| format!("{} {}", node.node_name, exercise.text)));
            if summary.ended_at.is_some() {
                notes.extend(node.warnings.iter().map(|warning| warning.text.clone()));
            }
            notes.extend(Some(node.detail.clone()).filter(|detail| !detail.is_empty()));
            let segments = segments.remove(&*node.node_id).unwrap_or_default();
            Lane {
                name: node.node_name.clone(),
                is_canary: node.canary,
                step: step(node.step()),
                segments,
                notes,
            }
        };
        let mut lanes: Vec<Lane> = rollout.nodes.iter().map(lane).collect();
        if lanes.len() > ROWS {
            lanes.sort_by_key(|lane| (lane.step.tone.min(Tone::Muted), !lane.is_canary));
        }
        let mut methods: BTreeMap<_, Vec<String>> = BTreeMap::new();
        for node in &rollout.nodes {
            methods
                .entry((human::label(node.method()), why(node, plan)))
                .or_default()
                .push(node.node_name.clone());
        }
        let actions = if feed.may(v1::Role::Operator) { actions(&rollout, &summary) } else { Vec::new() };
        let wait = |one: &v1::Condition| {
            (if widgets::needs_attention(one) { "notice warn" } else { "quiet" }, widgets::wait(one))
        };
        let waits = explained.waiting_for.iter().filter(|one| one.node_id.is_empty()).map(wait).collect();
        Ok(Self { actions, waits, methods, labels: axis.labels(axis.from), lanes, rollout, summary })
    }
}

/// A check on the node can overrule the plan.
fn why(node: &v1::NodeProgress, plan: Option<&v1::Plan>) -> String {
    let planned = plan.and_then(|plan| plan.steps.iter().find(|step| step.node_id == node.node_id));
    let overruling = node.checks.iter().find(|check| check.result() == v1::CheckResult::NotHot);
    overruling.map(|check| &check.reason).or(planned.map(|step| &step.because)).cloned().unwrap_or_default()
}

fn step(step: NodeStep) -> Badge {
    let tone = match step {
        NodeStep::PrepareFailed | NodeStep::Failed | NodeStep::RevertFailed => Tone::Bad,
        NodeStep::Reverting | NodeStep::Reverted => Tone::Warn,
        NodeStep::Unspecified | NodeStep::Planned | NodeStep::Prepared | NodeStep::Skipped => Tone::Muted,
        NodeStep::Healthy | NodeStep::ReadyToCommit | NodeStep::Committed => Tone::Good,
        NodeStep::Preparing
        | NodeStep::Assigned
        | NodeStep::Installing
        | NodeStep::Baking
        | NodeStep::Draining
        | NodeStep::Committing => Tone::Busy,
    };
    match step {
        step @ (NodeStep::Reverting | NodeStep::Reverted | NodeStep::RevertFailed) => {
            Badge::new(tone, human::step(step))
        }
        other => Badge::new(tone, human::label(other)),
    }
}

fn actions(rollout: &v1::Rollout, summary: &v1::RolloutSummary) -> Vec<Action> {
    let (id, kind) = (&summary.id, widgets::kind(summary).to_lowercase());
    let action = |label, action, effect| {
        Action::new(label, action, id, format!("{label} {kind} {id} of {}? {effect}", summary.app))
    };
    if !matches!(summary.phase(), v1::Phase::Preparing | v1::Phase::Rolling | v1::Phase::Committing) {
        return Vec::new();
    }
    let has_others =
        rollout.nodes.iter().any(|node| node.canary) && rollout.nodes.iter().any(|node| !node.canary);
    let pause = match summary.paused_by.is_empty() {
        true => action("Pause", "pause", "Nodes in progress finish, but no others start."),
        false => action("Resume", "resume", "It continues with the next node."),
    };
    let promote = (has_others && !rollout.promoted)
        .then(|| action("Promote", "promote", "The other nodes follow once the canary is healthy."));
    [pause, action("Abort", "abort", "Every changed node rolls back.")].into_iter().chain(promote).collect()
}

impl Charts {
    async fn query(
        feed: &Feed,
        summary: &v1::RolloutSummary,
        nodes: &[v1::NodeProgress],
    ) -> anyhow::Result<Self> {
        let (first, rest) =
            nodes.split_at(nodes.iter().filter(|node| node.canary).count().max(1).min(nodes.len()));
        let name = |node: &v1::NodeProgress| node.node_name.clone();
        let canary: Vec<String> = first.iter().take(CHARTED_NODES).map(name).collect();
        // The last nodes of the plan run the previous revision the longest.
        let others: Vec<String> = rest[rest.len().saturating_sub(CHARTED_NODES)..].iter().map(name).collect();
        let request =
            v1::ListSamplesRequest { app: summary.app.clone(), nodes: [&canary[..], &others].concat() };
        let v1::ListSamplesResponse { samples, unanswered } =
            answer(feed.session.apps().list_samples(request).await)?;
        let (own, now) = (Axis::of(summary), human::now().as_millisecond() as f64 / 1e3);
        let axis = Axis { from: own.from - MARGIN, until: (own.until + MARGIN).min(now).max(own.until) };
        let groups = samples.into_iter().partition(|sample| canary.contains(&sample.node_name));
        Ok(Self {
            charts: chart::all(axis, &<[Vec<v1::Sample>; 2]>::from(groups)),
            groups: [canary.join(", "), others.join(", ")],
            labels: axis.labels(own.from),
            start: axis.percent(own.from),
            unanswered,
        })
    }
}
