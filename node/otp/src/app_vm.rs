//! An app's VM, for the questions of operators. None of them is a step, so none waits for one.

use crate::audit::{CookieStrength, DistributionFacts, VmFacts};
use crate::driver::ErlangDriver;
use crate::launcher::inspect::ProcessFacts;
use crate::launcher::managed::ADDRESS_FLAG;
use crate::link::{Link, LinkError};
use crate::vm::{VmClient, member};
use jiff::Timestamp;
use relupd_core::chain;
use relupd_core::driver::DriverError;
use relupd_core::ids::AppName;
use relupd_core::slots::Slot;
use relupd_host::service::job::Job;
use relupd_host::service::{Service, ServiceState, process};
use relupd_release::terms::Term;
use std::ffi::OsString;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const PATIENCE: Duration = Duration::from_secs(3);

/// It does not keep the app's driver open.
pub struct AppVm {
    app: AppName,
    root: PathBuf,
    relupd: PathBuf,
    user: Option<(u32, u32)>,
    link: Link,
    service: Arc<dyn Service>,
    redirect_failure: watch::Receiver<Option<String>>,
}

/// Whom a VM sees.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Connections {
    /// `None` without distribution.
    pub name: Option<String>,
    /// Names, and whether the connection is by TLS.
    pub peers: Vec<(String, bool)>,
    /// Nodes whose connection was lost and made again within the last hour, although neither VM had restarted.
    pub reconnects: Vec<(String, u32)>,
    /// The end of the certificate that it shows.
    pub until: Option<Timestamp>,
}

impl ErlangDriver {
    #[must_use]
    pub fn app_vm(&self) -> AppVm {
        AppVm {
            app: self.settings.app.clone(),
            root: self.settings.root.clone(),
            relupd: self.settings.relupd.clone(),
            user: self.jobs_user(),
            link: self.link.borrowed(),
            service: Arc::clone(&self.service),
            redirect_failure: self.redirect_failure.subscribe(),
        }
    }
}

impl AppVm {
    /// Why the kernel may not send clients to it.
    #[must_use]
    pub fn redirect_failure(&self) -> Option<String> {
        self.redirect_failure.borrow().clone()
    }

    /// The user that it runs as.
    #[must_use]
    pub fn uid(&self) -> u32 {
        self.link.uid()
    }

    /// The life that it is.
    #[must_use]
    pub fn slot(&self) -> Slot {
        self.link.slot()
    }

    /// Whether something in it listens on this port.
    pub async fn listens(&self, port: u16) -> Result<bool, DriverError> {
        VmClient::new(self.link.clone()).listens(port).await.map_err(|error| failed(error.to_string()))
    }

    pub async fn connections(&self) -> Result<Connections, DriverError> {
        self.ask(Term::atom("connections"), PATIENCE, |answer| {
            let peer = |peer: &Term| match peer.as_tuple()? {
                [name, protocol] => Some((name.as_atom()?.to_owned(), protocol.as_atom()? == "tls")),
                _ => None,
            };
            let until = member(answer, "until")?.as_u64().and_then(|second| second.try_into().ok());
            let reconnect = |pair: &Term| match pair.as_tuple()? {
                [name, times] => Some((name.as_atom()?.to_owned(), times.as_u64()?.try_into().ok()?)),
                _ => None,
            };
            // The link of a VM that an older relupd started does not count them.
            let reconnects = member(answer, "reconnects").and_then(Term::as_list).unwrap_or_default();
            Some(Connections {
                reconnects: reconnects.iter().filter_map(reconnect).collect(),
                name: member(answer, "node")?
                    .as_atom()
                    .filter(|name| *name != "nonode@nohost")
                    .map(str::to_owned),
                peers: member(answer, "peers")?.as_list()?.iter().map(peer).collect::<Option<_>>()?,
                until: until.and_then(|second| Timestamp::from_second(second).ok()),
            })
        })
        .await
    }

