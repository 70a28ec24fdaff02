//! Gets an operator's consent to risks: with flags, or else at a prompt. `--yes` never accepts one.

use super::confirm::{agrees, is_interactive};
use crate::error::exit::ServerError;
use crate::output::OutputFormat;
use crate::view::risks;
use relupd_core::risk::{FORCE, Risk, RiskKind};
use relupd_core::{Message, ensure};
use relupd_proto::api::v1;
use std::collections::{BTreeMap, BTreeSet};

/// The consequence of a refusal, for most commands.
pub(crate) const UNCHANGED: &str = "nothing was changed";

/// The risks of one action: those that the daemon has found, corrected by what relupctl knows.
#[derive(Clone, Debug, Default)]
pub(crate) struct Risks {
    pub(crate) found: Vec<v1::Risk>,
    /// The daemon may report these, but relupctl has ruled them out.
    dismissed: Vec<RiskKind>,
}

impl Risks {
    pub(crate) const fn of_daemon(found: Vec<v1::Risk>) -> Self {
        Self { found, dismissed: Vec::new() }
    }

    pub(crate) fn of(risks: impl IntoIterator<Item = Risk>) -> Self {
        Self::of_daemon(risks.into_iter().map(shown).collect())
    }

    /// Adds each risk, unless there is one of its kind already.
    pub(crate) fn add(&mut self, risks: impl IntoIterator<Item = Risk>) {
        for risk in risks {
            if !risks::includes(&self.found, risk.kind) {
                self.found.push(shown(risk));
            }
        }
    }

    /// Replaces the daemon's verdict on a kind of risk.
    pub(crate) fn overrule(&mut self, kind: RiskKind, own: Option<Risk>) {
        self.found.retain(|risk| risk.name != kind.name());
        match own {
            Some(risk) => self.found.push(shown(risk)),
            None => self.dismissed.push(kind),
        }
    }
}

fn shown(Risk { kind, what, flags }: Risk) -> v1::Risk {
    v1::Risk { name: kind.name().to_owned(), text: what.line(), flags }
}

/// What an operator has accepted so far, and how they can accept more.
#[derive(Clone, Debug, Default)]
pub(crate) struct Consent {
    may_ask: bool,
    /// The command's flags that accept risks, and whether each was given.
    flags: BTreeMap<&'static str, bool>,
    accepted: BTreeSet<String>,
}

impl Consent {
    /// With `yes`, or in a script, a risk that no flag accepts is refused.
    pub(crate) fn new(format: OutputFormat, yes: bool) -> Self {
        Self { may_ask: !yes && is_interactive(format), ..Self::default() }
    }

    /// Declares a flag of the command. `--force` also accepts the risks whose own flag the command does not have.
    pub(crate) fn with_flag(mut self, flag: &'static str, is_given: bool) -> Self {
        self.flags.insert(flag, is_given);
        self
    }

    /// Accepts the risks with these names.
    pub(crate) fn accept(&mut self, names: impl IntoIterator<Item = impl Into<String>>) {
        self.accepted.extend(names.into_iter().map(Into::into));
    }

    /// Accepts the risks that the operator has agreed to, and those that are ruled out.
    pub(crate) fn accept_all(&mut self, risks: &Risks) {
        self.accept(risks.found.iter().map(|risk| &risk.name));
        self.accept(risks.dismissed.iter().map(|kind| kind.name()));
    }

    /// The risks that are not accepted yet, each with the flags that this command needs for it.
    pub(crate) fn open(&self, risks: &[v1::Risk]) -> Vec<v1::Risk> {
        let open = risks.iter().filter(|risk| !self.accepted.contains(&risk.name)).filter_map(|risk| {
            let own = risk.flags.split(' ').next().unwrap_or_default();
            let (is_given, flags) = match (self.flags.get(own), self.flags.get(FORCE)) {
                (Some(is_given), _) => (*is_given, risk.flags.as_str()),
                (None, Some(is_forced)) => (*is_forced, FORCE),
                (None, None) => (false, risk.flags.as_str()),
            };
            (!is_given).then(|| v1::Risk { flags: flags.to_owned(), ..risk.clone() })
        });
        open.collect()
    }

