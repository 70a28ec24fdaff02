//! Formats of the log and of snapshots.
//!
//! A cluster may run two daemon versions for a while. Each node reports the newest format it can read, and the state
//! records the format that all nodes write. `RaiseFormat` raises it permanently once every node can read the next one.

use crate::ids::{CommandId, Digest};
use crate::spec::template::reads_the_same_in_format_1;
use crate::spec::{AppSpec, DATA_CHECKS, HealthCheck, Probe, Programs, is_https};
use crate::state::ClusterState;
use crate::state::command::{Command, Entry};
use crate::state::rejection::Rejection;
use serde::de::{DeserializeOwned, Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::marker::PhantomData;

/// The version of log entries and snapshots, and of the rules that `apply` follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Format(pub u16);

impl Format {
    /// The format of 0.1.0. Every daemon reads it.
    pub const FIRST: Self = Self(1);

    /// The format of 0.2.0.
    pub const OF_0_2: Self = Self(11);

    /// The format of 0.3.0.
    pub const OF_0_3: Self = Self(12);

    /// The newest format that this daemon reads; new clusters start with it. All changes share it until it is released.
    /// After that, the first change that an older daemon would misread needs a new format.
    pub const NEWEST: Self = Self::OF_0_3;

    /// Formats that only development builds wrote. This daemon does not implement them.
    const fn was_never_released(self) -> bool {
        Self::FIRST.0 < self.0 && self.0 < Self::OF_0_2.0
    }

    /// The newest format that a cluster can write if its oldest daemon reads this one.
    pub(crate) const fn writable(self) -> Self {
        if self.was_never_released() { Self::FIRST } else { self }
    }

    /// The default for daemons that have not reported a format.
    pub(crate) const fn first() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A rule or stored field that older daemons do not know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// The state stores structured facts ([`Told`]) where format 1 has text: in events, failures, actors, skipped nodes
    /// and requests for operator action.
    Facts,
    /// A release is quarantined only if it may have caused the failure. Format 1 quarantines after any failure.
    Blame,
    /// Each release has its own directory, which older daemons cannot find.
    WholeReleases,
    /// A hot upgrade must start and stop the same processes as the release does, unless the operator allows
    /// otherwise (`P4c`).
    WholeUpgrades,
    /// Node names are case-insensitive.
    AnyCase,
    /// The state records which releases have run.
    Runs,
    /// A rollout deploys a revision, and the state records both its release and its settings.
    Revisions,
    /// The cluster stores apps' secrets.
    Secrets,
    /// Nodes can be drained.
    Drains,
    /// Releases can be removed.
    Removals,
    /// Events record why an app is unhealthy.
    Incidents,
    /// relupd sets up an app's Erlang cluster.
    Distribution,
    /// Operators can be granted console access, and events record who used a console.
    Consoles,
    /// An app may have two instances on a host.
    Slots,
    /// The state file has a journal, without which it is incomplete after a crash.
    Journal,
    /// A drain or removal is rejected if another one was applied after its quorum check.
    QuorumGuard,
    /// `P17` and `P20` refuse a rollout that would lose data on disk. In earlier formats they only warn.
    DataChecks,
    /// A node that missed a rollout while it was drained catches up before it starts the app.
    CatchUpFirst,
}

impl Change {
    pub const fn since(self) -> Format {
        match self {
            Self::Facts
            | Self::Blame
            | Self::WholeReleases
            | Self::WholeUpgrades
            | Self::AnyCase
            | Self::Runs
            | Self::Revisions
            | Self::Secrets
            | Self::Drains
            | Self::Removals
            | Self::Incidents
            | Self::Distribution
            | Self::Consoles
            | Self::Slots
            | Self::Journal => Format::OF_0_2,
            Self::QuorumGuard | Self::DataChecks | Self::CatchUpFirst => Format::OF_0_3,
        }
    }
}

impl Format {
    #[must_use]
    pub const fn has(self, change: Change) -> bool {
        self.0 >= change.since().0
    }
}

impl Command {
    /// The first format that supports this command.
    #[must_use]
    pub fn since(&self) -> Format {
        match self {
            Self::DrainNode { unavailable: Some(_), .. } | Self::RemoveNode { unavailable: Some(_), .. } => {
                Change::QuorumGuard.since()
            }
            Self::ApplyApp { spec } if !spec.fits_format_11() => Format::OF_0_3,
            _ if self.fits_format_1() => Format::FIRST,
            _ => Format::OF_0_2,
        }
    }

    fn fits_format_1(&self) -> bool {
        match self {
            Self::DrainNode { .. }
            | Self::UndrainNode { .. }
            | Self::RenameNode { .. }
            | Self::RemoveRelease { .. }
            | Self::ReportIncident { .. }
            | Self::Certify { .. }
            | Self::SetConsoleRight { .. }
            | Self::RecordVisit { .. }
            | Self::SetSecret { .. }
            | Self::RemoveSecret { .. }
            | Self::SealSecrets { .. }
            | Self::ReportTask(_)
            | Self::SettleTask { .. }
            | Self::RemoveApp { .. }
            | Self::ReportGone { .. } => false,
            Self::ApplyApp { spec } => spec.fits_format_1(),
            Self::RegisterRelease { replaces, .. } => !replaces,
            Self::SavePlan { runs_tasks, renews_settings, leaving, .. } => {
                !runs_tasks && !renews_settings && leaving.is_empty()
            }
            Self::Observe { observation, differs, .. } => {
                observation.old_instance.is_none() && differs.is_empty()
            }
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
            | Self::Decide { .. }
            | Self::Report { .. }
            | Self::ReportOrphan { .. } => true,
        }
    }
}

/// Keys of `[upgrade.checks]` that 0.1.0 does not know.
const CHECKS_OF_FORMAT_11: [&str; 4] = ["P4c", "P4d", "P16", "P18"];

impl AppSpec {
    /// Whether format 11 supports every key and value of this spec.
    fn fits_format_11(&self) -> bool {
        let is_plain_http = |check: &HealthCheck| match &check.probe {
            Probe::Http { url, headers, .. } => headers.is_empty() && !is_https(url),
            Probe::Tcp { .. } | Probe::Exec { .. } => true,
        };
        self.health.checks.iter().all(is_plain_http)
            && !DATA_CHECKS.iter().any(|check| self.upgrade.preflight.checks.contains_key(*check))
    }

    /// Whether format 1 supports every key and value of this spec.
    fn fits_format_1(&self) -> bool {
        let checks = &self.upgrade.preflight.checks;
        self.listen.is_none()
            && self.distribution.is_default()
            && self.keep.is_none()
            && *self.programs == Programs::default()
            && self.paths.writable.is_empty()
            && self.templates().all(|text| reads_the_same_in_format_1(text))
            && !CHECKS_OF_FORMAT_11.iter().any(|check| checks.contains_key(*check))
    }
}

impl ClusterState {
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

/// A structured fact, or the text that format 1 stores instead. Facts are rendered only for display, so rewording a
/// message does not change the state. Stored text is never rewritten.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Told<F> {
    /// Stored as a string, as in format 1.
    Text(String),
    /// Stored as a one-element list, to distinguish it from a string.
    Fact(F),
}

impl<F> Told<F> {
    /// The stored text, or the rendered fact.
    pub fn words(&self, words: impl FnOnce(&F) -> String) -> String {
        match self {
            Self::Text(text) => text.clone(),
            Self::Fact(fact) => words(fact),
        }
    }
}

impl<F: Serialize> Serialize for Told<F> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Text(text) => serializer.serialize_str(text),
            Self::Fact(fact) => serializer.collect_seq([fact]),
        }
    }
}

