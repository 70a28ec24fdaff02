use super::*;
use proptest::prelude::*;
use std::assert_matches;

const MINUTES_10: Duration = Duration::from_secs(600);

/// All members are reachable and have caught up. The leader is the first voter.
fn input(nodes: &[u64], voters: &[u64], learners: &[u64]) -> VoterInput {
    let peers = voters.iter().chain(learners).skip(1);
    VoterInput {
        leader: RaftId(voters[0]),
        nodes: nodes
            .iter()
            .map(|id| RaftNode { id: RaftId(*id), removed: false, drained: false, delays_growth: false })
            .collect(),
        membership: RaftMembership {
            voters: set(voters),
            learners: set(learners),
            ..RaftMembership::default()
        },
        peers: peers
            .map(|id| (RaftId(*id), PeerContact { silent_for: Duration::ZERO, heard: true, caught_up: true }))
            .collect(),
        settings: VoterSettings::default(),
    }
}

fn set(ids: &[u64]) -> BTreeSet<RaftId> {
    ids.iter().copied().map(RaftId).collect()
}

impl VoterInput {
    fn silent(mut self, id: u64, silent_for: Duration) -> Self {
        self.peers.get_mut(&RaftId(id)).expect("a peer").silent_for = silent_for;
        self
    }

    /// It has sent nothing since the leader was elected, which was recently.
    fn unheard(mut self, id: u64) -> Self {
        self.peers.get_mut(&RaftId(id)).expect("a peer").heard = false;
        self
    }

    fn behind(mut self, id: u64) -> Self {
        self.peers.get_mut(&RaftId(id)).expect("a peer").caught_up = false;
        self
    }

    fn drained(mut self, id: u64) -> Self {
        self.nodes.iter_mut().filter(|node| node.id.0 == id).for_each(|node| node.drained = true);
        self
    }

    fn removed(mut self, id: u64) -> Self {
        self.nodes.iter_mut().filter(|node| node.id.0 == id).for_each(|node| node.removed = true);
        self
    }
}

fn change(voters: &[u64], learners: &[u64], removed: &[u64]) -> VoterDecision {
    let (voters, learners, removed) = (set(voters), set(learners), set(removed));
    VoterDecision::Change(MembershipChange { voters, learners, removed, basis: None })
}

/// Checks the change's basis, and strips it from the result.
fn decide(input: &VoterInput) -> VoterDecision {
    match super::decide(input) {
        VoterDecision::Change(change) => {
            assert_eq!(change.basis.as_ref(), Some(&input.membership));
            VoterDecision::Change(MembershipChange { basis: None, ..change })
        }
        other => other,
    }
}

#[test]
fn the_number_of_voters_is_odd_and_capped() {
    let wanted: Vec<_> = (1..=10).map(|nodes| wanted_voters(nodes, 7)).collect();
    assert_eq!(wanted, [1, 1, 3, 3, 5, 5, 7, 7, 7, 7]);
    let capped: Vec<_> = (1..=8).map(|nodes| wanted_voters(nodes, 4)).collect();
    assert_eq!(capped, [1, 1, 3, 3, 3, 3, 3, 3]);
    assert_eq!([wanted_voters(0, 5), wanted_voters(9, 0), wanted_voters(99, 99)], [1, 1, 7]);
}

#[test]
fn a_node_can_delay_the_growth_from_one_voter_but_shrinks_nothing() {
    let delayed = |mut input: VoterInput| {
        input.nodes[1].delays_growth = true;
        decide(&input)
    };
    assert_eq!(decide(&input(&[1, 2, 3], &[1], &[2, 3])), change(&[2, 3], &[], &[]));
    assert_eq!(delayed(input(&[1, 2, 3], &[1], &[2, 3])), VoterDecision::Settled);
    assert_eq!(delayed(input(&[1, 2, 3], &[1, 2, 3], &[])), VoterDecision::Settled);
}

