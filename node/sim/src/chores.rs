//! The commands that operators give besides rollouts: secrets, freezes, webhooks, identities, releases and CA rotations.
//! They run concurrently with rollouts and faults, and every replica has to agree on their outcome.

use crate::genesis::{self, VERSIONS};
use crate::random::Random;
use jiff::Timestamp;
use relupd_core::format::Format;
use relupd_core::ids::{AppName, Digest, NodeId};
use relupd_core::spec::DistributionMode;
use relupd_core::state::ClusterState;
use relupd_core::state::app::https::{Chain, HttpsChange, SealedKey};
use relupd_core::state::app::incident::{Incident, VmSession};
use relupd_core::state::app::late_crash::RepeatedCrash;
use relupd_core::state::app::listed::DomainChange;
use relupd_core::state::authority::rotation::KeyCommand;
use relupd_core::state::command::Command;
use relupd_core::state::node::{Certificate, HostAddresses, OperatorRecord, Role};
use relupd_core::state::release::Attachment;
use relupd_core::state::webhook::WebhookSettings;
use std::collections::BTreeSet;

const LABEL: &str = "rack";
const SECRET: &str = "TOKEN";
const WEBHOOK: &str = "chat";
const OPERATOR: &str = "ci";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Chore {
    SetSecret,
    /// Applies a spec whose environment uses the secret.
    UseSecret,
    RemoveSecret,
    /// Applies a spec whose VMs connect with TLS.
    UseTls,
    Freeze,
    /// Starts the newest plan in spite of a freeze.
    Override,
    Unfreeze,
    SetWebhook,
    TestWebhook,
    RemoveWebhook,
    AddOperator,
    AllowConsole,
    OpenConsole,
    RenewOperator,
    ConfirmOperator,
    ReplaceOperatorKey,
    RevokeOperator,
    RenameNode,
    ReportIncident,
    ReportLateCrash,
    /// Each with the index of a version.
    AttachRelup(usize),
    RemoveRelease(usize),
    PushRelease(usize),
    RotateCa,
    /// An urgent rotation that keeps all nodes and operators.
    ReplaceCa,
    SkipOperators,
}

impl Chore {
    /// Draws a few chores that belong together, in order.
    pub fn draw(random: &mut Random) -> Vec<Self> {
        use Chore::*;
        let version = usize::try_from(random.between(1, VERSIONS.len() as u64 - 1)).unwrap_or(1);
        match random.below(10) {
            0 => vec![SetSecret, UseSecret, SetSecret, RemoveSecret],
            1 => vec![UseTls, ReportIncident, RenameNode],
            2 => vec![Freeze, Override, Override, Unfreeze],
            3 => vec![SetWebhook, TestWebhook, SetWebhook, RemoveWebhook],
            4 => vec![SetWebhook, SetSecret, RemoveSecret, ReportLateCrash, ReportLateCrash],
            5 => vec![AddOperator, AllowConsole, OpenConsole, ReplaceOperatorKey, RevokeOperator],
            6 => vec![AttachRelup(version), RemoveRelease(version), PushRelease(version)],
            7 => vec![AddOperator, SetSecret, RotateCa, RenewOperator, ConfirmOperator],
            8 => vec![UseTls, RotateCa, SkipOperators],
            _ => vec![SetSecret, ReplaceCa],
        }
    }

