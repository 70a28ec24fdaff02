//! What an operator has to agree to, at a prompt or with flags.

use relupd_core::Message;
use relupd_proto::api::v1;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Risk {
    pub(crate) what: Message,
    /// The flags that accept it.
    pub(crate) flags: String,
}

impl Risk {
    pub(crate) fn of_quarantine(release: &v1::Release) -> Option<Self> {
        (!release.quarantined.is_empty()).then(|| Self {
            what: Message::from_line(&release.quarantined)
                .with_hint(&release.quarantine_hint)
                .context("this build is quarantined, because an earlier rollout of it failed"),
            flags: "--retry".to_owned(),
        })
    }
}

/// Lists the risks, one per line, and asks.
pub(crate) fn question(risks: &[Risk]) -> String {
    let warnings = String::from_iter(risks.iter().map(|risk| format!("warning: {}\n", risk.what.lines(""))));
    format!("{warnings}Continue? [y/N] ")
}

/// The error where nobody can be asked. `consequence` says what did not happen.
pub(crate) fn refusal(risks: &[Risk], consequence: &str) -> anyhow::Error {
    let what = Message::join(risks.iter().map(|risk| risk.what.clone()), "; ");
    let flags = Vec::from_iter(risks.iter().map(|risk| risk.flags.as_str())).join(" ");
    what.context(consequence)
        .with_hint(format!("to continue anyway, run the same command with `{flags}`"))
        .into()
}
