//! Decides what a deploy does, what it warns of, and whether it asks. Nothing here does I/O.

use super::address;
use super::args::DeployArgs;
use crate::prompt::risk::{self, Risk};
use crate::rollout::deployed::Deployed;
use crate::transfer::cookie;
use crate::view::deploy::Preview;
use crate::view::plan::would_be_refused;
use relupd_core::spec::{AppSpec, DriverKind, MethodPolicy};
use relupd_core::{Message, bail, message};
use relupd_proto::api::v1;

pub(super) const NOTHING: &str = "nothing was deployed";

/// What is known once the release is uploaded and the cluster has planned its rollout.
#[derive(Default)]
pub(super) struct Facts {
    /// The app after the build, and before the deploy.
    pub(super) deployed: Deployed,
    pub(super) release: v1::Release,
    /// It has no plan if no node would change.
    pub(super) planned: v1::CreatePlanResponse,
    /// Somebody else changed the app during the build, and no flag accepts that.
    pub(super) overtaken: Option<Risk>,
    /// The release is quarantined, and no flag accepts that.
    pub(super) quarantine: Option<Risk>,
    pub(super) has_new_cookie: bool,
    /// The checkout may lack commits that are deployed.
    pub(super) missing_work: Option<Message>,
    /// The spec undoes somebody else's changes.
    pub(super) reverted_keys: Option<Message>,
    pub(super) incomplete_checks: Option<Message>,
    /// This machine has no HAProxy for `--local`.
    pub(super) missing_proxy: Option<Message>,
    /// Phoenix would refuse websockets on some of the app's domains.
    pub(super) unchecked_origins: Option<Message>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    Start { plan: String, changes_spec: bool },
    ApplySpec,
    End,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Decision {
    pub(super) next: Next,
    /// What the operator has to agree to first.
    pub(super) question: Option<String>,
}

/// An error means that the deploy is refused.
pub(super) fn decide(args: &DeployArgs, facts: &Facts) -> anyhow::Result<Decision> {
    let planned = &facts.planned;
    if let Some(plan) = &planned.plan {
        require_acceptable(args, plan)?;
    }
    let changes_spec = !planned.changed_keys.is_empty();
    if args.dry_run || (planned.plan.is_none() && !changes_spec) {
        return Ok(Decision { next: Next::End, question: None });
    }
    let mut risks = Vec::from_iter(facts.overtaken.iter().chain(&facts.quarantine).cloned());
    let next = match &planned.plan {
        Some(plan) => {
            risks.extend(args.skip.risks(plan, &planned.unconfirmed_skips));
            Next::Start { plan: plan.id.clone(), changes_spec }
        }
        None => Next::ApplySpec,
    };
    if !args.yes {
        return Ok(Decision { next, question: Some(risk::question(&risks)) });
    }
    if !risks.is_empty() {
        return Err(risk::refusal(&risks, NOTHING));
    }
    Ok(Decision { next, question: None })
}

fn require_acceptable(args: &DeployArgs, plan: &v1::Plan) -> anyhow::Result<()> {
    if would_be_refused(plan) {
        let mut refusal = Message::from("the checks refuse this deploy; nothing was deployed");
        if args.hot {
            refusal = refusal.with_hint("remove --hot to allow a restart");
        }
        return Err(refusal.into());
    }
    // The cluster lets new settings restart an app even with `method = "hot"`, or they could never change.
    if args.hot && plan.steps.iter().any(restarts) {
        bail!("this deploy needs a restart, so nothing was deployed"; hint: "remove --hot")
    }
    Ok(())
}

/// What the operator sees before the decision, so also if the deploy is refused.
pub(super) fn preview(spec: &AppSpec, facts: &Facts) -> Preview {
    let planned = &facts.planned;
    let maintenance = facts.deployed.app.as_ref().and_then(|app| app.maintenance.as_ref());
    let own = [
        cookie::warning(spec, facts.has_new_cookie, &planned.changed_keys).map(Message::from),
        facts.missing_work.clone(),
        facts.deployed.undoes_rollback(&facts.release.version),
        facts.reverted_keys.clone(),
        facts.incomplete_checks.clone(),
        maintenance.map(|maintenance| Message::from_line(&maintenance.text)),
        facts.missing_proxy.clone(),
        address::wrong_phoenix_host(spec),
        facts.unchecked_origins.clone(),
        planned.plan.as_ref().and_then(|plan| address::leaves_hosts(spec, &plan.leaving)),
    ];
    let mut warnings = planned.unheeded.clone();
    warnings.extend(own.iter().flatten().map(Message::line));
    Preview {
        release: facts.release.clone(),
        plan: planned.plan.clone(),
        changed_keys: planned.changed_keys.clone(),
        warnings,
    }
}

/// Returns the risk to ask about, if somebody else made `change` during the build. Fails if nobody will be asked.
pub(super) fn overtaken(args: &DeployArgs, change: Option<Risk>) -> anyhow::Result<Option<Risk>> {
    if args.force {
        return Ok(None);
    }
    match change {
        Some(risk) if args.yes && !args.dry_run => Err(risk::refusal(&[risk], NOTHING)),
        change => Ok(change),
    }
}

/// Returns the risk to ask about, if the release is quarantined. Fails if nobody will be asked.
pub(super) fn quarantined(args: &DeployArgs, quarantine: Option<Risk>) -> anyhow::Result<Option<Risk>> {
    match quarantine {
        Some(risk) if args.yes || args.dry_run => Err(risk::refusal(&[risk], NOTHING)),
        quarantine => Ok(quarantine),
    }
}

/// The method that replaces the spec's for this rollout.
pub(super) fn method(args: &DeployArgs, spec: &AppSpec, has_new_cookie: bool) -> anyhow::Result<v1::Method> {
    let refusal = |remedy| message!("a new cookie needs a restart, so {NOTHING}"; hint: "{remedy}").into();
    match (args, has_new_cookie) {
        (DeployArgs { restart: true, .. }, _) => Ok(v1::Method::Restart),
        (DeployArgs { hot: true, .. }, true) => Err(refusal("remove --hot")),
        (DeployArgs { hot: true, .. }, false) => Ok(v1::Method::Hot),
        (_, true) if spec.upgrade.method == MethodPolicy::Hot => Err(refusal("add --restart")),
        (_, true) => Ok(v1::Method::Restart),
        (_, false) => Ok(v1::Method::Unspecified),
    }
}

pub(super) fn may_be_hot(spec: &AppSpec, method: v1::Method) -> bool {
    let follows_spec = method == v1::Method::Unspecified && spec.upgrade.method != MethodPolicy::Restart;
    spec.driver == DriverKind::Erlang && (method == v1::Method::Hot || follows_spec)
}

fn restarts(step: &v1::PlanStep) -> bool {
    matches!(step.method(), v1::Method::Restart | v1::Method::Overlap)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::describe;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: DeployArgs,
        /// This stands in for the global option that `--from` conflicts with.
        #[arg(long)]
        local: bool,
    }

