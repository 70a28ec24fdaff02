//! Rewrites a PromQL query so that it reads only samples from after the upgrade.
//!
//! All times are relative to the moment of the query, so the clocks of the node and the server need not agree.

use super::selectors::{Kind, Selector, Selectors, Span};
use std::time::Duration;

/// By default, an instant selector returns samples up to this age.
const LOOKBACK: Duration = Duration::from_secs(300);
/// Two scrapes at Prometheus's default interval, with a margin. A series that is still missing then may not exist.
const TWO_SCRAPES: Duration = Duration::from_secs(150);
const SHORTEST_RANGE: Duration = Duration::from_millis(100);

/// Functions whose result grows with the length of the range.
const TOTALS: [&str; 6] = ["increase", "delta", "changes", "resets", "sum_over_time", "count_over_time"];
/// Functions that need two samples of a series.
const DIFFERENCES: [&str; 9] =
    ["rate", "irate", "increase", "delta", "idelta", "deriv", "predict_linear", "changes", "resets"];

/// The queries for one run of a check.
#[derive(Debug, PartialEq, Eq)]
pub struct Narrowed {
    /// Returns a series while samples are missing. Without it, `or vector(0)` or a sum of some series would be judged.
    pub(super) missing: Option<String>,
    pub(super) query: String,
    /// The query with its totals extrapolated to their full ranges, if it has any that were shortened.
    pub(super) extrapolated: Option<String>,
    /// A range was shortened, and there is time to let it grow.
    pub(super) is_early: bool,
}

impl Narrowed {
    /// `elapsed` is the time since the upgrade. Returns `None` if it is too short to query anything.
    #[must_use]
    pub fn new(query: &str, elapsed: Duration, progress_deadline: Duration) -> Option<Self> {
        // The other half is for the installation, and for the consecutive results that fail a node.
        let patience = progress_deadline / 2;
        let Selectors { mut all, bare_groupings } = Selectors::of(query).unwrap_or_default();
        // A shortened subquery with such a step would never have enough points.
        if all.iter().any(|one| matches!(one.kind, Kind::Subquery { step, .. } if step > patience / 2)) {
            all.clear();
        }
        // A short offset on the whole query allows for late samples. Any other is a comparison with the past.
        let delay =
            all.iter().filter_map(|one| one.offset).min().filter(|delay| *delay < patience.min(LOOKBACK));
        all.retain(|one| {
            one.offset.zip(delay).is_some_and(|(offset, delay)| offset <= delay) && can_narrow(one)
        });
        let Some((delay, depth)) = delay.zip(all.iter().map(|one| one.depth).max()) else {
            return Some(Self {
                missing: None,
                query: query.to_owned(),
                extrapolated: None,
                is_early: false,
            });
        };
        // The ranges of a subquery and of what it contains add up.
        let window = elapsed.saturating_sub(delay) / (depth + 1);
        let has_time = elapsed < patience;
        let lacks_step = |one: &Selector<'_>| matches!(one.kind, Kind::Subquery { length, step } if window < step.min(length));
        if window < SHORTEST_RANGE || has_time && all.iter().any(lacks_step) {
            return None;
        }

        let (mut edits, mut factors, mut is_shortened) = (Vec::new(), Vec::new(), false);
        edits.extend(bare_groupings.into_iter().map(|end| (end..end, "()".to_owned())));
        for Selector { kind, span, function, call, .. } in &all {
            match kind {
                // `last_over_time` alone would also return series that have gone stale.
                Kind::Instant { series, modifiers } if window < LOOKBACK => {
                    let (series, modifiers) = (&query[series.clone()], &query[modifiers.clone()]);
                    let recent = format!("last_over_time({series}[{}]{modifiers})", promql(window));
                    edits.push((span.clone(), format!("({series}{modifiers} and {recent})")));
                }
                Kind::Range { length, .. } | Kind::Subquery { length, .. } if window < *length => {
                    is_shortened = true;
                    edits.push((span.clone(), promql(window)));
                    if TOTALS.contains(function) {
                        factors.push((call.start..call.start, "(".to_owned()));
                        factors.push((
                            call.end..call.end,
                            format!(" * {:.3})", length.div_duration_f64(window)),
                        ));
                    }
                }
                Kind::Instant { .. } | Kind::Range { .. } | Kind::Subquery { .. } => {}
            }
        }
        let may_be_missing = has_time && elapsed < delay + TWO_SCRAPES * (depth + 1);
        Some(Self {
            missing: if may_be_missing { missing(query, &all, window, [delay, elapsed]) } else { None },
            extrapolated: (!factors.is_empty()).then(|| edited(query, edits.iter().chain(&factors))),
            query: edited(query, edits.iter()),
            is_early: is_shortened && has_time,
        })
    }