/// Seed 375: a new leader considered all nodes reachable, and kept a long-dead one as one of three voters.
#[test]
fn a_new_leader_does_not_rely_on_peers_without_contact() {
    let elected = input(&[4, 1, 2, 3, 5], &[4, 1, 2, 3, 5], &[]).removed(3);
    assert_eq!(decide(&elected.clone().unheard(2)), change(&[], &[2], &[3]));
    let waits = decide(&elected.unheard(1).unheard(2).unheard(5));
    assert_matches!(waits, VoterDecision::Wait(VoterWait::NoQuorumWithout { .. }));
}

#[test]
fn a_node_that_joined_becomes_a_learner() {
    assert_eq!(decide(&input(&[1, 2], &[1], &[])), change(&[], &[2], &[]));
}

#[test]
fn two_nodes_are_one_voter_and_one_learner() {
    assert_eq!(decide(&input(&[1, 2], &[1], &[2])), VoterDecision::Settled);
}

#[test]
fn the_third_node_makes_three_voters_in_one_step() {
    assert_eq!(decide(&input(&[1, 2, 3], &[1], &[2, 3])), change(&[2, 3], &[], &[]));
}

#[test]
fn a_learner_that_is_behind_or_silent_does_not_vote() {
    let waiting = VoterDecision::Wait(VoterWait::NoLearnerReady { voters: 1, wanted: 3 });
    assert_eq!(decide(&input(&[1, 2, 3], &[1], &[2, 3]).behind(3)), waiting);
    assert_eq!(decide(&input(&[1, 2, 3], &[1], &[2, 3]).silent(2, MAX_SILENCE)), waiting);
}

#[test]
fn five_nodes_of_which_one_is_behind_make_three_voters_meanwhile() {
    let four = input(&[1, 2, 3, 4, 5], &[1], &[2, 3, 4, 5]);
    assert_eq!(decide(&four.behind(2)), change(&[3, 4], &[], &[]));
}

#[test]
fn the_fourth_node_stays_a_learner() {
    assert_eq!(decide(&input(&[1, 2, 3, 4], &[1, 2, 3], &[4])), VoterDecision::Settled);
}

#[test]
fn a_silent_voter_keeps_its_vote_until_its_time_is_up() {
    let silent_for = MINUTES_10 - Duration::from_millis(1);
    let four = input(&[1, 2, 3, 4], &[1, 2, 3], &[4]);
    assert_eq!(
        decide(&four.clone().silent(2, silent_for)),
        VoterDecision::Wait(VoterWait::VoterSilent {
            voter: RaftId(2),
            silent_for,
            replace_after: MINUTES_10
        })
    );
    assert_eq!(decide(&four.silent(2, MINUTES_10)), change(&[4], &[2], &[]));
}

#[test]
fn a_lost_voter_without_a_substitute_keeps_its_vote() {
    let lost = VoterDecision::Wait(VoterWait::NoSubstitute { voter: RaftId(3) });
    assert_eq!(decide(&input(&[1, 2, 3], &[1, 2, 3], &[]).silent(3, MINUTES_10)), lost);
    assert_eq!(decide(&input(&[1, 2, 3, 4], &[1, 2, 3], &[4]).silent(3, MINUTES_10).behind(4)), lost);
}

#[test]
fn the_voter_that_has_been_silent_longest_is_replaced_first() {
    let six = input(&[1, 2, 3, 4, 5, 6], &[1, 2, 3, 4, 5], &[6]);
    let two_lost = six.silent(2, MINUTES_10).silent(4, MINUTES_10 * 2);
    assert_eq!(decide(&two_lost), change(&[6], &[4], &[]));
}

#[test]
fn a_removed_learner_just_leaves() {
    assert_eq!(decide(&input(&[1, 2, 3, 4], &[1, 2, 3], &[4]).removed(4)), change(&[], &[], &[4]));
}

#[test]
fn a_removed_voter_is_replaced_in_the_same_step() {
    assert_eq!(decide(&input(&[1, 2, 3, 4], &[1, 2, 3], &[4]).removed(3)), change(&[4], &[], &[3]));
}

#[test]
fn removing_one_of_three_leaves_one_voter_and_one_learner() {
    assert_eq!(decide(&input(&[1, 2, 3], &[1, 2, 3], &[]).removed(2)), change(&[], &[3], &[2]));
}

