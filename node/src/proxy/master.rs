//! Talks to HAProxy through its master socket. After a reload, old workers keep their clients, so every worker matters.

use relupd_core::ids::AppName;
use relupd_core::{Message, message};
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};

const TIMEOUT: Duration = Duration::from_secs(5);
const RELOAD_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct Master(pub(super) PathBuf);

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Processes {
    reloads: u64,
    /// The current worker comes first.
    pub(super) workers: Vec<u32>,
}

/// What one backend of one worker has seen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Backend {
    pub(super) open: u64,
    pub(super) responses: u64,
    pub(super) errors: u64,
}

impl Master {
    /// `None` if the proxy is not running.
    async fn ask(&self, command: &str) -> Result<Option<String>, Message> {
        let exchange = async {
            let mut socket = UnixStream::connect(&self.0).await?;
            socket.write_all(format!("{command}\n").as_bytes()).await?;
            socket.shutdown().await?;
            let mut response = String::new();
            socket.read_to_string(&mut response).await.map(|_| response)
        };
        match timeout(TIMEOUT, exchange).await {
            Ok(Ok(response)) => Ok(Some(response)),
            Ok(Err(error))
                if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused) =>
            {
                Ok(None)
            }
            Ok(Err(error)) => Err(message!("cannot talk to the proxy at {}: {error}", self.0.display())),
            Err(_) => {
                Err(message!("the proxy did not respond to `{command}` within {} s", TIMEOUT.as_secs()))
            }
        }
    }

    async fn ask_worker(&self, worker: u32, command: &str) -> Result<String, Message> {
        Ok(self.ask(&format!("@!{worker} {command}")).await?.unwrap_or_default())
    }

    /// `None` if the proxy is not running.
    pub(super) async fn processes(&self) -> Result<Option<Processes>, Message> {
        Ok(self.ask("show proc").await?.map(|text| parse_processes(&text)))
    }

    /// The id of the configuration that this worker has loaded.
    pub(super) async fn config_id(&self, worker: u32) -> Result<Option<String>, Message> {
        let info = self.ask_worker(worker, "show info").await?;
        Ok(info.lines().find_map(|line| line.strip_prefix("description: ")).map(str::to_owned))
    }

    /// Returns the processes afterwards. If HAProxy cannot use the configuration, the workers are the same as before.
    pub(super) async fn reload(&self, before: &Processes) -> Result<Processes, Message> {
        // HAProxy closes the connection in the middle of the command, and refuses new ones until it is done.
        let _interrupted = self.ask("reload").await;
        let reloaded = async {
            loop {
                sleep(POLL_INTERVAL).await;
                match self.processes().await {
                    Ok(Some(after)) if after.reloads > before.reloads => return after,
                    Ok(_) | Err(_) => {}
                }
            }
        };
        timeout(RELOAD_TIMEOUT, reloaded).await.map_err(|_| message!("the proxy did not finish its reload"))
    }

    /// Sets an app's route, or removes it.
    pub(super) async fn set_route(
        &self,
        worker: u32,
        app: &AppName,
        entry: Option<&str>,
    ) -> Result<(), Message> {
        let Some(entry) = entry else {
            return self.ask_worker(worker, &format!("del map routes.map {app}")).await.map(drop);
        };
        let mut response = self.ask_worker(worker, &format!("set map routes.map {app} {entry}")).await?;
        if response.contains("entry not found") {
            response = self.ask_worker(worker, &format!("add map routes.map {app} {entry}")).await?;
        }
        match response.trim() {
            // An old worker exits with its last client.
            done if done.is_empty() || done.contains("Can't find the target PID") => Ok(()),
            refusal => Err(message!("the proxy did not accept the route of {app}: {refusal}")),
        }
    }

    pub(super) async fn backends(&self, worker: u32) -> Result<BTreeMap<String, Backend>, Message> {
        Ok(parse_backends(&self.ask_worker(worker, "show stat -1 2 -1").await?))
    }
}

fn parse_processes(text: &str) -> Processes {
    let mut processes = Processes::default();
    for line in text.lines() {
        match Vec::from_iter(line.split_whitespace())[..] {
            [_, "master", reloads, ..] => processes.reloads = reloads.parse().unwrap_or_default(),
            [pid, "worker", ..] => processes.workers.extend(pid.parse::<u32>()),
            _ => {}
        }
    }
    processes
}

/// Reads CSV by the names in its header, because versions differ in their columns.
fn parse_backends(text: &str) -> BTreeMap<String, Backend> {
    let mut lines = text.lines();
    let header = lines.next().unwrap_or_default();
    let backend = |line: &str| {
        let mut backend = Backend::default();
        for (column, value) in header.split(',').zip(line.split(',')) {
            let value: u64 = value.parse().unwrap_or_default();
            match column {
                "scur" => backend.open = value,
                "hrsp_5xx" => (backend.errors, backend.responses) = (value, backend.responses + value),
                "hrsp_2xx" | "hrsp_3xx" | "hrsp_4xx" => backend.responses += value,
                _ => {}
            }
        }
        Some((line.split_once(',')?.0.to_owned(), backend))
    };
    lines.filter_map(backend).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_workers_are_listed_after_the_current_one() {
        let text = "#<PID> <type> <reloads> <uptime> <version>\n69 master 3 [failed: 1] 0d00h00m02s 2.6.12\n\
                    # workers\n75 worker 0 0d00h00m01s 2.6.12\n# old workers\n70 worker 1 0d00h00m02s 2.6.12\n";
        assert_eq!(parse_processes(text), Processes { reloads: 3, workers: vec![75, 70] });
    }

    #[test]
    fn statistics_are_read_by_column_name() {
        let text = "# pxname,svname,hrsp_5xx,scur,hrsp_1xx,hrsp_2xx,\nshop.a,BACKEND,2,1,9,5,\n\n";
        let expected = [("shop.a".to_owned(), Backend { open: 1, responses: 7, errors: 2 })];
        assert_eq!(parse_backends(text), expected.into());
    }
}
