//! Encodes log entries and snapshots, and decides which format a command needs.
//!
//! They are the Rust types themselves, as CBOR after a format number. Only daemons read them, and protobuf would need
//! conversions that could each miss a field. Compatibility therefore depends on the serde attributes of these types.

use super::ClusterState;
use super::command::{Command, Decision, Entry, Report};
use super::delivery::Topic;
use super::failure::Failure;
use super::finding::Finding;
use super::rejection::Rejection;
use crate::format::{Change, DecodeError, Format};
use crate::ids::{CommandId, Digest};
use crate::spec::template::reads_the_same_in_format_1;
use crate::spec::{AppSpec, HealthCheck, Probe, Programs, is_https};
use serde::Serialize;
use serde::de::DeserializeOwned;

impl Command {
    /// The first format that supports this command.
    #[must_use]
    pub fn since(&self) -> Format {
        match self {
            Self::ApplyApp { spec } if spec.proxy.is_some() => Change::Proxy.since(),
            Self::SavePlan { proposal: Some(proposal), .. } if proposal.spec.proxy.is_some() => {
                Change::Proxy.since()
            }
            Self::ApplyApp { spec } if spec.upgrade.hot.after_load.is_some() => Change::AfterLoad.since(),
            Self::SavePlan { proposal: Some(proposal), .. }
                if proposal.spec.upgrade.hot.after_load.is_some() =>
            {
                Change::AfterLoad.since()
            }
            Self::ApplyApp { spec } if spec.upgrade.canary_bake.is_some() => Change::CanaryBake.since(),
            Self::SavePlan { proposal: Some(proposal), .. }
                if proposal.spec.upgrade.canary_bake.is_some() =>
            {
                Change::CanaryBake.since()
            }
            Self::ApplyApp { spec } if spec.mentions_packages() => Change::Packages.since(),
            Self::SavePlan { proposal: Some(proposal), .. } if proposal.spec.mentions_packages() => {
                Change::Packages.since()
            }
            Self::ApplyApp { spec } if !spec.upgrade.explicit.is_empty() => Change::FailingFirst.since(),
            Self::SavePlan { proposal: Some(proposal), .. } if !proposal.spec.upgrade.explicit.is_empty() => {
                Change::FailingFirst.since()
            }
            Self::SavePlan { proposal: Some(proposal), .. } if proposal.lifts.is_some() => {
                Change::Retries.since()
            }
            Self::Decide { decisions, .. }
                if decisions.iter().any(|decision| matches!(decision, Decision::MarkFailing { .. })) =>
            {
                Change::FailingFirst.since()
            }
            Self::SavePlan { steps, .. } if steps.iter().any(|step| step.skip.is_some()) => {
                Change::SkippedNodes.since()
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
            Self::Observe { noted: Some(noted), .. } if noted.notes.observed.is_some() => {
                Change::Outages.since()
            }
            Self::Observe { noted: Some(noted), .. } if !noted.notes.warnings.is_empty() => {
                noted.notes.warnings.iter().map(Finding::since).fold(Format::FIRST, Format::max)
            }
            Self::SetMaintenance { .. } | Self::ChangeHttps { .. } => Change::Proxy.since(),
            Self::SetNodeLabels { .. } => Change::Labels.since(),
            Self::ReportLateCrash { .. } => Change::LateCrashes.since(),
            Self::RecordSession { session, .. } if session.is_run => Change::OneOffCommands.since(),
            Self::SetWebhook { settings: Some(settings), .. }
                if settings.topics.contains(&Topic::NewCrash) =>
            {
                Change::LateCrashes.since()
            }
            Self::SavePlan { proposal: Some(_), .. } => Change::Deploys.since(),
            Self::RegisterRelease { release, .. } if release.origin.is_some() => Change::Deploys.since(),
            Self::Fenced { command, .. } => command.since().max(Change::Rotation.since()),
            Self::Keys(_) => Change::Rotation.since(),
            Self::AddOperator { operator } if operator.key.is_some() => Change::Rotation.since(),
            Self::OverrideAndStart { .. } | Self::SetFreeze { .. } => Change::Freezes.since(),
            Self::SetWebhook { .. }
            | Self::TestWebhook { .. }
            | Self::ReportDelivery { .. }
            | Self::SetAlerts { .. } => Change::Webhooks.since(),
            Self::ApplyApp { spec } if !spec.fits_format_11() => Format::OF_0_3,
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
            | Self::RegisterRelease { replaces: true, .. }
            | Self::ReportGone { .. } => Format::OF_0_2,
            Self::ApplyApp { spec } if !spec.fits_format_1() => Format::OF_0_2,
            Self::SavePlan { runs_tasks, renews_settings, leaving, .. }
                if *runs_tasks || *renews_settings || !leaving.is_empty() =>
            {
                Format::OF_0_2
            }
            Self::Observe { observation, differs, .. }
                if observation.old_instance.is_some() || !differs.is_empty() =>
            {
                Format::OF_0_2
            }
            Self::ApplyApp { .. }
            | Self::SavePlan { .. }
            | Self::Observe { .. }
            | Self::RegisterRelease { replaces: false, .. }
            | Self::IssueToken { .. }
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
            | Self::Decide { .. }
            | Self::Report { .. }
            | Self::ReportOrphan { .. } => Format::FIRST,
        }
    }
}

impl AppSpec {
    /// Whether it lists packages, or sets the policy of a check that is as new as theirs.
    fn mentions_packages(&self) -> bool {
        !self.packages.is_empty() || self.upgrade.preflight.format() >= Change::Packages.since()
    }

