//! Finds out for which apps the proxy listens where it should. It asks the running worker, because the daemon's files
//! show only what the daemon intends.

use super::config::backends;
use super::master::{Backend, Master};
use super::port_holder::PortHolder;
use super::process::ProxyService;
use relupd_core::ids::AppName;
use relupd_core::serving::ProxyState;
use relupd_core::slots::Slot;
use relupd_core::{Message, message};
use std::collections::BTreeMap;

/// What the worker that accepts connections has loaded.
pub(super) struct CurrentWorker {
    pub(super) backends: BTreeMap<String, Backend>,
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
        config_problem: Option<Message>,
    ) -> Self {
        let answer = backends_of_current(master).await;
        let is_silent = answer.is_err();
        let answer = answer.and_then(|backends| backends.ok_or_else(|| service.not_running()));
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
        Self { backends: answer.unwrap_or_default(), is_silent, failure, config_problem }
    }

    pub(super) fn state_for(&self, app: &AppName) -> ProxyState {
        let [requests, _endless] = backends(app, Slot::A);
        let problem = match &self.failure {
            None if self.backends.contains_key(&requests) => return ProxyState::Listening,
            None => self.config_problem.as_ref(),
            Some(failure) => Some(failure),
        };
        // Without a problem, the app has only just got its site.
        problem.map_or(ProxyState::Unknown, |problem| ProxyState::Down(problem.line()))
    }
}

/// `None` if the proxy is not running.
async fn backends_of_current(master: &Master) -> Result<Option<BTreeMap<String, Backend>>, Message> {
    let Some(worker) = master.processes().await?.unwrap_or_default().current() else { return Ok(None) };
    master.backends(worker).await.map(Some)
}
