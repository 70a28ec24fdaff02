//! Finds out for which apps the proxy listens where it should. It asks the running worker, because the daemon's files
//! show only what the daemon intends.

use super::config::backends;
use super::forwarding::PeerChecks;
use super::master::Master;
use super::port_holder::PortHolder;
use super::process::ProxyService;
use relupd_core::ids::{AppName, NodeId};
use relupd_core::serving::ProxyState;
use relupd_core::slots::Slot;
use relupd_core::{Message, message};

/// What the worker that accepts connections has loaded.
pub(super) struct CurrentWorker {
    pub(super) pid: Option<u32>,
    pub(super) checks: PeerChecks,
    /// It is running, but has not responded. On an overloaded host, it may still serve.
    pub(super) is_silent: bool,
    /// Why it does not listen for any app.
    failure: Option<Message>,
    /// Why it may lack an app.
    config_problem: Option<Message>,
}

impl CurrentWorker {
    pub(super) async fn inspect(
        master: &Master,
        service: &ProxyService,
        peers: &[NodeId],
        config_problem: Option<Message>,
    ) -> Self {
        let answer = ask_current(master, peers).await;
        let is_silent = answer.is_err();
        let answer = answer.and_then(|answer| answer.ok_or_else(|| service.not_running()));
        let mut failure = answer.as_ref().err().cloned();
        if (failure.is_some() || config_problem.is_some())
            && let Ok(binding) = service.binding()
            && let Some(holder) = PortHolder::find(binding).await
            && (holder.is_named() || (failure.is_some() && !is_silent))
        {
            failure = Some(message!(
                "the proxy cannot listen, because {holder}";
                hint: "stop and disable that program; the proxy then starts automatically"
            ));
        }
        let (pid, checks) = answer.ok().unzip();
        Self { pid, checks: checks.unwrap_or_default(), is_silent, failure, config_problem }
    }

    /// Why it does not serve the apps of other hosts as it should.
    pub(super) fn problem(&self) -> Option<&Message> {
        self.failure.as_ref().or(self.config_problem.as_ref())
    }

    pub(super) fn state_for(&self, app: &AppName) -> ProxyState {
        let [requests, _endless] = backends(app, Slot::A);
        let problem = match &self.failure {
            None if self.checks.backends.contains_key(&requests) => return ProxyState::Listening,
            None => self.config_problem.as_ref(),
            Some(failure) => Some(failure),
        };
        // Without a problem, the app has only just got its site.
        problem.map_or(ProxyState::Unknown, |problem| ProxyState::Down(problem.line()))
    }
}

/// `None` if the proxy is not running.
async fn ask_current(master: &Master, peers: &[NodeId]) -> Result<Option<(u32, PeerChecks)>, Message> {
    let Some(worker) = master.processes().await?.unwrap_or_default().current() else { return Ok(None) };
    let checks =
        PeerChecks { backends: master.backends(worker).await?, offers: master.offers(worker, peers).await? };
    Ok(Some((worker, checks)))
}
