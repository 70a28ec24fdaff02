//! Decides what a deploy does, what it warns of, and whether it asks. Nothing here does I/O.

use super::address;
use super::args::DeployArgs;
use crate::prompt::risk::{Consent, Risks, refusal};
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
    pub(super) risks: Risks,
    pub(super) has_new_cookie: bool,
    /// The checkout may lack commits that are deployed.
    pub(super) missing_work: Option<Message>,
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
    let next = match &planned.plan {
        Some(plan) => Next::Start { plan: plan.id.clone(), changes_spec },
        None => Next::ApplySpec,
    };
    // The preview has listed the risks.
    let open = args.offered_in(Consent::default()).open(&facts.risks.found);
    let question = match (args.yes, open.is_empty()) {
        (true, true) => None,
        (true, false) => return Err(refusal(open, NOTHING)),
        (false, true) => Some("Continue? [y/N] "),
        (false, false) => Some("Continue despite the risk? [y/N] "),
    };
    Ok(Decision { next, question: question.map(str::to_owned) })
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
        facts.incomplete_checks.clone(),
        maintenance.map(|maintenance| Message::from_line(&maintenance.text)),
        facts.missing_proxy.clone(),
        address::wrong_phoenix_host(spec),
        facts.unchecked_origins.clone(),
        planned
            .plan
            .as_ref()
            .filter(|plan| !plan.leaving_nodes_forward)
            .and_then(|plan| address::leaves_hosts(spec, &plan.leaving)),
    ];
    let mut warnings = planned.unheeded.clone();
    warnings.extend(own.iter().flatten().map(Message::line));
    Preview {
        release: facts.release.clone(),
        plan: planned.plan.clone(),
        changed_keys: planned.changed_keys.clone(),
        derived: planned.derived.clone(),
        dropped_domains: planned.dropped_domains.clone(),
        warnings,
        risks: facts.risks.found.clone(),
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
    use relupd_core::risk::{Risk, RiskKind};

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

    fn risks(kinds: &[RiskKind]) -> Risks {
        Risks::of(kinds.iter().map(|kind| Risk::new(*kind, "harm")))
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
        let facts = Facts { risks: risks(&[RiskKind::FailedRelease]), ..restart() };
        assert_eq!(preview(&spec(""), &facts).risks[0].name, "failed-release");
        for flags in ["--dry-run", "--dry-run --yes"] {
            assert_eq!(decide(&args(flags), &facts).unwrap(), Decision { next: Next::End, question: None });
        }
    }

    #[test]
    fn yes_accepts_no_risk_but_the_flags_of_a_refusal_accept_all() {
        let kinds = [RiskKind::ConcurrentChange, RiskKind::FailedRelease, RiskKind::PublicSite];
        let facts = Facts { risks: risks(&kinds), ..restart() };
        assert!(refusal(decide(&args("--yes"), &facts)).ends_with("`--force --retry --allow-public`"));
        assert!(refusal(decide(&args("--yes --force --retry"), &facts)).ends_with("`--allow-public`"));
        assert_eq!(decide(&args("--yes --force --retry --allow-public"), &facts).unwrap().question, None);
        assert!(decide(&args(""), &facts).unwrap().question.unwrap().contains("despite the risk"));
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
