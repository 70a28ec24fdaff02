//! Encodes and decodes the messages of `preflight.proto`.

use super::ask::{NoAnswer, PreflightAnswer, PreflightQuestion};
use prost::Message;
use relupd_core::driver::{CheckResult, CheckStatus, Method, PlannedCheck};
use relupd_core::ids::{Digest, PlanId, SettingsId};
use relupd_core::message;
use relupd_core::state::release::ReleaseId;
use relupd_proto::peer::v1::{
    PreflightCheck, PreflightChecks, PreflightMethod, PreflightReply, PreflightRequest, PreflightResult,
    preflight_reply::Outcome,
};
use std::fmt::Display;
use std::str::FromStr;

/// The size limit for a request, in bytes. It has only a few names and numbers.
pub(super) const LONGEST_REQUEST: usize = 4 << 10;

/// The size limit for a reply, in bytes. It fits two dozen checks, with thousands of reasons for a restart.
pub(super) const LONGEST_REPLY: usize = 16 << 20;

pub(super) fn request(question: &PreflightQuestion) -> Vec<u8> {
    let method = match question.method {
        Method::Hot => PreflightMethod::Hot,
        Method::Restart => PreflightMethod::Restart,
        Method::Overlap => PreflightMethod::Overlap,
        Method::First => PreflightMethod::First,
    };
    let [from_settings, to_settings] = question.settings;
    PreflightRequest {
        app: question.app.to_string(),
        release: question.to.name.to_string(),
        version: question.to.version.to_string(),
        manifest: question.to.manifest.as_bytes().to_vec(),
        from: question.from.as_ref().map(ToString::to_string).unwrap_or_default(),
        method: method.into(),
        from_settings: from_settings.0,
        to_settings: Some(to_settings.0),
        proposed_in: question.proposed_in.map(|plan| plan.0),
        plan: Some(question.plan.0),
        lists_reasons: true,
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
    let settings = [request.from_settings, request.to_settings()].map(SettingsId);
    Ok(PreflightQuestion {
        app,
        to,
        from,
        method,
        settings,
        proposed_in: request.proposed_in.map(PlanId),
        plan: PlanId(request.plan()),
    })
}

pub(super) fn reply(answer: PreflightAnswer) -> Vec<u8> {
    let outcome = match answer {
        Ok(found) => Outcome::Checks(PreflightChecks { checks: found.into_iter().map(check).collect() }),
        Err(NoAnswer(reason)) => Outcome::Refused(reason.line()),
    };
    PreflightReply { outcome: Some(outcome) }.encode_to_vec()
}

pub(super) fn answer(reply: &[u8]) -> PreflightAnswer {
    let reply = PreflightReply::decode(reply).map_err(|error| unreadable(&error))?;
    match reply.outcome {
        Some(Outcome::Checks(found)) => found.checks.into_iter().map(decoded).collect(),
        Some(Outcome::Refused(reason)) => Err(NoAnswer(relupd_core::Message::from_line(&reason))),
        None => Err(unreadable(&"it is empty")),
    }
}

fn check(planned: PlannedCheck) -> PreflightCheck {
    let coming = planned.status == CheckStatus::Fetching;
    let (result, reason, remedy) = match planned.status {
        CheckStatus::Known(CheckResult::Passed) => (PreflightResult::Passed, String::new(), String::new()),
        CheckStatus::Known(CheckResult::NotHot { reason, remedy }) => {
            (PreflightResult::NotHot, reason, remedy)
        }
        CheckStatus::Known(CheckResult::Warning { reason }) => {
            (PreflightResult::Warning, reason, String::new())
        }
        CheckStatus::Known(CheckResult::Failed { reason, remedy }) => {
            (PreflightResult::Failed, reason, remedy)
        }
        CheckStatus::Passes { note } => (PreflightResult::Passed, note, String::new()),
        CheckStatus::Unknown { reason } => (PreflightResult::Unknown, reason, String::new()),
        CheckStatus::Fetching => (PreflightResult::Unknown, String::new(), String::new()),
    };
    let reasons = planned.reasons.iter().filter_map(|reason| serde_json::to_string(reason).ok()).collect();
    PreflightCheck {
        name: planned.name.into(),
        result: result.into(),
        reason,
        remedy,
        coming,
        reasons,
        needs_safe_point: Some(planned.needs_safe_point),
        kept_state: planned.kept_state,
    }
}

fn decoded(check: PreflightCheck) -> Result<PlannedCheck, NoAnswer> {
    let (result, needs_safe_point) = (check.result(), check.needs_safe_point());
    let PreflightCheck { name, reason, remedy, coming, reasons, kept_state, .. } = check;
    let status = match result {
        PreflightResult::Passed if !reason.is_empty() => CheckStatus::Passes { note: reason },
        PreflightResult::Passed => CheckStatus::Known(CheckResult::Passed),
        PreflightResult::NotHot => CheckStatus::Known(CheckResult::NotHot { reason, remedy }),
        PreflightResult::Warning => CheckStatus::Known(CheckResult::Warning { reason }),
        PreflightResult::Failed => CheckStatus::Known(CheckResult::Failed { reason, remedy }),
        PreflightResult::Unknown if coming => CheckStatus::Fetching,
        PreflightResult::Unknown => CheckStatus::Unknown { reason },
        PreflightResult::Unspecified => return Err(unreadable(&"unknown check result")),
    };
    let reasons = reasons.iter().map(|reason| serde_json::from_str(reason)).collect::<Result<_, _>>();
    let reasons = reasons.map_err(|error| unreadable(&error))?;
    Ok(PlannedCheck { name: name.into(), status, reasons, needs_safe_point, kept_state })
}

fn parse<T: FromStr<Err: Display>>(text: &str) -> Result<T, NoAnswer> {
    text.parse().map_err(|error| unreadable(&error))
}

fn unreadable(why: &impl Display) -> NoAnswer {
    NoAnswer(message!("cannot decode the message: {why}; check that the daemons run the same version"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use relupd_core::checks::CheckName;

    fn sent(note: &str, needs_safe_point: bool) -> PreflightCheck {
        let status = CheckStatus::Passes { note: note.to_owned() };
        check(PlannedCheck { needs_safe_point, ..PlannedCheck::new(CheckName::DERIVED, status) })
    }

    #[test]
    fn the_need_for_a_safe_point_does_not_depend_on_the_wording() {
        assert!(decoded(sent("1 module, once it is idle", true)).unwrap().needs_safe_point);
        assert!(!decoded(sent("1 module, at a safe point or not", false)).unwrap().needs_safe_point);
    }
}
