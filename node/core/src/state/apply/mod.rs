//! `ClusterState::apply`, the only place that changes the state. A rejected command changes nothing.

pub(super) mod about;
mod apps;
mod cluster;
mod releases;
mod restore;
mod rollouts;
mod webhooks;

use super::actor::Actor;
use super::command::{Applied, Command, Entry};
use super::event::{Event, EventDetail};
use super::rejection::Rejection;
use super::rollout::Plan;
use super::secret::SecretOrigin;
use super::{ClusterState, Outcome};
use crate::format::FactOrText;
use crate::ids::{CommandId, PlanId};
use crate::state::migrate::first;
use crate::state::migrate::rules::Change;
use about::About;
use jiff::Timestamp;
use std::sync::Arc;

/// The number of outcomes to keep. A proposer gives up long before a thousand other commands are applied.
const RECENT: usize = 1024;

/// The number of events to keep.
const EVENTS: usize = 1000;

/// Who proposed the command, and when.
#[derive(Clone, Copy, Debug)]
pub(super) struct Context<'a> {
    id: CommandId,
    actor: &'a Actor,
    at: Timestamp,
}

impl ClusterState {
    /// Applies a log entry. A repeated entry returns the same outcome and changes nothing (S12). A rejected entry only
    /// records its outcome.
    pub fn apply(&mut self, entry: &Entry) -> Outcome {
        if let Some((_, outcome)) = self.recent.iter().rev().find(|(id, _)| *id == entry.id) {
            return outcome.clone();
        }
        let outcome = match self.refuse_newer(&entry.command) {
            Ok(()) => self.run(Context { id: entry.id, actor: &entry.actor, at: entry.at }, &entry.command),
            Err(rejection) => Err(rejection),
        };
        self.recent.push_back((entry.id, outcome.clone()));
        if self.recent.len() > RECENT {
            self.recent.pop_front();
        }
        debug_assert_eq!(self.violations(), [], "after {:?}", entry.id);
        outcome
    }

    fn run(&mut self, context: Context<'_>, command: &Command) -> Outcome {
        self.refuse_newcomers(command)?;
        let applied = self.handle(context, command)?;
        self.count_epoch(command);
        Ok(applied)
    }

