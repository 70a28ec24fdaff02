//! Talks to HAProxy through its master socket. After a reload, old workers keep their clients, so every worker matters.

use super::names::ENDLESS;
use super::peers::offers_variable;
use relupd_core::ids::NodeId;
use relupd_core::{Message, message};
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::sync::{Mutex, RwLock};
use tokio::time::{sleep, timeout};

const TIMEOUT: Duration = Duration::from_secs(5);

/// A reload reads every certificate, and there may be thousands.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The socket also refuses connections during a reload, which an operator can start at any time.
const RELOAD_POLLS: u32 = 40;

pub(super) struct Master {
    pub(super) socket: PathBuf,
    was_running: AtomicBool,
    /// Commands wait for the end of a reload, during which the proxy would seem not to be running.
    reloading: RwLock<()>,
    /// A worker changes one certificate at a time.
    pub(super) transaction: Mutex<()>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Processes {
    reloads: u64,
    /// The current worker comes first.
    pub(super) workers: Vec<u32>,
}

impl Processes {
    /// The worker that accepts connections.
    pub(super) fn current(&self) -> Option<u32> {
        self.workers.first().copied()
    }
}

/// What one backend of one worker has seen. Requests that it has passed on to a peer count there.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Backend {
    pub(super) open: u64,
    pub(super) responses: u64,
    pub(super) errors: u64,
    /// The requests that were sent to the local instance, and those that it has answered with a status below 500.
    pub(super) sent: u64,
    pub(super) succeeded: u64,
    /// Whether each of its other servers is up, by name.
    pub(super) peers: BTreeMap<String, bool>,
}

impl Master {
    pub(super) const fn new(socket: PathBuf) -> Self {
        Self {
            socket,
            was_running: AtomicBool::new(false),
            reloading: RwLock::const_new(()),
            transaction: Mutex::const_new(()),
        }
    }

    /// `None` if the proxy is not running. The command must be safe to repeat.
    async fn ask(&self, command: &str) -> Result<Option<String>, Message> {
        let _no_reload = self.reloading.read().await;
        let mut response = self.ask_once(command).await?;
        for _ in 0..RELOAD_POLLS {
            if response.is_some() || !self.was_running.load(Ordering::Relaxed) {
                break;
            }
            sleep(POLL_INTERVAL).await;
            response = self.ask_once(command).await?;
        }
        self.was_running.store(response.is_some(), Ordering::Relaxed);
        Ok(response)
    }

