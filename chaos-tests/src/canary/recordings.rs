//! What a real collector reports for each request, in each release of the app.

use super::alone::{self, Alone};
use super::releases::{BASE, BROKEN, HARMLESS, Releases};
use super::traffic::{CRASHES, Request, SLOW, STATUS};
use anyhow::Context as _;
use data_encoding::BASE64;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use relupd_core::gates::Sample;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Write as _};
use std::time::Duration;

/// `make test` replays this, so that it builds no release and gets the same result every time.
const SAVED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/canary/signals.json.gz");

/// Latencies vary, so the most common request is recorded this often.
const TAKES: usize = 100;

/// For a process that crashes after its request was answered.
const LINGERS: Duration = Duration::from_millis(100);

/// By version.
#[derive(Debug, Serialize, Deserialize)]
pub struct Recordings(BTreeMap<String, Recording>);

#[derive(Debug, Serialize, Deserialize)]
struct Recording {
    changed_modules: BTreeSet<String>,
    /// The collector's bytes in Base64, so that a replay also runs the daemon's parser.
    samples: Vec<(Request, String)>,
}

/// One release, as the gates see it.
#[derive(Debug)]
pub(super) struct Signals {
    pub(super) version: &'static str,
    /// Compared with the release that it builds on.
    pub(super) changed_modules: BTreeSet<String>,
    pub(super) samples: BTreeMap<Request, Vec<Sample>>,
}

impl Recordings {
    /// Boots each release in turn.
    pub async fn record(releases: &Releases) -> anyhow::Result<Self> {
        let steps = [&CRASHES[..], &[STATUS, SLOW]].concat();
        let mut all = BTreeMap::new();
        for version in [BASE, BROKEN] {
            all.insert(version.to_owned(), record(releases, BASE, version, &steps).await?);
        }
        for (previous, version) in [BASE].into_iter().chain(HARMLESS).zip(HARMLESS) {
            all.insert(version.to_owned(), record(releases, previous, version, &[]).await?);
        }
        Ok(Self(all))
    }

    pub fn load() -> anyhow::Result<Self> {
        let file = File::open(SAVED).with_context(|| format!("cannot open {SAVED}"))?;
        Ok(serde_json::from_str(&io::read_to_string(GzDecoder::new(file))?)?)
    }

    pub fn save(&self) -> anyhow::Result<()> {
        let mut file = GzEncoder::new(File::create(SAVED)?, Compression::best());
        file.write_all(&serde_json::to_vec(self)?)?;
        Ok(file.try_finish()?)
    }

    pub(super) fn signals(&self, version: &'static str) -> anyhow::Result<Signals> {
        let recording = self.0.get(version).with_context(|| format!("{version} is not recorded"))?;
        let mut samples = BTreeMap::<Request, Vec<Sample>>::new();
        for (request, encoded) in &recording.samples {
            let mut sample = alone::decode(&BASE64.decode(encoded.as_bytes())?)?;
            // The request that took the previous sample is in this one. It was among the faster ones.
            sample.rates.requests -= 1;
            if let Some(fastest) = sample.rates.latencies.iter_mut().find(|count| **count > 0) {
                *fastest -= 1;
            }
            samples.entry(request.clone()).or_default().push(sample);
        }
        Ok(Signals { version, changed_modules: recording.changed_modules.clone(), samples })
    }
}

/// Includes these steps of the checkout.
async fn record(
    releases: &Releases,
    previous: &str,
    version: &str,
    steps: &[&str],
) -> anyhow::Result<Recording> {
    let (vm, mut samples) = (Alone::boot(&releases.path(version)).await?, Vec::new());
    let others =
        Request::all().chain(vec![Request::ordinary(); TAKES]).map(|request| (request, Duration::ZERO));
    for (request, pause) in others.chain(steps.iter().map(|step| (Request::checkout(step), LINGERS))) {
        request.send(vm.address).await?;
        tokio::time::sleep(pause).await;
        samples.push((request, BASE64.encode(&vm.encoded_sample().await?)));
    }
    Ok(Recording { changed_modules: releases.changed_modules(previous, version)?, samples })
}
