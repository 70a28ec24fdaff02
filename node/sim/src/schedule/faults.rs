//! Draws the faults of a schedule.

use super::entry::{SPARE_HOSTS, ScheduleEntry, draw_host, seconds};
use crate::genesis::{self, Shape, VERSIONS};
use crate::host::HostFault;
use crate::intervention::{CertificateFlaw, Intervention, MessageFaults, OperatorOrder, Trigger};
use crate::random::Random;
use std::time::Duration;

/// Half of the seeds have interventions that wait for a moment.
pub(super) fn triggers(random: &mut Random, shape: &Shape, faults_end_at: Duration) -> Vec<ScheduleEntry> {
    let mut entries = Vec::new();
    if random.chance(500) {
        for _ in 0..random.between(1, 2) {
            let other = draw_fault(random, shape);
            let app = random.pick(&shape.apps).map(|app| app.name.clone()).expect("there is an app");
            let host = draw_host(random, shape);
            let trigger = Trigger::draw(random, host, &app, other);
            let at = Duration::from_millis(random.between(4_000, 60_000)).min(faults_end_at);
            entries.push(ScheduleEntry { at, intervention: Intervention::Triggered(Box::new(trigger)) });
        }
    }
    entries
}

pub(super) fn draw_fault(random: &mut Random, shape: &Shape) -> Intervention {
    let host = draw_host(random, shape);
    let other = (host + 1 + draw_host(random, shape)) % shape.hosts;
    let lasts = seconds(random, 1, 60);
    let app = random.pick(&shape.apps).map(|app| app.name.clone()).expect("there is an app");
    match random.below(21) {
        20 => Intervention::NoFetch { host, lasts },
        0 | 1 => Intervention::KillDaemon { host, down: seconds(random, 0, 40) },
        2 | 3 => Intervention::CrashInCommit {
            host,
            after: random.below(12),
            durable: random.chance(500),
            down: seconds(random, 0, 20),
        },
        4 => Intervention::PowerCut { host, down: seconds(random, 5, 90) },
        5 => Intervention::CutLink { from: host, to: other, lasts },
        6 => Intervention::Partition { side: vec![host], lasts: seconds(random, 1, 150) },
        7 => Intervention::Partition { side: vec![host, other], lasts },
        8 => Intervention::SlowNetwork { host, by: Duration::from_millis(random.between(5, 400)), lasts },
        9 => {
            let message_faults = MessageFaults {
                loss: random.below(200),
                duplication: random.below(200),
                reordering: random.below(300),
                delay: Duration::from_millis(random.between(1, 800)),
            };
            Intervention::LossyNetwork { message_faults, lasts }
        }
        10 => Intervention::FullDisk { host, lasts },
        11 => Intervention::SlowDisk { host, fsync: Duration::from_millis(random.between(5, 700)), lasts },
        12 => Intervention::Stall { host, lasts: seconds(random, 1, 30) },
        13 => match random.below(3) {
            0 => Intervention::ClockJump { host, by: seconds(random, 1, 30) },
            1 => Intervention::ClockDrift {
                host,
                ppm: 200 - i64::try_from(random.below(400)).unwrap_or_default(),
            },
            _ => Intervention::WallClock {
                host,
                wrong_by_ms: 40_000_000 - i64::try_from(random.below(80_000_000)).unwrap_or(0),
            },
        },
        14 => Intervention::DamageLedger { host, app },
        15 if random.chance(150) => Intervention::Destroy { host },
        _ => Intervention::HostFault { host, app, fault: draw_host_fault(random) },
    }
}

fn draw_host_fault(random: &mut Random) -> HostFault {
    let version = |random: &mut Random| {
        let text = random.pick(&VERSIONS).expect("there are versions");
        genesis::version(text)
    };
    match random.below(16) {
        15 => HostFault::CannotBoot,
        13 => HostFault::ScriptTorn,
        14 => HostFault::TrialTorn,
        0..=3 => HostFault::VmKilled,
        12 => HostFault::Debris("lib/left-1.0".to_owned()),
        4 => HostFault::LinkCut,
        5 => HostFault::DiskRefuses(std::io::ErrorKind::StorageFull),
        6 => HostFault::ReleasesTorn,
        7 => HostFault::PointerTorn,
        8 => HostFault::HandlerRestarted,
        9 => HostFault::HandlerLies(version(random)),
        10 => HostFault::HandPatched,
        _ => HostFault::HalfEnvironment(version(random)),
    }
}

