//! A headless Chromium that opens pages and submits forms, and keeps its connections open in between.

use super::request::{FIELD, RESPONSE_PATIENCE, SiteAddress, SiteRequest};
use crate::cluster::free_port;
use crate::wait;
use anyhow::Context as _;
use fantoccini::wd::{Capabilities, WebDriverCompatibleCommand};
use fantoccini::{Client, ClientBuilder, Locator};
use hyper::Method;
use hyper_util::client::legacy::connect::HttpConnector;
use rustix::process::{Pid, Signal, geteuid, kill_process_group};
use serde_json::{Value, json};
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Stdio;
use std::time::Duration;
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use url::Url;

const START_PATIENCE: Duration = Duration::from_secs(90);

#[derive(Debug)]
pub struct Chromium {
    site: SiteAddress,
    session: Client,
    driver: Child,
    directory: TempDir,
}

impl Chromium {
    pub(super) async fn start(site: SiteAddress) -> anyhow::Result<Self> {
        let directory = tempfile::tempdir()?;
        let port = free_port(&[Ipv4Addr::LOCALHOST])?;
        let driver = Command::new("chromedriver")
            .arg(format!("--port={port}"))
            .env("TMPDIR", directory.path())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .context("cannot run chromedriver; `deploy/setup.sh integration` installs it")?;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let is_ready = async || Ok(TcpStream::connect(address).await.ok());
        wait::until("chromedriver is ready", START_PATIENCE, is_ready).await?;

        let mut builder = ClientBuilder::new(HttpConnector::new());
        builder.capabilities(capabilities(&site));
        let session = builder.connect(&format!("http://{address}")).await.context("cannot start Chromium")?;
        let browser = Self { site, session, driver, directory };
        browser.configure("Network.enable", json!({})).await?;
        // The request for the icon would carry the page's headers, and look like a repeated request.
        browser.configure("Network.setBlockedURLs", json!({ "urls": ["*/favicon.ico"] })).await?;
        Ok(browser)
    }

    /// Returns the text of the resulting page, which may be an error page.
    pub(super) async fn send(&self, request: &SiteRequest) -> anyhow::Result<String> {
        self.configure("Network.setExtraHTTPHeaders", json!({ "headers": request.headers })).await?;
        let url = self.site.url(&request.path);
        match &request.text {
            Some(text) => self.submit(&url, text).await?,
            None => self.session.goto(&url).await?,
        }
        Ok(self.session.find(Locator::Css("body")).await?.text().await?)
    }

    /// The form is a local file, so the app needs no page for it.
    async fn submit(&self, url: &str, text: &str) -> anyhow::Result<()> {
        let file = self.directory.path().join("form.html");
        let form = format!(
            r#"<form method="post" action="{url}">
                 <input type="hidden" name="{FIELD}" value="{text}">
                 <button>Send</button>
               </form>"#
        );
        fs::write(&file, form)?;
        self.session.goto(&format!("file://{}", file.display())).await?;
        self.session.find(Locator::Css("button")).await?.click().await?;
        // A click can return before the navigation has started.
        let wait = self.session.wait().at_most(RESPONSE_PATIENCE);
        wait.for_url(&Url::parse(url)?).await.context("Chromium shows no response to the form")
    }

    async fn configure(&self, name: &'static str, parameters: Value) -> anyhow::Result<()> {
        let result = self.session.issue_cmd(DevToolsCommand { name, parameters }).await;
        result.map(drop).with_context(|| format!("{name} failed in Chromium"))
    }
}

impl Drop for Chromium {
    fn drop(&mut self) {
        // The browser's processes would outlive chromedriver.
        if let Some(group) = self.driver.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
            let _or_exited = kill_process_group(group, Signal::KILL);
        }
    }
}

fn capabilities(site: &SiteAddress) -> Capabilities {
    let resolver = format!("--host-resolver-rules=MAP {} {}, MAP * ~NOTFOUND", site.domain, site.address);
    let mut arguments = vec![
        "--headless",
        "--disable-gpu",
        "--disable-dev-shm-usage",
        "--disable-background-networking",
        "--disable-component-update",
        "--disable-quic",
        "--no-proxy-server",
        // Starting a process for each page would take most of a core from the hosts.
        "--disable-site-isolation-trials",
        "--disable-back-forward-cache",
        &resolver,
    ];
    if geteuid().is_root() {
        arguments.push("--no-sandbox");
    }
    let mut capabilities = Capabilities::new();
    capabilities.insert("goog:chromeOptions".to_owned(), json!({ "args": arguments }));
    capabilities.insert("acceptInsecureCerts".to_owned(), json!(true));
    capabilities.insert("timeouts".to_owned(), json!({ "pageLoad": RESPONSE_PATIENCE.as_millis() }));
    capabilities
}

/// WebDriver cannot set headers, but chromedriver passes these commands on to the browser.
#[derive(Debug)]
struct DevToolsCommand {
    name: &'static str,
    parameters: Value,
}

impl WebDriverCompatibleCommand for DevToolsCommand {
    fn endpoint(&self, base: &Url, session: Option<&str>) -> Result<Url, url::ParseError> {
        base.join(&format!("session/{}/goog/cdp/execute", session.unwrap_or_default()))
    }

    fn method_and_body(&self, _url: &Url) -> (Method, Option<String>) {
        let body = json!({ "cmd": self.name, "params": self.parameters });
        (Method::POST, Some(body.to_string()))
    }
}
