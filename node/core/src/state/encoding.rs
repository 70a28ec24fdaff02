//! Encodes log entries and snapshots, and decides which format a command needs.
//!
//! They are the Rust types themselves, as CBOR after a format number. Only daemons read them, and protobuf would need
//! conversions that could each miss a field. Compatibility therefore depends on the serde attributes of these types.

use super::ClusterState;
use super::alert::Alert;
use super::command::{Command, Decision, Entry, Report};
use super::delivery::Topic;
use super::failure::Failure;
use super::finding::Finding;
use super::incident::Incident;
use super::rejection::Rejection;
use super::rollout::{HaltReason, LeftOut};
use crate::driver::RollbackStrategy;
use crate::format::{Change, DecodeError, FactOrText, Format};
use crate::ids::{CommandId, Digest};
use serde::Serialize;
use serde::de::DeserializeOwned;

impl Command {
    /// The first format that supports this command.
    #[must_use]
    pub fn since(&self) -> Format {
        match self {
            Self::ApplyApp { spec } => spec.format(),
            Self::SavePlan { proposal, steps, runs_tasks, renews_settings, leaving, exemptions, .. } => {
                highest([
                    (!exemptions.is_empty()).then_some(Change::Peers.since()),
                    proposal.as_ref().map(|proposal| proposal.spec.format()),
                    proposal.as_ref().and_then(|proposal| proposal.lifts).map(|_| Change::Retries.since()),
                    proposal.is_some().then_some(Change::Deploys.since()),
                    steps.iter().any(|step| step.skip.is_some()).then_some(Change::SkippedNodes.since()),
                    (*runs_tasks || *renews_settings || !leaving.is_empty()).then_some(Format::OF_0_2),
                ])
            }
            Self::Observe { observation, differs, noted, .. } => highest([
                noted
                    .as_ref()
                    .and_then(|noted| noted.notes.observed.as_ref())
                    .map(|_| Change::Outages.since()),
                noted.iter().flat_map(|noted| &noted.notes.warnings).map(Finding::since).max(),
                (observation.old_instance.is_some() || !differs.is_empty()).then_some(Format::OF_0_2),
            ]),
            Self::RegisterRelease { release, replaces, .. } => highest([
                release.origin.is_some().then_some(Change::Deploys.since()),
                replaces.then_some(Format::OF_0_2),
                (!release.only_for.is_empty()).then_some(Change::LimitedKeys.since()),
            ]),
            Self::Decide { decisions, .. } => highest(decisions.iter().map(|decision| match decision {
                Decision::MarkFailing { .. } => Some(Change::FailingFirst.since()),
                Decision::Skip { reason: FactOrText::Fact(LeftOut::NotPrepared), .. } => {
                    Some(Change::PartialRollbacks.since())
                }
                Decision::ExcuseHarms { .. }
                | Decision::Halt {
                    reason:
                        HaltReason::PeersFailed { .. }
                        | HaltReason::StillFailing { .. }
                        | HaltReason::TooFewHealthy(_),
                } => Some(Change::Peers.since()),
                _ => None,
            })),
            Self::ReportHarms { .. } => Change::Peers.since(),
            Self::ClaimStuckReplacement { .. } => Change::StuckInstances.since(),
            Self::SetAlerts { alerts, starts } => highest([
                Some(Change::Webhooks.since()),
                alerts.iter().map(Alert::since).max(),
                (!starts.is_empty()).then_some(Change::AlertDetails.since()),
            ]),
            Self::SetWebhook { settings: Some(settings), .. }
                if [Topic::ProxyDown, Topic::VmLimit, Topic::Resolved]
                    .iter()
                    .any(|topic| settings.topics.contains(topic)) =>
            {
                Change::AlertDetails.since()
            }
            Self::SetWebhook { settings: Some(settings), .. }
                if settings.topics.contains(&Topic::SplitMnesia) =>
            {
                Change::SplitMnesia.since()
            }
            Self::DrainNode { unavailable: Some(_), .. } | Self::RemoveNode { unavailable: Some(_), .. } => {
                Change::QuorumGuard.since()
            }
            Self::AttachToRelease { .. } | Self::Report { report: Report::NeedsRestart { .. }, .. } => {
                Change::DerivedRelups.since()
            }
            Self::Report { report: Report::Failed { failure: Failure::Gate { finding } }, .. } => {
                finding.since()
            }
            Self::SetMaintenance { .. } | Self::ChangeHttps { .. } => Change::Proxy.since(),
            Self::SetProxyAuthority { .. } => Change::Failover.since(),
            Self::ClaimReplacement { .. }
            | Self::ReportIncident {
                incident: Incident::Replaced { .. } | Incident::NotReplaced { .. },
                ..
            } => Change::Replacements.since(),
            Self::Report {
                report: Report::Reverted { by: Some(RollbackStrategy::KeepInstance), .. },
                ..
            } => Change::SharedFailures.since(),
            Self::SetHostAddresses { .. } => Change::HostAddresses.since(),
            Self::SetWebhook { settings: Some(settings), .. }
                if settings.topics.contains(&Topic::UnconnectedVms) =>
            {
                Change::UnconnectedVms.since()
            }
            Self::SetSiteFailure { .. } => Change::SiteFailures.since(),
            Self::SetWebhook { settings: Some(settings), .. }
                if settings.topics.contains(&Topic::SiteFailing)
                    || settings.topics.contains(&Topic::SiteRecovered) =>
            {
                Change::SiteFailures.since()
            }
            Self::SetNodeLabels { .. } => Change::Labels.since(),
            Self::ReportLateCrash { .. } => Change::LateCrashes.since(),
            Self::RecordSession { session, .. } if session.is_run => Change::OneOffCommands.since(),
            Self::SetWebhook { settings: Some(settings), .. }
                if settings.topics.contains(&Topic::NewCrash) =>
            {
                Change::LateCrashes.since()
            }
            Self::Fenced { command, .. } => command.since().max(Change::Rotation.since()),
            Self::ReplaceOperatorKey { .. } => Change::NewOperatorKeys.since(),
            Self::Keys(_) => Change::Rotation.since(),
            Self::AddOperator { operator } if !operator.limits.is_empty() => Change::LimitedKeys.since(),
            Self::AddOperator { operator } if operator.key.is_some() => Change::Rotation.since(),
            Self::OverrideAndStart { .. } | Self::SetFreeze { .. } => Change::Freezes.since(),
            Self::SetWebhook { .. } | Self::TestWebhook { .. } | Self::ReportDelivery { .. } => {
                Change::Webhooks.since()
            }
            Self::DrainNode { .. }
            | Self::UndrainNode { .. }
            | Self::RenameNode { .. }
            | Self::RemoveRelease { .. }
            | Self::ReportIncident { .. }
            | Self::Certify { .. }
            | Self::SetConsoleRight { .. }
            | Self::RecordSession { .. }
            | Self::SetSecret { .. }
            | Self::RemoveSecret { .. }
            | Self::SealSecrets { .. }
            | Self::ReportTask(_)
            | Self::SettleTask { .. }
            | Self::RemoveApp { .. }
            | Self::ReportGone { .. } => Format::OF_0_2,
            Self::IssueToken { .. }
            | Self::AdmitNode { .. }
            | Self::DescribeNode { .. }
            | Self::RequestCertificate { .. }
            | Self::RenewCertificate { .. }
            | Self::RemoveNode { .. }
            | Self::SealAuthorityKey { .. }
            | Self::RaiseFormat { .. }
            | Self::AddOperator { .. }
            | Self::RevokeOperator { .. }
            | Self::SetRunning { .. }
            | Self::StartRollout { .. }
            | Self::Pause { .. }
            | Self::Resume { .. }
            | Self::Promote { .. }
            | Self::Abort { .. }
            | Self::LiftQuarantine { .. }
            | Self::RepairNode { .. }
            | Self::Report { .. }
            | Self::ReportOrphan { .. } => Format::FIRST,
        }
    }
}

