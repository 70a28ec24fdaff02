//! Encodes and decodes the messages of `preflight.proto`.

use super::ask::{NoAnswer, PreflightAnswer, PreflightQuestion};
use prost::Message;
use relupd_core::driver::{CheckResult, Method, Outlook, PlannedCheck};
use relupd_core::ids::{Digest, PlanId, SettingsId};
use relupd_core::state::release::ReleaseId;
use relupd_host::driver::backend::Description;
use relupd_proto::peer::v1::{
    PreflightCheck, PreflightChecks, PreflightMethod, PreflightReply, PreflightRequest, PreflightResult,
    ReleaseDescription, preflight_reply::Outcome,
};
use std::fmt::Display;
use std::str::FromStr;
use std::sync::Arc;

/// A relup for thousands of modules is a few hundred kilobytes. Longer descriptions are not sent.
pub(super) const LONGEST_DESCRIPTION: usize = 1 << 20;

/// The rest of a request is only names and a digest.
pub(super) const LONGEST_REQUEST: usize = LONGEST_DESCRIPTION + (4 << 10);

/// Two dozen checks with short reasons.
pub(super) const LONGEST_REPLY: usize = 256 << 10;

pub(super) fn request(question: &PreflightQuestion) -> Vec<u8> {
    let method = match question.method {
        Method::Hot => PreflightMethod::Hot,
        Method::Restart => PreflightMethod::Restart,
        Method::Overlap => PreflightMethod::Overlap,
        Method::First => PreflightMethod::First,
    };
    PreflightRequest {
        app: question.app.to_string(),
        release: question.to.name.to_string(),
        version: question.to.version.to_string(),
        manifest: question.to.manifest.as_bytes().to_vec(),
        from: question.from.as_ref().map(ToString::to_string).unwrap_or_default(),
        method: method.into(),
        from_settings: question.settings.map(|[from, _]| from.0).unwrap_or_default(),
        to_settings: question.settings.map(|[_, to]| to.0),
        proposed_in: question.proposed_in.map(|plan| plan.0),
        description: question.description.as_ref().map(|described| ReleaseDescription {
            rel: described.rel.clone(),
            relup: described.relup.clone(),
        }),
    }
    .encode_to_vec()
}

pub(super) fn question(request: &[u8]) -> Result<PreflightQuestion, NoAnswer> {
    let request = PreflightRequest::decode(request).map_err(|error| unreadable(&error))?;
    let method = match request.method() {
        PreflightMethod::Hot => Method::Hot,
        PreflightMethod::Restart => Method::Restart,
        PreflightMethod::Overlap => Method::Overlap,
        PreflightMethod::First => Method::First,
        PreflightMethod::Unspecified => return Err(unreadable(&"unknown method")),
    };
    let manifest = request.manifest.as_slice().try_into();
    let manifest =
        manifest.map(Digest::from_bytes).map_err(|_| unreadable(&"the digest is not 32 bytes long"))?;
    let from = if request.from.is_empty() { None } else { Some(parse(&request.from)?) };
    let to = ReleaseId { name: parse(&request.release)?, version: parse(&request.version)?, manifest };
    let app = parse(&request.app)?;
    let description = request
        .description
        .map(|described| Arc::new(Description { rel: described.rel, relup: described.relup }));
    let settings = request.to_settings.map(|to| [request.from_settings, to].map(SettingsId));
    Ok(PreflightQuestion {
        app,
        to,
        from,
        method,
        settings,
        description,
        proposed_in: request.proposed_in.map(PlanId),
    })
}

pub(super) fn reply(answer: PreflightAnswer) -> Vec<u8> {
    let outcome = match answer {
        Ok(found) => Outcome::Checks(PreflightChecks { checks: found.into_iter().map(check).collect() }),
        Err(NoAnswer(reason)) => Outcome::Refused(reason),
    };
    PreflightReply { outcome: Some(outcome) }.encode_to_vec()
}

pub(super) fn answer(reply: &[u8]) -> PreflightAnswer {
    let reply = PreflightReply::decode(reply).map_err(|error| unreadable(&error))?;
    match reply.outcome {
        Some(Outcome::Checks(found)) => found.checks.into_iter().map(planned_checks).collect(),
        Some(Outcome::Refused(reason)) => Err(NoAnswer(reason)),
        None => Err(unreadable(&"it is empty")),
    }
}

/// For daemons that do not know the field `coming`.
const COMING: &str = "not known yet: this node is still fetching the release";

fn check(planned_checks: PlannedCheck) -> PreflightCheck {
    let coming = planned_checks.outlook == Outlook::Coming;
    let (result, reason, remedy) = match planned_checks.outlook {
        Outlook::Known(CheckResult::Passed) => (PreflightResult::Passed, String::new(), String::new()),
        Outlook::Known(CheckResult::NotHot { reason, remedy }) => (PreflightResult::NotHot, reason, remedy),
        Outlook::Known(CheckResult::Warning { reason }) => (PreflightResult::Warning, reason, String::new()),
        Outlook::Known(CheckResult::Failed { reason, remedy }) => (PreflightResult::Failed, reason, remedy),
        Outlook::Passes { note } => (PreflightResult::Passed, note, String::new()),
        Outlook::Unknown { reason } => (PreflightResult::Unknown, reason, String::new()),
        Outlook::Coming => (PreflightResult::Unknown, COMING.to_owned(), String::new()),
    };
    PreflightCheck { name: planned_checks.name, result: result.into(), reason, remedy, coming }
}

fn planned_checks(check: PreflightCheck) -> Result<PlannedCheck, NoAnswer> {
    let result = check.result();
    let PreflightCheck { name, reason, remedy, coming, .. } = check;
    let outlook = match result {
        PreflightResult::Passed if !reason.is_empty() => Outlook::Passes { note: reason },
        PreflightResult::Passed => Outlook::Known(CheckResult::Passed),
        PreflightResult::NotHot => Outlook::Known(CheckResult::NotHot { reason, remedy }),
        PreflightResult::Warning => Outlook::Known(CheckResult::Warning { reason }),
        PreflightResult::Failed => Outlook::Known(CheckResult::Failed { reason, remedy }),
        PreflightResult::Unknown if coming => Outlook::Coming,
        PreflightResult::Unknown => Outlook::Unknown { reason },
        PreflightResult::Unspecified => return Err(unreadable(&"unknown check result")),
    };
    Ok(PlannedCheck { name, outlook })
}

fn parse<T: FromStr<Err: Display>>(text: &str) -> Result<T, NoAnswer> {
    text.parse().map_err(|error| unreadable(&error))
}

fn unreadable(why: &impl Display) -> NoAnswer {
    NoAnswer(format!("cannot decode the message: {why}; check that the daemons run the same version"))
}
