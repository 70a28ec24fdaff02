//! Evaluates a response of Prometheus's HTTP API to an instant query.

use crate::spec::{PrometheusCheck, Threshold};
use crate::state::finding::QueryResult;
use serde::Deserialize;

#[derive(Deserialize)]
#[serde(tag = "status", rename_all = "lowercase")]
enum Response {
    Success { data: Data },
    Error { error: String },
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
    value: Point,
}

/// A time and a number.
type Point = (f64, String);

/// The state keeps the reason.
const LONGEST_ERROR: usize = 200;

#[must_use]
pub fn evaluate(check: &PrometheusCheck, status: u16, body: &[u8]) -> QueryResult {
    let unknown =
        |reason: &str| QueryResult::Unknown { reason: reason.chars().take(LONGEST_ERROR).collect() };
    let points = match serde_json::from_slice(body) {
        Ok(Response::Success { data: Data::Vector(all) }) => {
            all.into_iter().map(|series| series.value).collect()
        }
        Ok(Response::Success { data: Data::Scalar(point) }) => vec![point],
        Ok(Response::Success { .. }) => {
            return unknown("the query returns neither an instant vector nor a scalar");
        }
        Ok(Response::Error { error }) => return unknown(&error),
        Err(_) => {
            return unknown(&format!("the response (status {status}) is not a query result; check `url`"));
        }
    };
    // A ratio is NaN while there is nothing to divide.
    let values =
        || points.iter().filter_map(|(_, value)| value.parse::<f64>().ok()).filter(|value| !value.is_nan());
    let Some((lowest, highest)) = values().reduce(f64::min).zip(values().reduce(f64::max)) else {
        return unknown(if points.is_empty() {
            "the query returned no series"
        } else {
            "the query returned NaN"
        });
    };
    match (check.min, check.max) {
        (Some(min), _) if lowest < min.0 => QueryResult::Below { value: Threshold(lowest), min },
        (_, Some(max)) if highest > max.0 => QueryResult::Above { value: Threshold(highest), max },
        _ => QueryResult::Passed,
    }
}