    /// Whether format 11 supports every key and value of this spec.
    fn fits_format_11(&self) -> bool {
        let is_plain_http = |check: &HealthCheck| match &check.probe {
            Probe::Http { url, headers, .. } => headers.is_empty() && !is_https(url),
            Probe::Tcp { .. } | Probe::Exec { .. } => true,
        };
        self.health.checks.iter().all(is_plain_http)
            && !self.follows_setup()
            && self.upgrade.gates.is_none()
            && self.upgrade.window.is_empty()
            && self.upgrade.hot.safe_modules.is_empty()
            && self.upgrade.hot.restart_children.is_empty()
            && self.upgrade.preflight.format() <= Format::OF_0_2
    }

    /// Whether format 1 supports every key and value of this spec.
    fn fits_format_1(&self) -> bool {
        self.listen.is_none()
            && self.distribution.is_default()
            && self.keep.is_none()
            && *self.programs == Programs::default()
            && self.paths.writable.is_empty()
            && self.templates().all(|text| reads_the_same_in_format_1(text))
            && self.upgrade.preflight.format() == Format::FIRST
    }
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

fn encode<T: Serialize>(format: Format, value: &T) -> Vec<u8> {
    let mut bytes = format.0.to_be_bytes().to_vec();
    ciborium::into_writer(value, &mut bytes).expect("writing to a Vec cannot fail, nor can these types");
    bytes
}

fn decode<T: DeserializeOwned>(what: &'static str, bytes: &[u8], reads: Format) -> Result<T, DecodeError> {
    let (format, body) = bytes.split_first_chunk::<2>().ok_or(DecodeError::Empty { what })?;
    let found = Format(u16::from_be_bytes(*format));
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
    fn each_key_needs_the_format_that_introduced_it() {
        let since = |lines: &str| {
            let spec =
                crate::spec::parse(&format!("name = \"shop\"\nroot = \"/opt/shop\"\n{lines}")).unwrap();
            Command::ApplyApp { spec }.since()
        };
        for lines in ["", "[upgrade.checks]\nP4 = \"warn\"", "[environment]\nNAME = \"{{node.name}}\""] {
            assert_eq!(since(lines), Format::FIRST, "{lines}");
        }
        for lines in [
            "keep = 5",
            "[listen]\naddress = \"0.0.0.0:80\"\nby = \"socket\"\nports = [8081, 8082]",
            "[distribution]\nmode = \"tls\"",
            "[[task]]\nrun = [\"bin/migrate\"]",
            "[paths]\nwritable = [\"data\"]",
            "[environment]\nBIND = \"{{0,0,0,0},8080}\"",
            "[upgrade.checks]\nP4c = \"warn\"",
            "[upgrade.checks]\nP4d = \"refuse\"",
            "[upgrade.checks]\nP16 = \"refuse\"",
            "[upgrade.checks]\nP18 = \"warn\"",
        ] {
            assert_eq!(since(lines), Format::OF_0_2, "{lines}");
        }
        for lines in [
            "[upgrade.checks]\nP17 = \"warn\"",
            "[upgrade.checks]\nP20 = \"warn\"",
            "[[health.check]]\nhttp = \"HTTPS://127.0.0.1/\"",
            "[[health.check]]\nhttp = \"http://127.0.0.1/\"\nheaders = { host = \"shop.example\" }",
        ] {
            assert_eq!(since(lines), Format::OF_0_3, "{lines}");
        }
        for lines in ["packages = [\"libvips42\"]", "[upgrade.checks]\npackages = \"warn\""] {
            assert_eq!(since(lines), Format::OF_0_4, "{lines}");
        }
    }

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
