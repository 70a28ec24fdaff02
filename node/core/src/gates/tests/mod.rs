//! Plays seconds of traffic through a monitor, and checks its judgement.

mod bursts;
mod crashes;
mod evidence;
mod history;
mod judgement;
mod origins;
mod outages;
mod peers;
mod proxy;
mod surges;

use super::{
    Activity, Cause, Crashes, Evidence, History, Judgement, Monitor, Rates, Sample, Signature, Source,
    Subject,
};
use crate::clock::Monotonic;
use crate::ids::RolloutId;
use crate::samples::{release, spec, version};
use crate::spec::{GateAction, Gates, PrometheusCheck, Signal, Threshold};
use crate::state::rollout::finding::QueryResult;
use crate::words;
use jiff::Timestamp;
use relupd_release::function::{ChangedCode, FunctionId};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// One second with 20 fast requests.
fn quiet() -> Sample {
    let mut rates = Rates { span: Duration::from_secs(1), requests: 20, started: 20, ..Rates::default() };
    rates.latencies[3] = 20;
    Sample { rates, memory: 100_000_000, sees_requests: true, ..Sample::default() }
}

/// The module `cart` changes in every trial.
fn crashing(module: &str, function: &str, cause: Cause, count: u64) -> Sample {
    let signature = Signature::new("badkey", cause, vec![FunctionId::new(module, function, 1)]);
    Sample {
        signatures: vec![Crashes { signature, count, client: None, long_lived: 0 }],
        crashes: count,
        ..quiet()
    }
}

fn changed_functions() -> BTreeSet<FunctionId> {
    ["refund", "total"].map(|name| FunctionId::new("cart", name, 1)).into()
}

fn bug() -> Sample {
    crashing("cart", "total", Cause::Code, 1)
}

fn with(change: impl FnOnce(&mut Rates)) -> Sample {
    let mut sample = quiet();
    change(&mut sample.rates);
    sample
}

/// A node, and an untouched peer if it has one.
struct Node {
    monitor: Monitor,
    peer: Option<Monitor>,
    now: Monotonic,
    judgement: Option<Judgement>,
}

fn running(seconds: u64, sample: &Sample) -> Monitor {
    let mut monitor = Monitor::default();
    monitor.switch(Activity::Running(version("1")), Monotonic::default());
    (0..seconds).for_each(|_| monitor.record(Ok(sample), Timestamp::UNIX_EPOCH));
    monitor
}

impl Node {
    fn after(seconds: u64, sample: &Sample) -> Self {
        Self { monitor: running(seconds, sample), peer: None, now: Monotonic::default(), judgement: None }
    }

    fn beside(self, peer: Monitor) -> Self {
        Self { peer: Some(peer), ..self }
    }

    fn upgraded(self) -> Self {
        self.upgraded_with(Gates::default())
    }

    fn upgraded_with(self, gates: Gates) -> Self {
        self.loaded(&Sample { sees_requests: true, ..Sample::default() }, |subject| subject.gates = gates)
    }

    /// `load` is what happens in the VM during the installation.
    fn loaded(mut self, load: &Sample, change: impl FnOnce(&mut Subject)) -> Self {
        let subject = Subject::new(RolloutId(1), [release("1"), release("2")], &spec());
        let (bake, longest_wait) = (Duration::from_secs(30), Duration::from_secs(150));
        let mut subject =
            Subject { has_vm: true, bake, longest_bake: bake, longest_wait, failed_after: 3, ..subject };
        change(&mut subject);
        self.monitor.switch(Activity::Changing(subject.to.version.clone()), self.now);
        let trial = Activity::Trial(Arc::new(subject));
        assert!(!self.monitor.samples_before(&trial));
        self.monitor.switch(trial, self.now);
        self.monitor.set_changed_code(ChangedCode {
            modules: ["cart".to_owned()].into(),
            functions: changed_functions(),
        });
        self.monitor.record(Ok(load), Timestamp::UNIX_EPOCH);
        Self { judgement: None, ..self }
    }

    /// Switches as the daemon does. `meanwhile` is what the VM has collected since the last sample.
    fn switch(&mut self, next: Activity, meanwhile: &Sample) -> &mut Self {
        let is_before = self.monitor.samples_before(&next);
        if is_before {
            self.monitor.record(Ok(meanwhile), Timestamp::UNIX_EPOCH);
        }
        self.monitor.switch(next, self.now);
        if is_before { self } else { self.play(1, meanwhile) }
    }

    /// `meanwhile` is what happens during the rollback.
    fn roll_back(&mut self, meanwhile: &Sample) -> &mut Self {
        self.switch(Activity::Changing(version("2")), &quiet())
            .switch(Activity::Running(version("1")), meanwhile)
    }

    fn late_crashes(&self) -> Vec<String> {
        let all = self.monitor.late_crashes().into_iter();
        all.map(|crash| format!("{} x {} in {}", crash.count, crash.signature, crash.version)).collect()
    }

    fn play_both(&mut self, seconds: u64, here: Result<&Sample, &str>, there: &Sample) -> &mut Self {
        for _ in 0..seconds {
            self.now = self.now + Duration::from_secs(1);
            self.monitor.record(here, Timestamp::UNIX_EPOCH);
            self.peer.iter_mut().for_each(|peer| peer.record(Ok(there), Timestamp::UNIX_EPOCH));
            if self.monitor.wants_peers(self.now) {
                let response = self.peer.iter().map(|peer| ("web-2".to_owned(), peer.baseline().unwrap()));
                self.monitor.hear(response.collect(), self.now);
            }
            self.judgement = self.monitor.judge(self.now).or(self.judgement.take());
        }
        self
    }

    fn play(&mut self, seconds: u64, sample: &Sample) -> &mut Self {
        self.play_both(seconds, Ok(sample), &quiet())
    }

    fn judged(&self) -> &Judgement {
        self.judgement.as_ref().unwrap()
    }

    fn failure(&self) -> Option<String> {
        self.judged().failure.as_ref().map(words::finding)
    }

    /// Asserts that the node has not failed.
    fn warnings(&self) -> String {
        assert_eq!(self.failure(), None);
        self.judged().warnings.iter().map(words::finding).collect::<Vec<_>>().join("; ")
    }
}

fn settled() -> Node {
    Node::after(600, &quiet())
}

fn failing(signal: Signal) -> Gates {
    Gates { actions: [(signal, GateAction::Fail)].into(), ..Gates::default() }
}

/// Each crash ends another long-lived process.
fn sessions(module: &str, cause: Cause, count: u64) -> Sample {
    let mut sample = crashing(module, "handle_info", cause, count);
    sample.signatures[0].long_lived = count;
    sample
}

/// One second in which this many of the 20 requests get a 5xx response.
fn errors(count: u64) -> Sample {
    with(|rates| rates.server_errors = count)
}

/// One second in which this many requests begin, and none ends.
fn hanging(started: u64) -> Sample {
    with(|rates| *rates = Rates { span: rates.span, started, ..Rates::default() })
}