    async fn ask_once(&self, command: &str) -> Result<Option<String>, Message> {
        use io::ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, NotFound};
        let exchange = async {
            let mut socket = UnixStream::connect(&self.socket).await?;
            socket.write_all(format!("{command}\n").as_bytes()).await?;
            socket.shutdown().await?;
            let mut response = String::new();
            socket.read_to_string(&mut response).await.map(|_| response)
        };
        match timeout(TIMEOUT, exchange).await {
            // Every response has at least a line break, so an empty one was cut off.
            Ok(Ok(response)) => Ok(Some(response).filter(|response| !response.is_empty())),
            Ok(Err(error))
                if matches!(error.kind(), NotFound | ConnectionRefused | ConnectionReset | BrokenPipe) =>
            {
                Ok(None)
            }
            Ok(Err(error)) => Err(message!("cannot talk to the proxy at {}: {error}", self.socket.display())),
            Err(_) => {
                // The other lines may be a private key.
                let command = command.lines().next().unwrap_or_default();
                Err(message!("the proxy did not respond to `{command}` within {} s", TIMEOUT.as_secs()))
            }
        }
    }

    pub(super) async fn ask_worker(&self, worker: u32, command: &str) -> Result<String, Message> {
        self.ask(&format!("@!{worker} {command}")).await?.ok_or_else(|| message!("the proxy has exited"))
    }

    /// Sends several commands over one connection, and joins their responses.
    async fn ask_worker_all(&self, worker: u32, commands: &[String]) -> Result<String, Message> {
        self.ask_worker(worker, &commands.join(&format!("; @!{worker} "))).await
    }

    /// Fails if the worker exists, but does not respond.
    pub(super) async fn ping(&self, worker: u32) -> Result<(), Message> {
        self.ask(&format!("@!{worker} show version")).await.map(drop)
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
        let _reloading = self.reloading.write().await;
        // HAProxy closes the connection in the middle of the command, and refuses new ones until it is done.
        let _interrupted = self.ask_once("reload").await;
        let reloaded = async {
            loop {
                sleep(POLL_INTERVAL).await;
                // Failures are expected until the reload is done. The timeout reports one that lasts.
                let listed = self.ask_once("show proc").await.ok().flatten();
                let after = parse_processes(&listed.unwrap_or_default());
                if after.reloads > before.reloads {
                    return after;
                }
            }
        };
        timeout(RELOAD_TIMEOUT, reloaded).await.map_err(|_| message!("the proxy did not finish its reload"))
    }

    pub(super) async fn set_route(&self, worker: u32, app: &str, entry: &str) -> Result<(), Message> {
        let mut response = self.ask_worker(worker, &format!("set map routes.map {app} {entry}")).await?;
        if response.contains("entry not found") {
            response = self.ask_worker(worker, &format!("add map routes.map {app} {entry}")).await?;
        }
        match response.trim() {
            // An old worker exits with its last client.
            done if done.is_empty() || done.contains("Can't find the target PID") => Ok(()),
            // The configuration that the package starts with has no map, and serves nothing.
            done if done.starts_with("Unknown map") => Ok(()),
            refusal => Err(message!("the proxy did not accept the route of {app}: {refusal}")),
        }
    }

    /// Open connections stay.
    pub(super) async fn refuse_clients(&self, worker: u32) -> Result<(), Message> {
        self.ask_worker(worker, "disable frontend web").await.map(drop)
    }

    /// Ends the requests and streams that come from this peer's address, and those that go to its servers.
    pub(super) async fn cut_off(&self, worker: u32, node: NodeId, address: IpAddr) -> Result<(), Message> {
        let listed = self.ask_worker(worker, "show sess").await?;
        self.end_sessions(worker, &sessions_of_peer(&listed, &node.to_string(), address)).await
    }

    /// Ends the worker's websockets, event streams and long polls.
    pub(super) async fn end_streams(&self, worker: u32) -> Result<(), Message> {
        let listed = self.ask_worker(worker, "show sess").await?;
        let is_stream = |fields: &str| field(fields, "be=").is_some_and(|backend| backend.ends_with(ENDLESS));
        self.end_sessions(worker, &sessions(&listed, is_stream)).await
    }

    async fn end_sessions(&self, worker: u32, sessions: &[&str]) -> Result<(), Message> {
        for session in sessions {
            self.ask_worker(worker, &format!("shutdown session {session}")).await?;
        }
        Ok(())
    }

    /// What each of these peers has last told the worker about its apps.
    pub(super) async fn offers(
        &self,
        worker: u32,
        peers: &[NodeId],
    ) -> Result<BTreeMap<NodeId, String>, Message> {
        if peers.is_empty() {
            return Ok(BTreeMap::new());
        }
        let commands = Vec::from_iter(peers.iter().map(|node| format!("get var {}", offers_variable(*node))));
        let shown = self.ask_worker_all(worker, &commands).await?;
        let of_peer = |node: &NodeId| {
            let variable = offers_variable(*node);
            Some((*node, shown.lines().find_map(|line| line.strip_prefix(&variable))?.to_owned()))
        };
        Ok(peers.iter().filter_map(of_peer).collect())
    }

    /// Those of these backends that the worker has.
    pub(super) async fn some_backends(
        &self,
        worker: u32,
        names: &[String],
    ) -> Result<BTreeMap<String, Backend>, Message> {
        let commands = Vec::from_iter(names.iter().map(|name| format!("show stat {name} 6 -1")));
        Ok(parse_backends(&self.ask_worker_all(worker, &commands).await?))
    }

    pub(super) async fn backends(&self, worker: u32) -> Result<BTreeMap<String, Backend>, Message> {
        Ok(parse_backends(&self.ask_worker(worker, "show stat -1 6 -1").await?))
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

/// The sessions whose fields match. A line starts like `0x55d0: proto=tcpv4 src=10.0.0.7:5120 fe=peers be=shop.a srv=app`.
fn sessions(listed: &str, matches: impl Fn(&str) -> bool) -> Vec<&str> {
    let all = listed.lines().filter_map(|line| line.split_once(": "));
    all.filter(|(_, fields)| matches(fields)).map(|(session, _)| session).collect()
}

fn field<'t>(fields: &'t str, name: &str) -> Option<&'t str> {
    fields.split(' ').find_map(|field| field.strip_prefix(name))
}

