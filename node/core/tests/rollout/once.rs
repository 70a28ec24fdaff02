//! What runs once in the cluster: the hosts and the lease of an app with `instances`, and the runs of schedules.

use super::world::{AppSpec, World, app, node, spec};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use relupd_core::clock::Monotonic;
use relupd_core::lease::EXPIRES_AFTER;
use relupd_core::scheduler::hosts::{FreeMemory, for_plan};
use relupd_core::scheduler::{Outlook, Scheduler};
use relupd_core::spec::{Calendar, parse};
use relupd_core::state::app::App;
use relupd_core::state::app::schedule::{ScheduleChange, ScheduleRecord, Trouble};
use relupd_core::state::command::Command;
use relupd_core::state::rollout::task::{Printed, TaskEnd};
use relupd_core::storage::{DataFile, DataKind, HostData};
use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

/// A cluster whose leader reviews it once a second.
struct Led {
    world: World,
    scheduler: Scheduler,
    now: Duration,
    wall: Timestamp,
}

impl Led {
    fn new(spec: AppSpec) -> Self {
        let mut world = World::settled(3, super::world::spec());
        world.apply(Command::ApplyApp { spec }).unwrap();
        Self {
            world,
            scheduler: Scheduler::default(),
            now: Duration::ZERO,
            wall: time("2027-01-10T12:00:30Z"),
        }
    }

    fn shop(&self) -> &App {
        &self.world.state.apps[&app()]
    }

    fn review(&mut self) {
        self.now += Duration::from_secs(1);
        self.wall += SignedDuration::from_secs(1);
        let reachable = self.world.silence.iter().filter(|(_, silent)| silent.is_zero());
        let outlook = Outlook {
            silence: &self.world.silence,
            free_memory: &reachable.map(|(node, _)| (*node, 0)).collect(),
            zones: &|_| Some(TimeZone::UTC),
            now: Monotonic::from_start(self.now),
            wall: self.wall,
        };
        for command in self.scheduler.review(&self.world.state, &outlook) {
            self.world.apply_at(self.wall, command).unwrap();
        }
    }

    fn pass(&mut self, seconds: u64) {
        (0..seconds).for_each(|_| self.review());
    }

    fn record(&self) -> &ScheduleRecord {
        &self.shop().schedules["report"]
    }

    fn change(&mut self, change: ScheduleChange) {
        let command =
            Command::ChangeSchedule { app: app(), name: "report".to_owned(), change: Box::new(change) };
        self.world.apply_at(self.wall, command).unwrap();
    }

    /// Lets time pass while every run succeeds at once. Returns the firings that have run.
    fn run_for(&mut self, seconds: u64) -> Vec<Timestamp> {
        let mut fired = Vec::new();
        for _ in 0..seconds {
            self.review();
            let Some((id, node, due)) = self.record().open_run().map(|run| (run.id, run.node, run.due))
            else {
                continue;
            };
            self.change(ScheduleChange::Claim { id, node, claim: 1 });
            self.change(ScheduleChange::Report {
                id,
                node,
                printed: Printed::default(),
                end: Some(TaskEnd::Done),
            });
            fired.extend(due);
        }
        fired
    }
}

fn time(text: &str) -> Timestamp {
    text.parse().unwrap()
}

/// The first node has the only lease.
fn singleton(expires: bool) -> Led {
    let mut led = Led::new(AppSpec { instances: Some(1), ..spec() });
    for (holder, lease) in led.shop().placement.leases.clone() {
        let command = match holder == node(1) {
            true => Command::RenewLease { node: holder, app: app(), after: Some(lease.number), expires },
            false => Command::ReleaseLease { node: holder, app: app(), number: lease.number },
        };
        led.world.apply(command).unwrap();
    }
    led.review();
    for other in [2, 3] {
        led.world.apply(Command::ReportGone { node: node(other), app: app() }).unwrap();
    }
    led
}

fn every_minute() -> Led {
    let text = "name = 'shop'\n[[schedule]]\nname = 'report'\ncron = '* * * * *'\nrun = ['bin/report']\ntimeout = '5m'";
    Led::new(AppSpec { schedules: parse(text).unwrap().schedules, ..spec() })
}

#[test]
fn the_hosts_with_the_most_free_memory_get_a_new_app() {
    let world = World::settled(3, spec());
    let worker = AppSpec {
        name: "worker".parse().unwrap(),
        root: "/opt/worker".to_owned(),
        instances: Some(2),
        ..spec()
    };
    let free = FreeMemory::from([(node(1), 5), (node(2), 1), (node(3), 9)]);
    assert_eq!(for_plan(&world.state, &worker, &free).unwrap(), BTreeSet::from([node(1), node(3)]));
}

#[test]
fn a_successor_gets_the_lease_only_after_the_leader_has_watched_it_expire() {
    let mut led = singleton(true);
    led.world.silence.insert(node(1), Duration::from_secs(3600));
    led.pass(30);
    // Neither a jump of the leader's clock nor a new leader shortens the wait.
    led.now += Duration::from_secs(3600);
    led.review();
    led.scheduler = Scheduler::default();
    led.pass(EXPIRES_AFTER.as_secs());
    assert!(led.shop().placement.is_sole_holder(node(1)));
    led.pass(2);
    assert!(led.shop().placement.leases.is_empty());
    assert!(!led.shop().placement.hosts.contains(&node(1)));
}

