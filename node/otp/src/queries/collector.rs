//! Takes samples from the collector in an app's VM (`relupd_collector`).

use crate::link::{FailureKind, Link, LinkError};
use crate::vm::answers::atoms;
use relupd_core::gates::{Cause, Crashes, Rates, Sample, Signature};
use relupd_release::beam::FunctionId;
use relupd_release::compare::PLATFORM;
use relupd_release::terms::Term;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(3);

/// What happened in the VM since the last sample, or why that is unknown.
pub(crate) async fn sample(link: &Link) -> Result<Sample, String> {
    let request = Term::Tuple(vec![Term::atom("sample"), atoms(PLATFORM)]);
    let answer = link.request(request, TIMEOUT).await.map_err(|error| match error {
        LinkError::Failed(_, FailureKind::UnknownRequest) => {
            "the VM was started by an older relupd".to_owned()
        }
        error => error.to_string(),
    })?;
    if !flag(&answer, "sees_errors") {
        return Err("the app's log level hides errors".to_owned());
    }
    parse(&answer, |text| link.redactor.mask(text))
        .ok_or_else(|| "cannot parse the collector's response".to_owned())
}

/// Parses the result of `relupd_collector:sample/1`. `mask` hides secrets in names.
pub fn parse(answer: &Term, mask: impl Fn(&str) -> String) -> Option<Sample> {
    let number = |key| answer.get(key)?.as_u64();
    let signed = |key| i64::try_from(number(key)?).ok();
    let latencies = answer.get("latencies")?.as_tuple()?.iter().map(Term::as_u64);
    let signatures = answer.get("signatures")?.as_list()?.iter().map(|row| crashes(row, &mask));
    Some(Sample {
        rates: Rates {
            span: Duration::from_millis(number("span_ms")?),
            errors: number("errors")?,
            requests: number("requests")?,
            server_errors: number("server_errors")?,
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
    })
}

fn flag(answer: &Term, key: &str) -> bool {
    answer.get(key).and_then(Term::as_atom) == Some("true")
}

fn crashes(row: &Term, mask: &impl Fn(&str) -> String) -> Option<Crashes> {
    let [kind, cause, frames, count, client] = row.as_tuple()? else { return None };
    let frame = |frame: &Term| match frame.as_tuple()? {
        [module, name, arity] => {
            Some(FunctionId::new(&mask(module.as_atom()?), &mask(name.as_atom()?), arity.as_u64()?))
        }
        _ => None,
    };
    let cause = match cause.as_atom()? {
        "outage" => Cause::Outage,
        "shutdown" => Cause::Shutdown,
        _ => Cause::Code,
    };
    let frames = frames.as_list()?.iter().map(frame).collect::<Option<Vec<_>>>()?;
    let signature = Signature::new(&mask(kind.as_atom()?), cause, frames);
    Some(Crashes { signature, count: count.as_u64()?, client: client.as_u64() })
}
