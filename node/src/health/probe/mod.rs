//! Runs individual health checks. A failure states briefly what was requested, received and expected.

use crate::http_client;
use regex::Regex;
use relupd_core::driver::DriverError;
use relupd_core::duration;
use relupd_core::slots::Slot;
use relupd_core::spec::{HealthCheck, ListenBy, Listening, Probe, SOCKET_VARIABLE, is_https};
use relupd_core::{Message, causes};
use relupd_host::service::job::JobError;
use relupd_host::service::programs::ProgramRunner;
use relupd_otp::queries::app_vm::AppVm;
use relupd_release::saved::misleading;
use relupd_sys::clock::monotonic;
use reqwest::header::{HeaderMap, HeaderName, LOCATION};
use reqwest::{Client, StatusCode};
use rustix::io::Errno;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};
use tokio::net::TcpStream;

/// A health check that is ready to run, any number of times.
#[derive(Debug)]
pub struct PreparedCheck {
    name: String,
    timeout: Duration,
    kind: Kind,
}

#[derive(Debug)]
enum Kind {
    Http { client: Client, url: String, status: u16, body: Option<Regex>, runner: Arc<dyn ProgramRunner> },
    Tcp { address: String },
    Exec { command: Vec<String>, runner: Arc<dyn ProgramRunner> },
    Listens(Listener),
}

/// The built-in check for an app with `[listen]`: the VM must accept connections where clients are sent. An instance
/// that responds only on its own port would pass every other check, yet leave its clients hanging.
pub struct Listener {
    pub slot: Slot,
    pub listening: Listening,
    pub vm: Arc<AppVm>,
}

impl Listener {
    pub(super) fn as_check(&self, timeout: Duration) -> HealthCheck {
        let name = if self.listening.by == ListenBy::Proxy { "[proxy]" } else { "[listen]" };
        let probe = Probe::Tcp { address: self.address().to_string() };
        HealthCheck { name: name.to_owned(), timeout, probe }
    }

    fn address(&self) -> std::net::SocketAddr {
        match self.listening.by {
            ListenBy::Socket | ListenBy::Redirect => self.listening.address,
            ListenBy::Proxy => self.listening.of_slot(self.slot),
        }
    }

    async fn ask(&self) -> Result<(), Mismatch> {
        match (self.vm.listens(self.listening.port_of_clients(self.slot)).await?, self.listening.by) {
            (true, ListenBy::Socket | ListenBy::Proxy) => Ok(()),
            (true, ListenBy::Redirect) => self
                .vm
                .redirect_failure()
                .map_or(Ok(()), |why| Err(Mismatch::NotRedirected(Message::from_line(&why)))),
            (false, ListenBy::Socket) => Err(Mismatch::SocketNotTaken),
            (false, ListenBy::Redirect | ListenBy::Proxy) => Err(Mismatch::PortNotTaken),
        }
    }
}

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.address().fmt(f)
    }
}

/// Why a check failed.
#[derive(Debug, thiserror::Error, miette::Diagnostic)]
#[error("{subject}: {mismatch}")]
#[diagnostic(forward(mismatch))]
pub struct FailedCheck {
    subject: String,
    mismatch: Mismatch,
}

impl FailedCheck {
    /// Whether the app has said nothing about itself: the check has timed out, or this host could not make it.
    pub(super) fn is_unanswered(&self) -> bool {
        match &self.mismatch {
            Mismatch::NoAnswer(_) | Mismatch::NotRun(_) | Mismatch::Vm(_) => true,
            Mismatch::NoConnection(error) => lacks_resources(error),
            Mismatch::Request(error) => lacks_resources(error),
            Mismatch::Status { .. }
            | Mismatch::ToHttps { .. }
            | Mismatch::ServerError(_)
            | Mismatch::Body { .. }
            | Mismatch::Silent(_)
            | Mismatch::Ended { .. }
            | Mismatch::SocketNotTaken
            | Mismatch::PortNotTaken
            | Mismatch::NotRedirected(_) => false,
        }
    }
}

