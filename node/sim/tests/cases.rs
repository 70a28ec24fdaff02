//! Schedules that once broke a promise, written out so that they do not depend on how seeds are drawn.

use relupd_core::format::Format;
use relupd_core::rollout::plan::Goal;
use relupd_core::samples;
use relupd_core::spec::{AppSpec, HealthCheck, HealthPolicy, Listen, ListenBy, MethodPolicy, Overlap, Probe};
use relupd_core::state::rollout::AbortMode;
use relupd_sim::genesis::{self, Shape};
use relupd_sim::host::{BootBehaviour, HostFault, ReleaseOdds};
use relupd_sim::intervention::{Intervention, OperatorOrder};
use relupd_sim::run::{Case, run_schedule};
use relupd_sim::schedule::{Schedule, ScheduleEntry};
use std::io::ErrorKind;
use std::time::Duration;

const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

fn app(name: &str) -> AppSpec {
    let probe = Probe::Tcp { address: "127.0.0.1:1".to_owned() };
    AppSpec {
        name: name.parse().expect("an app name"),
        release: name.parse().expect("a release name"),
        root: format!("/opt/{name}"),
        health: HealthPolicy {
            interval: ms(5000),
            healthy_after: 2,
            unhealthy_after: 2,
            start_grace: Duration::ZERO,
            checks: vec![HealthCheck { name: "http".to_owned(), timeout: ms(1000), probe }],
        },
        ..samples::spec()
    }
}

fn three_voters_and_two_learners() -> Shape {
    Shape {
        hosts: 5,
        voters: 3,
        apps: vec![app("shop"), app("cart")],
        odds: ReleaseOdds { flawed: 450, on_one_host: 500 },
        harmful: 0,
        options: genesis::options(),
        format: Format::OLDEST_LIVE,
        shares_states: false,
    }
}

/// Every host gets a new address, and the command that would record the learner's is lost because no daemon runs. Then
/// the voters restart one after the other, and forget where they found the learner. It must announce itself again.
///
/// As every voter restarts, it does not matter which of them leads.
#[test]
fn a_learner_that_moved_is_found_again_after_the_voters_restart() {
    let mut entries = vec![
        (11_000, Intervention::ChangeAddresses { hosts: vec![0, 1, 2, 3, 4], down: ms(2000) }),
        (12_000, Intervention::Order(OperatorOrder::Describe { host: 3 })),
        (12_000, Intervention::Order(OperatorOrder::Describe { host: 4 })),
    ];
    let restarts = [(40_000, 0), (60_000, 1), (80_000, 2)];
    entries.extend(restarts.map(|(at, host)| (at, Intervention::KillDaemon { host, down: ms(5000) })));
    let entries = entries.into_iter().map(|(at, intervention)| ScheduleEntry { at: ms(at), intervention });
    let schedule = Schedule { entries: entries.collect(), faults_end_at: ms(100_000) };

    for seed in 1..=4 {
        let result = run_schedule(&Case::of(seed), three_voters_and_two_learners(), schedule.clone());
        assert!(result.broken.is_none(), "seed {seed}: {:?}", result.broken);
    }
}

/// The schedule that first exposed this bug: `relupd-sim --seed 7111822 --keep 3,4,19,30` at b74681a.
#[test]
fn a_learner_catches_up_after_all_addresses_change() {
    let entries = [
        (11_366, Intervention::ChangeAddresses { hosts: vec![0, 1, 2, 3, 4], down: ms(1559) }),
        (11_964, Intervention::Order(OperatorOrder::Describe { host: 4 })),
        (80_902, Intervention::Upgrade { host: 0, down: ms(7447) }),
        (172_508, Intervention::DamageLedger { host: 1, app: app("cart").name }),
    ];
    let entries = entries.map(|(at, intervention)| ScheduleEntry { at: ms(at), intervention }).into();
    let schedule = Schedule { entries, faults_end_at: ms(223_000) };

    let result = run_schedule(&Case::of(7_111_822), three_voters_and_two_learners(), schedule);
    assert!(result.broken.is_none(), "{:?}", result.broken);
}

/// One of five voters is lost. Two others are removed at the same moment, and each removal alone leaves a majority.
#[test]
fn two_removals_at_once_do_not_lose_the_quorum() {
    let app = app("shop").name;
    let goal = Goal::Version(genesis::version(genesis::VERSIONS[1]));
    let entries = [
        (10_000, Intervention::Destroy { host: 0 }),
        (20_000, Intervention::SlowDisks { fsync: ms(300), lasts: ms(10_000) }),
        (21_000, Intervention::Order(OperatorOrder::Remove { host: 1 })),
        (21_000, Intervention::Order(OperatorOrder::Remove { host: 4 })),
        (40_000, Intervention::Order(OperatorOrder::Roll { app, goal, start_after: Duration::ZERO })),
    ];
    let entries = entries.map(|(at, intervention)| ScheduleEntry { at: ms(at), intervention }).into();
    let schedule = Schedule { entries, faults_end_at: ms(60_000) };

    let shape = Shape { voters: 5, format: Format::NEWEST, ..three_voters_and_two_learners() };
    let result = run_schedule(&Case { keep_lines: true, ..Case::of(1) }, shape, schedule);
    assert!(result.broken.is_none(), "{:?}", result.broken);
    assert!(result.lines.contains("StaleQuorumCheck"), "the removals did not overlap");
}

