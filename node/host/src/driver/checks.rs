//! The results of checks that both drivers share.

use relupd_core::Message;
use relupd_core::checks::CheckName;
use relupd_core::driver::{Check, CheckResult, Condition, Method, Observation, Transition};
use relupd_core::ids::{AppName, ReleaseVersion};
use relupd_core::words::seen;

pub const fn check(name: CheckName, result: CheckResult) -> Check {
    Check { name, result }
}

pub fn failed(reason: impl Into<Message>, remedy: &str) -> CheckResult {
    CheckResult::Failed { reason: reason.into().line(), remedy: remedy.to_owned() }
}

pub fn not_hot(reason: impl Into<Message>, remedy: &str) -> CheckResult {
    CheckResult::NotHot { reason: reason.into().line(), remedy: remedy.to_owned() }
}

pub fn warning(reason: impl Into<Message>) -> CheckResult {
    CheckResult::Warning { reason: reason.into().line() }
}

/// The reason and the remedy of a check that an error fails.
pub fn reason_and_remedy(error: Message) -> (String, String) {
    let remedy = Vec::from_iter(error.hints()).join("; ");
    (error.text, remedy)
}

/// Puts the app's name in place of `APP` in a result's commands. Most checks are decided without knowing it.
pub fn for_app(result: CheckResult, app: &AppName) -> CheckResult {
    let fill = |text: &str| {
        let command = |part: &str| match part.starts_with("relupctl ") {
            true => part
                .split(' ')
                .map(|word| if word == "APP" { app.as_str() } else { word })
                .collect::<Vec<_>>()
                .join(" "),
            false => part.to_owned(),
        };
        text.split('`').map(command).collect::<Vec<_>>().join("`")
    };
    match result {
        CheckResult::Passed => CheckResult::Passed,
        CheckResult::Warning { reason } => CheckResult::Warning { reason: fill(&reason) },
        CheckResult::NotHot { reason, remedy } => {
            CheckResult::NotHot { reason: fill(&reason), remedy: fill(&remedy) }
        }
        CheckResult::Failed { reason, remedy } => {
            CheckResult::Failed { reason: fill(&reason), remedy: fill(&remedy) }
        }
    }
}

/// The version, or "nothing", for messages.
pub fn or_nothing(version: Option<&ReleaseVersion>) -> &str {
    version.map_or("nothing", ReleaseVersion::as_str)
}

/// Whether the node runs the version that the transition starts from, in a clean condition.
pub fn check_current_version(observed: &Observation, transition: &Transition) -> CheckResult {
    match (transition.old_version(), &observed.condition) {
        (None, Condition::Absent | Condition::Debris { .. }) => CheckResult::Passed,
        (Some(from), Condition::Clean | Condition::Debris { .. }) if observed.version() == Some(from) => {
            CheckResult::Passed
        }
        (Some(from), Condition::Stopped | Condition::Debris { .. } | Condition::Unknown { .. })
            if observed.permanent_version() == Some(from) =>
        {
            match transition.method {
                Method::Restart | Method::Overlap => CheckResult::Passed,
                Method::Hot | Method::First => not_hot(
                    "the app is not running or not responding",
                    "run `relupctl app show APP` to see why",
                ),
            }
        }
        (_, Condition::Trial) => failed(
            format!("{} is still a trial", observed.version().map_or("a version", ReleaseVersion::as_str)),
            "finish its rollout first: commit it or roll it back",
        ),
        (from, _) => {
            let repair = "run `relupctl node repair NODE --app APP`, then plan again";
            failed(format!("expected {} on this node, but {}", or_nothing(from), seen(observed)), repair)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_name_the_app_and_other_text_stays() {
        let found =
            not_hot("APP is not set", "run `relupctl app show APP`, or `relupctl app diff APP --verbose`");
        let expected =
            not_hot("APP is not set", "run `relupctl app show shop`, or `relupctl app diff shop --verbose`");
        assert_eq!(for_app(found, &"shop".parse().unwrap()), expected);
    }
}