    fn args(flags: &str) -> DeployArgs {
        Line::parse_from(format!("deploy {flags}").split_whitespace()).args
    }

    fn spec(text: &str) -> AppSpec {
        relupd_core::spec::parse(&format!("name = 'shop'\n{text}")).unwrap()
    }

    fn risk(flags: &str) -> Option<Risk> {
        Some(Risk { what: format!("it needs {flags}").into(), flags: flags.to_owned() })
    }

    /// The facts of a plan that restarts one node.
    fn restart() -> Facts {
        let step = v1::PlanStep { method: v1::Method::Restart.into(), ..Default::default() };
        let mut facts = Facts::default();
        facts.planned.plan = Some(v1::Plan { id: "p1".into(), steps: vec![step], ..Default::default() });
        facts
    }

    fn refusal<T: std::fmt::Debug>(result: anyhow::Result<T>) -> String {
        describe(&result.unwrap_err()).line()
    }

    #[test]
    fn a_plan_starts_after_a_question_or_with_yes() {
        let start = || Next::Start { plan: "p1".into(), changes_spec: false };
        let question = Some("Continue? [y/N] ".to_owned());
        assert_eq!(decide(&args(""), &restart()).unwrap(), Decision { next: start(), question });
        assert_eq!(decide(&args("--yes"), &restart()).unwrap(), Decision { next: start(), question: None });
    }

