//! Evaluates deploy windows with this host's time zone rules.

use jiff::Timestamp;
use jiff::tz::{self, TimeZone, TimeZoneDatabase};
use relupd_core::spec::Window;
use relupd_core::state::app::App;
use relupd_core::{Message, message};

/// This host's rules for the time zone with this name.
pub(crate) fn time_zone(name: &str) -> Result<TimeZone, Message> {
    zone(name, tz::db())
}

fn zone(name: &str, zones: &TimeZoneDatabase) -> Result<TimeZone, Message> {
    if ["UTC", "Etc/UTC"].iter().any(|utc| utc.eq_ignore_ascii_case(name)) {
        return Ok(TimeZone::UTC);
    }
    zones.get(name).map_err(|_| message!(
        "unknown time zone {name:?}"; hint: "use a name such as Europe/Berlin, and install tzdata on every host"
    ))
}

/// Checks the windows of a new spec. An ambiguous one passes if the app already has it, so that its deploys keep working.
pub(crate) fn check(windows: &[Window], applied: &[Window]) -> Result<(), Message> {
    for window in windows {
        time_zone(&window.zone)?;
        if !applied.contains(window) {
            window.check_unambiguous()?;
        }
    }
    Ok(())
}

/// Why no window is open; `None` if one is, or if there are none.
pub(crate) fn closed(windows: &[Window], now: Timestamp) -> Option<String> {
    let mut reasons = Vec::new();
    for window in windows {
        match time_zone(&window.zone).map(|zone| zone.to_datetime(now)) {
            Ok(local) if window.is_open(local) => return None,
            Ok(local) => reasons.push(message!("{} (now {})", window.text, local.strftime("%a %H:%M"))),
            Err(problem) => reasons.push(problem),
        }
    }
    (!reasons.is_empty()).then(|| Message::join(reasons, ", ").line())
}

/// Why a rollout of the app would need an override now; empty if it would not. Only advice: the cluster decides at the start.
pub(crate) fn restriction(app: &App, now: Timestamp) -> String {
    let name = app.name();
    let frozen = app.freeze.as_ref().map(|freeze| format!("app {name} is frozen: {}", freeze.reason));
    let outside = |why| format!("app {name} is outside its deploy window: {why}");
    frozen.or_else(|| closed(&app.spec.upgrade.window, now).map(outside)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utc_needs_no_tzdata() {
        let is_known = |name: &str| zone(name, &TimeZoneDatabase::none()).is_ok();
        assert_eq!(["UTC", "utc", "Etc/UTC", "Europe/Berlin"].map(is_known), [true, true, true, false]);
    }

    #[test]
    fn an_ambiguous_window_is_refused_unless_the_app_already_has_it() {
        let windows: [Window; 1] = ["Mon-Fri 9:00-5:00 UTC".parse().unwrap()];
        assert!(check(&windows, &[]).unwrap_err().text.contains("ambiguous"));
        assert_eq!(check(&windows, &windows), Ok(()));
    }

    #[test]
    fn a_window_follows_daylight_saving_time_and_an_unknown_zone_is_closed() {
        let at = |window: &str, now: &str| closed(&[window.parse().unwrap()], now.parse().unwrap());
        let berlin = "Mon-Thu 09:00-16:00 Europe/Berlin";
        assert_eq!(at(berlin, "2026-06-01T07:30:00Z"), None);
        assert_eq!(at(berlin, "2026-12-07T07:30:00Z").unwrap(), format!("{berlin} (now Mon 08:30)"));
        assert!(
            at("Mon-Sun 00:00-24:00 Europe/Berln", "2026-06-01T07:30:00Z")
                .unwrap()
                .contains("unknown time zone")
        );
    }
}