/// In some seeds every host loses power, or every daemon is killed, at the same moment (S12). Often some disks are slow
/// at that time, so that many writes are in progress.
pub(super) fn blackouts(seed: u64, shape: &Shape, faults_end_at: Duration) -> Vec<ScheduleEntry> {
    let mut random = Random::new(seed, "blackouts");
    let random = &mut random;
    if !random.chance(300) {
        return Vec::new();
    }
    let latest = u64::try_from(faults_end_at.as_millis()).unwrap_or(u64::MAX).saturating_sub(1000);
    let mut entries = Vec::new();
    for _ in 0..random.between(1, 3) {
        let at = Duration::from_millis(random.between(5_000, latest));
        if random.chance(600) {
            entries.extend(slow_disks(random, shape, at));
        }
        let is_power = random.chance(500);
        let down =
            (0..shape.hosts + SPARE_HOSTS).map(|_| Duration::from_millis(random.below(30_000))).collect();
        let intervention =
            if is_power { Intervention::PowerCutAll { down } } else { Intervention::KillAll { down } };
        entries.push(ScheduleEntry { at, intervention });
    }
    entries
}

/// Slows some disks from before `at` until after it.
fn slow_disks(random: &mut Random, shape: &Shape, at: Duration) -> Vec<ScheduleEntry> {
    let begin = at.saturating_sub(Duration::from_millis(random.between(1_000, 20_000)));
    let mut entries = Vec::new();
    for host in 0..shape.hosts {
        let fsync = Duration::from_millis(random.between(20, 700));
        if random.chance(700) {
            let lasts = at - begin + Duration::from_secs(1);
            entries.push(ScheduleEntry {
                at: begin,
                intervention: Intervention::SlowDisk { host, fsync, lasts },
            });
        }
    }
    entries
}

/// In some seeds one host or all of them get new addresses.
pub(super) fn address_changes(seed: u64, shape: &Shape, faults_end_at: Duration) -> Vec<ScheduleEntry> {
    let mut random = Random::new(seed, "moves");
    let random = &mut random;
    if !random.chance(300) {
        return Vec::new();
    }
    let latest = u64::try_from(faults_end_at.as_millis()).unwrap_or(u64::MAX).saturating_sub(1000);
    let hosts = |random: &mut Random| match random.chance(300) {
        true => (0..shape.hosts).collect(),
        false => vec![usize::try_from(random.below(shape.hosts as u64)).unwrap_or_default()],
    };
    let mut one = || {
        let at = Duration::from_millis(random.between(5_000, latest));
        let (hosts, down) = (hosts(random), Duration::from_millis(random.below(5_000)));
        ScheduleEntry { at, intervention: Intervention::ChangeAddresses { hosts, down } }
    };
    let first = one();
    vec![first, one()]
}

/// In some seeds unauthorized peers contact a host, posing as members (S10).
pub(super) fn unauthorized_peers(seed: u64, shape: &Shape, faults_end_at: Duration) -> Vec<ScheduleEntry> {
    let mut random = Random::new(seed, "strangers");
    if !random.chance(250) {
        return Vec::new();
    }
    let latest = u64::try_from(faults_end_at.as_millis()).unwrap_or(u64::MAX);
    let mut one = |_| {
        let at = Duration::from_millis(random.between(1_000, latest));
        let flaw =
            if random.chance(500) { CertificateFlaw::OtherCluster } else { CertificateFlaw::NeverAdmitted };
        let mut host = || usize::try_from(random.below(shape.hosts as u64)).unwrap_or_default();
        let (host, poses_as) = (host(), host());
        ScheduleEntry { at, intervention: Intervention::UnauthorizedPeer { host, poses_as, flaw } }
    };
    (0..3).map(&mut one).collect()
}

/// In some seeds a rollout starts during an incident: a host is overloaded, or the app is down on most hosts.
pub(super) fn incidents(seed: u64, shape: &Shape, orders: &[ScheduleEntry]) -> Vec<ScheduleEntry> {
    let mut random = Random::new(seed, "incidents");
    let random = &mut random;
    let mut entries = Vec::new();
    for order in orders {
        let Intervention::Order(OperatorOrder::Roll { app, .. }) = &order.intervention else { continue };
        let on = |host, fault| Intervention::HostFault { host, app: app.clone(), fault };
        let (ahead, faults) = match random.below(16) {
            0 => (1, vec![on(draw_host(random, shape), HostFault::Overloaded(seconds(random, 20, 120)))]),
            // VMs can boot again after 50 s, which is often while the rollout prepares.
            1 => {
                let hosts = Vec::from_iter((0..shape.hosts).filter(|_| random.chance(700)));
                let down = |host| [on(host, HostFault::CannotBoot), on(host, HostFault::VmKilled)];
                (random.between(40, 49), hosts.into_iter().flat_map(down).collect())
            }
            _ => continue,
        };
        let at = order.at.saturating_sub(Duration::from_secs(ahead)).max(Duration::from_secs(4));
        entries.push(ScheduleEntry { at, intervention: Intervention::Together(faults) });
    }
    entries
}
