//! Takes samples from the collector in an app's VM (`relupd_collector`).

use crate::link::{FailureKind, Link, LinkError};
use crate::vm::answers::{as_function, atoms, or_default};
use relupd_analysis::platform_applications;
use relupd_core::gates::{Cause, Crashes, Rates, Sample, Signature, Source};
use relupd_release::function::FunctionId;
use relupd_release::terms::Term;
use std::time::Duration;

/// How long to wait for a sample. The counts in a response that comes too late are lost.
const TIMEOUT: Duration = Duration::from_secs(60);

/// What happened in the VM since the last sample, or why that is unknown.
pub(crate) async fn sample(link: &Link) -> Result<Sample, String> {
    let request = Term::Tuple(vec![Term::atom("sample"), atoms(platform_applications())]);
    let answer = link.request(request, TIMEOUT).await.map_err(|error| match error {
        LinkError::Failed(_, FailureKind::OlderLink) => "the VM was started by an older relupd".to_owned(),
        error => error.to_string(),
    })?;
    if !flag(&answer, "sees_errors") {
        return Err("the app's log level hides errors".to_owned());
    }
    let sample = parse(&answer, |text| link.redactor.mask(text))
        .ok_or_else(|| "cannot parse the collector's response".to_owned())?;
    // A collector that does not count started requests only finds crashes in the log.
    let misses_crashes = answer.get("started").is_none()
        && link.version_of("bandit").is_some_and(|version| !logs_crash_reasons(&version));
    Ok(Sample { misses_crashes, ..sample })
}

fn logs_crash_reasons(bandit: &str) -> bool {
    let mut numbers = bandit.split('.').map(|number| number.parse::<u32>().ok());
    (numbers.next().flatten(), numbers.next().flatten()) >= (Some(1), Some(6))
}

/// Parses the result of `relupd_collector:sample/1`. `mask` hides secrets in names.
pub fn parse(answer: &Term, mask: impl Fn(&str) -> String) -> Option<Sample> {
    let number = |key| answer.get(key)?.as_u64();
    let signed = |key| i64::try_from(number(key)?).ok();
    let latencies = answer.get("latencies")?.as_tuple()?.iter().map(Term::as_u64);
    // Older collectors lack long-lived processes, origins, started requests, health checks, events and jobs.
    let long_lived = |index: usize| answer.get("long_lived")?.as_tuple()?.get(index)?.as_u64();
    let rows = answer.get("signatures")?.as_list()?.iter().enumerate();
    let origin = |index: usize| answer.get("origins")?.as_tuple()?.get(index);
    let signatures =
        rows.map(|(index, row)| crashes(row, long_lived(index).unwrap_or(0), origin(index), &mask));
    Some(Sample {
        rates: Rates {
            span: Duration::from_millis(number("span_ms")?),
            errors: number("errors")?,
            requests: number("requests")?,
            started: number("started").or_else(|| number("requests"))?,
            health_checks: or_default(answer, "health_checks", Term::as_u64)?,
            failed_checks: or_default(answer, "failed_checks", Term::as_u64)?,
            server_errors: number("server_errors")?,
            events: or_default(answer, "events", Term::as_u64)?,
            failed_events: or_default(answer, "failed_events", Term::as_u64)?,
            jobs: or_default(answer, "jobs", Term::as_u64)?,
            failed_jobs: or_default(answer, "failed_jobs", Term::as_u64)?,
            latencies: latencies.collect::<Option<Vec<_>>>()?.try_into().ok()?,
            memory_growth: signed("memory")? - signed("memory_before")?,
        },
        signatures: signatures.collect::<Option<_>>()?,
        crashes: number("crashes")?,
        restarts: number("restarts")?,
        memory: number("memory")?,
        processes: number("processes")?,
        run_queue: number("run_queue")?,
        sees_requests: flag(answer, "sees_requests"),
        follows_gap: flag(answer, "follows_gap"),
        misses_crashes: false,
        sees_jobs: answer.get("jobs").is_some(),
    })
}

fn flag(answer: &Term, key: &str) -> bool {
    answer.get(key).and_then(Term::as_atom) == Some("true")
}

fn crashes(
    row: &Term,
    long_lived: u64,
    origin: Option<&Term>,
    mask: &impl Fn(&str) -> String,
) -> Option<Crashes> {
    let [kind, cause, frames, count, client] = row.as_tuple()? else { return None };
    let frame = |frame: &Term| {
        as_function(frame).map(|one| FunctionId::new(&mask(&one.module), &mask(&one.name), one.arity))
    };
    let (source, origin) = match origin.and_then(Term::as_tuple) {
        Some([source, origin]) => match source.as_atom()? {
            "job" => (Source::Job, frame(origin)),
            "response" => (Source::Response, frame(origin)),
            _ => (Source::Process, frame(origin)),
        },
        _ => (Source::OlderCollector, None),
    };
    let cause = match cause.as_atom()? {
        "outage" => Cause::Outage,
        "shutdown" => Cause::Shutdown,
        _ => Cause::Code,
    };
    let frames = frames.as_list()?.iter().map(frame).collect::<Option<Vec<_>>>()?;
    let signature = Signature::new(&mask(kind.as_atom()?), cause, frames).with_origin(source, origin);
    Some(Crashes { signature, count: count.as_u64()?, client: client.as_u64(), long_lived })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(more: &str) -> Sample {
        let text = format!(
            "#{{span_ms => 1000, errors => 3, restarts => 0, crashes => 3, requests => 7, server_errors => 1,
               signatures => [{{badarg, code, [], 1, unknown}}, {{badarith, code, [], 2, unknown}}],
               latencies => {{7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0}},
               memory => 1, memory_before => 1, processes => 1, run_queue => 0{more}}}."
        );
        parse(&relupd_release::terms::consult_one(text.as_bytes()).unwrap(), str::to_owned).unwrap()
    }

    fn counts(sample: &Sample) -> (u64, u64, Vec<u64>) {
        let long_lived = sample.signatures.iter().map(|crashes| crashes.long_lived).collect();
        (sample.rates.started, sample.rates.health_checks, long_lived)
    }

    #[test]
    fn samples_of_older_and_newer_collectors_are_parsed() {
        assert_eq!(counts(&parsed("")), (7, 0, vec![0, 0]));
        let newer = parsed(", started => 9, health_checks => 4, long_lived => {0, 2}");
        assert_eq!(counts(&newer), (9, 4, vec![0, 2]));
    }

    #[test]
    fn bandit_logs_crash_reasons_since_1_6() {
        let versions = ["0.7.7", "1.0.0-pre.18", "1.5.7", "1.6.0", "1.12.5", "2.0.0"];
        assert_eq!(versions.map(logs_crash_reasons), [false, false, false, true, true, true]);
    }
}
