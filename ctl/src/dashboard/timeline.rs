//! Lays out what each node did in a rollout on a shared time axis.

use crate::output::human;
use prost_types::Timestamp;
use relupd_proto::api::v1::{self, Activity};
use std::collections::BTreeMap;

/// In seconds since the epoch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Axis {
    pub(super) from: f64,
    pub(super) until: f64,
}

pub(super) fn seconds(at: Option<Timestamp>) -> f64 {
    at.map_or(0.0, |at| at.seconds as f64 + f64::from(at.nanos) / 1e9)
}

impl Axis {
    pub(super) fn of(rollout: &v1::RolloutSummary) -> Self {
        let (from, now) = (seconds(rollout.started_at), human::now().as_millisecond() as f64 / 1e3);
        Self { from, until: rollout.ended_at.map_or(now, |end| seconds(Some(end))).max(from + 1.0) }
    }

    /// Events carry the times of several clocks, so one may lie outside the axis.
    pub(super) fn percent(self, at: f64) -> f64 {
        ((at - self.from) / (self.until - self.from) * 100.0).clamp(0.0, 100.0)
    }

    /// Five labels at equal distances, in seconds after `zero`.
    pub(super) fn labels(self, zero: f64) -> [String; 5] {
        let length = self.until - self.from;
        [0.0, 0.25, 0.5, 0.75, 1.0].map(|part| match self.from + length * part - zero {
            at if length < 20.0 => format!("{at:.1}s"),
            at if length < 600.0 => format!("{at:.0}s"),
            at => format!("{:.0}m", at / 60.0),
        })
    }
}

/// Its position is in percent of the axis.
#[derive(Debug, PartialEq)]
pub(super) struct Segment {
    pub(super) activity: String,
    pub(super) x: f64,
    pub(super) width: f64,
    pub(super) seconds: f64,
}

/// A step of a few milliseconds must still be visible.
const NARROWEST: f64 = 0.6;

/// By node ID.
pub(super) fn segments<'a>(
    axis: Axis,
    events: impl Iterator<Item = &'a v1::Event>,
) -> BTreeMap<&'a str, Vec<Segment>> {
    let mut changes: BTreeMap<&str, Vec<(Activity, f64)>> = BTreeMap::new();
    for event in events.filter(|event| event.activity() != Activity::Unspecified) {
        let own = changes.entry(&event.node_id).or_default();
        if own.last().is_none_or(|(activity, _)| *activity != event.activity()) {
            own.push((event.activity(), seconds(event.at)));
        }
    }
    let lane = |own: Vec<(Activity, f64)>| {
        let ends = own.iter().skip(1).map(|(_, at)| *at).chain([axis.until]);
        let busy = own
            .iter()
            .zip(ends)
            .filter(|((activity, _), _)| !matches!(activity, Activity::Wait | Activity::Done));
        let segment = |(&(activity, from), until): (&(Activity, f64), f64)| {
            let x = axis.percent(from).min(100.0 - NARROWEST);
            let width = (axis.percent(until) - x).max(NARROWEST);
            Segment { activity: human::label(activity), x, width, seconds: (until - from).max(0.0) }
        };
        busy.map(segment).collect()
    };
    changes.into_iter().map(|(node, own)| (node, lane(own))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_lasts_until_the_next_one_and_waits_are_gaps() {
        let steps = [
            (0, Activity::Prepare),
            (1, Activity::Wait),
            (2, Activity::Install),
            (3, Activity::Install),
            (4, Activity::Unspecified),
            (5, Activity::Bake),
        ];
        let events = steps.map(|(seconds, activity)| v1::Event {
            at: Some(Timestamp { seconds, nanos: 0 }),
            activity: activity.into(),
            ..Default::default()
        });
        let lanes = segments(Axis { from: 0.0, until: 10.0 }, events.iter());
        let drawn = Vec::from_iter(
            lanes[""].iter().map(|one| format!("{} {:.0}+{:.0}", one.activity, one.x, one.width)),
        );
        assert_eq!(drawn, ["prepare 0+10", "install 20+30", "bake 50+50"]);
    }
}