/// A sole voter commits an entry and applies it without waiting for anyone.
#[test]
fn a_sole_voter_that_is_killed_keeps_every_entry_that_it_has_applied() {
    // The seed decides whether an interrupted write reaches the disk.
    for (seed, killed_after) in (1..).zip((50..800).step_by(50)) {
        let goal = Goal::Restart { only: None };
        let roll =
            Intervention::Order(OperatorOrder::Roll { app: app("shop").name, goal, start_after: ms(5000) });
        let entries = [
            (10_000, Intervention::SlowDisks { fsync: ms(400), lasts: ms(10_000) }),
            (11_000, roll.clone()),
            (11_000 + killed_after, Intervention::KillDaemon { host: 0, down: ms(1000) }),
            // The number of this plan shows whether the first one was kept.
            (25_000, roll),
        ];
        let entries = entries.map(|(at, intervention)| ScheduleEntry { at: ms(at), intervention }).into();
        let schedule = Schedule { entries, faults_end_at: ms(30_000) };

        let shape = Shape { hosts: 1, voters: 1, format: Format::NEWEST, ..three_voters_and_two_learners() };
        let result = run_schedule(&Case::of(seed), shape, schedule);
        assert!(result.broken.is_none(), "killed after {killed_after} ms: {:?}", result.broken);
    }
}

#[test]
fn an_older_daemon_that_joins_during_a_raise_runs_once_it_is_upgraded() {
    let mut stopped = 0;
    for (seed, raised_after) in (1..).zip((220..400).step_by(20)) {
        let mut entries = Vec::new();
        for host in 0..5 {
            entries.push((6_000, Intervention::Upgrade { host, down: ms(1000) }));
            // The order goes to a random daemon, and only the host's own may describe it.
            let describe =
                |second: u64| (second * 1000, Intervention::Order(OperatorOrder::Describe { host }));
            entries.extend((10..20).map(describe));
        }
        entries.extend([
            (20_000, Intervention::SlowDisks { fsync: ms(200), lasts: ms(10_000) }),
            (21_000, Intervention::Order(OperatorOrder::Join { host: 5 })),
            (20_000, Intervention::SlowNetwork { host: 4, by: ms(3000), lasts: ms(10_000) }),
        ]);
        // One that goes through the slow host arrives after the new host has received its snapshot.
        entries.extend(vec![(21_000 + raised_after, Intervention::Order(OperatorOrder::RaiseFormat)); 5]);
        let entries =
            entries.into_iter().map(|(at, intervention)| ScheduleEntry { at: ms(at), intervention });
        let schedule = Schedule { entries: entries.collect(), faults_end_at: ms(40_000) };

        let case = Case { keep_lines: true, ..Case::of(seed) };
        let result = run_schedule(&case, three_voters_and_two_learners(), schedule);
        assert!(result.broken.is_none(), "raised after {raised_after} ms: {:?}", result.broken);
        stopped += usize::from(result.lines.contains("cannot apply log entry"));
    }
    assert!(stopped > 0, "the older daemon never reached the refused entry");
}

/// Repairs fail for so long that the agent backs off for minutes, well past the end of the faults.
#[test]
fn a_repair_that_has_backed_off_completes_after_the_disk_recovers() {
    // The disk recovers 40 s after each of these.
    let full = (0..8).map(|nth| (10_000 + nth * 40_001, HostFault::DiskRefuses(ErrorKind::StorageFull)));
    let faults = full.chain([(11_000, HostFault::PointerTorn)]);
    let entries = faults.map(|(at, fault)| ScheduleEntry {
        at: ms(at),
        intervention: Intervention::HostFault { host: 0, app: app("shop").name, fault },
    });
    let schedule = Schedule { entries: entries.collect(), faults_end_at: ms(331_000) };

    let shape = Shape { hosts: 1, voters: 1, ..three_voters_and_two_learners() };
    let result = run_schedule(&Case::of(1), shape, schedule);
    assert!(result.broken.is_none(), "{:?}", result.broken);
    assert!(result.virtual_time > ms(500_000), "the repair did not back off: {:?}", result.virtual_time);
}

/// The installation outlasts the rollout by the minute that a VM has to boot.
#[test]
fn an_instance_that_hangs_at_boot_is_stopped_after_its_rollout_is_held() {
    let mut shop = app("shop");
    let address = "0.0.0.0:80".to_owned();
    shop.listen = Some(Box::new(Listen { address, by: ListenBy::Socket, ports: [8081, 8082] }));
    shop.health.checks[0].probe = Probe::Tcp { address: "127.0.0.1:{{app.port}}".to_owned() };
    shop.upgrade.method = MethodPolicy::Restart;
    shop.upgrade.overlap = Some(Box::new(Overlap { drain: ms(15_000) }));
    let goal = Goal::Version(genesis::version(genesis::VERSIONS[1]));
    let entries = [
        (10_000, OperatorOrder::Roll { app: shop.name.clone(), goal, start_after: Duration::ZERO }),
        (20_000, OperatorOrder::Abort { app: shop.name.clone(), mode: AbortMode::Hold }),
    ];
    let entries =
        entries.map(|(at, order)| ScheduleEntry { at: ms(at), intervention: Intervention::Order(order) });
    let schedule = Schedule { entries: entries.into(), faults_end_at: ms(20_001) };
    let odds = ReleaseOdds { flawed: 1000, on_one_host: 0 };
    let shape = Shape { apps: vec![shop], odds, format: Format::NEWEST, ..three_voters_and_two_learners() };

    let hangs = |seed: &u64| {
        genesis::catalog(*seed, &shape.apps[0].name, &shape).releases[1].everywhere.boot
            == BootBehaviour::Hangs
    };
    let seed = (1..1000).find(hangs).expect("a release that hangs at boot");

    let result = run_schedule(&Case { keep_lines: true, ..Case::of(seed) }, shape, schedule);
    assert!(result.broken.is_none(), "{:?}", result.broken);
    assert!(result.lines.contains("end_beside -> ok"), "{}", result.lines);
    assert!(result.virtual_time > ms(125_000), "the run ended too soon: {:?}", result.virtual_time);
}
