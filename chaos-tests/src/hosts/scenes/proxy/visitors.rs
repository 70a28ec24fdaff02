//! curl and Chromium visit the app beside our load client. Their requests count in its tally, and also separately.

use super::app;
use super::client::DOMAIN;
use super::tally::Tally;
use crate::hosts::rig::clients::{ClientProgram, RealClient, SiteAddress, SiteRequest};
use crate::hosts::rig::{ContainerHosts, PUBLIC_PORT};
use crate::report::Figure;
use anyhow::Context as _;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// More than TCP's initial window, so that an upload takes several round trips.
const FORM_BYTES: usize = 50_000;

pub(super) struct Visitors {
    stopping: CancellationToken,
    tasks: JoinSet<(ClientProgram, VisitCounts)>,
}

#[derive(Default)]
struct VisitCounts {
    requests: u64,
    lost: u64,
}

struct SiteVisitor {
    program: ClientProgram,
    host: String,
    client: RealClient,
    tally: Arc<Mutex<Tally>>,
    counts: VisitCounts,
}

impl Visitors {
    /// Starts the clients that the hosts' conditions name. Returns when each has loaded a page.
    pub(super) async fn start(
        hosts: &ContainerHosts,
        is_https: bool,
        tally: &Arc<Mutex<Tally>>,
    ) -> anyhow::Result<Self> {
        let port = if is_https { 443 } else { PUBLIC_PORT };
        let stopping = CancellationToken::new();
        let mut tasks = JoinSet::new();
        for &program in &hosts.conditions().clients {
            let visited = match program {
                ClientProgram::Curl => hosts.all(),
                // A browser stays with one address, and a browser for each host would overload a small machine.
                ClientProgram::Chromium => &hosts.all()[..1],
            };
            for host in visited {
                let site =
                    SiteAddress { domain: DOMAIN, address: (host.public_address(), port).into(), is_https };
                let mut client = RealClient::start(program, site).await?;
                let first = client.expect(&SiteRequest::get("/hello"), "hello").await;
                first
                    .with_context(|| format!("{} cannot load a page from {}", program.name(), host.name()))?;
                let visitor = SiteVisitor {
                    program,
                    host: host.name().to_owned(),
                    client,
                    tally: Arc::clone(tally),
                    counts: VisitCounts::default(),
                };
                tasks.spawn(visitor.run(stopping.clone()));
            }
        }
        Ok(Self { stopping, tasks })
    }

    /// Waits for the open requests.
    pub(super) async fn stop(self, prefix: &str) -> Vec<Figure> {
        self.stopping.cancel();
        let mut totals = BTreeMap::<ClientProgram, VisitCounts>::new();
        for (program, counts) in self.tasks.join_all().await {
            let total = totals.entry(program).or_default();
            total.requests += counts.requests;
            total.lost += counts.lost;
        }
        let mut figures = Vec::new();
        for (program, total) in totals {
            let name = format!("{prefix}_{}_requests", program.name());
            figures.push(Figure::some(&name, total.requests));
            figures.push(Figure::exactly(&format!("{name}_lost"), total.lost, 0));
        }
        figures
    }
}

impl SiteVisitor {
    async fn run(mut self, stopping: CancellationToken) -> (ClientProgram, VisitCounts) {
        let form = SiteRequest::post("/upload", FORM_BYTES);
        let checksum = app::checksum(form.body().as_bytes());
        let form = form.with_header("x-checksum", &checksum);
        while !stopping.is_cancelled() {
            // Slow responses make it likely that a request is open when the proxy switches to another VM.
            self.visit("GET /slow", SiteRequest::get("/slow"), "hello").await;
            self.visit("GET /stream", SiteRequest::get("/stream"), "one\ntwo\nthree").await;
            self.visit("POST of a form", form.clone(), &checksum).await;
        }
        (self.program, self.counts)
    }

    async fn visit(&mut self, what: &str, request: SiteRequest, expected: &str) {
        let what = format!("{what} to {} by {}", self.host, self.program.name());
        let (id, attempt) = self.tally.lock().await.begin_request(&what);
        let request = request.with_header("x-request-id", &id.to_string());
        self.counts.requests += 1;
        match self.client.expect(&request, expected).await {
            Ok(()) => self.tally.lock().await.count_answered(id, &attempt),
            Err(error) => {
                self.counts.lost += 1;
                self.tally.lock().await.count_lost(&attempt, &error);
            }
        }
    }
}
