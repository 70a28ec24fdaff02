//! The modules that relupd loads into each VM, in a VM without a daemon.

use std::path::{Path, PathBuf};
use std::process::Command;

/// The directory of the modules that relupd loads into each VM.
fn modules() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("otp/src/vm")
}

/// Compiles a test module, runs its `main` in a temporary directory, and expects it to print `success`.
fn run_with_modules(module: &str, argument: &str, success: &str) {
    run_with_programs(Path::new(""), module, &[argument], success);
}

/// `programs` is the directory of `erl` and `erlc`, and empty for those on the `PATH`.
fn run_with_programs(programs: &Path, module: &str, arguments: &[&str], success: &str) {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/erlang/{module}.erl"));
    let out = tempfile::tempdir().unwrap();
    let built = Command::new(programs.join("erlc")).arg("-o").arg(out.path()).arg(source).status().unwrap();
    assert!(built.success());
    let output = Command::new(programs.join("erl"))
        .current_dir(out.path())
        .args(["-noshell", "-kernel", "logger_level", "critical", "-pa"])
        .args([out.path(), &modules()])
        .args(["-run", module, "main"])
        .args(arguments)
        .output()
        .unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && stdout.contains(success), "{stdout}");
}

mod needs_newest_otp {
    use super::*;
    use std::net::Ipv4Addr;

    fn check(arguments: &[&str]) {
        let programs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/tools/conda/elixir/bin");
        run_with_programs(&programs, "coverage", arguments, "the check has passed");
    }

    #[test]
    fn a_load_keeps_the_flags_or_counts_them_as_lost() {
        check(&["loads"]);
        check(&["since_load"]);
        check(&["kept_state"]);
        check(&["foreign_load"]);
    }

    #[test]
    fn the_flags_are_checked_again_in_the_safe_point() {
        check(&["last_check"]);
    }

    #[test]
    fn an_app_can_turn_the_flags_off_or_set_its_own() {
        check(&["turned_off"]);
        check(&["own_flag", "+JPcover", "function_counters"]);
    }

    #[test]
    fn a_function_has_run_if_one_of_three_nodes_has_run_it_or_cannot_tell() {
        let addresses = [1, 2, 3].map(|last| Ipv4Addr::new(127, 0, 0, last));
        check(&["peers", &relupd_sys::test_ports::free_port(&addresses).unwrap().to_string()]);
    }

    #[test]
    fn a_vm_inherits_the_flags_of_the_one_that_it_replaces_by_overlap() {
        let addresses = [1, 2, 3, 4].map(|last| Ipv4Addr::new(127, 0, 0, last));
        for name in ["overlap", "uncertain_overlap"] {
            check(&[name, &relupd_sys::test_ports::free_port(&addresses).unwrap().to_string()]);
        }
    }
}

#[test]
fn an_endpoint_that_keeps_its_old_assets_is_made_to_read_the_new_ones() {
    run_with_modules("assets", "all", "the manifest is renewed");
}

#[test]
fn no_process_exits_because_it_was_probed() {
    run_with_modules("misbehaving", "60", "all of them live");
}

#[test]
fn the_link_tags_errors_and_suspended_processes() {
    run_with_modules("link_tags", "link.sock", "all tags are right");
}

#[test]
fn a_stop_waits_for_output_sockets_and_programs() {
    run_with_modules("stopping", "link.sock", "nothing was lost");
}

#[test]
fn the_collector_counts_each_request_and_crash_once() {
    run_with_modules("collected", "link.sock", "all counts are right");
}

#[test]
fn the_collector_follows_jobs_and_events_and_names_the_function_of_the_app() {
    run_with_modules("followed", "lib", "all events are followed");
}

#[test]
fn an_inspection_names_only_a_few_persistent_terms() {
    run_with_modules("persistent_holders", "100", "all terms are counted");
}

#[test]
fn an_inspection_sends_nothing_to_a_server_with_an_idle_timeout_that_it_cannot_affect() {
    run_with_modules("harmless", "idle_timeouts", "no harm was done");
}

#[test]
fn an_app_can_call_itself_while_its_boot_is_recorded() {
    run_with_modules("harmless", "requests_to_itself", "no harm was done");
}

