//! `relupctl web`, and a real Chromium that shows it.

use crate::cluster::free_port;
use crate::ctl::Ctl;
use crate::wait;
use anyhow::{Context as _, ensure};
use fantoccini::{Client, ClientBuilder, Locator};
use hyper_util::client::legacy::connect::HttpConnector;
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::json;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Stdio;
use std::time::Duration;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::TcpStream;
use tokio::process::{Child, ChildStdout, Command};

const PATIENCE: Duration = Duration::from_secs(90);
const TARGET: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target");

#[derive(Debug)]
pub struct Dashboard {
    pub process: Child,
    links: Lines<BufReader<ChildStdout>>,
}

impl Dashboard {
    pub fn start(ctl: &Ctl, options: &[&str]) -> anyhow::Result<Self> {
        let mut command = ctl.command(&[options, &["web"]].concat());
        let mut process =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
        let links = BufReader::new(process.stdout.take().context("no output")?).lines();
        Ok(Self { process, links })
    }

    /// The first call must come before any other link is asked for.
    pub async fn link(&mut self, is_first: bool) -> anyhow::Result<String> {
        if !is_first {
            self.process.stdin.as_mut().context("no input")?.write_all(b"\n").await?;
        }
        self.links.next_line().await?.context("relupctl web has exited")
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Screen {
    LightDesktop,
    DarkPhone,
}

#[derive(Debug)]
pub struct Browser {
    pub client: Client,
    driver: Child,
    _profile: TempDir,
}

impl Browser {
    pub async fn open(link: &str, screen: Screen) -> anyhow::Result<Self> {
        let (port, profile) = (free_port(&[Ipv4Addr::LOCALHOST])?, tempfile::tempdir()?);
        let mut driver = Command::new("chromedriver");
        driver
            .arg(format!("--port={port}"))
            .env("TMPDIR", profile.path())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let driver = driver
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .context("cannot run chromedriver; `deploy/setup.sh integration` installs it")?;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        wait::until("chromedriver is ready", PATIENCE, async || Ok(TcpStream::connect(address).await.ok()))
            .await?;
        let mut arguments = vec![
            "--headless",
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--disable-component-update",
            "--disable-quic",
        ];
        arguments.extend(rustix::process::geteuid().is_root().then_some("--no-sandbox"));
        let (scheme, width, height) = match screen {
            Screen::LightDesktop => ("--blink-settings=preferredColorScheme=1", 1200, 1100),
            Screen::DarkPhone => ("--blink-settings=preferredColorScheme=0", 375, 1300),
        };
        arguments.push(scheme);
        let metrics =
            json!({ "width": width, "height": height, "pixelRatio": 1, "touch": false, "mobile": false });
        let options = json!({ "args": arguments, "mobileEmulation": { "deviceMetrics": metrics } });
        let mut builder = ClientBuilder::new(HttpConnector::new());
        builder.capabilities([("goog:chromeOptions".to_owned(), options)].into_iter().collect());
        let browser =
            Self { client: builder.connect(&format!("http://{address}")).await?, driver, _profile: profile };
        browser.client.goto(link).await?;
        Ok(browser)
    }

    pub async fn evaluate(&self, expression: &str) -> anyhow::Result<serde_json::Value> {
        Ok(self.client.execute(&format!("return {expression}"), Vec::new()).await?)
    }

    /// Waits until the page shows all of these texts.
    pub async fn shows(&self, texts: &[&str]) -> anyhow::Result<()> {
        wait::closely_if_measured(&format!("the page shows {texts:?}"), PATIENCE, async || {
            let shown = self.evaluate("document.body.innerText").await?;
            let shown = shown.as_str().unwrap_or_default();
            ensure!(texts.iter().all(|text| shown.contains(text)), "it shows:\n{shown}");
            Ok(Some(()))
        })
        .await
    }

    pub async fn go(&self, page: &str) -> anyhow::Result<()> {
        self.evaluate(&format!("location.hash = {}", json!(page))).await.map(drop)
    }

    /// Presses a button and confirms it, by keyboard.
    pub async fn press(&self, selector: &str) -> anyhow::Result<()> {
        self.open_and_confirm(selector).await?;
        self.until_dialog_closes().await
    }

    /// The same for an action with a risk, which the page must describe and ask about.
    pub async fn press_despite(&self, selector: &str, risk: &str) -> anyhow::Result<()> {
        self.open_and_confirm(selector).await?;
        wait::until("the page asks about the risk", PATIENCE, async || {
            let open = self.evaluate("document.querySelector('dialog[open]')?.innerText ?? null").await?;
            ensure!(open.as_str().is_some_and(|text| text.contains(risk)), "the dialog shows {open}");
            Ok(Some(()))
        })
        .await?;
        self.confirm().await?;
        self.until_dialog_closes().await
    }

    async fn open_and_confirm(&self, selector: &str) -> anyhow::Result<()> {
        let button = self.client.wait().at_most(PATIENCE).for_element(Locator::Css(selector)).await?;
        button.send_keys("\n").await?;
        self.inspect("confirmation").await?;
        self.confirm().await
    }

    async fn confirm(&self) -> anyhow::Result<()> {
        Ok(self.client.find(Locator::Css("dialog[open] #confirm")).await?.send_keys("\n").await?)
    }

    async fn until_dialog_closes(&self) -> anyhow::Result<()> {
        wait::until("the action is done", PATIENCE, async || {
            let open = self.evaluate("document.querySelector('dialog[open]')?.innerText ?? null").await?;
            ensure!(open.is_null(), "the dialog shows {open}");
            Ok(Some(()))
        })
        .await
    }

    /// Checks accessibility and width, and saves a screenshot in `target/web`.
    pub async fn inspect(&self, name: &str) -> anyhow::Result<()> {
        std::fs::create_dir_all(format!("{TARGET}/web"))?;
        std::fs::write(format!("{TARGET}/web/{name}.png"), self.client.screenshot().await?)?;
        if self.evaluate("typeof axe").await? == "undefined" {
            let axe = std::fs::read_to_string(format!("{TARGET}/tools/web/node_modules/axe-core/axe.min.js"));
            self.client
                .execute(
                    &axe.context("axe-core is missing; `deploy/setup.sh integration` installs it")?,
                    Vec::new(),
                )
                .await?;
        }
        let found = self.evaluate("axe.run().then(all => all.violations.map(one => [one.id, one.nodes[0].html, one.nodes[0].failureSummary]))").await?;
        ensure!(found == json!([]), "{name} is not accessible: {found:#}");
        let root = "document.documentElement";
        ensure!(
            self.evaluate(&format!("{root}.scrollWidth <= {root}.clientWidth")).await? == true,
            "{name} is too wide"
        );
        Ok(())
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        if let Some(group) = self.driver.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
            let _or_exited = kill_process_group(group, Signal::KILL);
        }
    }
}
