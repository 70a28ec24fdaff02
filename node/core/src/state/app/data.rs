//! Decides what follows from where an app keeps its data: overlap, failover, placement, `min_healthy` and where tasks run.

use super::learned::LostName;
use super::{App, Instance};
use crate::ids::NodeId;
use crate::spec::{AppSpec, DataLayout, DerivedKey, DriverKind, MinHealthy, RunningDistribution};
use crate::state::node::NodeRecord;
use crate::storage::{DataFile, DataKind, HostData, MnesiaCopies, Storage};
use crate::{Message, message};
use serde::{Deserialize, Serialize};

/// These set up copies of Mnesia's tables on every node.
const MNESIA_CLUSTERS: [&str; 3] = ["ekka", "mnesiac", "mria"];

/// With one of these, the first tasks may create a database on their host.
const LOCAL_DATABASES: [&str; 6] = ["cubdb", "eleveldb", "esqlite", "exqlite", "mnesia", "rocksdb"];

/// How a rollout runs its tasks. By default, each runs once, beside the running app.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskMode {
    /// Each runs on every host.
    pub is_per_host: bool,
    /// They run while the host's instance is stopped, and under its node name.
    pub is_offline: bool,
}

impl TaskMode {
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// What the app's data allows. [`App`] combines it with the keys that the spec sets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DataPolicy {
    pub storage: Storage,
    /// A file that two instances on one host would share.
    pub shared_in_overlap: Option<DataFile>,
    pub allows_failover: bool,
    /// The app stays on the hosts that have it, and gets no others.
    pub is_pinned: bool,
    pub min_healthy: Option<MinHealthy>,
    pub tasks: TaskMode,
}

impl DataPolicy {
    /// `reports` has an entry for each installed instance, which is `None` until its host has reported.
    #[must_use]
    pub fn of(spec: &AppSpec, reports: &[Option<&HostData>], lost: Option<&Storage>) -> Self {
        if spec.derived.is_none() || spec.driver != DriverKind::Erlang {
            return Self { allows_failover: true, ..Self::default() };
        }
        let files = || reports.iter().flatten().flat_map(|report| &report.files);
        let storage = match storage(spec, reports) {
            Storage::None | Storage::Uninspected if let Some(lost) = lost => lost.clone(),
            found => found,
        };
        let is_per_host = spec.data == Some(DataLayout::PerHost);
        let is_local = storage.local_file().is_some();
        let may_create = |library: &str| reports.is_empty() && spec.has_library(library);
        let may_create_database = storage == Storage::None && LOCAL_DATABASES.into_iter().any(may_create);
        let has_separate_databases = matches!(storage, Storage::LocalDatabase(_))
            || (is_per_host && !matches!(storage, Storage::Files(_)));
        Self {
            shared_in_overlap: files().min().cloned(),
            allows_failover: !has_separate_databases && !storage.is_unknown(),
            is_pinned: is_local && !is_per_host,
            min_healthy: match storage {
                _ if spec.quorum_library().is_some() => Some(MinHealthy::Majority),
                Storage::Replicated if reports.len() > 1 => Some(MinHealthy::Count(1)),
                _ => None,
            },
            tasks: TaskMode {
                is_per_host: is_local || is_per_host || may_create_database,
                // The running app would overwrite what a task writes to a file that it keeps in memory.
                is_offline: files().any(|file| file.kind.is_unlocked() || file.kind == DataKind::File)
                    || may_create("mnesia"),
            },
            storage,
        }
    }
}

fn storage(spec: &AppSpec, reports: &[Option<&HostData>]) -> Storage {
    let known = || reports.iter().flatten();
    let has_mnesia = |copies| known().any(|report| report.mnesia == copies);
    let has_copies =
        has_mnesia(MnesiaCopies::OnOtherNodes) || MNESIA_CLUSTERS.iter().any(|name| spec.has_library(name));
    let may_have_copies = has_mnesia(MnesiaCopies::Unknown) && reports.len() > 1 && spec.data.is_none();
    let is_local = |file: &&DataFile| match file.kind {
        _ if spec.data == Some(DataLayout::Replicated) => false,
        DataKind::Mnesia => !has_copies && !may_have_copies,
        DataKind::Dets | DataKind::Database | DataKind::File => true,
        DataKind::Raft | DataKind::Output => false,
    };
    match known().flat_map(|report| &report.files).filter(is_local).min() {
        Some(file) if file.kind == DataKind::File => Storage::Files(file.clone()),
        Some(file) => Storage::LocalDatabase(file.clone()),
        None if let Some(library) = spec.quorum_library() => Storage::Quorum(library.to_owned()),
        None if has_copies || spec.data == Some(DataLayout::Replicated) => Storage::Replicated,
        None if may_have_copies => Storage::UnknownMnesia,
        None if !reports.is_empty() && known().next().is_none() => Storage::Uninspected,
        None => Storage::None,
    }
}

