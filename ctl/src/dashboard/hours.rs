//! Draws an app's last hours. A minute that nobody has measured is a gap, never zero.

use super::timeline::{Axis, seconds};
use super::widgets;
use crate::output::human;
use crate::view::plan::purpose;
use crate::view::site::failed_percent;
use askama::Template;
use jiff::Timestamp;
use relupd_core::site::KEPT_MINUTES;
use relupd_proto::api::v1::{self, UsageMinute};

const MINUTE: f64 = 60.0;

/// The lengths that the axis can have, in minutes. A new app gets a short one.
const LENGTHS: [(i64, &str); 4] =
    [(20, "20 minutes"), (60, "hour"), (180, "3 hours"), (KEPT_MINUTES, "6 hours")];

struct Series {
    title: &'static str,
    unit: &'static str,
    class: &'static str,
    /// The value, and the number of hosts that it lacks.
    read: fn(&UsageMinute) -> Option<(f64, u32)>,
}

const SERIES: [Series; 5] = [
    Series {
        title: "Requests",
        unit: "/s",
        class: "busy",
        read: |minute| Some((minute.traffic?.requests_per_second, minute.traffic?.missing_hosts)),
    },
    Series {
        title: "Failed requests",
        unit: "%",
        class: "failed",
        read: |minute| {
            Some((failed_percent(&minute.traffic?).unwrap_or_default(), minute.traffic?.missing_hosts))
        },
    },
    Series {
        title: "Latency, p95",
        unit: " ms",
        class: "busy",
        read: |minute| Some((minute.traffic?.p95_ms? as f64, minute.traffic?.missing_hosts)),
    },
    Series {
        title: "Resident memory",
        unit: " MB",
        class: "busy",
        read: |minute| Some((minute.memory_bytes? as f64 / 1e6, minute.missing_hosts)),
    },
    Series {
        title: "CPU",
        unit: "% of a core",
        class: "busy",
        read: |minute| Some((minute.cpu_percent?, minute.missing_hosts)),
    },
];

#[derive(Template)]
#[template(path = "hours.html")]
pub(super) struct LastHours {
    length: &'static str,
    labels: [String; 3],
    charts: Vec<SeriesChart>,
    /// Oldest first.
    marks: Vec<ChartMark>,
    unanswered: Vec<v1::Unanswered>,
}

struct SeriesChart {
    title: &'static str,
    class: &'static str,
    latest: String,
    peak: String,
    /// SVG paths in a square of 100: the minutes that all hosts have measured, and the others.
    complete: String,
    partial: String,
}

struct ChartMark {
    class: &'static str,
    /// In percent.
    x: f64,
    text: String,
}

impl LastHours {
    pub(super) fn new(
        history: v1::GetUsageHistoryResponse,
        rollouts: &[v1::RolloutSummary],
        now: Timestamp,
    ) -> Self {
        let v1::GetUsageHistoryResponse { mut minutes, unanswered } = history;
        let until = ((now.as_second() as f64 / MINUTE).floor() + 1.0) * MINUTE;
        let starts =
            rollouts.iter().map(|rollout| rollout.started_at).chain(minutes.first().map(|first| first.start));
        let age = until - starts.map(seconds).fold(until, f64::min);
        let [.., longest] = LENGTHS;
        let (count, length) =
            LENGTHS.into_iter().find(|(count, _)| *count as f64 * MINUTE >= age).unwrap_or(longest);
        let axis = Axis { from: until - count as f64 * MINUTE, until };
        minutes.retain(|minute| seconds(minute.start) >= axis.from);
        Self {
            length,
            labels: [axis.from, axis.from.midpoint(until), until].map(time_of_day),
            charts: SERIES.iter().filter_map(|series| series.draw(axis, &minutes)).collect(),
            marks: marks(axis, &minutes, rollouts),
            unanswered,
        }
    }
}

impl Series {
    /// `None` if it was never measured. Each minute is a step, so that a single one between gaps is visible.
    fn draw(&self, axis: Axis, minutes: &[UsageMinute]) -> Option<SeriesChart> {
        let peak = minutes.iter().filter_map(self.read).map(|(value, _)| value).reduce(f64::max)?;
        let text = |value| format!("{}{}", human::number(value), self.unit);
        let mut chart = SeriesChart {
            title: self.title,
            class: self.class,
            latest: "no data".to_owned(),
            peak: text(peak),
            complete: String::new(),
            partial: String::new(),
        };
        let mut previous = None;
        for minute in minutes {
            let Some((value, missing_hosts)) = (self.read)(minute) else { continue };
            let start = seconds(minute.start);
            let is_complete = missing_hosts == 0;
            let command = if previous == Some((start - MINUTE, is_complete)) { 'L' } else { 'M' };
            let y = 98.0 - value / peak.max(1.0) * 90.0;
            let path = if is_complete { &mut chart.complete } else { &mut chart.partial };
            *path +=
                &format!("{command}{:.2} {y:.1}H{:.2}", axis.percent(start), axis.percent(start + MINUTE));
            previous = Some((start, is_complete));
            if axis.until - start <= 2.0 * MINUTE {
                chart.latest = text(value);
            }
        }
        Some(chart)
    }
}

fn marks(axis: Axis, minutes: &[UsageMinute], rollouts: &[v1::RolloutSummary]) -> Vec<ChartMark> {
    let mark = |class, at: f64, what: String| ChartMark {
        class,
        x: axis.percent(at),
        text: format!("{} {what}", time_of_day(at)),
    };
    let mut marks = Vec::new();
    for rollout in rollouts {
        let at = seconds(rollout.started_at);
        if at >= axis.from && rollout.phase() != v1::Phase::Refused {
            let class = if rollout.goal() == v1::PlanGoal::Restart { "restart" } else { "deploy" };
            let what = purpose(rollout.goal(), &rollout.app, &rollout.version);
            marks.push(mark(class, at, format!("{}: {what}", rollout.id)));
        }
    }
    for minute in minutes.iter().filter(|minute| !minute.restarted.is_empty()) {
        let mut nodes = minute.restarted.clone();
        nodes.sort_by_cached_key(|name| human::name_order(name));
        marks.push(mark(
            "restart",
            seconds(minute.start) + MINUTE / 2.0,
            format!("new VM on {}", widgets::few(&nodes)),
        ));
    }
    marks.sort_by(|one, other| one.x.total_cmp(&other.x));
    marks
}

fn time_of_day(at: f64) -> String {
    Timestamp::from_second(at as i64).unwrap_or_default().strftime("%RZ").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_breaks_where_nothing_or_not_everything_was_measured() {
        let minute = |(number, missing_hosts): (i64, u32)| UsageMinute {
            start: Some(prost_types::Timestamp { seconds: number * 60, nanos: 0 }),
            memory_bytes: Some(50_000_000),
            missing_hosts,
            restarted: vec!["<b>n1".to_owned()],
            ..Default::default()
        };
        let minutes = [(0, 0), (1, 0), (5, 0), (6, 1)].map(minute).to_vec();
        let history = v1::GetUsageHistoryResponse { minutes, unanswered: Vec::new() };
        let hours = LastHours::new(history, &[], Timestamp::from_second(19 * 60).unwrap());
        let [chart] = &hours.charts[..] else { panic!("only memory was measured") };
        assert_eq!(chart.complete, "M0.00 8.0H5.00L5.00 8.0H10.00M25.00 8.0H30.00");
        assert_eq!(chart.partial, "M30.00 8.0H35.00");
        assert_eq!(chart.latest, "no data");
        assert!(!hours.render().unwrap().contains("<b>n1"));
    }
}
