//! Evaluates the responses of Prometheus's HTTP API to the instant queries of a check.

use super::narrowing::Narrowed;
use crate::message;
use crate::spec::{GateAction, PrometheusCheck, Threshold};
use crate::state::rollout::finding::QueryResult;
use serde::Deserialize;
use std::mem::discriminant;

#[derive(Deserialize)]
#[serde(tag = "status", rename_all = "lowercase")]
enum Response {
    Success {
        data: Data,
        warnings: Option<Vec<String>>,
        /// VictoriaMetrics sets this instead of a warning.
        #[serde(default, rename = "isPartial")]
        is_partial: bool,
    },
    Error {
        error: String,
    },
}

#[derive(Deserialize)]
#[serde(tag = "resultType", content = "result", rename_all = "lowercase")]
enum Data {
    Vector(Vec<Series>),
    Scalar(Point),
    Matrix(serde::de::IgnoredAny),
    String(serde::de::IgnoredAny),
}

#[derive(Deserialize)]
struct Series {
    /// A native histogram has none.
    value: Option<Point>,
}

/// A time and a number.
type Point = (f64, String);

/// The state keeps the reason.
const LONGEST_ERROR: usize = 200;
const NO_SAMPLES: &str = "waiting for samples from after the upgrade";
const SHORT_RANGE: &str = "not within its thresholds so far; waiting for more of the query's range to pass";

/// `responses` has the status and the body for each of [`Narrowed::queries`].
#[must_use]
pub fn evaluate(
    check: &PrometheusCheck,
    narrowed: Option<&Narrowed>,
    responses: &[(u16, Vec<u8>)],
) -> QueryResult {
    let Some(narrowed) = narrowed else { return unknown(NO_SAMPLES) };
    // An error in the check's own query is more useful than one in the query for missing samples.
    let all: Result<Vec<_>, _> = responses.iter().rev().map(|(status, body)| values(*status, body)).collect();
    let mut all = match all {
        Ok(all) => all,
        Err(reason) => return unknown(&reason),
    };
    if narrowed.missing.is_some() && all.pop().is_some_and(|series| !series.is_empty()) {
        return unknown(NO_SAMPLES);
    }
    let mut results = all.iter().rev().map(|values| compare(check, values));
    let result = results.next().unwrap_or_else(|| unknown(NO_SAMPLES));
    // The total of a full range lies between the total so far and its extrapolation, so both must agree.
    let is_clear = results.all(|extrapolated| discriminant(&extrapolated) == discriminant(&result));
    match result {
        QueryResult::Unknown { .. } => result,
        QueryResult::Passed if is_clear => result,
        // A short range is noisier than the one that the thresholds were chosen for.
        _ if narrowed.is_early && (check.action == GateAction::Fail || !is_clear) => unknown(SHORT_RANGE),
        _ if is_clear => result,
        _ => QueryResult::Passed,
    }
}

fn unknown(reason: &str) -> QueryResult {
    QueryResult::Unknown { reason: reason.chars().take(LONGEST_ERROR).collect() }
}

/// The value of each series of a complete response, or `None` for a native histogram.
fn values(status: u16, body: &[u8]) -> Result<Vec<Option<f64>>, String> {
    let (data, warnings, is_partial) = match serde_json::from_slice(body) {
        Ok(Response::Success { data, warnings, is_partial }) => (data, warnings, is_partial),
        Ok(Response::Error { error }) => return Err(error),
        Err(_) => return Err(format!("the response (status {status}) is not a query result; check `url`")),
    };
    // Before Prometheus had `infos`, it listed remarks on style among the warnings.
    if let Some(warning) = warnings.iter().flatten().find(|warning| !warning.starts_with("PromQL info")) {
        return Err(format!("the result may be incomplete: {}", message::escaped(warning)));
    }
    if is_partial || status != 200 {
        return Err("the result is incomplete".to_owned());
    }
    let number = |(_, value): Point| value.parse().unwrap_or(f64::NAN);
    match data {
        Data::Vector(all) => Ok(all.into_iter().map(|series| series.value.map(number)).collect()),
        Data::Scalar(point) => Ok(vec![Some(number(point))]),
        Data::Matrix(_) | Data::String(_) => {
            Err("the query returns neither an instant vector nor a scalar".to_owned())
        }
    }
}

