//! Starts requests at a fixed rate, whether or not earlier ones have been answered.

use super::app::{self, REQUESTS_LOG};
use super::client::{Body, Client, DOMAIN, Protocol, Reply};
use super::tally::{Figures, Tally, WEBSOCKETS};
use super::tls::Trust;
use super::visitors::Visitors;
use super::websockets;
use crate::hosts::rig::ContainerHosts;
use crate::limit::{BootTime, WaitLimit};
use crate::report::{Figure, Show};
use anyhow::{Context as _, ensure};
use hyper::Request;
use hyper::body::Bytes;
use hyper::header::HOST;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, MutexGuard};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

#[derive(Clone, Copy, Debug)]
pub(super) struct LoadProfile {
    /// Requests in a second, to all hosts together. Stylesheets come on top.
    pub(super) rate: u32,
    /// The bytes in a small, a medium and a large upload.
    pub(super) upload_sizes: [usize; 3],
}

/// The hosts and their clients share this machine. With more load than it can serve while VMs boot, requests would queue,
/// and a request that waits for a minute is as good as lost.
const REQUESTS_PER_BOOT: f64 = 50.0;
const LOWEST_RATE: f64 = 50.0;
const HIGHEST_RATE: f64 = 300.0;

impl LoadProfile {
    fn full(BootTime(boot): BootTime) -> Self {
        let rate = (REQUESTS_PER_BOOT / boot.as_secs_f64()).clamp(LOWEST_RATE, HIGHEST_RATE);
        Self { rate: rate as u32, upload_sizes: [200, 100_000, 3_000_000] }
    }
}

const PROTOCOLS: [Protocol; 3] = [Protocol::KeepAlive, Protocol::NewConnection, Protocol::Http2];

pub(super) struct Load {
    shared: Arc<Shared>,
    stopping: CancellationToken,
    requests: JoinSet<()>,
    websockets: JoinSet<()>,
    visitors: Visitors,
    rate: u32,
}

struct Shared {
    targets: Vec<Target>,
    uploads: [Upload; 3],
    tally: Arc<Mutex<Tally>>,
}

struct Target {
    name: String,
    client: Client,
    data: PathBuf,
}

struct Upload {
    body: Bytes,
    checksum: String,
}

/// One request, and the response that it must get.
enum Call<'a> {
    Get { path: &'a str, expected: &'a str },
    Post(&'a Upload),
    Page,
    Stylesheet { path: &'a str, version: &'a str },
}

impl Load {
    pub(super) async fn start(
        hosts: &ContainerHosts,
        trust: Option<&Trust>,
        show: Show,
    ) -> anyhow::Result<Self> {
        Self::start_with(LoadProfile::full(BootTime::measure().await?), hosts, trust, show).await
    }

    pub(super) async fn start_with(
        profile: LoadProfile,
        hosts: &ContainerHosts,
        trust: Option<&Trust>,
        show: Show,
    ) -> anyhow::Result<Self> {
        // Each held HTTP/1.1 request has a connection, and a long hold has more than the usual limit of 1,024.
        let maximum = getrlimit(Resource::Nofile).maximum;
        setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;

        let mut targets = Vec::new();
        for (host, (name, address)) in hosts.all().iter().zip(hosts.apps()) {
            targets.push(Target { name, client: Client::new(address, trust), data: app::data(host)? });
        }
        let uploads = profile.upload_sizes.map(Upload::new);
        let tally = Arc::new(Mutex::new(Tally::new(show)));
        let visitors = Box::pin(Visitors::start(hosts, trust.is_some(), &tally)).await?;
        let (mut requests, mut websockets) = (JoinSet::new(), JoinSet::new());
        for (_, (Target { name, .. }, (_, address))) in
            (0..WEBSOCKETS).zip(targets.iter().zip(hosts.apps()).cycle())
        {
            websockets.spawn(websockets::keep_open(
                name.clone(),
                Client::new(address, trust),
                targets.iter().map(|target| target.data.clone()).collect(),
                Arc::clone(&tally),
            ));
        }
        let (shared, stopping) = (Arc::new(Shared { targets, uploads, tally }), CancellationToken::new());
        requests.spawn(start_requests(Arc::clone(&shared), profile.rate, stopping.clone()));
        Ok(Self { shared, stopping, requests, websockets, visitors, rate: profile.rate })
    }

    /// The clients wait while this is held.
    pub(super) async fn tally(&self) -> MutexGuard<'_, Tally> {
        self.shared.tally.lock().await
    }

    /// Waits for the open requests. There must have been `at_least` requests in all.
    pub(super) async fn stop(
        self,
        prefix: &str,
        at_least: u64,
        slowest: WaitLimit,
    ) -> anyhow::Result<Figures> {
        let Self { shared, stopping, requests, mut websockets, visitors, rate } = self;
        stopping.cancel();
        let visits = visitors.stop(prefix).await;
        requests.join_all().await;
        websockets.shutdown().await;
        let logs = shared.targets.iter().map(|target| app::read_log(&target.data, REQUESTS_LOG));
        let logged = logs.collect::<anyhow::Result<String>>()?;
        let tally = shared.tally.lock().await;
        let mut figures = tally.figures(prefix, &logged, at_least)?;
        figures.requests.push(Figure::counted(&format!("{prefix}_requests_per_s"), rate.into()));
        figures.requests.push(slowest.judge(&format!("{prefix}_slowest_request_s"), tally.slowest).await?);
        figures.requests.extend(visits);
        Ok(figures)
    }
}

