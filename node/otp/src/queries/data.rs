//! Finds out what an app's VM keeps on this host, and which global names it owns.

use super::app_vm::{AppVm, failed};
use crate::data::{BootAccess, BootFiles, Leads};
use crate::error::Result;
use crate::launcher::holdings::Holdings;
use crate::link::{FailureKind, LinkError};
use crate::vm::answers::parse_list;
use jiff::Timestamp;
use relupd_core::Message;
use relupd_core::storage::{DataFile, DataKind, HostData, MAX_REPORTED_FILES, MnesiaCopies};
use relupd_host::service::job::Job;
use relupd_release::terms::Term;
use relupd_sys::durable::blocking;
use std::collections::BTreeSet;
use std::time::Duration;

/// Long, because a busy host must not turn a check off.
const JOB_TIMEOUT: Duration = Duration::from_secs(30);

const VM_TIMEOUT: Duration = Duration::from_secs(5);

/// What only the VM can tell.
struct VmData {
    boot: Option<BootFiles>,
    has_mnesia_copies: Option<bool>,
}

/// A global name, in a form that only a VM reads.
#[derive(Clone, Debug)]
pub struct GlobalName(Vec<u8>);

impl AppVm {
    /// What this host reports about the app's data, given its `earlier` report. `None` if the VM is not running.
    pub async fn host_data(&self, earlier: &HostData) -> Result<Option<HostData>> {
        let Some(pid) = self.pid().await? else { return Ok(None) };
        let (connections, of_vm) = (self.connections().await?, self.vm_data().await?);
        let mnesia = match &of_vm {
            Some(VmData { has_mnesia_copies: Some(true), .. }) => MnesiaCopies::OnOtherNodes,
            Some(VmData { has_mnesia_copies: Some(false), .. }) => MnesiaCopies::None,
            None if connections.mnesia_apart.is_some() && !connections.peers.is_empty() => {
                MnesiaCopies::Unknown
            }
            // Mnesia may only be starting.
            Some(_) | None => earlier.mnesia,
        };
        let leads = Leads { boot: of_vm.and_then(|data| data.boot), known: earlier.files.clone() };
        let found = self.holdings_with(pid, leads).await?.data_files;
        let has_plain_peers = connections.peers.iter().any(|(_, is_tls)| !is_tls);
        let files =
            found.into_iter().filter(|file| file.kind != DataKind::Output).take(MAX_REPORTED_FILES).collect();
        Ok(Some(HostData { files, mnesia, has_plain_peers, is_outdated: false }))
    }

    /// A file of the running VM that a second VM must not open.
    pub async fn unlocked_file(&self) -> Result<Option<DataFile>> {
        let Some(pid) = self.pid().await? else { return Ok(None) };
        let held = self.holdings_with(pid, Leads::default()).await?;
        Ok(held.data_files.into_iter().find(|file| file.kind.is_unlocked()))
    }

    /// For a VM that has no link, or does not respond, only the open files count.
    pub(crate) async fn holdings(&self, pid: u32) -> Result<Holdings> {
        let boot = self.vm_data().await.ok().flatten().and_then(|data| data.boot);
        self.holdings_with(pid, Leads { boot, known: BTreeSet::new() }).await
    }

    /// The daemon can inspect only its own user's processes. Others are inspected as the app's user.
    async fn holdings_with(&self, pid: u32, leads: Leads) -> Result<Holdings> {
        let (root, input) = (self.root.clone(), serde_json::to_string(&leads));
        if let Ok(held) = blocking(move || Holdings::of(pid, &root, &leads)).await {
            return Ok(held);
        }
        let job = Job {
            program: self.relupd.clone(),
            arguments: vec!["holdings".into(), self.root.clone().into(), pid.to_string().into()],
            input: input.map_err(|error| failed(error.to_string().into()))?,
            user: self.user,
            // `app setup` retires the job unit in the same way when the app gets a capability that the unit lacks.
            reads_variables: true,
            ..Job::default()
        };
        let output = self.service.job(job, JOB_TIMEOUT).await.map_err(|error| failed(Message::of(&error)))?;
        serde_json::from_str(&output).map_err(|error| failed(error.to_string().into()))
    }

    /// `None` if relupd 0.6.0 or older has started the VM.
    async fn vm_data(&self) -> Result<Option<VmData>> {
        let answer = match self.link.request(Term::atom("data"), VM_TIMEOUT).await {
            Err(LinkError::Failed(_, FailureKind::OlderLink)) => return Ok(None),
            answer => answer.map_err(|error| failed(error.to_string().into()))?,
        };
        let has_mnesia_copies = answer.get("mnesia_copies").and_then(|copies| copies.as_atom()?.parse().ok());
        Ok(Some(VmData { boot: answer.get("boot").and_then(boot_files), has_mnesia_copies }))
    }

    /// The global names that the old instance of an overlap has owned since its boot.
    pub async fn names_of_old_instance(&self) -> Result<Vec<GlobalName>> {
        let answer = self.link.of(self.slot().other()).request(Term::atom("boot_names"), VM_TIMEOUT).await;
        let answer = answer.map_err(|error| failed(error.to_string().into()))?;
        let names = parse_list(&answer, |name| Some(GlobalName(name.as_bytes()?.to_vec())));
        names.ok_or_else(|| failed("cannot parse the response".into()))
    }

    /// Those of these names that no other instance has registered, in words.
    pub async fn missing_names(&self, names: &[GlobalName]) -> Result<Vec<String>> {
        let names = Term::List(names.iter().map(|name| Term::Binary(name.0.clone())).collect());
        let text = |name: &Term| Some(self.link.redactor.mask(&String::from_utf8_lossy(name.as_bytes()?)));
        self.ask(Term::Tuple(vec![Term::atom("missing_names"), names]), VM_TIMEOUT, |answer| {
            parse_list(answer, text)
        })
        .await
    }
}

fn boot_files(record: &Term) -> Option<BootFiles> {
    let path = |entry: &Term| {
        let [access, path] = entry.as_tuple()? else { return None };
        let access = match access.as_atom()? {
            "read" => BootAccess::Read,
            "listed" => BootAccess::Listed,
            _ => BootAccess::Looked,
        };
        Some((access, String::from_utf8_lossy(path.as_bytes()?).into_owned().into()))
    };
    let [ended_at, paths] = record.as_tuple()? else { return None };
    let ended_at = Timestamp::from_microsecond(ended_at.as_u64()?.try_into().ok()?).ok()?;
    Some(BootFiles { ended_at, paths: parse_list(paths, path)? })
}