#[test]
fn a_boot_that_does_too_much_has_an_incomplete_record() {
    run_with_modules("harmless", "too_much_to_record", "no harm was done");
}

#[test]
fn a_boot_has_no_record_if_another_tracer_has_cleared_its_counters() {
    run_with_modules("harmless", "cleared_counters", "no harm was done");
}

#[test]
fn work_that_begins_during_a_load_waits_or_is_reported() {
    run_with_modules("safe_points", "slipped", "the check has passed");
}

#[test]
fn a_connection_that_arrives_during_a_load_waits_although_the_app_was_idle() {
    run_with_modules("safe_points", "backlog", "the check has passed");
}

#[test]
fn a_conversion_before_the_load_may_take_longer_than_an_attempt() {
    run_with_modules("safe_points", "slow_conversion", "the check has passed");
}

#[test]
fn an_idle_app_reaches_a_safe_point_within_a_short_limit() {
    run_with_modules("safe_points", "short_limit", "the check has passed");
}

#[test]
fn a_slow_attempt_continues_while_no_work_is_under_way() {
    run_with_modules("safe_points", "starved", "the check has passed");
}

#[test]
fn a_safe_point_loses_no_timeout() {
    run_with_modules("safe_points", "timeouts", "the check has passed");
}

#[test]
fn a_long_job_is_named_without_its_terms_and_holds_no_request() {
    run_with_modules("safe_points", "long_job", "the check has passed");
}

#[test]
fn an_event_stream_gets_no_system_message_and_causes_only_one_hold() {
    run_with_modules("safe_points", "stream", "the check has passed");
}

#[test]
fn an_idle_loop_does_not_look_busy_because_it_was_inspected() {
    run_with_modules("safe_points", "questions", "the check has passed");
}

#[test]
fn a_load_that_is_killed_leaves_nothing_suspended_or_held() {
    run_with_modules("safe_points", "killed", "the check has passed");
}

#[test]
fn many_connections_end_without_handling_another_event() {
    run_with_modules("safe_points", "renewal", "the check has passed");
}

#[test]
fn a_renewal_slows_down_while_views_are_still_mounting() {
    run_with_modules("connections", "slow_mounts", "the check has passed");
}

#[test]
fn a_websocket_closes_with_its_views_unless_one_of_them_stays() {
    run_with_modules("connections", "sockets", "the check has passed");
}

#[test]
fn the_vm_finds_unregistered_tables_dictionaries_and_tracked_processes() {
    run_with_modules("connections", "holders", "the check has passed");
}

#[test]
fn a_long_poll_hides_no_fun_of_the_app() {
    run_with_modules("connections", "long_poll", "the check has passed");
}

#[test]
fn the_search_knows_every_type_of_term() {
    run_with_modules("connections", "terms", "the check has passed");
}

mod needs_otp_25 {
    use super::*;

    /// Newer runtimes cannot suspend the loop that spawns jobs.
    #[test]
    fn no_work_is_under_way_at_a_safe_point() {
        run_with_modules("safe_points", "nothing_under_way", "the check has passed");
    }

    /// Another compiler gives other bytes.
    #[test]
    fn the_link_modules_are_what_their_sources_compile_to() {
        let (source, out) = (modules(), tempfile::tempdir().unwrap());
        let built = Command::new(source.join("build.sh")).arg(out.path()).status().unwrap();
        assert!(built.success());
        for entry in out.path().read_dir().unwrap() {
            let name = &entry.unwrap().file_name().into_string().unwrap();
            let (committed, compiled) = (source.join(name), out.path().join(name));
            let same = std::fs::read(committed).unwrap() == std::fs::read(compiled).unwrap();
            assert!(same, "{name}: run {}/build.sh and commit the modules", source.display());
        }
    }
}

#[test]
fn a_server_that_waits_forever_within_its_vm_is_blocked() {
    run_with_modules("blocked", "stuck", "the check has passed");
}

#[test]
fn a_server_that_works_or_waits_for_a_socket_or_a_pool_is_not_blocked() {
    run_with_modules("blocked", "excused", "the check has passed");
}