impl Instance {
    /// Whether its host has reported data that may exist nowhere else.
    #[must_use]
    pub fn has_data(&self) -> bool {
        self.data.as_ref().is_some_and(|data| data.files.iter().any(|file| file.kind != DataKind::Raft))
    }

    /// Whether the app has run on its host, or runs there on trial.
    const fn has_run(&self) -> bool {
        self.settled.is_some() || self.data.is_some()
    }
}

impl App {
    #[must_use]
    pub fn data_policy(&self) -> DataPolicy {
        self.data_policy_with(&self.spec)
    }

    /// What would follow from the app's data if it had this spec.
    #[must_use]
    pub fn data_policy_with(&self, spec: &AppSpec) -> DataPolicy {
        let installed = self.instances.values().filter(|instance| instance.has_run());
        let reports = Vec::from_iter(installed.map(|instance| instance.data.as_deref()));
        DataPolicy::of(spec, &reports, self.learned.lost_storage.as_ref())
    }

    /// Whether a host without a healthy instance forwards requests to another one.
    #[must_use]
    pub fn has_failover(&self) -> bool {
        self.proxy().is_some_and(|proxy| proxy.failover)
            && (!self.spec.derives(DerivedKey::Failover) || self.data_policy().allows_failover)
    }

    #[must_use]
    pub fn min_healthy(&self) -> Option<MinHealthy> {
        match self.spec.derives(DerivedKey::MinHealthy) {
            true => self.data_policy().min_healthy,
            false => self.spec.min_healthy,
        }
    }

    /// By default, that is only for an app without data, because a stuck process is a guess.
    #[must_use]
    pub fn restarts_stuck(&self) -> bool {
        self.spec.restart_stuck
            && (!self.spec.derives(DerivedKey::RestartStuck) || self.data_policy().storage == Storage::None)
    }

    /// Why the app is stopped and started although its spec asks for an overlap. Without the proxy that means downtime,
    /// so the check `data-files` refuses a shared file instead.
    #[must_use]
    pub fn against_any_overlap(&self) -> Option<String> {
        self.spec.upgrade.overlap.as_ref()?;
        if self.is_singleton() {
            return Some("`instances = 1` allows no second instance".to_owned());
        }
        if let Some(LostName { name, .. }) = self.learned.lost_names.values().next() {
            return Some(format!("no process took over the global name {name} after an earlier overlap"));
        }
        let file = self.data_policy().shared_in_overlap.filter(|_| self.spec.is_behind_proxy())?;
        Some(format!("two instances cannot share {file}"))
    }

    /// Why the app cannot have this spec's `instances`. A move would leave its data behind.
    #[must_use]
    pub fn against_instances(&self, spec: &AppSpec) -> Option<Message> {
        spec.instances?;
        let storage = self.data_policy_with(spec).storage;
        (storage.local_file().is_some() || matches!(storage, Storage::Quorum(_))).then(|| {
            message!(
                "`instances` moves app {} between hosts, but its data would stay behind: {}", spec.name, storage.reason();
                hint: "move the data to a database server and delete it on the host, or remove `instances` and use `nodes.labels`"
            )
        })
    }

    /// Whether the node has data of the app that no other node has.
    #[must_use]
    pub fn has_own_data_on(&self, node: NodeId) -> bool {
        self.instances.get(&node).is_some_and(|instance| instance.has_data())
            && self.data_policy().storage.local_file().is_some()
    }

    #[must_use]
    pub fn has_data_only_on(&self, node: NodeId) -> bool {
        let holders =
            self.instances.iter().filter(|(_, instance)| instance.has_data()).map(|(node, _)| *node);
        holders.eq([node]) && self.data_policy().is_pinned
    }