    /// The command, as the daemon of `host` would build it from this state.
    pub fn command(self, state: &ClusterState, app: &AppName, host: NodeId) -> Option<Command> {
        let spec = state.apps.get(app).map(|app| &app.spec);
        let (app, name) = (app.clone(), OPERATOR.to_owned());
        let release = |index: usize| Some(genesis::record(spec?, &genesis::version(VERSIONS[index])));
        let keys = |command| Command::Keys(Box::new(command));
        let key = Digest::of(OPERATOR.as_bytes());
        let certificate =
            Certificate { serial: format!("ff{:08x}", state.next.event), not_after: Timestamp::MAX };
        Some(match self {
            // Behind the proxy, half of the secrets are the keys of certificates.
            Self::SetSecret
                if spec.is_some_and(|spec| spec.is_behind_proxy()) && state.next.event.is_multiple_of(2) =>
            {
                let (pem, names, issuer) = Default::default();
                let chain = Chain {
                    pem,
                    names,
                    issuer,
                    not_before: Timestamp::UNIX_EPOCH,
                    not_after: Timestamp::MAX,
                };
                let key = SealedKey { value: Vec::new(), keys: state.authority.sealed_keys.clone() };
                state.fenced(Command::ChangeHttps {
                    app,
                    change: Box::new(HttpsChange::SetOwn { chain, key }),
                })
            }
            Self::SetSecret if state.format >= Format::OF_0_7 && state.next.event.is_multiple_of(3) => {
                let name = "GENERATED".to_owned();
                state.fenced(Command::SetGeneratedSecret {
                    app,
                    name,
                    value: vec![1],
                    keys: state.authority.sealed_keys.clone(),
                })
            }
            // Sealed for the voters only, as if the other nodes had joined since.
            Self::SetSecret => state.fenced(Command::SetSecret {
                app,
                name: SECRET.to_owned(),
                value: Vec::new(),
                keys: state.authority.sealed_keys.clone(),
            }),
            Self::UseSecret => {
                let mut spec = spec?.clone();
                spec.environment.insert(SECRET.to_owned(), format!("{{{{secret.{SECRET}}}}}"));
                Command::ApplyApp { spec }
            }
            Self::RemoveSecret => Command::RemoveSecret { app, name: SECRET.to_owned() },
            Self::UseTls => {
                let mut spec = spec?.clone();
                spec.distribution.mode = DistributionMode::Tls;
                Command::ApplyApp { spec }
            }
            // Sharing these chores keeps the schedules of seeds in released formats as they are.
            Self::Freeze | Self::Unfreeze
                if spec.is_some_and(|spec| spec.is_behind_proxy() && spec.upgrade.overlap.is_none()) =>
            {
                Command::SetMaintenance { app, on: matches!(self, Self::Freeze) }
            }
            Self::Freeze => Command::SetFreeze { app, reason: Some("holidays".to_owned()) },
            Self::Override => {
                let plan = state.plans.values().rfind(|plan| plan.app == app)?.id;
                Command::OverrideAndStart { plan, reason: "an urgent fix".to_owned() }
            }
            Self::Unfreeze => Command::SetFreeze { app, reason: None },
            Self::SetWebhook => {
                let (apps, topics) = (BTreeSet::new(), BTreeSet::new());
                let settings = Some(WebhookSettings { sealed: Vec::new(), is_chat: true, apps, topics });
                state.fenced(Command::SetWebhook { name: WEBHOOK.to_owned(), settings })
            }
            Self::RemoveWebhook => Command::SetWebhook { name: WEBHOOK.to_owned(), settings: None },
            Self::AddOperator => {
                let (added_at, key) = (Timestamp::UNIX_EPOCH, Some(key));
                let operator = OperatorRecord {
                    name,
                    role: Role::Admin,
                    certificate,
                    added_at,
                    console: false,
                    limits: Default::default(),
                    key,
                };
                state.fenced(Command::AddOperator { operator })
            }
            Self::AllowConsole => Command::SetConsoleRight { name, console: true },
            Self::OpenConsole => Command::RecordSession {
                app,
                node: Some(host),
                session: VmSession { is_console: true, is_run: false, lasted: None },
            },
            Self::RenewOperator => state.fenced(keys(KeyCommand::RenewOperator { name, certificate, key })),
            Self::ConfirmOperator => keys(KeyCommand::ConfirmOperator { name }),
            Self::ReplaceOperatorKey => state.fenced(Command::ReplaceOperatorKey { name, certificate, key }),
            Self::RevokeOperator => Command::RevokeOperator { name },
            Self::ReportIncident if state.format >= Format::OF_0_7 && state.next.event.is_multiple_of(2) => {
                Command::SetRunsProxy { node: host, runs_proxy: !state.nodes.get(&host)?.runs_proxy }
            }
            Self::ReportIncident if state.format >= Format::OF_0_7 && state.next.event.is_multiple_of(3) => {
                Command::ReportLostName { node: host, app, name: "scheduler".to_owned() }
            }
            Self::TestWebhook if state.format >= Format::OF_0_7 && state.next.event.is_multiple_of(2) => {
                Command::ChangeDomains { app, change: Box::new(DomainChange::Refresh) }
            }
            Self::RenameNode if state.next.event.is_multiple_of(3) => {
                let addresses = HostAddresses { ssh: "root@203.0.113.7".to_owned(), public: Vec::new() };
                Command::SetHostAddresses { node: host, addresses }
            }
            Self::RenameNode if state.next.event.is_multiple_of(2) => {
                let has_it = state.nodes.get(&host)?.labels.contains_key(LABEL);
                let changes = [(LABEL.to_owned(), (!has_it).then(|| "r1".to_owned()))].into();
                Command::SetNodeLabels { node: host, changes }
            }
            Self::TestWebhook => Command::TestWebhook { name: WEBHOOK.to_owned() },
            Self::RenameNode => Command::RenameNode { node: host, name: "renamed".to_owned() },
            Self::ReportIncident => Command::ReportIncident {
                node: host,
                app,
                incident: Incident::Unhealthy { why: "500".to_owned() },
            },
            Self::ReportLateCrash => {
                let version = state.apps.get(&app)?.current.as_ref()?.version.clone();
                Command::ReportLateCrash { node: host, app, crash: RepeatedCrash::new(version, "badarg", 3) }
            }
            Self::AttachRelup(index) => {
                let attachment = Attachment::Relup { from: release(0)?.id, content: Digest::of(b"relup") };
                Command::AttachToRelease { release: release(index)?.id, attachment }
            }
            Self::RemoveRelease(index) => {
                Command::RemoveRelease { release: release(index)?.id, drops_plans: true }
            }
            Self::PushRelease(index) => {
                Command::RegisterRelease { release: release(index)?, replaces: false }
            }
            Self::RotateCa => keys(KeyCommand::Rotate),
            Self::ReplaceCa => {
                let operators = state.authority.operators.values();
                state.fenced(keys(KeyCommand::Replace {
                    nodes: state.present_nodes().map(|node| node.id).collect(),
                    operators: operators.map(|operator| operator.certificate.serial.clone()).collect(),
                    pins: state.present_nodes().map(|node| (node.id, node.key)).collect(),
                }))
            }
            Self::SkipOperators => keys(KeyCommand::SkipOperators),
        })
    }
}
