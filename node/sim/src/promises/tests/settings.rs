//! S4 and S5 for settings, which are part of a node's revision.

use super::*;
use relupd_core::agent::action::RootPolicy;
use relupd_core::format::FactOrText;
use relupd_core::state::app::Removal;
use relupd_core::state::rollout::Because;

/// A rollout to 2.0.0 with s2. s1 and s3 start an app the same way; s2 differs.
fn renewed(phase: Phase, step: &Step) -> ClusterState {
    let mut state = state(phase, step);
    let rollout = Arc::make_mut(state.rollouts.get_mut(&ROLLOUT).expect("a rollout"));
    Arc::make_mut(&mut rollout.plan).to.settings = SettingsId(2);
    let known = state.apps.get_mut(&app()).expect("the app");
    known.current = Some(rollout.plan.to.clone());
    for (number, value) in [(1, "old"), (2, "new"), (3, "old")] {
        let mut spec = known.spec.clone();
        spec.environment.insert("MODE".to_owned(), value.to_owned());
        known.settings.insert(SettingsId(number), Arc::new(spec));
    }
    state
}

fn new_revision(settings: u64) -> Revision {
    Revision { version: version("2.0.0"), settings: SettingsId(settings) }
}

/// Three hosts that run 2.0.0.
fn fleet(permanent: u64, started_with: u64) -> Fleet {
    (1..=3).fold(Fleet::on("2.0.0", "2.0.0"), |fleet, number| {
        fleet.change(number, |truth| {
            truth.permanent = Some(new_revision(permanent));
            if let ProcessTruth::Up(vm) = &mut truth.process {
                vm.settings = SettingsId(started_with);
            }
        })
    })
}

#[test]
fn s5_completed_means_that_every_host_has_the_new_settings() {
    let found = |permanent, started_with| {
        let before = renewed(Phase::Committing { decided: true }, &Step::Committed);
        over(before, renewed(Phase::Completed, &Step::Committed), &fleet(permanent, started_with))
    };
    assert_eq!(found(2, 2), BTreeSet::new());
    assert_eq!(found(2, 1), BTreeSet::from(["S5"]));
    assert_eq!(found(1, 2), BTreeSet::from(["S5"]));
}

#[test]
fn s5_a_vm_with_other_settings_than_the_cluster_knows_or_has_decided_on_is_found() {
    let found = |is_settled: bool, started_with| {
        let mut end = renewed(Phase::Completed, &Step::Committed);
        let instance = end.apps.get_mut(&app()).and_then(|app| app.instances.get_mut(&node(1)));
        let instance = Arc::make_mut(instance.expect("an instance"));
        if is_settled {
            instance.settled = Some(release("2.0.0").with(SettingsId(1)));
        } else {
            instance.observed = Some(Observation {
                permanent: Some(new_revision(1)),
                running: Running::Up { version: new_revision(1), boot_nonce: boot() },
                condition: Condition::Clean,
                old_instance: None,
            });
        }
        let (end, fleet) = (Arc::new(end), fleet(1, started_with));
        let mut auditor = Auditor::new(1);
        auditor.applied(AT, node(1), 1, None, &end, &fleet);
        auditor.take_violations();
        auditor.at_the_end(&[(node(1), 1, end)], &[], 0, &fleet);
        broken_by(auditor)
    };
    for is_settled in [false, true] {
        assert_eq!(found(is_settled, 1), BTreeSet::new());
        assert_eq!(found(is_settled, 3), BTreeSet::new(), "they are equivalent");
        assert_eq!(found(is_settled, 2), BTreeSet::from(["S5"]));
    }
}

#[test]
fn a_restart_that_changes_settings_is_found() {
    let found = |settings| {
        let mut after = renewed(Phase::Preparing, &Step::Planned);
        let rollout = Arc::make_mut(after.rollouts.get_mut(&ROLLOUT).expect("a rollout"));
        let plan = Arc::make_mut(&mut rollout.plan);
        plan.to = release("1.0.0").with(SettingsId(settings));
        plan.steps.iter_mut().for_each(|step| step.because = FactOrText::Fact(Because::Ordered));
        after.apps.get_mut(&app()).expect("the app").current = Some(release("1.0.0").with(SettingsId(1)));
        let mut before = after.clone();
        before.rollouts.clear();
        before.apps.get_mut(&app()).expect("the app").rollout = None;
        over(before, after, &Fleet::default())
    };
    assert_eq!(found(3), BTreeSet::new());
    assert_eq!(found(2), BTreeSet::from(["plan"]));
}

#[test]
fn s4_an_app_that_is_retired_without_being_removed_is_found() {
    let found = |removal, read_asked_at| {
        let mut applied = state(Phase::Completed, &Step::Committed);
        applied.apps.get_mut(&app()).expect("the app").removal = removal;
        let effect = BegunEffect {
            node: node(1),
            app: app(),
            action: action::Effect::Retire { root: RootPolicy::Kept },
            applied: Arc::new(applied),
            read_asked_at,
            contact_age: Duration::ZERO,
            noted_before: false,
            on_disk: None,
            truth: truth("2.0.0", "2.0.0"),
        };
        only_a_removed_app_is_retired(&effect).is_some()
    };
    assert!(!found(Some(Removal::KeepFiles), Some(AT)));
    assert!(found(Some(Removal::KeepFiles), None));
    assert!(found(None, Some(AT)));
}