/// A command with several optional parts needs the newest format of those that it has.
fn highest(parts: impl IntoIterator<Item = Option<Format>>) -> Format {
    parts.into_iter().flatten().fold(Format::FIRST, Format::max)
}

impl ClusterState {
    /// Makes a command that was signed or sealed with the keys of this state fail if any key has changed since.
    #[must_use]
    pub fn fenced(&self, command: Command) -> Command {
        match self.format.has(Change::Rotation) {
            true => Command::Fenced { epoch: self.authority.epoch, command: Box::new(command) },
            false => command,
        }
    }

    /// Rejects a command that some node cannot read. This is checked before the command enters the log, because a
    /// daemon must stop at an entry it cannot read. A proposer that has applied a format raise knows that the raise is
    /// committed, so no leader can order the command before it.
    pub fn refuse_newer(&self, command: &Command) -> Result<(), Rejection> {
        if let Command::RaiseFormat { to } = command {
            return self.refuse_raising(*to);
        }
        let needs = command.since();
        if needs > self.format {
            return Err(Rejection::FormatNotRaised { needs, format: self.format });
        }
        Ok(())
    }
}

impl Format {
    /// Splits an encoded entry or state into its format and the rest. This works for a newer format, too.
    #[must_use]
    pub fn split_from(encoded: &[u8]) -> Option<(Self, &[u8])> {
        let (number, body) = encoded.split_first_chunk()?;
        Some((Self(u16::from_be_bytes(*number)), body))
    }
}

