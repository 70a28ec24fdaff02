//! Encodes log entries and snapshots, and decides which format a command needs.
//!
//! They are the Rust types themselves, as CBOR after a format number. Only daemons read them, and protobuf would need
//! conversions that could each miss a field. Compatibility therefore depends on the serde attributes of these types.

use super::ClusterState;
use super::command::{Command, Entry};
use super::rejection::Rejection;
use crate::format::{DecodeError, Format};
use crate::ids::{CommandId, Digest};
use crate::state::migrate::rules::Change;
use crate::state::webhook::alert::Alert;
use serde::Serialize;
use serde::de::DeserializeOwned;

impl Command {
    /// The first live format that supports this command.
    #[must_use]
    pub fn since(&self) -> Format {
        match self {
            Self::Fenced { command, .. } => command.since(),
            Self::ApplyApp { spec } => spec.format(),
            Self::SavePlan { secrets, .. } if !secrets.is_empty() => Format::OF_0_7,
            Self::ReportLateCrash { crash, .. } if crash.first_run_of.is_some() => Format::OF_0_7,
            Self::ChangeDomains { .. }
            | Self::SetRunsProxy { .. }
            | Self::PlaceInstances { .. }
            | Self::RenewLease { .. }
            | Self::ReleaseLease { .. }
            | Self::ExpireLease { .. }
            | Self::ChangeSchedule { .. }
            | Self::SetGeneratedSecret { .. }
            | Self::ReportData { .. }
            | Self::ReportLostName { .. } => Format::OF_0_7,
            Self::SavePlan { proposal, .. } => {
                highest(proposal.iter().map(|proposal| proposal.spec.format()))
            }
            Self::SetAlerts { alerts, .. } => highest(alerts.iter().map(Alert::since)),
            Self::SetWebhook { settings, .. } => {
                highest(settings.iter().flat_map(|settings| &settings.topics).map(|topic| topic.since()))
            }
            // There is no wildcard, so that a new command has to state its format.
            Self::IssueToken { .. }
            | Self::AdmitNode { .. }
            | Self::DescribeNode { .. }
            | Self::RequestCertificate { .. }
            | Self::RenewCertificate { .. }
            | Self::RemoveNode { .. }
            | Self::RenameNode { .. }
            | Self::SetHostAddresses { .. }
            | Self::SetNodeLabels { .. }
            | Self::DrainNode { .. }
            | Self::UndrainNode { .. }
            | Self::RaiseFormat { .. }
            | Self::SealAuthorityKey { .. }
            | Self::Keys(_)
            | Self::AddOperator { .. }
            | Self::ReplaceOperatorKey { .. }
            | Self::RevokeOperator { .. }
            | Self::SetConsoleRight { .. }
            | Self::RecordSession { .. }
            | Self::RegisterRelease { .. }
            | Self::AttachToRelease { .. }
            | Self::RemoveRelease { .. }
            | Self::LiftQuarantine { .. }
            | Self::SetRunning { .. }
            | Self::RemoveApp { .. }
            | Self::SetFreeze { .. }
            | Self::SetMaintenance { .. }
            | Self::ChangeHttps { .. }
            | Self::SetSecret { .. }
            | Self::RemoveSecret { .. }
            | Self::SealSecrets { .. }
            | Self::Certify { .. }
            | Self::SetProxyAuthority { .. }
            | Self::ClaimReplacement { .. }
            | Self::ClaimStuckReplacement { .. }
            | Self::RepairNode { .. }
            | Self::StartRollout { .. }
            | Self::OverrideAndStart { .. }
            | Self::Pause { .. }
            | Self::Resume { .. }
            | Self::Promote { .. }
            | Self::Abort { .. }
            | Self::Decide { .. }
            | Self::SettleTask { .. }
            | Self::Observe { .. }
            | Self::Report { .. }
            | Self::ReportTask(_)
            | Self::ReportOrphan { .. }
            | Self::ReportGone { .. }
            | Self::ReportIncident { .. }
            | Self::ReportLateCrash { .. }
            | Self::ReportHarms { .. }
            | Self::TestWebhook { .. }
            | Self::ReportDelivery { .. }
            | Self::SetSiteFailure { .. } => Format::OLDEST_LIVE,
        }
    }
}

/// The format that a command with several parts needs.
fn highest(parts: impl Iterator<Item = Format>) -> Format {
    parts.fold(Format::OLDEST_LIVE, Format::max)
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
    ///
    /// The entries of older formats pass, because the releases that wrote them made the same check.
    pub(super) fn refuse_newer(&self, command: &Command) -> Result<(), Rejection> {
        if let Command::RaiseFormat { to } = command {
            return self.refuse_raising(*to);
        }
        let needs = command.since();
        if needs > self.format.max(Format::OLDEST_LIVE) {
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

    /// Decodes a log entry. `reads` is the newest format that this daemon supports.
    pub fn decode(bytes: &[u8], reads: Format) -> Result<Self, DecodeError> {
        decode("a log entry", bytes, reads)
    }
}

impl ClusterState {
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self.format, self)
    }

    /// Decodes a snapshot. `reads` is the newest format that this daemon supports.
    pub fn decode(bytes: &[u8], reads: Format) -> Result<Self, DecodeError> {
        decode("a snapshot", bytes, reads)
    }

    /// The last applied command, which shows how far this state has advanced. A repeated command does not change it.
    #[must_use]
    pub fn last_command(&self) -> Option<CommandId> {
        self.recent.back().map(|(id, _)| *id)
    }

    /// Returns the digest of the encoded state. It is equal on all nodes at the same log index (S8).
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
    fn a_command_waits_until_every_node_reads_its_format() {
        let mut state = genesis();
        let https = "accept_terms = true, profile = 'classic'";
        let text = format!(
            "name = 'shop'\nproxy = {{ ports = [4000], domains = ['a.org'], https = {{ {https} }} }}"
        );
        let command = Command::ApplyApp { spec: crate::spec::parse(&text).unwrap() };
        assert_eq!(state.refuse_newer(&command), Ok(()));
        state.format = Format::OLDEST_LIVE;
        let refused = state.refuse_newer(&command).unwrap_err();
        assert_eq!(refused, Rejection::FormatNotRaised { needs: Format::OF_0_7, format: state.format });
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