    /// Where relupd has told it to listen. It is known before the VM has found a new daemon.
    pub async fn tls_address(&self) -> Result<Option<IpAddr>, DriverError> {
        Ok(self.argument(&[ADDRESS_FLAG]).await?.and_then(|address| address.parse().ok()))
    }

    /// The value of one of these flags, if it runs with one.
    pub(super) async fn argument(&self, flags: &[&str]) -> Result<Option<String>, DriverError> {
        let mut words =
            self.arguments().await?.into_iter().skip_while(|word| flags.iter().all(|flag| word != flag));
        Ok(words.nth(1).map(|word| word.to_string_lossy().into_owned()))
    }

    /// Its command line; empty if it does not run.
    pub(super) async fn arguments(&self) -> Result<Vec<OsString>, DriverError> {
        Ok(self.pid().await?.map(process::arguments).unwrap_or_default())
    }

    /// What the kernel tells the app's user about a process.
    pub(super) async fn inspect(&self, pid: u32) -> Result<ProcessFacts, DriverError> {
        let job = Job {
            program: self.relupd.clone(),
            arguments: vec![
                "inspect".into(),
                self.app.as_str().into(),
                self.root.clone().into(),
                pid.to_string().into(),
            ],
            user: self.user,
            ..Job::default()
        };
        let told = self.service.job(job, PATIENCE).await.map_err(|error| failed(chain(&error)))?;
        serde_json::from_str(&told).map_err(|error| failed(error.to_string()))
    }

    /// What an audit judges. `None` if it does not run.
    pub async fn facts(&self) -> Result<Option<VmFacts>, DriverError> {
        let Some(pid) = self.pid().await? else { return Ok(None) };
        let (process, distribution) = tokio::join!(self.inspect(pid), self.distribution());
        Ok(Some(VmFacts { process: process?, distribution: distribution.map_err(|error| chain(&error)) }))
    }

    async fn distribution(&self) -> Result<DistributionFacts, DriverError> {
        self.ask(Term::atom("exposure"), PATIENCE, |answer| {
            let ports = |key| {
                member(answer, key)?
                    .as_list()?
                    .iter()
                    .map(|port| port.as_tuple()?.first()?.as_u64()?.try_into().ok())
                    .collect::<Option<_>>()
            };
            Some(DistributionFacts {
                plain: ports("plain")?,
                tls: ports("tls")?,
                verifies: member(answer, "verifies")?.as_atom()? == "true",
                cookie: match member(answer, "cookie")?.as_atom()? {
                    "template" => CookieStrength::Template,
                    "short" => CookieStrength::Short,
                    _ => CookieStrength::Strong,
                },
            })
        })
        .await
    }

    async fn pid(&self) -> Result<Option<u32>, DriverError> {
        Ok(match self.service.state(self.app.as_str()).await? {
            ServiceState::Running { pid, .. } => Some(pid),
            ServiceState::Stopped => None,
        })
    }

    /// An error never quotes the answer.
    pub(super) async fn ask<T>(
        &self,
        request: Term,
        limit: Duration,
        parse: impl FnOnce(&Term) -> Option<T>,
    ) -> Result<T, DriverError> {
        // A VM needs up to a second to find a new daemon, or the driver of a new spec.
        if self.link.boot_nonce().is_none() && self.pid().await?.is_some() {
            let _or_absent = self.link.connected(None, PATIENCE).await;
        }
        match self.link.request(request, limit).await {
            Ok(answer) => parse(&answer).ok_or_else(|| failed("its answer cannot be read".to_owned())),
            Err(LinkError::Absent) => Err(failed(format!("{} does not run, or is still booting", self.app))),
            Err(LinkError::Failed(why)) if why == "ended" => {
                Err(failed("the shell has ended, or the VM has restarted".to_owned()))
            }
            Err(LinkError::Failed(why)) if why.contains("function_clause") => Err(failed(format!(
                "an older relupd has started it; `relupctl app restart {}` helps",
                self.app
            ))),
            Err(error) => Err(failed(error.to_string())),
        }
    }
}

fn failed(reason: String) -> DriverError {
    DriverError::Failed { what: "asking the VM", reason }
}