#[test]
fn a_lease_without_an_end_stays_with_a_dead_host_until_that_is_removed() {
    let mut led = singleton(false);
    led.world.silence.insert(node(1), Duration::from_secs(3600));
    led.pass(600);
    assert!(led.shop().placement.is_sole_holder(node(1)));
    assert!(
        led.world
            .apply(Command::RenewLease { node: node(2), app: app(), after: None, expires: false })
            .is_err()
    );
    led.world.apply(Command::RemoveNode { node: node(1), unavailable: None }).unwrap();
    assert!(led.shop().placement.leases.is_empty());
}

#[test]
fn an_app_with_local_data_is_refused_and_never_moves() {
    let mut led = singleton(true);
    let spec = AppSpec { derived: Some(Box::default()), ..led.shop().spec.clone() };
    led.world.apply(Command::ApplyApp { spec }).unwrap();
    let files = [DataFile { kind: DataKind::Database, path: "/data/shop.db".into() }].into();
    led.world
        .apply(Command::ReportData {
            node: node(1),
            app: app(),
            data: HostData { files, ..HostData::default() },
        })
        .unwrap();
    let refusal = led.shop().against_instances(&led.shop().spec).unwrap().line();
    assert!(refusal.contains("/data/shop.db"), "{refusal}");
    led.world.silence.insert(node(1), Duration::from_secs(3600));
    led.pass(300);
    assert_eq!(led.shop().placement.hosts, BTreeSet::from([node(1)]));
}

fn firings(cron: &str, after: &str, count: usize) -> Vec<String> {
    let calendar = Calendar::new(cron, TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap()).unwrap();
    let all = std::iter::successors(calendar.next(time(after)), |last| calendar.next(*last));
    all.take(count).map(|firing| firing.strftime("%d %R").to_string()).collect()
}

#[test]
fn a_fixed_time_fires_once_when_the_clocks_change() {
    assert_eq!(firings("30 2 * * *", "2027-03-27T00:00:00Z", 3), ["27 01:30", "28 01:00", "29 00:30"]);
    assert_eq!(firings("30 2 * * *", "2027-10-30T00:00:00Z", 3), ["30 00:30", "31 00:30", "01 01:30"]);
    assert_eq!(firings("30 2 * * *", "2027-10-31T01:10:00Z", 1), ["01 01:30"], "in the repeated hour");
}

#[test]
fn an_interval_stays_the_same_when_the_clocks_change() {
    assert_eq!(firings("*/30 * * * *", "2027-03-28T00:10:00Z", 3), ["28 00:30", "28 01:00", "28 01:30"]);
    assert_eq!(
        firings("*/30 * * * *", "2027-10-31T00:10:00Z", 4),
        ["31 00:30", "31 01:00", "31 01:30", "31 02:00"]
    );
}

#[test]
fn runs_every_minute_do_not_grow_the_state() {
    let mut led = every_minute();
    assert_eq!(led.run_for(600).len(), 10);
    let (record, events) = (format!("{:?}", led.record()).len(), led.world.state.events.len());
    assert_eq!(led.run_for(1200).len(), 20);
    assert!(format!("{:?}", led.record()).len() < record + 20);
    assert_eq!(led.world.state.events.len(), events);
}

#[test]
fn the_firings_of_an_outage_run_once_and_are_reported() {
    let mut led = every_minute();
    led.run_for(40);
    led.wall += SignedDuration::from_hours(5);
    assert_eq!(led.run_for(10), [time("2027-01-10T17:01:00Z")]);
    assert_matches!(led.record().troubles[..], [(Trouble::Missed(_), _)]);
}

#[test]
fn a_clock_that_jumps_repeats_no_firing_and_does_not_stop_the_schedule() {
    let mut led = every_minute();
    let mut fired = led.run_for(180);
    for jump in [-120, 365 * 86_400, -365 * 86_400] {
        led.wall += SignedDuration::from_secs(jump);
        let after = led.run_for(240);
        assert!(!after.is_empty(), "after a jump by {jump} s");
        fired.extend(after);
    }
    assert_eq!(BTreeSet::from_iter(&fired).len(), fired.len(), "{fired:?}");
}

#[test]
fn a_run_on_a_lost_host_holds_back_the_next_until_its_time_limit_has_passed() {
    let mut led = every_minute();
    led.pass(31);
    let (id, host) = led.record().open_run().map(|run| (run.id, run.node)).unwrap();
    led.change(ScheduleChange::Claim { id, node: host, claim: 1 });
    led.world.silence.insert(host, Duration::from_secs(3600));
    led.pass(300);
    assert_eq!(led.record().open_run().map(|run| run.id), Some(id));
    assert_matches!(led.record().troubles[..], [(Trouble::Overdue { .. }, _)]);
    led.pass(65);
    assert_matches!(led.record().runs[0].end, Some((TaskEnd::Unknown, _)));
    assert_ne!(led.record().open_run().unwrap().node, host);
}
