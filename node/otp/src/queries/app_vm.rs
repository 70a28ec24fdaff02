//! Queries an app's VM on behalf of operators. Queries are not driver steps, so they never wait for one.

use super::collector;
use crate::audit::{CookieStrength, DistributionFacts, VmFacts};
use crate::error::Result;
use crate::launcher::inspect::ProcessFacts;
use crate::launcher::managed::ADDRESS_FLAG;
use crate::link::{FailureKind, Link, LinkError};
use crate::settings::ErlangSettings;
use crate::vm::VmClient;
use crate::vm::answers::{as_function, as_name, named, or_default, parse_list};
use crate::vm::inspection::functions;
use jiff::Timestamp;
use relupd_core::driver::DriverError;
use relupd_core::gates::Sample;
use relupd_core::ids::AppName;
use relupd_core::slots::Slot;
use relupd_core::stuck::BlockedProcess;
use relupd_core::{Message, chain, message};
use relupd_host::limits::memory;
use relupd_host::service::job::Job;
use relupd_host::service::{Service, ServiceState, process};
use relupd_host::traffic::Traffic;
use relupd_release::function::FunctionId;
use relupd_release::terms::Term;
use relupd_sys::failure::LogFailure as _;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

pub(super) const TIMEOUT: Duration = Duration::from_secs(3);

/// The time limit of a query that diagnoses a failing VM. Its host is often overloaded.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(10);

/// A handle for queries to the app's VM. It does not keep the app's driver open.
#[derive(Clone)]
pub struct AppVm {
    app: AppName,
    pub(super) root: PathBuf,
    pub(super) relupd: PathBuf,
    pub(super) user: Option<(u32, u32)>,
    pub(super) link: Link,
    pub(super) service: Arc<dyn Service>,
    redirect_failure: watch::Receiver<Option<String>>,
}

/// A VM's connections to other Erlang nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Connections {
    /// `None` without distribution.
    pub name: Option<String>,
    /// Node names, each with whether the connection uses TLS.
    pub peers: Vec<(String, bool)>,
    /// Nodes whose connection was lost and reestablished within the last hour, without either VM restarting.
    pub reconnects: Vec<(String, u32)>,
    /// When the certificate that it presents expires.
    pub until: Option<Timestamp>,
    /// The connected nodes that belong to its Mnesia database, but do not run it with this one. `None` unless Mnesia runs,
    /// or if an older relupd started the VM.
    pub mnesia_apart: Option<Vec<String>>,
}

/// How much of a table of fixed size a VM uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableUse {
    /// `atoms`, `processes` or `ports`.
    pub table: String,
    pub used: u64,
    pub limit: u64,
}

impl AppVm {
    pub(crate) fn new(
        settings: &ErlangSettings,
        link: &Link,
        service: Arc<dyn Service>,
        traffic: &Traffic,
    ) -> Self {
        let (app, root, relupd) = (settings.app.clone(), settings.root.clone(), settings.relupd.clone());
        let redirect_failure = traffic.kernel.redirect_failure();
        Self {
            app,
            root,
            relupd,
            user: settings.jobs_user(),
            link: link.borrowed(),
            service,
            redirect_failure,
        }
    }

    /// The last redirect error, which may keep clients from reaching the VM.
    #[must_use]
    pub fn redirect_failure(&self) -> Option<String> {
        self.redirect_failure.borrow().clone()
    }

    #[must_use]
    pub fn uid(&self) -> u32 {
        self.link.uid()
    }

    #[must_use]
    pub fn slot(&self) -> Slot {
        self.link.slot()
    }

    /// What happened in the VM since the last sample, or why that is unknown.
    pub async fn sample(&self) -> Result<Sample, String> {
        collector::sample(&self.link).await
    }

    /// Those of these functions that have not run since their modules were loaded. `None` if the VM cannot tell.
    pub async fn unrun_since_load(&self, all: &BTreeSet<FunctionId>) -> Result<Option<BTreeSet<FunctionId>>> {
        let request = Term::Tuple(vec![Term::atom("unrun_since_load"), functions(all)]);
        self.ask(request, TIMEOUT, |answer| Some(parse_list(answer, as_function).map(BTreeSet::from_iter)))
            .await
    }