    /// The queries, in the order in which they must run.
    pub fn queries(&self) -> impl Iterator<Item = &String> {
        self.missing.iter().chain([&self.query]).chain(&self.extrapolated)
    }
}

/// `timestamp` and `info` need a plain selector, and VictoriaMetrics accepts one in place of a range.
fn can_narrow(Selector { kind, function, depth, .. }: &Selector<'_>) -> bool {
    let takes_range = DIFFERENCES.contains(function) || function.ends_with("_over_time");
    let needs_selector = ["timestamp", "info"].contains(function) || takes_range && *depth == 0;
    !(needs_selector && matches!(kind, Kind::Instant { .. }))
}

/// Samples are missing if a series from before the upgrade still exists but has too few, if a selector that recently
/// matched something has too few in all its series, or if every selector has.
fn missing(query: &str, all: &[Selector<'_>], window: Duration, offsets: [Duration; 2]) -> Option<String> {
    let [now, before] =
        offsets.map(|by| if by.is_zero() { String::new() } else { format!(" offset {}", promql(by)) });
    // The check's own query runs a moment later, and must still cover the samples that this one finds.
    let (window, lookback) = (promql(window * 9 / 10), promql(LOOKBACK));
    let (mut terms, mut ready) = (Vec::new(), Vec::new());
    for Selector { kind, function, .. } in all {
        let (Kind::Instant { series, .. } | Kind::Range { series, .. }) = kind else { continue };
        let series = &query[series.clone()];
        let enough = if DIFFERENCES.contains(function) {
            format!("count_over_time({series}[{window}]{now}) > 1")
        } else {
            format!("last_over_time({series}[{window}]{now})")
        };
        terms.push(format!("count({series}{now} and {series}{before} unless {enough})"));
        terms.push(format!("count(last_over_time({series}[{lookback}]{now})) unless count({enough})"));
        ready.push(enough);
    }
    terms.push(format!("absent({})", ready.join(" or ")));
    (!ready.is_empty()).then(|| terms.join(" or "))
}

fn promql(duration: Duration) -> String {
    format!("{}ms", duration.as_millis())
}

fn edited<'e>(query: &str, edits: impl Iterator<Item = &'e (Span, String)>) -> String {
    let mut edits = Vec::from_iter(edits);
    edits.sort_by_key(|(span, _)| (span.start, span.end));
    let (mut text, mut copied) = (String::new(), 0);
    for (span, replacement) in edits {
        text.extend([&query[copied..span.start], replacement.as_str()]);
        copied = span.end;
    }
    text + &query[copied..]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(seconds: u64, query: &str) -> Option<Narrowed> {
        Narrowed::new(query, Duration::from_secs(seconds), Duration::from_secs(300))
    }

    #[test]
    fn selectors_read_only_the_time_since_the_upgrade() {
        for (query, expected) in [
            ("sum(rate(a{b=\"}[1m]\\\"\"}[1h30m])) by (c)", "sum(rate(a{b=\"}[1m]\\\"\"}[40000ms])) by (c)"),
            (
                "SUM WITHOUT (é) (irate(a:b [ 300 ])) # c[5m]",
                "SUM WITHOUT (é) (irate(a:b [40000ms])) # c[5m]",
            ),
            (
                "histogram_quantile(0.99, sum by (le) (rate(a[5m]))) > bool 1e-3",
                "histogram_quantile(0.99, sum by (le) (rate(a[40000ms]))) > bool 1e-3",
            ),
            ("-up or vector(Inf)", "-(up and last_over_time(up[40000ms])) or vector(Inf)"),
            ("{a=`\\`}", "({a=`\\`} and last_over_time({a=`\\`}[40000ms]))"),
            (
                "rate(a[30s]) * on (b) group_left c",
                "rate(a[30s]) * on (b) group_left() (c and last_over_time(c[40000ms]))",
            ),
            ("rate(a[1m] offset 10s)", "rate(a[30000ms] offset 10s)"),
            ("a offset 10s", "(a offset 10s and last_over_time(a[30000ms] offset 10s))"),
            ("rate(a[5m]) / rate(a[5m] offset 1m)", "rate(a[40000ms]) / rate(a[5m] offset 1m)"),
            ("max_over_time(rate(a[1m])[5m:10s])", "max_over_time(rate(a[20000ms])[20000ms:10s])"),
            (
                "deriv(a[5m:5s] offset 10s)",
                "deriv((a and last_over_time(a[15000ms]))[15000ms:5s] offset 10s)",
            ),
            (
                "rate(a[1m]) / avg_over_time(rate(a[1m])[1h:] offset 1w)",
                "rate(a[40000ms]) / avg_over_time(rate(a[1m])[1h:] offset 1w)",
            ),
        ] {
            assert_eq!(after(40, query).unwrap().query, expected);
        }
    }

    #[test]
    fn the_past_and_unknown_syntax_stay_as_they_are() {
        for query in [
            "1 + 1",
            "rate(a[1h] offset 1d)",
            "a @ 1700000000 offset 5s + rate(a[5m] @ start()) + a offset -1m",
            "avg_over_time(rate(a[1m] offset 1w)[1h:])",
            "deriv(a[30m:5m])",
            "used / limit{job='a'}",
            "time() - timestamp(a)",
            "label_replace(vector(1), 'a', 'b[1m]', '', '')",
            "rate(a)",
            "rate(a[5i])",
            "WITH (f = a) f",
            "sum(a",
            "a{b=\"",
            "a)",
        ] {
            assert_eq!(Vec::from_iter(after(0, query).unwrap().queries()), [query]);
        }
        assert_eq!(Vec::from_iter(after(300, "a / rate(b[5m])").unwrap().queries()), ["a / rate(b[5m])"]);
    }

    #[test]
    fn totals_are_also_extrapolated() {
        let narrowed = after(60, "increase(a[1h]) / rate(b[1h])").unwrap();
        assert_eq!(narrowed.extrapolated.unwrap(), "(increase(a[60000ms]) * 60.000) / rate(b[60000ms])");
        assert_eq!(after(60, "increase(a[1m])").unwrap().extrapolated, None);
    }

    #[test]
    fn waiting_ends_at_half_of_the_deadline() {
        for (seconds, query) in [(0, "a"), (30, "a offset 30s"), (119, "max_over_time(a[1h:])")] {
            assert_eq!(after(seconds, query), None, "{query}");
        }
        assert!(after(150, "max_over_time(a[1h:10m])").is_some());
        let waits = |seconds, query| after(seconds, query).map(|one| (one.missing.is_some(), one.is_early));
        assert_eq!(waits(149, "rate(a[1h])"), Some((true, true)));
        assert_eq!(waits(150, "rate(a[1h])"), Some((false, false)));
        assert_eq!(waits(60, "rate(a[1m])"), Some((true, false)));
    }

    #[test]
    fn a_rate_needs_two_samples() {
        assert_eq!(
            after(10, "rate(a[1m])").unwrap().missing.unwrap(),
            "count(a and a offset 10000ms unless count_over_time(a[9000ms]) > 1) \
             or count(last_over_time(a[300000ms])) unless count(count_over_time(a[9000ms]) > 1) \
             or absent(count_over_time(a[9000ms]) > 1)"
        );
    }
}
