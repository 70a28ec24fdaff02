//! Replays what the gates were given in deploys of a Phoenix app with Ecto, Oban and LiveView, which already had occasional SQL
//! errors and failing jobs.

use flate2::read::GzDecoder;
use jiff::Timestamp;
use relupd_core::gates::{Activity, Evidence, Judgement, Monitor, Sample, Subject};
use relupd_core::ids::{ReleaseVersion, RolloutId};
use relupd_core::samples::release;
use relupd_core::spec::{self, ReleaseTraits};
use relupd_core::words;
use relupd_release::function::{ChangedCode, FunctionId};
use relupd_sys::clock::Monotonic;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs::File;
use std::io::BufReader;
use std::sync::Arc;
use std::time::Duration;

const RECORDING: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/canary/phoenix.json.gz");

#[derive(Deserialize)]
struct Recording {
    /// What each release does wrong, by version.
    broken: BTreeMap<ReleaseVersion, String>,
    /// What each of the others changes.
    harmless: BTreeMap<ReleaseVersion, String>,
    /// The inputs of each copy of the app, as its daemon has logged them.
    apps: Vec<Vec<Input>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Input {
    Activity(String, Option<ReleaseVersion>),
    Changed(ChangedCode),
    Unrun(BTreeSet<FunctionId>),
    Sample(Box<Sample>),
}

/// The last judgement of each release that was on trial.
fn replay(inputs: &[Input]) -> BTreeMap<ReleaseVersion, Judgement> {
    let spec = spec::read("name = 'shop'").unwrap().with_defaults(&ReleaseTraits::default(), None);
    let (mut monitor, mut judgements) = (Monitor::default(), BTreeMap::new());
    let (mut running, mut elapsed) = (None::<&ReleaseVersion>, Duration::ZERO);
    for input in inputs {
        let (now, at) = (Monotonic::from_start(elapsed), Timestamp::UNIX_EPOCH + elapsed);
        match input {
            Input::Activity(_, None) => monitor.switch(Activity::Unknown, now),
            Input::Activity(name, Some(version)) if name == "running" => {
                running = Some(version);
                monitor.switch(Activity::Running(version.clone()), now);
            }
            Input::Activity(name, Some(version)) if name == "changing" => {
                monitor.switch(Activity::Changing(version.clone()), now);
            }
            Input::Activity(name, Some(version)) => {
                let releases = [running.unwrap_or(version), version].map(|one| release(one.as_str()));
                let subject = Subject::new(RolloutId(1), releases, &spec);
                let (is_hot, is_first, bake) = (name == "hot trial", running.is_none(), subject.longest_bake);
                monitor.switch(Activity::Trial(Arc::new(Subject { is_hot, is_first, bake, ..subject })), now);
            }
            Input::Changed(changed) => monitor.set_changed_code(changed.clone()),
            Input::Unrun(unrun) => monitor.record_unrun(unrun.clone(), at),
            Input::Sample(sample) => {
                elapsed += sample.rates.span;
                monitor.record(Ok(sample), at);
                monitor.hear(Vec::new(), now);
                if let (Some(judgement), Activity::Trial(subject)) = (monitor.judge(now), monitor.activity())
                {
                    judgements.insert(subject.to.version.clone(), judgement);
                }
            }
        }
    }
    judgements
}

fn verdict(judgement: &Judgement) -> String {
    let findings = judgement.failure.as_ref().map_or(judgement.warnings.as_slice(), std::slice::from_ref);
    let outcome = match judgement.evidence {
        _ if judgement.failure.is_some() => "fails",
        Evidence::Enough => "passes with enough evidence",
        Evidence::Clean | Evidence::Lacking => "passes",
    };
    let details = findings.iter().map(words::finding).chain(judgement.exercise.iter().map(words::exercise));
    details.fold(outcome.to_owned(), |text, detail| format!("{text}\n    {detail}"))
}

/// The snapshot has the verdict on each broken release, including those that no gate can see.
#[test]
fn the_verdicts_on_a_phoenix_app_stay_the_same_and_no_harmless_release_fails() {
    let file = BufReader::new(GzDecoder::new(File::open(RECORDING).unwrap()));
    let Recording { broken, harmless, apps } = serde_json::from_reader(file).unwrap();
    let judgements = BTreeMap::from_iter(apps.iter().flat_map(|inputs| replay(inputs)));
    assert!(broken.len() >= 20 && harmless.len() >= 30);
    for (version, change) in &harmless {
        assert_eq!(judgements[version].failure.as_ref().map(words::finding), None, "{change}");
    }
    let mut text = String::new();
    for (kind, releases) in [("broken", &broken), ("harmless", &harmless)] {
        for (change, version) in
            BTreeMap::from_iter(releases.iter().map(|(version, change)| (change, version)))
        {
            writeln!(text, "{kind}: {change}\n  {}", verdict(&judgements[version])).unwrap();
        }
    }
    insta::assert_snapshot!("phoenix", text);
}