    /// Returns whether the app belongs on a node. That is decided by the spec's labels, unless the leader chooses its
    /// hosts or its data pins it.
    pub fn selection(&self) -> impl Fn(&NodeRecord) -> bool + '_ {
        let is_pinned = self.data_policy().is_pinned;
        // After its only host was lost, it starts on one other.
        let has_host = self.instances.values().any(|instance| !instance.is_empty());
        let successor = self.instances.keys().next().filter(|_| !has_host);
        move |node| match self.instances.get(&node.id) {
            _ if self.spec.instances.is_some() => self.placement.hosts.contains(&node.id),
            _ if !is_pinned => node.carries(&self.spec.placement),
            Some(instance) if instance.has_data() => true,
            Some(instance) => {
                node.carries(&self.spec.placement) && (!instance.is_empty() || successor == Some(&node.id))
            }
            None => node.carries(&self.spec.placement) && self.instances.is_empty(),
        }
    }

    /// Whether it is known, as of now, that the app's data does not keep it from being installed on another host. A host
    /// that is not reachable cannot renew its report.
    pub fn may_spread(&self, is_reachable: impl Fn(NodeId) -> bool) -> bool {
        if self.spec.derived.is_none() || self.spec.driver != DriverKind::Erlang || self.spec.data.is_some() {
            return true;
        }
        let mut installed = self.instances.iter().filter(|(_, instance)| instance.settled.is_some());
        // An instance that is down has nothing to inspect.
        let is_current = |instance: &Instance| {
            instance.data.as_ref().map_or_else(|| instance.failing().is_some(), |data| !data.is_outdated)
        };
        !self.data_policy().storage.is_unknown()
            && installed.all(|(node, instance)| is_current(instance) || !is_reachable(*node))
    }

    /// How the app's VMs are distributed now. `None` if it is installed nowhere.
    #[must_use]
    pub fn running_distribution(&self) -> Option<RunningDistribution> {
        let installed = Vec::from_iter(self.instances.values().filter(|instance| !instance.is_empty()));
        let reports = || installed.iter().filter_map(|instance| instance.data.as_deref());
        let deployed = self.current.as_ref().and_then(|current| self.settings.get(&current.settings));
        (!installed.is_empty()).then(|| RunningDistribution {
            mode: deployed.map(|spec| spec.distribution.mode).unwrap_or_default(),
            has_plain_peers: reports().any(|report| report.has_plain_peers),
            has_named_data: reports()
                .flat_map(|report| &report.files)
                .any(|file| matches!(file.kind, DataKind::Mnesia | DataKind::Raft)),
            is_inspected: reports().next().is_some(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{ReleaseTraits, read};

    fn spec(lines: &str, libraries: &[&str]) -> AppSpec {
        let release = ReleaseTraits::new(|name| libraries.contains(&name), &[]);
        read(&format!("name = 'shop'\n{lines}")).unwrap().with_defaults(&release, None)
    }

    fn report(kinds: &[DataKind], mnesia: MnesiaCopies) -> HostData {
        let files = kinds.iter().map(|kind| DataFile { kind: *kind, path: "/data".into() }).collect();
        HostData { files, mnesia, ..HostData::default() }
    }

    /// The storage's name, followed by what it rules out or requires.
    fn summary(spec: &AppSpec, reports: &[Option<&HostData>]) -> String {
        let policy = DataPolicy::of(spec, reports, None);
        let consequences = [
            (policy.shared_in_overlap.is_some(), "no overlap"),
            (!policy.allows_failover, "no failover"),
            (policy.is_pinned, "pinned"),
            (policy.min_healthy == Some(MinHealthy::Count(1)), "one stays"),
            (policy.min_healthy == Some(MinHealthy::Majority), "majority"),
            (policy.tasks.is_per_host, "tasks per host"),
            (policy.tasks.is_offline, "offline"),
        ];
        let words = consequences.into_iter().filter_map(|(holds, words)| holds.then_some(words));
        Vec::from_iter([policy.storage.name()].into_iter().chain(words)).join(", ")
    }

    #[test]
    fn each_kind_of_storage_has_its_own_consequences() {
        use DataKind::{Database, Dets, File, Mnesia, Raft};
        use MnesiaCopies::{None as Alone, OnOtherNodes, Unknown};
        let local = "a local database, no overlap, no failover, pinned, tasks per host";
        let cases: [(&[DataKind], _, &[&str], String); 9] = [
            (&[], Alone, &[], "none".into()),
            (&[], Alone, &["mnesia", "exqlite"], "none".into()),
            (&[File], Alone, &[], "local files, no overlap, pinned, tasks per host, offline".into()),
            (&[Database], Alone, &[], local.into()),
            (&[Mnesia], Alone, &[], format!("{local}, offline")),
            (&[Mnesia, Dets], OnOtherNodes, &[], format!("{local}, offline")),
            (&[Mnesia], OnOtherNodes, &[], "replicated, no overlap, one stays, offline".into()),
            (&[Mnesia], Unknown, &[], "unknown, no overlap, no failover, offline".into()),
            (&[Raft], Alone, &["ra"], "replicated by a quorum, no overlap, majority, offline".into()),
        ];
        for (kinds, mnesia, libraries, expected) in cases {
            let report = report(kinds, mnesia);
            assert_eq!(summary(&spec("", libraries), &[Some(&report), Some(&report)]), expected);
        }
        assert_eq!(summary(&spec("", &[]), &[None]), "unknown, no failover");
    }

    #[test]
    fn the_key_lifts_the_pin_but_never_lets_two_vms_share_a_file() {
        let dets = report(&[DataKind::Dets], MnesiaCopies::None);
        let with = |layout: &str| summary(&spec(&format!("nodes.data = '{layout}'"), &[]), &[Some(&dets)]);
        assert_eq!(with("per-host"), "a local database, no overlap, no failover, tasks per host, offline");
        assert_eq!(with("replicated"), "replicated, no overlap, offline");
    }

    #[test]
    fn before_the_first_deploy_a_library_decides_only_how_tasks_run() {
        assert_eq!(summary(&spec("", &["mnesia"]), &[]), "none, tasks per host, offline");
        assert_eq!(summary(&spec("", &["exqlite"]), &[]), "none, tasks per host");
        assert_eq!(summary(&spec("", &["phoenix"]), &[]), "none");
    }
}