    fn handle(&mut self, context: Context<'_>, command: &Command) -> Outcome {
        match command {
            Command::Fenced { epoch, command } if *epoch == self.authority.epoch => {
                self.run(context, command)
            }
            Command::Fenced { .. } => Err(Rejection::KeysChanged),
            Command::Keys(command) => self.change_keys(context, command),
            Command::IssueToken { token } => self.issue_token(context, token),
            Command::AdmitNode { token, node } => self.admit_node(context, *token, node),
            Command::DescribeNode { node, address, labels, daemon_version, reads } => {
                self.describe_node(*node, *address, labels, daemon_version, *reads)
            }
            Command::RequestCertificate { node, request } => self.request_certificate(*node, request),
            Command::RenewCertificate { node, certificate, der } => {
                self.renew_certificate(context, *node, certificate, der)
            }
            Command::RemoveNode { node, unavailable } => {
                self.expect_unavailable(unavailable.as_ref())?;
                self.remove_node(context, *node)
            }
            Command::RenameNode { node, name } => self.rename_node(context, *node, name),
            Command::SetHostAddresses { node, addresses } => self.set_host_addresses(*node, addresses),
            Command::SetNodeLabels { node, changes } => self.set_node_labels(context, *node, changes),
            Command::DrainNode { node, drain, unavailable } => {
                self.expect_unavailable(unavailable.as_ref())?;
                self.drain_node(context, *node, drain)
            }
            Command::UndrainNode { node, due } => self.undrain_node(context, *node, *due),
            Command::SealAuthorityKey { node, sealed } => self.seal_authority_key(*node, sealed),
            Command::RaiseFormat { to } => self.raise_format(context, *to),
            Command::AddOperator { operator } => self.add_operator(context, operator),
            Command::ReplaceOperatorKey { name, certificate, key } => {
                self.replace_operator_key(context, name, certificate, *key)
            }
            Command::RevokeOperator { name } => self.revoke_operator(context, name),
            Command::SetConsoleRight { name, console } => self.set_console_right(context, name, *console),
            Command::RecordSession { app, node, session } => {
                self.record_session(context, app, *node, *session)
            }
            Command::RegisterRelease { release, replaces } => {
                self.register_release(context, release, *replaces)
            }
            Command::AttachToRelease { release, attachment } => self.attach(context, release, attachment),
            Command::RemoveRelease { release, drops_plans } => {
                self.remove_release(context, release, *drops_plans)
            }
            Command::ReportIncident { node, app, incident } => {
                self.report_incident(context, *node, app, incident)
            }
            Command::ReportLateCrash { node, app, crash } => {
                self.report_late_crash(context, *node, app, crash)
            }
            Command::ReportHarms { node, rollout, harms } => self.report_harms(*node, *rollout, harms),
            Command::Certify { app, number, authority, credentials } => {
                self.certify(app, *number, authority, credentials)
            }
            Command::SetProxyAuthority { node, certificate } => self.set_proxy_authority(*node, certificate),
            Command::ClaimReplacement { node, app } => self.claim_replacement(context, *node, app),
            Command::ClaimStuckReplacement { node, app } => self.claim_stuck_replacement(context, *node, app),
            Command::ApplyApp { spec } => self.apply_app(context, spec),
            Command::SetRunning { app, running } => self.set_running(context, app, *running),
            Command::PlaceInstances { app, basis, hosts, leaving } => {
                self.place_instances(context, app, *basis, hosts, leaving)
            }
            Command::RenewLease { node, app, after, expires } => {
                self.renew_lease(*node, app, *after, *expires)
            }
            Command::ReleaseLease { node, app, number } => self.end_lease(context, *node, app, *number),
            Command::ExpireLease { node, app, number } => self.expire_lease(context, *node, app, *number),
            Command::ChangeSchedule { app, name, change } => self.change_schedule(context, app, name, change),
            Command::SavePlan {
                app,
                basis,
                to,
                steps,
                purpose,
                renews_settings,
                secrets,
                leaving,
                runs_tasks,
                proposal,
                exemptions,
            } => self.save_plan(
                Plan {
                    id: PlanId(self.next.plan),
                    app: app.clone(),
                    basis: *basis,
                    to: if *renews_settings { self.with_next_settings(to) } else { to.clone() },
                    steps: steps.clone(),
                    purpose: purpose.clone(),
                    made_by: self.fact_or_text(context.actor.clone(), first::actor),
                    made_at: context.at,
                    leaving: leaving.clone(),
                    runs_tasks: *runs_tasks,
                    proposal: proposal.clone(),
                    exemptions: *exemptions,
                },
                secrets,
            ),
            Command::StartRollout { plan } => {
                self.refuse_frozen(*plan)?;
                self.start_rollout(context, *plan)
            }
            Command::OverrideAndStart { plan, reason } => self.override_and_start(context, *plan, reason),
            Command::SetFreeze { app, reason } => self.set_freeze(context, app, reason.as_ref()),
            Command::SetMaintenance { app, on } => self.set_maintenance(context, app, *on),
            Command::ChangeHttps { app, change } => self.change_https(context, app, change),
            Command::ChangeDomains { app, change } => self.change_domains(context, app, change),
            Command::SetRunsProxy { node, runs_proxy } => self.set_runs_proxy(*node, *runs_proxy),
            Command::SetWebhook { name, settings } => self.set_webhook(context, name, settings.as_ref()),
            Command::TestWebhook { name } => self.test_webhook(context, name),
            Command::ReportDelivery { name, delivery } => self.report_delivery(name, delivery),
            Command::SetSiteFailure { app, failure } => self.set_site_failure(context, app, failure.as_ref()),
            Command::SetAlerts { alerts, starts } => self.set_alerts(context, alerts, starts),
            Command::Pause { rollout } => self.pause(context, *rollout),
            Command::Resume { rollout } => self.resume(context, *rollout),
            Command::Promote { rollout } => self.promote(context, *rollout),
            Command::Abort { rollout, mode } => self.abort(context, *rollout, *mode),
            Command::LiftQuarantine { digest } => self.lift_quarantine(context, *digest),
            Command::RepairNode { node, app } => self.repair_node(context, *node, app.as_ref()),
            Command::Decide { rollout, sequence, decisions } => {
                self.decide(context, *rollout, *sequence, decisions)
            }
            Command::Report { node, app, generation, report } => {
                self.report(context, *node, app, *generation, report)
            }
            Command::Observe { node, app, observation, healthy, noted, differs } => {
                self.observe(*node, app, observation, *healthy, noted.as_deref(), differs)
            }
            Command::RemoveApp { app, removal } => self.remove_app(context, app, *removal),
            Command::SetSecret { app, name, value, keys } => {
                self.set_secret(context, app, name, value, keys, SecretOrigin::Operator)
            }
            Command::SetGeneratedSecret { app, name, value, keys } => {
                self.set_secret(context, app, name, value, keys, SecretOrigin::Generated)
            }
            Command::ReportData { node, app, data } => self.report_data(*node, app, data),
            Command::ReportLostName { node, app, name } => self.report_lost_name(*node, app, name),
            Command::RemoveSecret { app, name } => self.remove_secret(context, app, name),
            Command::SealSecrets { app, sealed } => self.seal_secrets(app, sealed),
            Command::ReportTask(report) => self.report_task(context, report),
            Command::SettleTask { rollout, task, again } => {
                self.settle_task(context, *rollout, *task, *again)
            }
            Command::ReportGone { node, app } => self.report_gone(context, *node, app),
            Command::ReportOrphan { node, app, rollout, outcome } => {
                self.report_orphan(context, *node, app, *rollout, outcome)
            }
        }
    }

    /// The fact or, in format 1, its text.
    fn fact_or_text<F>(&self, fact: F, sentence: impl FnOnce(&F) -> String) -> FactOrText<F> {
        if self.format.has(Change::Facts) {
            FactOrText::Fact(fact)
        } else {
            FactOrText::Text(sentence(&fact))
        }
    }

    fn add_event(&mut self, context: Context<'_>, about: About<'_>, what: EventDetail) {
        let what = self.fact_or_text(what, |what| first::event(&about, what));
        let event = Event {
            number: self.next.event,
            at: context.at,
            actor: context.actor.clone(),
            app: about.app.cloned(),
            node: about.node,
            rollout: about.rollout,
            what,
        };
        self.next.event += 1;
        let event = Arc::new(event);
        self.queue_for_webhooks(&event);
        self.keep_event(event);
    }

    fn keep_event(&mut self, event: Arc<Event>) {
        self.events.push_back(event);
        if self.events.len() > EVENTS {
            self.events.pop_front();
        }
    }
}

const DONE: Outcome = Ok(Applied::Done);