impl Upload {
    fn new(size: usize) -> Self {
        let mut body = vec![0; size];
        blake3::Hasher::new().finalize_xof().fill(&mut body);
        let checksum = app::checksum(&body);
        Self { body: body.into(), checksum }
    }
}

async fn start_requests(shared: Arc<Shared>, rate: u32, stopping: CancellationToken) {
    let (mut random, mut open) = (StdRng::seed_from_u64(0), JoinSet::new());
    let mut ticks = tokio::time::interval(Duration::from_secs(1) / rate);
    while !stopping.is_cancelled() {
        ticks.tick().await;
        let host = random.random_range(0..shared.targets.len());
        let protocol = PROTOCOLS[random.random_range(0..PROTOCOLS.len())];
        open.spawn(visit(Arc::clone(&shared), host, protocol, random.random_range(0..1000)));
        // A request that has panicked would otherwise be neither answered nor lost.
        while let Some(ended) = open.try_join_next() {
            assert!(ended.is_ok(), "a request has panicked");
        }
    }
    open.join_all().await;
}

/// `draw` is below 1,000, and selects the kind of request.
async fn visit(shared: Arc<Shared>, host: usize, protocol: Protocol, draw: u32) {
    let [small, medium, large] = &shared.uploads;
    let call = match draw {
        0..2 => Call::Post(large),
        2..52 => Call::Post(medium),
        52..500 => Call::Post(small),
        500..600 => Call::Get { path: "/slow", expected: "hello\n" },
        600..630 => Call::Get { path: "/stream", expected: "one\ntwo\nthree\n" },
        630..730 => Call::Page,
        _ => Call::Get { path: "/hello", expected: "hello\n" },
    };
    let reply = shared.call(host, protocol, &call).await;
    if let Some(page) = reply
        && let Some((path, version)) = stylesheet(&page.body)
    {
        let call = Call::Stylesheet { path, version };
        shared.call((host + 1) % shared.targets.len(), protocol, &call).await;
    }
}

/// The stylesheet's path, and the version that it belongs to.
fn stylesheet(page: &str) -> Option<(&str, &str)> {
    let attribute = |start: &str| page.split_once(start)?.1.split('"').next();
    attribute("href=\"").zip(attribute("title=\""))
}

impl Shared {
    /// Counts the request and its outcome. Returns the response, if it is the expected one.
    async fn call(&self, host: usize, protocol: Protocol, call: &Call<'_>) -> Option<Reply> {
        let Target { name, client, .. } = &self.targets[host];
        let what = format!("{} to {name} by {protocol:?}", call.describe());
        let (id, attempt) = self.tally.lock().await.begin_request(&what);
        let sent = match call.request(id) {
            Ok(request) => client.send(protocol, request).await,
            Err(error) => Err(error),
        };
        let mut tally = self.tally.lock().await;
        if let (Call::Stylesheet { version, .. }, Ok(reply)) = (call, &sent)
            && !reply.version.is_empty()
        {
            tally.assets_from_another_version += u64::from(reply.version != *version);
            if reply.status == 404 {
                tally.count_not_found(&attempt, &reply.version);
                return None;
            }
        }
        let checked = sent.and_then(|reply| call.check(reply));
        match &checked {
            Ok(_) => tally.count_answered(id, &attempt),
            Err(error) => tally.count_lost(&attempt, error),
        }
        checked.ok()
    }
}

impl Call<'_> {
    fn describe(&self) -> String {
        match self {
            Self::Get { path, .. } => format!("GET {path}"),
            Self::Post(upload) => format!("POST of {} bytes", upload.body.len()),
            Self::Page => "GET /".to_owned(),
            Self::Stylesheet { version, .. } => format!("GET of the stylesheet of {version}"),
        }
    }

    fn request(&self, id: u64) -> anyhow::Result<Request<Body>> {
        let (request, body) = match self {
            Self::Get { path, .. } | Self::Stylesheet { path, .. } => (Request::get(*path), Bytes::new()),
            Self::Post(Upload { body, checksum }) => {
                (Request::post("/upload").header("x-checksum", checksum.as_str()), body.clone())
            }
            Self::Page => (Request::get("/"), Bytes::new()),
        };
        request
            .header(HOST, DOMAIN)
            .header("x-request-id", id)
            .body(Body::new(body))
            .context("invalid request")
    }

    fn check(&self, reply: Reply) -> anyhow::Result<Reply> {
        let reply = reply.expect_success()?;
        let is_expected = match self {
            Self::Get { expected, .. } => reply.body == *expected,
            Self::Post(upload) => reply.body == upload.checksum,
            Self::Page => stylesheet(&reply.body).is_some(),
            Self::Stylesheet { version, .. } => reply.body.contains(*version),
        };
        ensure!(is_expected, "unexpected body {:?}", reply.body);
        Ok(reply)
    }
}