/// One series beyond a threshold is enough to fail, but all need a number to pass.
fn compare(check: &PrometheusCheck, values: &[Option<f64>]) -> QueryResult {
    // A ratio is NaN while there is nothing to divide.
    let numbers = || values.iter().flatten().copied().filter(|value| !value.is_nan());
    match (check.min.zip(numbers().reduce(f64::min)), check.max.zip(numbers().reduce(f64::max))) {
        (Some((min, lowest)), _) if lowest < min.0 => QueryResult::Below { value: Threshold(lowest), min },
        (_, Some((max, highest))) if highest > max.0 => QueryResult::Above { value: Threshold(highest), max },
        _ if values.is_empty() => unknown("the query returned no series"),
        _ if values.contains(&None) => unknown(
            &message!("the query returned a native histogram"; hint: "reduce it to a number, e.g. with histogram_quantile").line(),
        ),
        _ if numbers().next().is_none() => unknown("the query returned NaN"),
        _ if numbers().count() < values.len() => unknown(
            &message!("the query returned NaN for some series"; hint: "leave idle series out, as in a / (b > 0)").line(),
        ),
        _ => QueryResult::Passed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn body(extra: &str, values: &[&str]) -> String {
        let series = |value: &&str| match *value {
            "histogram" => r#"{"histogram":[1,{}]}"#.to_owned(),
            number => format!(r#"{{"value":[1,"{number}"]}}"#),
        };
        let result = Vec::from_iter(values.iter().map(series)).join(",");
        format!(r#"{{"status":"success",{extra}"data":{{"resultType":"vector","result":[{result}]}}}}"#)
    }

    /// The thresholds are 1 and 5.
    fn judged(query: &str, seconds: u64, action: GateAction, bodies: &[String]) -> String {
        let (min, max) = (Some(Threshold(1.0)), Some(Threshold(5.0)));
        let check = PrometheusCheck {
            name: String::new(),
            url: String::new(),
            query: String::new(),
            min,
            max,
            action,
        };
        let narrowed = Narrowed::new(query, Duration::from_secs(seconds), Duration::from_secs(300));
        let responses = Vec::from_iter(bodies.iter().map(|body| (200, body.clone().into_bytes())));
        format!("{:?}", evaluate(&check, narrowed.as_ref(), &responses))
    }

    #[test]
    fn an_incomplete_result_is_unknown() {
        for (body, expected) in [
            (
                body(r#""infos":["a"],"warnings":["PromQL info: b"],"isPartial":false,"#, &["1", "5"]),
                "Passed",
            ),
            (body(r#""warnings":["store is down"],"#, &["0"]), "may be incomplete: store is down"),
            (body(r#""isPartial":true,"#, &["2"]), "is incomplete"),
            (body("", &["2", "NaN"]), "NaN for some series"),
            (body("", &["2", "histogram"]), "native histogram"),
            (body("", &["NaN", "+Inf"]), "Above"),
            (body("", &[]), "no series"),
        ] {
            let result = judged("vector(1)", 0, GateAction::Fail, &[body]);
            assert!(result.contains(expected), "{result}");
        }
    }

    #[test]
    fn a_shortened_range_fails_only_once_it_cannot_grow_any_more() {
        use GateAction::{Fail, Warn};
        for (seconds, action, values, expected) in [
            (0, Fail, vec![], NO_SAMPLES),
            (9, Fail, vec![Some("1"), Some("2"), Some("2")], NO_SAMPLES),
            (9, Fail, vec![None, Some("2"), Some("4")], "Passed"),
            (9, Fail, vec![None, Some("6"), Some("9")], SHORT_RANGE),
            (9, Warn, vec![None, Some("6"), Some("9")], "Above { value: Threshold(6.0)"),
            (9, Warn, vec![None, Some("2"), Some("9")], SHORT_RANGE),
            (150, Fail, vec![Some("0.1"), Some("2")], "Passed"),
            (150, Fail, vec![Some("0"), Some("0")], "Below"),
        ] {
            let bodies = Vec::from_iter(values.iter().map(|value| body("", value.as_slice())));
            let result = judged("increase(a[1h])", seconds, action, &bodies);
            assert!(result.contains(expected), "{values:?}: {result}");
        }
    }
}
