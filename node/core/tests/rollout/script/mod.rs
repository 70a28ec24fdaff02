//! Scenario scripts. `scenarios/*.txt` run against the real `state::apply`, the real decisions, and a
//! leader's timers. The output that an operator would see is compared with `scenarios/*.snap`.
//! `INSTA_UPDATE=always cargo test -p relupd-core --test rollout script` rewrites these files; read the
//! difference. `scenarios/README.md` describes the language.

mod hosts;
mod player;
mod transcript;

use player::{Origin, Played, Player};
use relupd_core::format::Format;
use std::fmt::Write as _;

/// `each MOMENT` runs a script once for each of these.
const MOMENTS: [&str; 8] =
    ["preparing", "canary", "batch", "draining", "ready", "decided", "halted", "reverting"];

/// Plays the script, once per moment if it contains `each MOMENT`.
fn play_all(name: &str, script: &str, origin: Origin) -> Vec<(Option<&'static str>, Played)> {
    if !script.lines().any(|line| line.trim() == "each MOMENT") {
        return vec![(None, Player::play(name, script, origin))];
    }
    let of = |moment: &'static str| {
        let script = script.replace("each MOMENT\n", "").replace("MOMENT", moment);
        (Some(moment), Player::play(name, &script, origin))
    };
    MOMENTS.into_iter().map(of).collect()
}

fn play(name: &str, script: &str, origin: Origin) {
    let played = play_all(name, script, origin).into_iter().map(|(moment, played)| match moment {
        Some(moment) => format!("######## {moment}\n\n{}", played.transcript),
        None => played.transcript,
    });
    let golden = played.collect::<Vec<_>>().join("\n\n");
    let mut settings = insta::Settings::clone_current();
    settings.set_snapshot_path("../scenarios");
    settings.set_prepend_module_to_snapshot(false);
    settings.set_omit_expression(true);
    settings.bind(|| insta::assert_snapshot!(name, golden));
}

macro_rules! scenarios {
    ($($name:ident)+ ; newest format: $($new:ident)+) => {
        $(
            #[test]
            fn $new() {
                let script = include_str!(concat!("../scenarios/", stringify!($new), ".txt"));
                play(stringify!($new), script, Origin::CreatedIn(Format::NEWEST));
            }
        )+
        $(
            #[test]
            fn $name() {
                let script = include_str!(concat!("../scenarios/", stringify!($name), ".txt"));
                play(stringify!($name), script, Origin::RaisedTo(Format::NEWEST));
            }
        )+

        const SCENARIOS: &[(&str, &str)] =
            &[$((stringify!($name), include_str!(concat!("../scenarios/", stringify!($name), ".txt")))),+];

        #[test]
        fn every_scenario_is_played() {
            let names = [$(stringify!($name),)+ $(stringify!($new)),+];
            let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/rollout/scenarios");
            for entry in std::fs::read_dir(folder).unwrap() {
                let path = entry.unwrap().path();
                if path.extension().is_some_and(|extension| extension == "txt") {
                    let name = path.file_stem().unwrap().to_str().unwrap();
                    assert!(names.contains(&name), "{name} is not listed in script/mod.rs");
                }
            }
        }
    };
}

scenarios! {
    abort_hold
    abort_revert
    batch_fails_in_the_middle
    canary_fails
    cannot_fetch
    check_fails
    deadline_of_a_node
    deadline_of_preparing
    deadline_of_the_decision
    deadline_of_the_rollout
    deadline_of_the_way_back
    first_installation
    happy_path
    host_reboots
    late_joiner
    leader_changes
    mixed_from_versions
    node_is_removed
    node_dies
    orphan_after_its_order_to_commit
    orphan_after_the_decision
    orphan_before_the_decision
    no_way_back
    pause
    per_node_fails_late
    permanent_node_fails_before_the_end
    power_failure_after_the_decision
    sick_counted
    sick_refused
    sick_skipped
    unpromoted_canary
    pause_ends_with_the_way_forward
    permanent_nodes_are_held
    commit_fails
    returning_nodes_take_turns
    missed_rollout
    per_node
    unknown_health_counted
    canary_left_out
    everybody_left_out
    at_work_when_it_halts
    aborted_catch_up
    way_down
    settings_alone
    settings_and_version_fail_on_the_second_node
    settings_and_reboot
    restart
    rollback_twice
    down_everywhere
    failing_nodes_go_first
    failing_node_stays_unhealthy
    failing_but_the_spec_refuses
    dead_host_during_a_deploy
    dead_host_during_a_rollback
    catch_up_of_a_failing_node
    full_disk_during_a_rollback
    no_node_can_roll_back;

    newest format:
    old_nodes_are_harmed
    old_nodes_only_warn
    node_begins_to_fail
    node_begins_to_fail_but_the_spec_refuses
    rollback_waits_for_health
    rollback_does_not_wait_in_an_outage
    min_healthy_refuses
    min_healthy_waits
    quorum_starts_together
    new_node_completes_a_quorum
}

/// The state that each scenario ends in. The digests of a released format never change.
fn assert_digests(snapshot: &str, origin: Origin) {
    let mut digests = String::new();
    for (name, script) in SCENARIOS {
        for (moment, played) in play_all(name, script, origin) {
            writeln!(digests, "{name} {} {}", moment.unwrap_or("-"), played.end.digest()).unwrap();
        }
    }
    insta::assert_snapshot!(snapshot, digests);
}

#[test]
fn scenarios_keep_their_digests_in_format_15() {
    assert_digests("format_15", Origin::CreatedIn(Format(15)));
}

#[test]
fn scenarios_keep_their_digests_after_a_raise_to_format_15() {
    assert_digests("format_1_raised_to_15", Origin::RaisedTo(Format(15)));
}