    /// Whether something in the VM listens on this port.
    pub async fn listens(&self, port: u16) -> Result<bool> {
        VmClient::new(self.link.clone()).listens(port).await.map_err(|error| failed(error.to_string().into()))
    }

    pub async fn connections(&self) -> Result<Connections> {
        self.ask(Term::atom("connections"), TIMEOUT, |answer| {
            let peer = |peer: &Term| named(peer, |protocol| Some(protocol.as_atom()? == "tls"));
            let until = answer.get("until")?.as_u64().and_then(|second| second.try_into().ok());
            let reconnect = |pair: &Term| named(pair, |times| u32::try_from(times.as_u64()?).ok());
            // Older links do not count reconnects.
            let reconnects = or_default(answer, "reconnects", |pairs| parse_list(pairs, reconnect))?;
            Some(Connections {
                mnesia_apart: answer.get("mnesia_apart").and_then(|nodes| parse_list(nodes, as_name)),
                reconnects,
                name: as_name(answer.get("node")?).filter(|name| name != "nonode@nohost"),
                peers: parse_list(answer.get("peers")?, peer)?,
                until: until.and_then(|second| Timestamp::from_second(second).ok()),
            })
        })
        .await
    }

    /// The address that relupd configured the VM to listen on. Available even before the VM reconnects to a new daemon.
    pub async fn tls_address(&self) -> Result<Option<IpAddr>> {
        let address = self.arguments().await?.into_iter().skip_while(|word| word != ADDRESS_FLAG).nth(1);
        Ok(address.and_then(|address| address.to_str()?.parse().ok()))
    }

    /// The VM's command line; empty if it is not running.
    pub(crate) async fn arguments(&self) -> Result<Vec<OsString>> {
        let Some(pid) = self.pid().await? else { return Ok(Vec::new()) };
        let arguments = process::arguments(pid)
            .map_err(|error| failed(message!("cannot read the command line of process {pid}: {error}")))?;
        Ok(arguments.unwrap_or_default())
    }

    /// Reads a process's facts from `/proc`, as the app's user.
    pub(crate) async fn inspect(&self, pid: u32, limit: Duration) -> Result<ProcessFacts> {
        let job = Job {
            program: self.relupd.clone(),
            arguments: vec![
                "inspect".into(),
                self.app.as_str().into(),
                self.root.clone().into(),
                pid.to_string().into(),
            ],
            user: self.user,
            // `app setup` retires the job unit in the same way when the app gets a capability that the unit lacks.
            reads_variables: true,
            ..Job::default()
        };
        let output = self.service.job(job, limit).await.map_err(|error| failed(Message::of(&error)))?;
        serde_json::from_str(&output).map_err(|error| failed(error.to_string().into()))
    }

    /// Whether the VM is writing a crash dump. False if that cannot be found out.
    pub async fn is_writing_crash_dump(&self) -> bool {
        let Some(Some(pid)) = self.pid().await.ok_or_debug("cannot find the VM's process") else {
            return false;
        };
        let facts = self.inspect(pid, DIAGNOSIS_TIMEOUT).await;
        facts
            .ok_or_debug("cannot tell whether the VM is writing a crash dump")
            .is_some_and(|facts| facts.is_dumping)
    }

    /// What the kernel says about the VM, which need not respond.
    pub async fn process_summary(&self) -> Option<String> {
        let pid = self.pid().await.ok_or_debug("cannot find the VM's process")??;
        let status = tokio::fs::read_to_string(format!("/proc/{pid}/status"))
            .await
            .ok_or_debug("cannot read the VM's status")?;
        let state = status.lines().find_map(|line| line.strip_prefix("State:"))?.trim();
        Some(format!("process {pid} is in state {state} and uses {}", memory::text(memory::used_by(pid)?)))
    }

    /// Describes the Erlang processes with the most memory and the longest mailboxes.
    pub async fn largest_processes(&self) -> Result<String> {
        self.ask(Term::atom("largest"), DIAGNOSIS_TIMEOUT, |answer| {
            Some(self.link.redactor.mask(&String::from_utf8_lossy(answer.as_bytes()?)))
        })
        .await
    }