#[test]
fn removing_one_of_three_makes_the_silent_one_the_learner() {
    let dead = input(&[3, 2, 1], &[3, 2, 1], &[]);
    assert_eq!(decide(&dead.silent(1, MINUTES_10).removed(2)), change(&[], &[1], &[2]));
}

#[test]
fn removing_one_of_five_leaves_three_voters() {
    let five = input(&[1, 2, 3, 4, 5], &[1, 2, 3, 4, 5], &[]);
    assert_eq!(decide(&five.removed(2)), change(&[], &[5], &[2]));
}

#[test]
fn a_removal_that_would_leave_no_quorum_waits() {
    let four = input(&[1, 2, 3, 4], &[1, 2, 3], &[4]).behind(4).silent(2, MINUTES_10);
    assert_eq!(
        decide(&four.removed(3)),
        VoterDecision::Wait(VoterWait::NoQuorumWithout { silent: vec![RaftId(2)] })
    );
}

#[test]
fn a_removed_leader_hands_over_first() {
    let three = input(&[1, 2, 3], &[1, 2, 3], &[]).removed(1);
    assert_eq!(decide(&three), VoterDecision::TransferLeadership { to: RaftId(2) });
    assert_eq!(decide(&three.silent(2, MINUTES_10)), VoterDecision::TransferLeadership { to: RaftId(3) });
}

#[test]
fn a_removed_sole_voter_promotes_a_learner_then_hands_over_then_leaves() {
    assert_eq!(decide(&input(&[1, 2], &[1], &[2]).removed(1)), change(&[2], &[], &[]));
    assert_eq!(
        decide(&input(&[1, 2], &[1, 2], &[]).removed(1)),
        VoterDecision::TransferLeadership { to: RaftId(2) }
    );
    assert_eq!(decide(&input(&[1, 2], &[2, 1], &[]).removed(1)), change(&[], &[], &[1]));
    assert_eq!(decide(&input(&[1, 2], &[2], &[]).removed(1)), VoterDecision::Settled);
}

#[test]
fn a_removed_leader_without_successor_stays() {
    assert_eq!(
        decide(&input(&[1, 2], &[1], &[2]).behind(2).removed(1)),
        VoterDecision::Wait(VoterWait::NoSuccessor)
    );
}

#[test]
fn a_learner_votes_instead_of_a_drained_voter() {
    let four = input(&[1, 2, 3, 4], &[1, 2, 3], &[4]).drained(2);
    assert_eq!(decide(&four), change(&[4], &[2], &[]));
    let three = input(&[1, 2, 3], &[1, 2, 3], &[]).drained(2);
    assert_eq!(decide(&three), VoterDecision::Settled);
    let learner = input(&[1, 2, 3, 4], &[1, 2, 3], &[4]).drained(4).silent(2, MINUTES_10);
    assert_eq!(decide(&learner), VoterDecision::Wait(VoterWait::NoSubstitute { voter: RaftId(2) }));
}

#[test]
fn a_drained_leader_hands_over() {
    let three = input(&[1, 2, 3], &[1, 2, 3], &[]).drained(1).drained(2);
    assert_eq!(decide(&three), VoterDecision::TransferLeadership { to: RaftId(3) });
}

/// The host can then be shut down, and the other one is a quorum on its own.
#[test]
fn with_two_nodes_the_undrained_one_becomes_the_voter() {
    let mut two = input(&[1, 2], &[1], &[2]).drained(1);
    let steps = [
        change(&[2], &[], &[]),
        VoterDecision::TransferLeadership { to: RaftId(2) },
        change(&[], &[1], &[]),
        VoterDecision::Settled,
    ];
    for step in steps {
        assert_eq!(decide(&two), step);
        carry_out(&mut two, &step);
    }
}

#[test]
fn a_drain_that_ends_during_the_handover_leaves_one_voter_of_two() {
    assert_eq!(decide(&input(&[1, 2], &[1, 2], &[])), change(&[], &[2], &[]));
}

#[test]
fn nothing_is_changed_during_a_joint_change() {
    let mut joint = input(&[1, 2, 3], &[1, 2, 3], &[]).removed(2);
    joint.membership.outgoing = set(&[1, 2]);
    assert_eq!(decide(&joint), VoterDecision::Wait(VoterWait::JointChange));
}

