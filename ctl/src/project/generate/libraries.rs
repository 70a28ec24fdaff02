//! Drafts what particular libraries, and the files of other platforms, need.

use super::draft::Draft;
use crate::project::inspect::facts::Facts;

/// The default of `service.stop_grace` leaves a VM this much time beyond Oban's own default.
const MARGIN_SECONDS: u64 = 15;

pub(super) fn add(draft: &mut Draft, facts: &Facts) {
    let has_tzdata = facts.uses.contains("tzdata") || !facts.find("mix.lock", r#""tzdata":"#).is_empty();
    if has_tzdata && facts.find(".exs", r"config :tzdata,[^\n]*(?:\n[ \t]+[^\n]*)*?\bdata_dir\b").is_empty() {
        draft.section(
            "[paths]",
            &["writable = [\"lib/tzdata-*/priv\"] # tzdata downloads its updates there".to_owned()],
        );
    }
    if let Some(place) = facts.locate(&[".exs", ".ex"], r"\bshutdown_grace_period:\s*([^,\n\]]+)") {
        match seconds(place.text) {
            Some(seconds) if seconds > MARGIN_SECONDS => {
                let line = format!(
                    "stop_grace = \"{}s\" # Oban waits {seconds}s for its jobs",
                    seconds + MARGIN_SECONDS
                );
                draft.section("[service]", &[line]);
            }
            Some(_) => {}
            None => draft.note(format!(
                "{place} lets Oban wait for its jobs; if that can take over 15s, raise `service.stop_grace`"
            )),
        }
    }
    if let Some(place) = facts.locate(&["env.sh.eex"], r"\bFLY_[A-Z_]+") {
        draft.note(format!(
            "{place} is for Fly. Remove what that file sets for it, such as DNS_CLUSTER_QUERY, ECTO_IPV6, ERL_AFLAGS and \
             RELEASE_NODE: it overrides the spec, and relupd connects the app's VMs itself"
        ));
    }
    if super::web::has_grpc(facts) {
        draft.note(
            "the proxy does not support gRPC, so clients of a gRPC server must connect to the app's own port",
        );
    }
}

/// The value of an Elixir expression in milliseconds, if it is a number or a call of `:timer`.
fn seconds(expression: &str) -> Option<u64> {
    let expression = expression.trim().replace('_', "");
    let of_timer = |unit: &str| {
        expression.strip_prefix(&format!(":timer.{unit}("))?.strip_suffix(')')?.parse::<u32>().ok()
    };
    let units = [("seconds", 1), ("minutes", 60), ("hours", 3600)];
    let in_seconds = units.into_iter().find_map(|(unit, seconds)| Some(u64::from(of_timer(unit)?) * seconds));
    in_seconds.or_else(|| Some(expression.parse::<u64>().ok()?.div_ceil(1000)))
}
