//! Starts the rollout of a plan, or applies a spec without one.

use super::watch;
use crate::connection::{Session, present};
use crate::error::exit::Exit;
use crate::prompt::risk::{Consent, UNCHANGED};
use crate::scope::time_limit;
use crate::view::rollout::summary;
use clap::builder::NonEmptyStringValueParser;
use relupd_core::risk::{ALLOW_DOWNTIME, ALLOW_PUBLIC, FORCE, RETRY};
use relupd_proto::api::v1;

#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct Override {
    /// Start despite a freeze or a closed deploy window, and record this reason
    #[arg(id = "override", long = "override", value_name = "REASON", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) reason: Option<String>,
}

/// The flags that accept the risks of a plan that another command has made.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct PlanRiskArgs {
    /// Start even if the release has failed or was rolled back
    #[arg(long)]
    retry: bool,
    /// Start even if a private site becomes public
    #[arg(long)]
    allow_public: bool,
    /// Start even if a restart takes the last healthy instance down
    #[arg(long)]
    allow_downtime: bool,
    /// Accept the plan's other risks
    #[arg(long)]
    force: bool,
}

impl PlanRiskArgs {
    pub(crate) fn offered_in(&self, consent: Consent) -> Consent {
        consent
            .with_flag(RETRY, self.retry)
            .with_flag(ALLOW_PUBLIC, self.allow_public)
            .with_flag(ALLOW_DOWNTIME, self.allow_downtime)
            .with_flag(FORCE, self.force)
    }
}

/// Starts a rollout and, with `watch`, waits until it finishes.
pub(crate) async fn start(
    session: Session,
    plan_id: String,
    watch: bool,
    exception: Override,
    mut consent: Consent,
) -> anyhow::Result<Exit> {
    let started = request(&session, plan_id.clone(), exception, &mut consent).await?;
    let v1::RolloutSummary { id, app, version, .. } = summary(&started)?.clone();
    if app == plan_id {
        session.format.note(format!("starting the newest plan for {app}, which deploys {version}"));
    }
    if watch {
        return watch::run(session, id).await;
    }
    session.format.print(&started, |_| format!("rollout {id} started"))?;
    session.format.note(format!("watch it with `relupctl rollout watch {id}`"));
    Ok(Exit::Done)
}

/// Limits the time of each call, because an operator may take any time to answer in between.
pub(crate) async fn request(
    session: &Session,
    plan_id: String,
    exception: Override,
    consent: &mut Consent,
) -> anyhow::Result<v1::Rollout> {
    let override_reason = exception.reason.unwrap_or_default();
    let start = |consent| {
        let (plan_id, override_reason) = (plan_id.clone(), override_reason.clone());
        let request = v1::StartRolloutRequest { plan_id, override_reason, consent: Some(consent) };
        time_limit::call(session, async move { session.rollouts().start_rollout(request).await })
    };
    present(consent.send(session.format, UNCHANGED, start).await?.rollout)
}

pub(crate) async fn apply_spec(
    session: &Session,
    spec: &str,
    consent: &mut Consent,
) -> anyhow::Result<v1::ApplyAppResponse> {
    let apply = |consent| {
        let request = v1::ApplyAppRequest { spec: spec.to_owned(), consent: Some(consent) };
        time_limit::call(session, async move { session.apps().apply_app(request).await })
    };
    consent.send(session.format, UNCHANGED, apply).await
}
