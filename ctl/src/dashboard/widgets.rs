//! The small parts that all pages share.

use crate::error::suggestions;
use crate::output::human;
use crate::view::certificate::state_text;
use crate::view::node::running;
use crate::view::site::SiteState;
use askama::Template;
use relupd_core::Message;
use relupd_core::instance::StateName;

use relupd_proto::api::v1;
use std::collections::BTreeMap;

/// A list shows this many rows, and folds the rest away.
pub(super) const ROWS: usize = 16;

/// A CSS class. Worse ones sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tone {
    Bad,
    Warn,
    Busy,
    Muted,
    Good,
}

impl Tone {
    pub(super) const fn class(self) -> &'static str {
        match self {
            Self::Bad => "bad",
            Self::Warn => "warn",
            Self::Busy => "busy",
            Self::Muted => "muted",
            Self::Good => "good",
        }
    }
}

#[derive(Clone, Template)]
#[template(ext = "html", source = r#"<span class="badge {{ tone.class() }}">{{ text }}</span>"#)]
pub(super) struct Badge {
    pub(super) tone: Tone,
    pub(super) text: String,
}

impl Badge {
    pub(super) fn new(tone: Tone, text: impl Into<String>) -> Self {
        Self { tone, text: text.into() }
    }

    pub(super) fn of_rollout(rollout: &v1::RolloutSummary) -> Self {
        match rollout.phase() {
            v1::Phase::Completed => Self::new(Tone::Good, "completed"),
            v1::Phase::NeedsOperator => Self::new(Tone::Bad, "needs an operator"),
            phase @ (v1::Phase::Refused | v1::Phase::Halted | v1::Phase::Reverting | v1::Phase::Reverted) => {
                Self::new(Tone::Warn, human::phase(phase))
            }
            v1::Phase::Held => Self::new(Tone::Bad, "held"),
            _ if !rollout.paused_by.is_empty() => Self::new(Tone::Warn, "paused"),
            phase => Self::new(Tone::Busy, human::label(phase)),
        }
    }

    pub(super) fn of_instance(instance: &v1::Instance, app: &v1::App) -> Self {
        if instance.service() == v1::Service::ProxyDown && instance.is_healthy() {
            return Self::new(Tone::Bad, "proxy down");
        }
        match StateName::parse(&instance.state) {
            StateName::Hung => return Self::new(Tone::Bad, "hung"),
            StateName::Exited => return Self::new(Tone::Bad, instance.exit_cause.clone()),
            StateName::Booting | StateName::Checking => return Self::new(Tone::Busy, instance.state.clone()),
            _ => {}
        }
        match (instance.run_state(), instance.health()) {
            (v1::RunState::Down, _) if instance.drained => Self::new(Tone::Muted, "drained"),
            (v1::RunState::Down, _) if !app.running => Self::new(Tone::Muted, "stopped"),
            (v1::RunState::Down, _) if instance.settled.is_empty() => Self::new(Tone::Muted, "not installed"),
            (v1::RunState::Down, _) => Self::new(Tone::Bad, "down"),
            (_, v1::Health::Failed) => Self::new(Tone::Bad, "unhealthy"),
            (v1::RunState::Up, v1::Health::Healthy) => Self::new(Tone::Good, "healthy"),
            _ => Self::new(Tone::Warn, "unknown"),
        }
    }

    /// `None` if the host has no app behind the proxy, or if that is unknown.
    pub(super) fn of_proxy(node: &v1::Node) -> Option<Self> {
        let services =
            Vec::from_iter(node.instances.iter().filter(|one| one.proxied).map(v1::Instance::service));
        if services.contains(&v1::Service::ProxyDown) {
            Some(Self::new(Tone::Bad, "down"))
        } else if services.contains(&v1::Service::Forwards) {
            Some(Self::new(Tone::Busy, "forwarding"))
        } else if services.contains(&v1::Service::NotServing) {
            Some(Self::new(Tone::Warn, "not serving"))
        } else {
            (!services.is_empty()).then(|| Self::new(Tone::Good, "serving"))
        }
    }

    pub(super) fn of_certificate(certificate: &v1::SiteCertificate) -> Self {
        let tone = match certificate.state() {
            v1::CertificateState::Valid if certificate.text.is_empty() => Tone::Good,
            v1::CertificateState::Pending if certificate.error.is_empty() => Tone::Busy,
            v1::CertificateState::Expired => Tone::Bad,
            _ => Tone::Warn,
        };
        Self::new(tone, state_text(certificate))
    }

    pub(super) fn of_app(app: &v1::App) -> Self {
        let tones: Vec<Tone> =
            app.instances.iter().map(|instance| Self::of_instance(instance, app).tone).collect();
        let healthy = tones.iter().filter(|tone| **tone == Tone::Good).count();
        let instances = |tone| Self::new(tone, format!("{healthy} of {} healthy", tones.len()));
        match (SiteState::of(app), tones.iter().min()) {
            _ if !app.running => Self::new(Tone::Muted, "stopped"),
            (_, None) => Self::new(Tone::Muted, "no instances"),
            (SiteState::Down, _) => Self::new(Tone::Bad, "down"),
            (SiteState::Failing, _) => Self::new(Tone::Bad, "failing"),
            (SiteState::InMaintenance, _) => Self::new(Tone::Warn, "in maintenance"),
            (SiteState::HasErrors, Some(worst)) => Self::new(Tone::Warn.min(*worst), "has errors"),
            (SiteState::NeedsAttention, Some(Tone::Good)) => Self::new(Tone::Warn, "needs attention"),
            (_, Some(worst)) => instances(*worst),
        }
    }
}

