//! A release in a VM without a daemon, so that the test is the only one to take samples from its collector.

use crate::cluster::free_port;
use crate::{http, wait};
use anyhow::{Context as _, ensure};
use relupd_analysis::platform_applications;
use relupd_core::gates::Sample;
use relupd_otp::queries::collector;
use relupd_release::terms::external;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::{Child, Command};

const MODULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../node/otp/src/vm");
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub struct Alone {
    pub address: SocketAddr,
    _vm: Child,
}

impl Alone {
    pub async fn boot(release: &Path) -> anyhow::Result<Self> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port(&[Ipv4Addr::LOCALHOST])?));
        let mut command = Command::new(release.join("bin/shop"));
        command
            .arg("start")
            .env("PORT", address.port().to_string())
            .env("COLLECTOR", MODULES)
            .env("LANG", "C.UTF-8");
        let _vm = command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()?;
        wait::closely("the app responds", PATIENCE, async || http::get(address, "/health").await.map(Some))
            .await?;
        let alone = Self { address, _vm };
        alone.sample().await?;
        alone.control("booted").await?;
        alone.sample().await?;
        Ok(alone)
    }

    /// Also starts the collector, and attaches its hooks.
    pub async fn sample(&self) -> anyhow::Result<Sample> {
        decode(&self.encoded_sample().await?)
    }

    /// In the external term format, as the daemon receives it.
    pub(super) async fn encoded_sample(&self) -> anyhow::Result<Vec<u8>> {
        let bytes =
            self.control(&format!("sample/{}", Vec::from_iter(platform_applications()).join(","))).await?;
        Ok(bytes.split(',').map(str::parse).collect::<Result<Vec<u8>, _>>()?)
    }

    /// Runs a command of `Shop.Collector`.
    pub async fn control(&self, command: &str) -> anyhow::Result<String> {
        let response = http::get_within(self.address, &format!("/collector/{command}"), PATIENCE).await?;
        ensure!(response.status == 200, "{command} failed: {response:?}");
        Ok(response.body)
    }
}

pub(super) fn decode(sample: &[u8]) -> anyhow::Result<Sample> {
    collector::parse(&external::decode(sample)?, str::to_owned).context("cannot parse the sample")
}
