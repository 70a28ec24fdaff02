//! Schedules that once broke a promise, written out so that they do not depend on how seeds are drawn.

use relupd_core::format::Format;
use relupd_core::samples;
use relupd_core::spec::{AppSpec, HealthCheck, HealthPolicy, Probe};
use relupd_sim::genesis::{self, Shape};
use relupd_sim::host::ReleaseOdds;
use relupd_sim::intervention::{Intervention, OperatorOrder};
use relupd_sim::run::{Case, run_schedule};
use relupd_sim::schedule::{Schedule, ScheduleEntry};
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

/// Every host gets a new address, then two voters restart one after the other. The learner n5 stops receiving
/// entries and never catches up.
///
/// This is an open bug, first seen with `relupd-sim --seed 7111822 --keep 3,4,19,30`. It needs a certain order of
/// messages, so the test also fails if another change merely hides it. Once it is fixed, expect no violation.
#[test]
fn a_learner_is_left_behind_after_all_addresses_change() {
    let shape = Shape {
        hosts: 5,
        voters: 3,
        apps: vec![app("shop"), app("cart")],
        odds: ReleaseOdds { flawed: 450, on_one_host: 500 },
        options: genesis::options(),
        format: Format::FIRST,
        shares_states: false,
    };
    let entries = [
        (11_366, Intervention::ChangeAddresses { hosts: vec![0, 1, 2, 3, 4], down: ms(1559) }),
        (11_964, Intervention::Order(OperatorOrder::Describe { host: 4 })),
        (80_902, Intervention::Upgrade { host: 0, down: ms(7447) }),
        (172_508, Intervention::DamageLedger { host: 1, app: app("cart").name }),
    ];
    let entries = entries.map(|(at, intervention)| ScheduleEntry { at: ms(at), intervention }).into();
    let schedule = Schedule { entries, faults_end_at: ms(223_000) };

    let result = run_schedule(&Case::of(7_111_822), shape, schedule);
    let broken = result.broken.expect("the bug is fixed or hidden: find out which");
    assert_eq!(broken.promise, "S11", "{}", broken.detail);
    assert!(broken.detail.contains(&format!("{} has applied", genesis::node_id(4))), "{}", broken.detail);
}
