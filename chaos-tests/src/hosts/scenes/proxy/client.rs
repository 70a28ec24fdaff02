//! An HTTP client that never sends a request twice. It manages hyper's connections itself, because the pooling clients
//! retry some requests.

use super::tls::{Stream, Trust, connect};
use anyhow::{Context as _, bail, ensure};
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::{TrySendError, http1, http2};
use hyper::header::{CONNECTION, HOST, HeaderValue};
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::timeout;

pub(super) const DOMAIN: &str = "shop.example.com";

/// Longer than the limit of a hold, so that a request ends with the proxy's own response.
pub(super) const REQUEST_PATIENCE: Duration = Duration::from_secs(90);

/// A hold opens hundreds of connections. Keeping few, and using them in turn, keeps each far from the idle timeout.
const MAX_IDLE: usize = 8;

pub(super) type Body = Full<Bytes>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    /// HTTP/1.1, on an idle connection if there is one.
    KeepAlive,
    /// HTTP/1.1, with `connection: close`.
    NewConnection,
    /// With prior knowledge or ALPN. All requests to a host share one connection.
    Http2,
}

#[derive(Debug)]
pub(super) struct Reply {
    pub(super) status: u16,
    /// Empty if the proxy has responded itself.
    pub(super) version: String,
    pub(super) location: String,
    pub(super) body: String,
}

impl Reply {
    pub(super) fn expect_success(self) -> anyhow::Result<Self> {
        let line = self.body.lines().next().unwrap_or_default();
        ensure!(self.status == 200, "status {} from version {:?}: {line:?}", self.status, self.version);
        Ok(self)
    }

    async fn read(response: Response<Incoming>) -> anyhow::Result<Self> {
        let (head, body) = response.into_parts();
        let body = body.collect().await.context("cannot read the body")?.to_bytes();
        let header = |name| {
            head.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default().to_owned()
        };
        Ok(Self {
            status: head.status.as_u16(),
            version: header("x-version"),
            location: header("location"),
            body: String::from_utf8_lossy(&body).into_owned(),
        })
    }
}

/// The connections to one host.
pub(super) struct Client {
    address: SocketAddr,
    /// The name that it asks for in a TLS handshake.
    domain: String,
    /// With it, the client uses HTTPS.
    trust: Option<Trust>,
    idle: Mutex<VecDeque<http1::SendRequest<Body>>>,
    shared: Mutex<Option<http2::SendRequest<Body>>>,
}

impl Client {
    pub(super) fn new(address: SocketAddr, trust: Option<&Trust>) -> Self {
        let domain = DOMAIN.to_owned();
        Self { address, domain, trust: trust.cloned(), idle: Mutex::default(), shared: Mutex::default() }
    }

    pub(super) fn for_domain(self, domain: &str) -> Self {
        Self { domain: domain.to_owned(), ..self }
    }

    /// `protocol` is its name in ALPN.
    pub(super) async fn connect(&self, protocol: &str) -> anyhow::Result<Box<Stream>> {
        Ok(Box::new(match &self.trust {
            Some(trust) => Stream::Right(trust.connect(self.address, &self.domain, protocol).await?),
            None => Stream::Left(connect(self.address).await?),
        }))
    }

    /// The request has a path as its URI, and a `host` header.
    pub(super) async fn send(&self, protocol: Protocol, request: Request<Body>) -> anyhow::Result<Reply> {
        let exchange = Box::pin(async {
            match protocol {
                Protocol::KeepAlive => self.send_kept_alive(request).await,
                Protocol::NewConnection => self.send_alone(request).await,
                Protocol::Http2 => self.send_shared(request).await,
            }
        });
        timeout(REQUEST_PATIENCE, exchange).await.context("no response")?
    }

    async fn send_alone(&self, mut request: Request<Body>) -> anyhow::Result<Reply> {
        request.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        let mut sender = self.connect_http1().await?;
        let response = sender.send_request(request).await?;
        Reply::read(response).await
    }

    async fn send_kept_alive(&self, mut request: Request<Body>) -> anyhow::Result<Reply> {
        let (response, mut sender) = loop {
            let idle = self.idle.lock().await.pop_front();
            let Some(mut sender) = idle else {
                let mut sender = self.connect_http1().await?;
                let response = sender.send_request(request).await?;
                break (response, sender);
            };
            let sent = sender.try_send_request(request).await;
            match sent {
                Ok(response) => break (response, sender),
                Err(error) => request = unsent(error)?,
            }
        };
        let reply = Reply::read(response).await?;
        if sender.ready().await.is_ok() {
            let mut idle = self.idle.lock().await;
            idle.push_back(sender);
            idle.truncate(MAX_IDLE);
        }
        Ok(reply)
    }

    async fn send_shared(&self, mut request: Request<Body>) -> anyhow::Result<Reply> {
        let host = request.headers_mut().remove(HOST).context("the request has no host")?;
        let uri = format!(
            "{}://{}{}",
            if self.trust.is_some() { "https" } else { "http" },
            host.to_str()?,
            request.uri()
        );
        *request.uri_mut() = uri.parse()?;
        // hyper notices that the server has closed a connection gracefully only when it gets the next request.
        for _ in 0..2 {
            let mut sender = self.shared_connection().await?;
            let sent = sender.try_send_request(request).await;
            match sent {
                Ok(response) => return Reply::read(response).await,
                Err(error) => request = unsent(error)?,
            }
        }
        bail!("a new connection was closed before the request was sent")
    }

    async fn shared_connection(&self) -> anyhow::Result<http2::SendRequest<Body>> {
        let mut shared = self.shared.lock().await;
        if let Some(sender) = shared.as_ref().filter(|sender| !sender.is_closed()) {
            return Ok(sender.clone());
        }
        let stream = TokioIo::new(self.connect("h2").await?);
        let (sender, connection) = http2::handshake::<_, _, Body>(TokioExecutor::new(), stream).await?;
        tokio::spawn(connection);
        *shared = Some(sender.clone());
        Ok(sender)
    }

    async fn connect_http1(&self) -> anyhow::Result<http1::SendRequest<Body>> {
        let stream = TokioIo::new(self.connect("http/1.1").await?);
        let (sender, connection) = http1::handshake::<_, Body>(stream).await?;
        tokio::spawn(connection);
        Ok(sender)
    }
}

/// hyper returns a request only if the connection had closed before any of it was sent. Any other error loses it.
fn unsent(mut error: TrySendError<Request<Body>>) -> anyhow::Result<Request<Body>> {
    match error.take_message() {
        Some(request) => Ok(request),
        None => Err(error.into_error().into()),
    }
}

/// One request outside the counted load, which must succeed.
pub(super) async fn get(address: SocketAddr, domain: &str, path: &str) -> anyhow::Result<Reply> {
    let request = Request::get(path).header(HOST, domain).body(Body::default())?;
    let client = Client::new(address, None);
    client.send(Protocol::NewConnection, request).await?.expect_success()
}