fn encode<T: Serialize>(format: Format, value: &T) -> Vec<u8> {
    let mut bytes = format.0.to_be_bytes().to_vec();
    ciborium::into_writer(value, &mut bytes).expect("writing to a Vec cannot fail, nor can these types");
    bytes
}

fn decode<T: DeserializeOwned>(what: &'static str, bytes: &[u8], reads: Format) -> Result<T, DecodeError> {
    let (found, body) = Format::split_from(bytes).ok_or(DecodeError::Empty { what })?;
    if found > reads {
        return Err(DecodeError::NewerFormat { what, found, reads });
    }
    if found.was_never_released() {
        return Err(DecodeError::UnreleasedFormat { what, found });
    }
    ciborium::from_reader(body).map_err(|source| DecodeError::Damaged { what, source })
}

impl Entry {
    #[must_use]
    pub fn encode(&self, format: Format) -> Vec<u8> {
        // Use the new format, so that a daemon that cannot read it stops here instead of misreading later entries.
        let raised = if let Command::RaiseFormat { to } = self.command { to } else { format };
        encode(raised.max(format), self)
    }

    /// `reads` is the newest format that this daemon supports.
    pub fn decode(bytes: &[u8], reads: Format) -> Result<Self, DecodeError> {
        decode("a log entry", bytes, reads)
    }
}

impl ClusterState {
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self.format, self)
    }

    /// `reads` is the newest format that this daemon supports.
    pub fn decode(bytes: &[u8], reads: Format) -> Result<Self, DecodeError> {
        decode("a snapshot", bytes, reads)
    }

    /// The last applied command, which shows how far this state has advanced. A repeated command does not change it.
    #[must_use]
    pub fn last_command(&self) -> Option<CommandId> {
        self.recent.back().map(|(id, _)| *id)
    }

    /// Equal on all nodes at the same log index (S8).
    #[must_use]
    pub fn digest(&self) -> Digest {
        Digest::of(&self.encode())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{admission, genesis};
    use crate::state::FactOrText;
    use crate::state::actor::Actor;
    use std::sync::Arc;

    #[test]
    fn formats_that_were_never_released_are_refused_by_name() {
        let mut state = genesis();
        let entry = Entry {
            id: CommandId::from_parts(0, 1),
            actor: Actor::Operator("ann".to_owned()),
            at: jiff::Timestamp::UNIX_EPOCH,
            command: Command::RemoveNode { node: admission(1).id, unavailable: None },
        };
        for format in (1..=Format::NEWEST.0).map(Format) {
            state.format = format;
            let errors = [
                ClusterState::decode(&state.encode(), Format::NEWEST).err(),
                Entry::decode(&entry.encode(format), Format::NEWEST).err(),
            ];
            for error in errors.map(|error| error.map(|error| error.to_string())) {
                let named = format!("has format {format}, which only development builds");
                assert_eq!(
                    error.map(|error| error.contains(&named)),
                    (2..=10).contains(&format.0).then_some(true)
                );
            }
        }
    }

    #[test]
    fn a_cluster_is_never_raised_to_a_format_that_was_never_released() {
        let mut state = ClusterState { format: Format::FIRST, ..genesis() };
        for (reads, next) in [(1, None), (2, None), (10, None), (11, Some(11)), (12, Some(12))] {
            state.nodes.values_mut().for_each(|node| Arc::make_mut(node).reads = Format(reads));
            assert_eq!(state.next_format(), next.map(Format), "the only node reads {reads}");
        }
    }

    #[test]
    fn a_command_waits_until_every_node_reads_its_format() {
        let mut state = genesis();
        let command = Command::RemoveNode { node: admission(1).id, unavailable: None };
        assert_eq!(state.refuse_newer(&command), Ok(()));
        state.format = Format(0);
        let refused = state.refuse_newer(&command).unwrap_err();
        assert_eq!(refused, Rejection::FormatNotRaised { needs: Format::FIRST, format: Format(0) });
        assert!(crate::chain(&refused).contains("`relupctl cluster raise-format`"), "{refused}");
    }

    fn written<T: Serialize>(value: &T) -> Vec<u8> {
        let mut bytes = Vec::new();
        ciborium::into_writer(value, &mut bytes).unwrap();
        bytes
    }

    #[test]
    fn text_is_stored_as_in_format_1_and_a_fact_round_trips() {
        let text = FactOrText::<Option<u8>>::Text("halted".to_owned());
        assert_eq!(written(&text), written(&"halted"));
        for told in [text, FactOrText::Fact(Some(7)), FactOrText::Fact(None)] {
            assert_eq!(
                ciborium::from_reader::<FactOrText<Option<u8>>, _>(written(&told).as_slice()).unwrap(),
                told
            );
        }
        ciborium::from_reader::<FactOrText<Option<u8>>, _>(written(&Vec::<u8>::new()).as_slice())
            .unwrap_err();
    }
}