    /// Asks about the risks that no flag accepts, and fails if nobody can answer. Names those that a flag accepts.
    /// `consequence` says what does not happen after a refusal.
    pub(crate) async fn obtain(
        &mut self,
        format: OutputFormat,
        risks: &Risks,
        consequence: &str,
    ) -> anyhow::Result<()> {
        let open = self.open(&risks.found);
        for risk in risks.found.iter().filter(|risk| open.iter().all(|other| other.name != risk.name)) {
            format.note(format!("accepted risk: {}", Message::from_line(&risk.text).text));
        }
        if !open.is_empty() {
            if !self.may_ask {
                return Err(refusal(open, consequence));
            }
            let question = format!("{}\nContinue anyway? [y/N] ", risks::lines(&open).join("\n"));
            ensure!(agrees(question).await?, "cancelled; {consequence}");
        }
        self.accept_all(risks);
        Ok(())
    }

    /// Sends a request. If the daemon refuses it for its risks, gets consent to them and sends it again.
    pub(crate) async fn send<T, F: Future<Output = anyhow::Result<T>>>(
        &mut self,
        format: OutputFormat,
        consequence: &str,
        request: impl Fn(v1::Consent) -> F,
    ) -> anyhow::Result<T> {
        loop {
            let error = match request(v1::Consent { accepted: self.accepted.iter().cloned().collect() }).await
            {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            let risks =
                error.downcast_ref::<ServerError>().map(|error| error.risks.clone()).unwrap_or_default();
            if risks.iter().all(|risk| self.accepted.contains(&risk.name)) {
                return Err(error);
            }
            self.obtain(format, &Risks::of_daemon(risks), consequence).await?;
        }
    }
}

/// The error where nobody can be asked. `consequence` says what did not happen.
pub(crate) fn refusal(risks: Vec<v1::Risk>, consequence: &str) -> anyhow::Error {
    let what = Message::join(risks.iter().map(|risk| Message::from_line(&risk.text)), "; ");
    let hint = format!("to continue anyway, run the same command with `{}`", risks::flags(&risks));
    ServerError::of_risks(what.context(consequence).with_hint(hint), risks).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::{describe, json};
    use relupd_core::risk::{ALLOW_PUBLIC, RETRY};

    fn risks(kinds: &[RiskKind]) -> Risks {
        Risks::of(kinds.iter().map(|kind| Risk::new(*kind, "harm")))
    }

    #[test]
    fn a_flag_accepts_only_its_own_risks() {
        let all = risks(&[RiskKind::PublicSite, RiskKind::OverwritesSpec, RiskKind::FailedRelease]);
        let consent =
            Consent::default().with_flag(FORCE, true).with_flag(ALLOW_PUBLIC, false).with_flag(RETRY, false);
        assert_eq!(risks::flags(&consent.open(&all.found)), "--allow-public --retry");
    }

    #[test]
    fn force_stands_in_for_a_flag_that_the_command_lacks() {
        let risks = Risks::of([Risk::already_rolled_back("it failed", "2", "1")]).found;
        assert_eq!(risks::flags(&Consent::default().open(&risks)), "--to 1");
        assert_eq!(risks::flags(&Consent::default().with_flag(FORCE, false).open(&risks)), FORCE);
        assert!(Consent::default().with_flag(FORCE, true).open(&risks).is_empty());
    }

    #[test]
    fn a_refusal_names_each_flag_once_and_each_risk_in_json() {
        let all = risks(&[RiskKind::OlderCommit, RiskKind::FailedRelease, RiskKind::MissingTask]);
        let refused = refusal(all.found, UNCHANGED);
        assert!(describe(&refused).line().ends_with("with `--force --retry`"));
        let printed: serde_json::Value = serde_json::from_str(&json(&refused)).unwrap();
        assert_eq!(printed["error"]["code"], "risk");
        assert_eq!(printed["error"]["risks"][1]["name"], "failed-release");
    }
}
