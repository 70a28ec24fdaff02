use super::{Case, ROLLOUT, seen};
use crate::driver::{Method, Observation, Running};
use crate::gates::Rejoin;
use crate::samples::{boot, node};
use crate::spec::{DistributionMode, GateAction, MinHealthy};
use crate::state::app::Order;
use crate::state::rollout::Notes;
use crate::state::rollout::finding::Finding;
use std::sync::Arc;
use std::time::Duration;

fn baked_with_tls(gate: GateAction) -> Case {
    let mut case = Case::ordered(Order::Upgrade).verified().baking();
    case.rollout.watches_peers = true;
    case.rollout.spec.distribution.mode = DistributionMode::Tls;
    case.rollout.spec.upgrade.gates.get_or_insert_default().peers = Some(gate);
    case
}

#[test]
fn a_bake_waits_until_this_vm_has_connected_to_its_peers() {
    let result = |nonce| Some(Rejoin { rollout: ROLLOUT, boot: boot(nonce), finding: None });
    for (gate, rejoin, expected) in [
        (GateAction::Warn, None, "wait for Bake"),
        (GateAction::Fail, result("earlier"), "wait for Bake"),
        (GateAction::Fail, result("a"), "Healthy"),
        (GateAction::Ignore, None, "Healthy"),
    ] {
        assert_eq!(Case { rejoin, ..baked_with_tls(gate) }.name(), expected, "{gate:?}");
    }
}

#[test]
fn a_vm_that_stays_unconnected_fails_or_warns() {
    let finding = Finding::Unconnected { peers: vec!["n3".to_owned()] };
    let rejoin = Some(Rejoin { rollout: ROLLOUT, boot: boot("a"), finding: Some(finding.clone()) });
    assert_eq!(Case { rejoin: rejoin.clone(), ..baked_with_tls(GateAction::Fail) }.name(), "failed Gate");
    let mut case = Case { rejoin, ..baked_with_tls(GateAction::Warn) };
    assert_eq!(case.name(), "announce");
    case.note(Notes { warnings: vec![finding], ..Notes::default() });
    assert_eq!(case.name(), "Healthy");
}

#[test]
fn a_vm_that_hung_just_before_its_order_is_restarted_once_its_grace_is_spent() {
    let running = Running::Unknown { reason: "no response".to_owned() };
    let silent = Observation { running, ..seen(Some(("0.1.0", "a")), Some("0.1.0")) };
    for (method, waited, expected) in [
        (Method::Restart, 59, "observe"),
        (Method::Restart, 60, "install restart 1"),
        (Method::Hot, 60, "NeedsRestart"),
        (Method::Overlap, 60, "NeedsRestart"),
    ] {
        let mut case = Case::ordered(Order::Upgrade).by(method).sees(silent.clone());
        case.rollout.watches_peers = true;
        case.memory.checks = Some(Vec::new());
        case.memory.unknown_since = Some(case.now);
        case.now = case.now + Duration::from_secs(waited);
        assert_eq!(case.name(), expected, "{method:?}");
    }
}

#[test]
fn a_hot_upgrade_does_not_fall_back_to_a_restart_that_min_healthy_rules_out() {
    for (healthy, allows_downtime, expected) in
        [(3, false, "NeedsRestart"), (2, false, "failed Install"), (2, true, "NeedsRestart")]
    {
        let mut case = Case::ordered(Order::Upgrade);
        case.app.spec.min_healthy = Some(MinHealthy::Majority);
        for number in 1..=3 {
            let mut instance = case.instance.clone();
            instance.healthy = Some(number <= healthy);
            case.app.instances.insert(node(number), Arc::new(instance));
        }
        Arc::make_mut(&mut case.rollout.plan).exemptions.allows_downtime = allows_downtime;
        case.memory.needs_restart = Some("a process holds a fun".to_owned());
        case.memory.checks = Some(Vec::new());
        assert_eq!(case.name(), expected);
    }
}