/// The address of an app's site. It comes from a daemon, so no other scheme becomes a link.
#[derive(Template)]
#[template(
    ext = "html",
    source = r#"{% if url.starts_with("https://") || url.starts_with("http://") %}<a href="{{ url }}" target="_blank" rel="noreferrer">{{ url }}</a>{% endif %}"#
)]
pub(super) struct SiteLink<'a> {
    url: &'a str,
}

pub(super) const fn site_link(url: &str) -> SiteLink<'_> {
    SiteLink { url }
}

/// A button. The page asks `question` before it acts.
#[derive(Template)]
#[template(
    ext = "html",
    source = r#"<button type="button" data-action="{{ action }}/{{ target }}" data-question="{{ question }}" data-seen="{{ seen }}">{{ label }}</button>"#
)]
pub(super) struct Action {
    label: &'static str,
    action: &'static str,
    target: String,
    question: String,
    pub(super) seen: String,
}

impl Action {
    pub(super) fn new(label: &'static str, action: &'static str, target: &str, question: String) -> Self {
        Self { label, action, target: target.to_owned(), question, seen: String::new() }
    }
}

/// A daemon's message, with its remedy on a line of its own.
#[derive(Template)]
#[template(path = "message.html")]
pub(super) struct MessageView {
    /// In both, every second part is a command.
    text: Vec<String>,
    hint: Vec<String>,
}

impl MessageView {
    pub(super) fn new(line: &str) -> Self {
        let message = Message::from_line(&suggestions::on_this_cluster(line));
        let parts = |text: &str| text.split_terminator('`').map(str::to_owned).collect();
        Self { text: parts(&message.text), hint: parts(&Vec::from_iter(message.hints()).join("; ")) }
    }
}

#[derive(Template)]
#[template(
    ext = "html",
    source = r#"<p class="notice warn">Cannot show the {{ subject }}: {{ MessageView::new(text)|safe }}</p>"#
)]
pub(super) struct Problem<'a> {
    pub(super) subject: &'a str,
    pub(super) text: String,
}

#[derive(Template)]
#[template(path = "events.html")]
pub(super) struct Events<'a> {
    /// Newest first.
    pub(super) events: Vec<&'a v1::Event>,
}

/// The crashes of an app, or only those that a version introduced.
#[derive(Template)]
#[template(path = "errors.html")]
pub(super) struct Errors<'a> {
    pub(super) title: &'a str,
    pub(super) found: v1::ListErrorsResponse,
}

pub(super) fn ago(at: &Option<prost_types::Timestamp>) -> String {
    human::ago(at.as_ref(), human::now())
}

pub(super) fn clock(at: &Option<prost_types::Timestamp>) -> String {
    human::clock_time(at.as_ref()).rsplit(' ').next().unwrap_or_default().to_owned()
}

pub(super) fn commit(commit: &Option<v1::Commit>) -> String {
    commit.as_ref().map(human::commit).unwrap_or_default()
}

/// What the operator started: `relupctl rollback` starts a rollout too.
pub(super) fn kind(rollout: &v1::RolloutSummary) -> &'static str {
    if rollout.goal() == v1::PlanGoal::Earlier { "Rollback" } else { "Rollout" }
}

/// Whether this condition is unlikely to clear without an operator.
pub(super) fn needs_attention(condition: &v1::Condition) -> bool {
    matches!(condition.cause(), v1::WaitCause::Operator | v1::WaitCause::Node)
}

/// A condition that concerns no single node and no operator only names what the rollout is waiting for.
pub(super) fn wait(condition: &v1::Condition) -> MessageView {
    let prefix = match condition.cause() {
        _ if !condition.node_id.is_empty() => "",
        v1::WaitCause::Operator => "",
        v1::WaitCause::Progress | v1::WaitCause::Node => "Waiting for ",
        v1::WaitCause::Unspecified => "Waiting: ",
    };
    MessageView::new(&format!("{prefix}{}", condition.text))
}

/// Names an instance's settings, such as `settings s2`, only if nothing else distinguishes it from another instance.
pub(super) fn settings(instance: &v1::Instance, app: &v1::App) -> String {
    let is_up = |one: &v1::Instance| one.run_state() == v1::RunState::Up;
    let differs = |other: &v1::Instance| {
        is_up(other) && other.running == instance.running && other.settings != instance.settings
    };
    if is_up(instance) && app.instances.iter().any(differs) {
        human::prefixed("settings ", &instance.settings)
    } else {
        String::new()
    }
}

/// A few names, and the number of the others.
pub(super) fn few(names: &[String]) -> String {
    match names.split_at_checked(5) {
        Some((first, others)) if others.len() > 1 => {
            format!("{} and {} more", first.join(", "), others.len())
        }
        _ => names.join(", "),
    }
}

/// The names of the nodes, by the version and the settings that they run.
pub(super) fn by_revision(app: &v1::App) -> BTreeMap<(String, String), Vec<String>> {
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for instance in &app.instances {
        groups
            .entry((running(instance), settings(instance, app)))
            .or_default()
            .push(instance.node_name.clone());
    }
    for names in groups.values_mut() {
        names.sort_by_cached_key(|name| human::name_order(name));
    }
    groups
}