impl<'de, F: Deserialize<'de>> Deserialize<'de> for Told<F> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Reader(PhantomData))
    }
}

struct Reader<F>(PhantomData<F>);

impl<'de, F: Deserialize<'de>> Visitor<'de> for Reader<F> {
    type Value = Told<F>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string or a one-element list")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        Ok(Told::Text(text.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
        let fact = list.next_element()?;
        fact.map(Told::Fact).ok_or_else(|| A::Error::invalid_length(0, &self))
    }
}

#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// Written by a newer daemon.
    #[error("{what} has format {found}, this daemon supports up to {reads}; hint: install the newer relupd")]
    NewerFormat { what: &'static str, found: Format, reads: Format },
    #[error(
        "{what} has format {found}, which only development builds of relupd 0.2.0 wrote; hint: with relupd 0.2.0, run \
         `relupctl cluster raise-format` and `relupctl cluster backup`, then restore that backup"
    )]
    UnreleasedFormat { what: &'static str, found: Format },
    #[error("{what} is damaged")]
    Damaged {
        what: &'static str,
        #[source]
        source: ciborium::de::Error<std::io::Error>,
    },
    #[error("{what} is empty")]
    Empty { what: &'static str },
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
    use crate::state::command::Actor;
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
        for format in (1..=12).map(Format) {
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
        assert!(refused.to_string().contains("`relupctl cluster raise-format`"), "{refused}");
    }

    fn written<T: Serialize>(value: &T) -> Vec<u8> {
        let mut bytes = Vec::new();
        ciborium::into_writer(value, &mut bytes).unwrap();
        bytes
    }

    #[test]
    fn text_is_stored_as_in_format_1_and_a_fact_round_trips() {
        let text = Told::<Option<u8>>::Text("halted".to_owned());
        assert_eq!(written(&text), written(&"halted"));
        for told in [text, Told::Fact(Some(7)), Told::Fact(None)] {
            assert_eq!(
                ciborium::from_reader::<Told<Option<u8>>, _>(written(&told).as_slice()).unwrap(),
                told
            );
        }
        ciborium::from_reader::<Told<Option<u8>>, _>(written(&Vec::<u8>::new()).as_slice()).unwrap_err();
    }
}