#[test]
fn a_node_that_is_not_in_the_state_is_left_alone() {
    assert_eq!(decide(&input(&[1, 2, 3], &[1, 2, 3], &[9])), VoterDecision::Settled);
}

#[test]
fn a_lower_cap_takes_no_vote_away() {
    let mut five = input(&[1, 2, 3, 4, 5], &[1, 2, 3, 4, 5], &[]);
    five.settings.max_voters = 3;
    assert_eq!(decide(&five), VoterDecision::Settled);
}

fn any_input() -> impl Strategy<Value = VoterInput> {
    let silence = prop::sample::select(vec![0, 1, 3, 599, 600, 9000]);
    let member = (0..4_u8, any::<bool>(), silence, any::<bool>(), any::<bool>());
    (prop::collection::vec(member, 1..10), 0..10_usize, 0..9_usize).prop_map(|(nodes, leader, max_voters)| {
        let mut made = input(&[], &[1], &[]);
        made.settings.max_voters = max_voters;
        made.membership = RaftMembership::default();
        made.leader = RaftId(leader as u64 % nodes.len() as u64 + 1);
        for (id, (place, removed, silent, caught_up, drained)) in (1..).map(RaftId).zip(nodes) {
            let is_leader = id == made.leader;
            made.nodes.push(RaftNode {
                id,
                removed: removed && place % 2 == 0,
                drained,
                delays_growth: false,
            });
            match place {
                _ if is_leader => made.membership.voters.extend([id]),
                0 | 1 => made.membership.voters.extend([id]),
                2 => made.membership.learners.extend([id]),
                _ => continue,
            }
            if !is_leader {
                made.peers.insert(
                    id,
                    PeerContact { silent_for: Duration::from_secs(silent), heard: true, caught_up },
                );
            }
        }
        made
    })
}

/// Applies a decision as raft would. New nodes are reachable and have caught up.
fn carry_out(input: &mut VoterInput, decision: &VoterDecision) {
    match decision {
        VoterDecision::Change(change) => {
            input.membership = change.applied_to(&input.membership).expect("checked");
            for id in input.membership.voters.iter().chain(&input.membership.learners) {
                let fresh = PeerContact { silent_for: Duration::ZERO, heard: true, caught_up: true };
                input.peers.entry(*id).or_insert(fresh);
            }
        }
        VoterDecision::TransferLeadership { to } => {
            let fresh = PeerContact { silent_for: Duration::ZERO, heard: true, caught_up: true };
            input.peers.insert(input.leader, fresh);
            input.peers.remove(to);
            input.leader = *to;
        }
        VoterDecision::Settled | VoterDecision::Wait(_) => {}
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn every_change_is_safe(input in any_input()) {
        if let VoterDecision::Change(change) = decide(&input) {
            let before = &input.membership;
            let after = change.applied_to(before).expect("a change that raft accepts");
            let recent = after.voters.iter().filter(|id| {
                **id == input.leader || input.peers[*id].silent_for < MAX_SILENCE
            });
            prop_assert!(after.voters.contains(&input.leader), "the leader keeps its vote");
            let can_agree = recent.count() * 2 > after.voters.len();
            prop_assert!(can_agree || after.voters == before.voters, "the new voters can agree");
            let promoted_are_ready =
                change.voters.iter().all(|id| input.peers[id].caught_up && input.peers[id].silent_for < MAX_SILENCE);
            prop_assert!(promoted_are_ready);
            let was_odd = !before.voters.len().is_multiple_of(2);
            if was_odd && change.removed.is_empty() && !input.nodes.iter().any(|node| node.drained) {
                prop_assert!(after.voters.len() >= before.voters.len(), "the voter set never shrinks automatically");
            }
        }
    }

    #[test]
    fn the_steps_converge(mut input in any_input()) {
        for _ in 0..40 {
            let decision = decide(&input);
            carry_out(&mut input, &decision);
            if let VoterDecision::Settled | VoterDecision::Wait(_) = decision {
                prop_assert_eq!(decide(&input), decision);
                return Ok(());
            }
        }
        prop_assert!(false, "not converged after 40 steps: {:?}", input);
    }
}