fn sessions_of_peer<'t>(listed: &'t str, node: &str, address: IpAddr) -> Vec<&'t str> {
    sessions(listed, |fields| {
        let source = field(fields, "src=").and_then(|source| source.rsplit_once(':')?.0.parse().ok());
        let is_from_peer = field(fields, "fe=") == Some("peers") && source == Some(address);
        is_from_peer || field(fields, "srv=").is_some_and(|server| server.starts_with(node))
    })
}

/// Reads CSV by the names in its header, because versions differ in their columns.
fn parse_backends(text: &str) -> BTreeMap<String, Backend> {
    let is_header = |line: &str| line.starts_with('#');
    let header = Vec::from_iter(text.lines().find(|line| is_header(line)).unwrap_or_default().split(','));
    let mut backends = BTreeMap::new();
    let mut backend = Backend::default();
    let mut has_local_server = false;
    // The row of a backend follows those of its servers.
    for line in text.lines().filter(|line| line.contains(',') && !is_header(line)) {
        let text = |column: &str| {
            let position = header.iter().position(|name| *name == column);
            position.and_then(|position| line.split(',').nth(position)).unwrap_or_default()
        };
        let number = |column: &str| text(column).parse::<u64>().unwrap_or_default();
        let succeeded = number("hrsp_2xx") + number("hrsp_3xx") + number("hrsp_4xx");
        match text("svname") {
            "app" | "app.ipv6" => {
                // A server's row has no status for a request that the app has dropped.
                let errors = number("hrsp_5xx") + number("eresp");
                backend.open += number("scur");
                backend.responses += succeeded + errors;
                backend.errors += errors;
                backend.sent += number("stot");
                backend.succeeded += succeeded;
                has_local_server = true;
            }
            "BACKEND" => {
                if !std::mem::take(&mut has_local_server) || backend.peers.is_empty() {
                    backend.open = number("scur");
                    backend.errors = number("hrsp_5xx");
                    backend.responses = succeeded + backend.errors;
                }
                backends.insert(text("# pxname").to_owned(), std::mem::take(&mut backend));
            }
            peer => {
                backend.peers.insert(peer.to_owned(), text("status").starts_with("UP"));
            }
        }
    }
    backends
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
    fn only_the_sessions_of_one_peer_are_cut_off() {
        let listed = "0x1: proto=tcpv6 src=fd00::7:5120 fe=peers be=shop.a srv=app\n\
                      0x2: proto=tcpv6 src=fd00::7:5121 fe=web be=shop.a srv=app\n\
                      0x3: proto=tcpv6 src=fd00::8:5122 fe=peers be=shop.a srv=app\n\
                      0x4: proto=tcpv4 src=192.0.2.1:80 fe=web be=forwarded srv=N7\n";
        assert_eq!(sessions_of_peer(listed, "N7", "fd00::7".parse().unwrap()), ["0x1", "0x4"]);
    }

    #[test]
    fn statistics_are_read_by_column_name() {
        let text = "# pxname,svname,hrsp_5xx,scur,hrsp_1xx,hrsp_2xx,\nshop.a,BACKEND,2,1,9,5,\n\n";
        let expected =
            [("shop.a".to_owned(), Backend { open: 1, responses: 7, errors: 2, ..Backend::default() })];
        assert_eq!(parse_backends(text), expected.into());
    }

    #[test]
    fn an_instance_gets_no_credit_for_what_a_peer_has_served() {
        let text = "# pxname,svname,eresp,hrsp_2xx,hrsp_5xx\nshop.a,app,2,1,1\nshop.a,n2,0,10,0\nshop.a,BACKEND,2,11,3\n";
        let backend = &parse_backends(text)["shop.a"];
        assert_eq!((backend.responses, backend.errors), (4, 3));
    }
}
