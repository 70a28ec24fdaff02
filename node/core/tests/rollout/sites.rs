//! When a site counts as failing, and what is recorded and advised then.

use super::world::{World, app, node, spec, version};
use jiff::{SignedDuration, Timestamp};
use relupd_core::site::{HostHistory, PERIOD, ProcessUsage, Responses, SiteSurvey};
use relupd_core::state::app::late_crash::RepeatedCrash;
use relupd_core::state::command::Command;
use relupd_core::state::webhook::Topic;
use relupd_core::words;

/// The requests and failures of each host in one period.
type Traffic = [[u64; 2]; 2];

const GOOD: Traffic = [[15, 0]; 2];
const HALF: Traffic = [[15, 7]; 2];
const SILENT: Traffic = [[0, 0]; 2];

struct Site {
    world: World,
    hosts: [HostHistory; 2],
    now: Timestamp,
    is_incomplete: bool,
}

impl Site {
    fn just_deployed() -> Self {
        let mut world = World::settled(2, spec());
        let rollout = world.start("0.2.0");
        world.run(rollout);
        let now = world.rollout(rollout).ended_at.unwrap();
        Self { world, hosts: Default::default(), now, is_incomplete: false }
    }

    fn serve(&mut self, seconds: u64, traffic: Traffic) {
        for _ in 0..seconds / PERIOD.as_secs() {
            self.now += SignedDuration::try_from(PERIOD).unwrap();
            let mut survey = SiteSurvey { is_incomplete: self.is_incomplete, ..SiteSurvey::default() };
            for ((number, host), counts) in (1..).zip(&mut self.hosts).zip(traffic) {
                let mut responses = Responses::default();
                responses.tally = counts.into();
                host.add(self.now, &responses, ProcessUsage::default());
                survey.hosts.insert(node(number), host.recent());
            }
            if let Some(command) = survey.decide(&self.world.state, &self.world.state.apps[&app()], self.now)
            {
                // A new leader may repeat what the last one has proposed.
                self.world.apply_at(self.now, command.clone()).unwrap();
                self.world.apply_at(self.now, command).unwrap();
            }
        }
    }

    fn lose_database(&mut self) {
        let crash = RepeatedCrash::new(version("0.2.0"), "DBConnection.ConnectionError", 20);
        self.world.apply_at(self.now, Command::ReportLateCrash { node: node(1), app: app(), crash }).unwrap();
    }

    fn notified(&self) -> Vec<&str> {
        let topics = self.world.state.events.iter().filter_map(|event| Topic::of(event));
        topics.filter_map(|topic| topic.name().strip_prefix("site-")).collect()
    }

    fn note(&self) -> String {
        let app = &self.world.state.apps[&app()];
        words::site_failure(&self.world.state, app, app.site_failure.as_ref().unwrap()).line()
    }
}

#[test]
fn a_second_outage_has_its_own_start_and_is_not_blamed_on_the_deploy_before_the_first() {
    let mut site = Site::just_deployed();
    site.serve(60, GOOD);
    site.serve(200, HALF);
    assert!(site.note().contains("starting around rollout"), "{}", site.note());
    site.serve(60, GOOD);
    let began = site.now;
    site.serve(60, HALF);
    assert_eq!(site.notified(), ["failing", "recovered", "failing"]);
    let failure = site.world.state.apps[&app()].site_failure.as_ref().unwrap();
    assert_eq!((failure.since, failure.after), (began, None));
}

#[test]
fn an_outage_of_any_length_is_reported_once_and_so_is_its_end() {
    for length in (35..320).step_by(5) {
        let mut site = Site::just_deployed();
        site.serve(600, GOOD);
        site.serve(length, HALF);
        assert_eq!(site.notified(), ["failing"]);
        site.serve(80, GOOD);
        assert_eq!(site.notified(), ["failing", "recovered"], "{length}");
        site.serve(600, GOOD);
        assert_eq!(site.notified().len(), 2, "{length}");
    }
}

#[test]
fn a_burst_stray_errors_and_a_small_share_alarm_nobody() {
    let mut site = Site::just_deployed();
    site.serve(20, [[500, 500]; 2]);
    site.serve(600, [[1000, 30]; 2]);
    for _ in 0..30 {
        site.serve(5, [[1, 1], [0, 0]]);
        site.serve(35, SILENT);
    }
    assert_eq!(site.notified(), [""; 0]);
}

#[test]
fn a_quiet_site_that_fails_every_visitor_is_reported() {
    let mut site = Site::just_deployed();
    for _ in 0..15 {
        site.serve(5, [[1, 1], [0, 0]]);
        site.serve(15, SILENT);
    }
    assert_eq!(site.notified(), ["failing"]);
}

#[test]
fn silence_a_missing_report_and_a_short_pause_are_no_recovery() {
    let mut site = Site::just_deployed();
    for _ in 0..5 {
        site.serve(40, HALF);
        site.serve(40, GOOD);
    }
    site.serve(40, HALF);
    site.serve(900, SILENT);
    site.is_incomplete = true;
    site.serve(300, GOOD);
    assert_eq!(site.notified(), ["failing"]);
}

#[test]
fn a_rollback_is_advised_only_for_failures_that_began_with_the_deploy() {
    let fail = |after, traffic| {
        let mut site = Site::just_deployed();
        site.serve(after, GOOD);
        let crash = RepeatedCrash::new(version("0.2.0"), "MatchError", 3);
        site.world.apply_at(site.now, Command::ReportLateCrash { node: node(1), app: app(), crash }).unwrap();
        site.serve(60, traffic);
        (site.note(), site.world.state.apps[&app()].late_crashes[0].in_outage)
    };
    let (note, is_excused) = fail(30, HALF);
    assert!(note.contains("relupctl rollback") && !is_excused, "{note}");
    let (note, is_excused) = fail(600, HALF);
    assert!(note.contains("database") && !note.contains("rollback") && is_excused, "{note}");
    let (note, _) = fail(600, [[15, 15], [15, 0]]);
    assert!(note.contains("the other hosts serve"), "{note}");
}

#[test]
fn a_database_that_stops_soon_after_a_deploy_is_checked_before_a_rollback() {
    let mut site = Site::just_deployed();
    site.serve(30, GOOD);
    site.lose_database();
    site.serve(60, HALF);
    let note = site.note();
    assert!(note.contains("first check the database"), "{note}");
    assert!(note.contains("if that is up, undo the deploy"), "{note}");
}

#[test]
fn a_connection_that_failed_before_the_outage_is_not_blamed_for_it() {
    let mut site = Site::just_deployed();
    site.lose_database();
    site.serve(60, GOOD);
    site.serve(60, HALF);
    let note = site.note();
    assert!(note.contains("to undo the deploy") && !note.contains("database"), "{note}");
}

#[test]
fn a_release_that_has_never_served_is_not_excused() {
    let mut site = Site::just_deployed();
    site.serve(600, SILENT);
    site.serve(60, HALF);
    assert!(!site.note().contains("database"), "{}", site.note());
}