    #[test]
    fn without_a_plan_only_a_changed_spec_is_applied() {
        let mut facts = Facts::default();
        assert_eq!(decide(&args(""), &facts).unwrap(), Decision { next: Next::End, question: None });
        facts.planned.changed_keys.push("upgrade.bake".into());
        let decision = decide(&args(""), &facts).unwrap();
        assert_eq!(decision.next, Next::ApplySpec);
        assert!(decision.question.is_some());
    }

    #[test]
    fn a_dry_run_ends_without_a_question_despite_risks() {
        let facts = Facts { overtaken: risk("--force"), ..restart() };
        for flags in ["--dry-run", "--dry-run --yes"] {
            assert_eq!(decide(&args(flags), &facts).unwrap(), Decision { next: Next::End, question: None });
        }
    }

    #[test]
    fn yes_accepts_no_risk_but_a_question_lists_them() {
        let mut facts = Facts { overtaken: risk("--force"), quarantine: risk("--retry"), ..restart() };
        facts.planned.unconfirmed_skips.push("n2".into());
        assert!(refusal(decide(&args("--yes"), &facts)).ends_with("`--force --retry --skip-node n2`"));
        let question = decide(&args(""), &facts).unwrap().question.unwrap();
        assert_eq!(question.matches("warning: ").count(), 3, "{question}");
    }

    #[test]
    fn failed_checks_and_an_unwanted_restart_refuse_even_a_dry_run() {
        let mut facts = restart();
        assert!(refusal(decide(&args("--hot --dry-run"), &facts)).contains("needs a restart"));
        let failed = v1::Check { result: v1::CheckResult::Failed.into(), ..Default::default() };
        facts.planned.plan.as_mut().unwrap().steps[0].preflight.get_or_insert_default().checks.push(failed);
        assert!(refusal(decide(&args("--dry-run"), &facts)).contains("the checks refuse"));
        assert!(refusal(decide(&args("--hot"), &facts)).contains("remove --hot to allow a restart"));
    }

    #[test]
    fn a_risk_that_nobody_will_be_asked_about_stops_the_deploy_early() {
        assert_eq!(overtaken(&args("--yes --force"), risk("--force")).unwrap(), None);
        assert_eq!(overtaken(&args("--yes --dry-run"), risk("--force")).unwrap(), risk("--force"));
        assert!(refusal(overtaken(&args("--yes"), risk("--force"))).ends_with("`--force`"));
        assert_eq!(quarantined(&args(""), risk("--retry")).unwrap(), risk("--retry"));
        for flags in ["--yes", "--dry-run"] {
            assert!(refusal(quarantined(&args(flags), risk("--retry"))).ends_with("`--retry`"));
        }
    }

    #[test]
    fn a_new_cookie_restarts_the_app_unless_the_upgrade_must_be_hot() {
        assert_eq!(method(&args(""), &spec(""), false).unwrap(), v1::Method::Unspecified);
        assert_eq!(method(&args(""), &spec(""), true).unwrap(), v1::Method::Restart);
        assert!(refusal(method(&args("--hot"), &spec(""), true)).contains("remove --hot"));
        assert!(refusal(method(&args(""), &spec("upgrade.method = 'hot'"), true)).contains("add --restart"));
    }

    #[test]
    fn the_warnings_of_the_cluster_come_first() {
        let mut facts = Facts {
            missing_work: Some("work".into()),
            incomplete_checks: Some("checks".into()),
            ..restart()
        };
        facts.planned.unheeded.push("cluster".into());
        assert_eq!(preview(&spec(""), &facts).warnings, ["cluster", "work", "checks"]);
    }
}