    /// Watches the processes with the longest mailboxes for up to this long, and returns those that are blocked.
    pub async fn blocked_processes(&self, watch_for: Duration) -> Result<Vec<BlockedProcess>> {
        let milliseconds = Term::Integer(watch_for.as_millis().cast_signed());
        let request = Term::Tuple(vec![Term::atom("blocked"), milliseconds]);
        let process = |pair: &Term| {
            let [name, messages] = pair.as_tuple()? else { return None };
            let name = self.link.redactor.mask(&String::from_utf8_lossy(name.as_bytes()?));
            Some(BlockedProcess { name, messages: messages.as_u64()? })
        };
        self.ask(request, watch_for + DIAGNOSIS_TIMEOUT, |answer| parse_list(answer, process)).await
    }

    pub async fn table_use(&self) -> Result<Vec<TableUse>> {
        let table = |row: &Term| {
            let [table, used, limit] = row.as_tuple()? else { return None };
            Some(TableUse {
                table: table.as_atom()?.to_owned(),
                used: used.as_u64()?,
                limit: limit.as_u64()?,
            })
        };
        self.ask(Term::atom("limits"), TIMEOUT, |answer| parse_list(answer, table)).await
    }

    /// The facts that an audit evaluates. `None` if the VM is not running.
    pub async fn facts(&self) -> Result<Option<VmFacts>> {
        let Some(pid) = self.pid().await? else { return Ok(None) };
        let (process, distribution) = tokio::join!(self.inspect(pid, TIMEOUT), self.distribution());
        // A VM that has not responded is not asked again.
        let listening = match &distribution {
            Ok(_) => VmClient::new(self.link.clone()).listening().await.map_err(|error| error.to_string()),
            Err(error) => Err(chain(error)),
        };
        let distribution = distribution.map_err(|error| chain(&error));
        Ok(Some(VmFacts { process: process?, distribution, listening }))
    }

    pub(crate) async fn distribution(&self) -> Result<DistributionFacts> {
        self.ask(Term::atom("exposure"), TIMEOUT, |answer| {
            let port = |port: &Term| u16::try_from(port.as_tuple()?.first()?.as_u64()?).ok();
            Some(DistributionFacts {
                plain: parse_list(answer.get("plain")?, port)?,
                tls: parse_list(answer.get("tls")?, port)?,
                verifies: answer.get("verifies")?.as_atom()? == "true",
                cookie: match answer.get("cookie")?.as_atom()? {
                    "template" => CookieStrength::Template,
                    "short" => CookieStrength::Short,
                    _ => CookieStrength::Strong,
                },
            })
        })
        .await
    }

    /// Returns the VM's process id, or `None` if it is not running.
    pub async fn pid(&self) -> Result<Option<u32>> {
        Ok(match self.service.state(self.app.as_str()).await? {
            ServiceState::Running { pid, .. } => Some(pid),
            ServiceState::Stopped => None,
        })
    }

    /// Sends a request to the VM and parses the response. Errors never quote the response.
    pub(crate) async fn ask<T>(
        &self,
        request: Term,
        limit: Duration,
        parse: impl FnOnce(&Term) -> Option<T>,
    ) -> Result<T> {
        // A VM needs up to a second to reconnect to a new daemon, or to the driver for a new spec.
        if self.link.boot_nonce().is_none() && self.pid().await?.is_some() {
            let _or_absent = self.link.connected(None, TIMEOUT).await;
        }
        match self.link.request(request, limit).await {
            Ok(answer) => parse(&answer).ok_or_else(|| failed("cannot parse the response".into())),
            Err(LinkError::Absent) => Err(failed(message!("{} is not running or still booting", self.app))),
            Err(LinkError::Failed(_, FailureKind::SessionEnded)) => {
                Err(failed("the shell exited or the VM restarted".into()))
            }
            Err(LinkError::Failed(_, FailureKind::OlderLink)) => Err(failed(message!(
                "it was started by an older relupd"; hint: "run `relupctl app restart {}`", self.app
            ))),
            Err(error) => Err(failed(error.to_string().into())),
        }
    }
}

pub(super) fn failed(reason: Message) -> DriverError {
    DriverError::Failed { what: "querying the VM", reason }
}
