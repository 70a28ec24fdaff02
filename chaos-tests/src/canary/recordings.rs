//! What a real collector reports for each request, in each release of the app.

use super::alone::{self, Alone};
use super::releases::{BASE, BROKEN, HARMLESS, Releases};
use super::traffic::{CRASHES, HANG, RESCUED, Request, SESSIONS, SLOW, STALL, STATUS, STREAM, TIMEOUT};
use crate::wait;
use anyhow::Context as _;
use data_encoding::BASE64;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use relupd_core::gates::{Rates, Sample};
use relupd_sys::clock::monotonic;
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

/// A request that may never end is sampled after this time.
const ENDLESS: Duration = Duration::from_millis(500);

/// The samples are the collector's bytes in Base64, so that a replay also runs the daemon's parser.
#[derive(Debug, Serialize, Deserialize)]
pub struct Recordings {
    /// By version.
    releases: BTreeMap<String, Recording>,
    /// The sample after the broken release was loaded, by the path that opened the sessions.
    loads: BTreeMap<String, String>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Recording {
    changed_modules: BTreeSet<String>,
    /// With the time that each request took.
    samples: Vec<(Request, Duration, String)>,
}

/// One release, as the gates see it.
#[derive(Debug)]
pub(super) struct Signals {
    pub(super) version: &'static str,
    /// Compared with the release that it builds on.
    pub(super) changed_modules: BTreeSet<String>,
    /// With the time that each request took.
    pub(super) samples: BTreeMap<Request, Vec<(Duration, Sample)>>,
}

impl Recordings {
    /// Boots each release in turn.
    pub async fn record(releases: &Releases) -> anyhow::Result<Self> {
        let steps = CRASHES.into_iter().chain([STATUS, SLOW, RESCUED, TIMEOUT, HANG]).map(Request::checkout);
        let checkout = Vec::from_iter(steps.chain([Request::checkout("key").with_old_log()]));
        let upstream = Vec::from_iter(STALL.into_iter().chain([STREAM]).map(Request::to));
        let mut all = BTreeMap::new();
        let both = [checkout.as_slice(), upstream.as_slice()].concat();
        for (version, more) in [(BASE, &both), (BROKEN, &checkout)] {
            all.insert(version.to_owned(), record(releases, BASE, version, more).await?);
        }
        for (previous, version) in [BASE].into_iter().chain(HARMLESS).zip(HARMLESS) {
            let more = if previous == BASE { upstream.as_slice() } else { &[] };
            all.insert(version.to_owned(), record(releases, previous, version, more).await?);
        }
        let mut loads = BTreeMap::new();
        for sessions in SESSIONS {
            loads.insert(sessions.to_owned(), record_load(releases, sessions).await?);
        }
        Ok(Self { releases: all, loads })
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
        let recording = self.releases.get(version).with_context(|| format!("{version} is not recorded"))?;
        let mut samples = BTreeMap::<Request, Vec<_>>::new();
        for (request, took, encoded) in &recording.samples {
            let mut sample = decode(encoded)?;
            // The request that took the previous sample ends in this one, and the one that takes it begins.
            sample.rates.requests -= 1;
            sample.rates.started -= 1;
            // It was among the faster ones.
            if let Some(fastest) = sample.rates.latencies.iter_mut().find(|count| **count > 0) {
                *fastest -= 1;
            }
            // A server is long-lived only in its first crash, and a replay repeats the sample.
            for crashes in &mut sample.signatures {
                crashes.long_lived = 0;
            }
            samples.entry(request.clone()).or_default().push((*took, sample));
        }
        Ok(Signals { version, changed_modules: recording.changed_modules.clone(), samples })
    }

    /// What these sessions do when the broken release is loaded.
    pub(super) fn load_under(&self, sessions: &str) -> anyhow::Result<Sample> {
        let sample =
            decode(self.loads.get(sessions).with_context(|| format!("{sessions} is not recorded"))?)?;
        // Its requests only served the recording.
        Ok(Sample { rates: Rates { errors: sample.rates.errors, ..Rates::default() }, ..sample })
    }
}

fn decode(encoded: &str) -> anyhow::Result<Sample> {
    alone::decode(&BASE64.decode(encoded.as_bytes())?)
}

/// Records the requests that every release gets, and `more`.
async fn record(
    releases: &Releases,
    previous: &str,
    version: &str,
    more: &[Request],
) -> anyhow::Result<Recording> {
    let (vm, mut samples) = (Alone::boot(&releases.path(version)).await?, Vec::new());
    let usual =
        Request::all().chain(vec![Request::ordinary(); TAKES]).map(|request| (request, Duration::ZERO));
    for (request, pause) in usual.chain(more.iter().map(|request| (request.clone(), LINGERS))) {
        let began = monotonic();
        let took = if [Request::checkout(HANG), Request::to(STREAM)].contains(&request) {
            let response = request.send_within(vm.address, ENDLESS).await;
            response.map_or(Duration::from_secs(u32::MAX.into()), |_| monotonic().since(began))
        } else {
            request.send(vm.address).await?;
            monotonic().since(began)
        };
        tokio::time::sleep(pause).await;
        samples.push((request, took, BASE64.encode(&vm.encoded_sample().await?)));
    }
    Ok(Recording { changed_modules: releases.changed_modules(previous, version)?, samples })
}

async fn record_load(releases: &Releases, sessions: &str) -> anyhow::Result<String> {
    let vm = Alone::boot(&releases.path(BASE)).await?;
    Request::to(sessions).send(vm.address).await?;
    vm.control(&format!("load/{BROKEN}")).await?;
    let are_gone = async || Ok((vm.control("sessions").await? == "0").then_some(()));
    wait::until("the sessions have crashed", Duration::from_secs(60), are_gone).await?;
    Ok(BASE64.encode(&vm.encoded_sample().await?))
}
