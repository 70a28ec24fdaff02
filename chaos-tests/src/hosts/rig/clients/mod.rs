//! curl and Chromium as clients. Unlike our load client, they repeat some failed requests on their own.

mod chromium;
mod curl;
mod request;

pub use request::{SiteAddress, SiteRequest};

use super::sandbox;
use anyhow::ensure;
use chromium::Chromium;
use clap::ValueEnum;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum ClientProgram {
    Curl,
    Chromium,
}

impl ClientProgram {
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Curl => "curl",
            Self::Chromium => "chromium",
        }
    }

    /// Fails if the program is not installed.
    pub fn require(self) -> anyhow::Result<()> {
        let tool = match self {
            Self::Curl => "curl",
            Self::Chromium => "chromedriver",
        };
        ensure!(sandbox::has_tool(tool), "{tool} is not installed; run `deploy/setup.sh integration`");
        Ok(())
    }
}

/// Sends requests to one site, one at a time.
#[derive(Debug)]
pub enum RealClient {
    Curl(SiteAddress),
    Chromium(Box<Chromium>),
}

impl RealClient {
    pub async fn start(program: ClientProgram, site: SiteAddress) -> anyhow::Result<Self> {
        Ok(match program {
            ClientProgram::Curl => Self::Curl(site),
            ClientProgram::Chromium => Self::Chromium(Box::new(Chromium::start(site).await?)),
        })
    }

    /// Returns the text that the user sees in the end.
    pub async fn send(&mut self, request: &SiteRequest) -> anyhow::Result<String> {
        match self {
            Self::Curl(site) => curl::send(site, request).await,
            Self::Chromium(browser) => browser.send(request).await,
        }
    }

    /// Fails unless the user sees the `expected` text in the end, after any retries.
    pub async fn expect(&mut self, request: &SiteRequest, expected: &str) -> anyhow::Result<()> {
        let shown = self.send(request).await?;
        ensure!(shown.trim() == expected, "{} shows {shown:?} instead of {expected:?}", request.path);
        Ok(())
    }
}