/// Whether a connection has failed for lack of ports, file descriptors, memory or time.
fn lacks_resources(error: &(dyn Error + 'static)) -> bool {
    let causes = std::iter::successors(Some(error), |error| (*error).source());
    let mut numbers = causes.filter_map(|cause| Errno::from_io_error(cause.downcast_ref()?));
    numbers.any(|number| {
        matches!(
            number,
            Errno::ADDRNOTAVAIL
                | Errno::MFILE
                | Errno::NFILE
                | Errno::NOBUFS
                | Errno::NOMEM
                | Errno::TIMEDOUT
        )
    })
}

/// What happened instead of the expected response.
#[derive(Debug, thiserror::Error, miette::Diagnostic)]
enum Mismatch {
    #[error("no response within {}", duration::format(*.0))]
    NoAnswer(Duration),
    #[error("{0}")]
    NoConnection(io::Error),
    #[error("{}", innermost(.0))]
    Request(#[from] reqwest::Error),
    #[error("{}, expected {expected}", describe(*.actual))]
    Status { actual: StatusCode, expected: u16 },
    #[error(
        "{} to https, expected {expected}; if the app forces TLS, add `headers = {{ x-forwarded-proto = \"https\" }}` to the check",
        describe(*.actual)
    )]
    ToHttps { actual: StatusCode, expected: u16 },
    #[error("{}", describe(*.0))]
    #[diagnostic(help("to check another path, add a [[health.check]] to the spec"))]
    ServerError(StatusCode),
    #[error("body {shown:?} does not match {pattern:?}{unseen}")]
    Body { shown: String, pattern: String, unseen: String },
    #[error("{0}, expected exit 0")]
    Silent(String),
    #[error("{status}, expected exit 0: {printed}")]
    Ended { status: String, printed: String },
    #[error(transparent)]
    #[diagnostic(transparent)]
    NotRun(JobError),
    #[error(transparent)]
    #[diagnostic(transparent)]
    Vm(#[from] DriverError),
    #[error("the app does not accept connections on the socket in {SOCKET_VARIABLE}")]
    #[diagnostic(help("pass it to the server as the `fd` option"))]
    SocketNotTaken,
    #[error("the app does not listen on its own port")]
    #[diagnostic(help("pass it {{{{app.port}}}} in [environment]"))]
    PortNotTaken,
    #[error("its address is not redirected: {0}")]
    #[diagnostic(forward(0))]
    NotRedirected(Message),
}

impl PreparedCheck {
    pub(super) fn of_listener(listener: Listener, timeout: Duration) -> Self {
        Self { name: listener.as_check(timeout).name, timeout, kind: Kind::Listens(listener) }
    }

    /// Fails if the check cannot run at all.
    pub fn new(check: &HealthCheck, runner: &Arc<dyn ProgramRunner>) -> Result<Self, Message> {
        let failed = |what: &str, why: Message| why.context(format!("health check {}: {what}", check.name));
        let kind = match &check.probe {
            Probe::Http { url, status, body, headers } => {
                let client = http_client(headers)
                    .map_err(|error| failed("cannot create the HTTP client", causes(&*error)))?;
                let body = body.as_deref().map(Regex::new).transpose();
                let body =
                    body.map_err(|error| failed("`body` is not a valid regular expression", causes(&error)))?;
                Kind::Http { client, url: url.clone(), status: *status, body, runner: Arc::clone(runner) }
            }
            Probe::Tcp { address } => Kind::Tcp { address: address.clone() },
            Probe::Exec { command } => Kind::Exec { command: command.clone(), runner: Arc::clone(runner) },
        };
        Ok(Self { name: check.name.clone(), timeout: check.timeout, kind })
    }

    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Runs the check once. Dropping the future stops everything that it started.
    pub async fn ask(&self) -> Result<(), FailedCheck> {
        let answer = async {
            match &self.kind {
                Kind::Http { client, url, status, body, .. } => {
                    get(client, url, *status, body.as_ref()).await
                }
                Kind::Tcp { address } => {
                    TcpStream::connect(address).await.map(drop).map_err(Mismatch::NoConnection)
                }
                Kind::Listens(listener) => listener.ask().await,
                // The timeout below expires first.
                Kind::Exec { command, runner } => run_program(&**runner, command, 2 * self.timeout).await,
            }
        };
        let began = monotonic();
        let answer = tokio::time::timeout(self.timeout, answer).await;
        let mut answer = answer.unwrap_or(Err(Mismatch::NoAnswer(self.timeout)));
        if let (Err(Mismatch::Body { shown, .. }), Kind::Http { runner, .. }) = (&mut answer, &self.kind) {
            // Masking runs a job, which must not stretch the round either.
            let time_left = self.timeout.saturating_sub(monotonic().since(began));
            let masked = tokio::time::timeout(time_left, runner.mask(shown)).await.ok().flatten();
            *shown = masked.map_or_else(|| "...".to_owned(), |masked| excerpt(masked.as_bytes()));
        }
        answer.map_err(|mismatch| FailedCheck { subject: self.subject(), mismatch })
    }

    fn subject(&self) -> String {
        match &self.kind {
            Kind::Http { url, .. } => format!("GET {url}"),
            Kind::Tcp { address } => format!("connect to {address}"),
            Kind::Listens(listener) => format!("clients of {}", listener.listening.address),
            // A script may have several lines.
            Kind::Exec { command, .. } => excerpt(command.join(" ").as_bytes()),
        }
    }
}

/// The start of a response as a single line, for use in an error.
fn excerpt(bytes: &[u8]) -> String {
    const MAX_CHARS: usize = 120;
    let text = String::from_utf8_lossy(bytes);
    // Removes whole escape sequences, not only their first character.
    let text = anstream::adapter::strip_str(&text).to_string();
    let mut words = text.split_whitespace().collect::<Vec<_>>().join(" ");
    words.retain(|c| !c.is_control());
    match words.char_indices().nth(MAX_CHARS) {
        Some((end, _)) => format!("{}...", &words[..end]),
        None => words,
    }
}

/// The maximum number of body bytes to read.
const MAX_BODY: usize = 64 * 1024;

/// The number of body bytes to mask. The excerpt is taken from these.
const MAX_MASKED: usize = 4096;

/// The client follows no redirects, since a check names its exact address, and ignores the daemon's proxy variables. It
/// reconnects each time, since accepting a connection is part of the check. As in Kubernetes, certificates are not
/// verified: they name the public service, while the check connects to one instance.
fn http_client(headers: &BTreeMap<String, String>) -> Result<Client, Box<dyn Error + Send + Sync>> {
    let mut sent = HeaderMap::new();
    for (name, value) in headers {
        sent.insert(name.parse::<HeaderName>()?, value.parse()?);
    }
    let client = http_client::unverified()
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
        .pool_max_idle_per_host(0)
        .user_agent(concat!("relupd/", env!("CARGO_PKG_VERSION")))
        .default_headers(sent);
    Ok(client.build()?)
}

async fn get(client: &Client, url: &str, status: u16, pattern: Option<&Regex>) -> Result<(), Mismatch> {
    let mut response = client.get(url).send().await?;
    if status == Probe::BELOW_500 {
        return if response.status().is_server_error() {
            Err(Mismatch::ServerError(response.status()))
        } else {
            Ok(())
        };
    }
    if response.status() != status {
        let (actual, expected) = (response.status(), status);
        let location = response.headers().get(LOCATION).and_then(|to| to.to_str().ok());
        return Err(match actual.is_redirection() && location.is_some_and(is_https) {
            true => Mismatch::ToHttps { actual, expected },
            false => Mismatch::Status { actual, expected },
        });
    }
    let Some(pattern) = pattern else { return Ok(()) };
    let mut body = Vec::new();
    // A server may end a body by closing the connection, which TLS reports as an error.
    let is_open_ended = response.content_length().is_none()
        && !response.headers().contains_key(reqwest::header::TRANSFER_ENCODING);
    while let Some(chunk) = response
        .chunk()
        .await
        .or_else(|error| if is_open_ended && !error.is_timeout() { Ok(None) } else { Err(error) })?
    {
        body.extend_from_slice(&chunk[..chunk.len().min(MAX_BODY - body.len())]);
        if body.len() == MAX_BODY {
            break;
        }
    }
    let body = text(&body);
    // Most servers end a body with a newline, which would be invisible in a message.
    let shown = body.trim_start_matches('\u{feff}').trim();
    if pattern.is_match(&body) || pattern.is_match(shown) {
        Ok(())
    } else {
        let unseen = misleading(shown).map(|what| format!(" ({what})")).unwrap_or_default();
        let (shown, pattern) =
            (shown[..shown.floor_char_boundary(MAX_MASKED)].to_owned(), pattern.as_str().to_owned());
        Err(Mismatch::Body { shown, pattern, unseen })
    }
}

/// Text that is not UTF-8 is usually Latin-1. The body may have been truncated in the middle of a character.
fn text(body: &[u8]) -> Cow<'_, str> {
    match std::str::from_utf8(body) {
        Err(error) if error.error_len().is_some() => body.iter().copied().map(char::from).collect(),
        Ok(_) | Err(_) => String::from_utf8_lossy(body),
    }
}

fn describe(status: StatusCode) -> String {
    match status.canonical_reason() {
        Some(reason) => format!("{} {reason}", status.as_u16()),
        None => status.as_u16().to_string(),
    }
}

/// The HTTP client wraps its errors several times. The innermost one is the actual cause.
pub(crate) fn innermost(error: &dyn Error) -> String {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}

/// Runs a program and checks its exit status.
async fn run_program(
    runner: &dyn ProgramRunner,
    command: &[String],
    time_limit: Duration,
) -> Result<(), Mismatch> {
    match runner.run(command, time_limit).await {
        Ok(_) => Ok(()),
        Err(JobError::Ended { status, output }) => match excerpt(output.as_bytes()) {
            printed if printed.is_empty() => Err(Mismatch::Silent(status)),
            printed => Err(Mismatch::Ended { status, printed }),
        },
        Err(error) => Err(Mismatch::NotRun(error)),
    }
}

#[cfg(test)]
mod tests;
