//! What a node reports about the others from its own observations.

use super::*;

fn observed(node: &Node, id: NodeId) -> Member {
    let published = node.machine.published.as_ref().expect("published");
    node.machine.observed(published).dictionary.roster[&id].clone()
}

fn standings(node: &Node) -> [MemberState; 3] {
    [ONE, TWO, THREE].map(|id| observed(node, id).standing)
}

#[test]
fn without_a_commander_silent_nodes_are_suspect_until_a_message_arrives() {
    let mut node = Node::new(TWO);
    node.publish(published(1, &[chain(&[TWO], 1)], None, TWO));
    node.until(ms(10_400));
    assert_eq!(standings(&node), [MemberState::Up; 3]);
    node.until(ms(10_800));
    assert_eq!(standings(&node), [MemberState::Suspect, MemberState::Up, MemberState::Suspect]);
    node.receive(THREE, heartbeat(1));
    assert_eq!(standings(&node), [MemberState::Suspect, MemberState::Up, MemberState::Up]);
}

/// A node that shares no chain with `THREE`, after `beats` heartbeats from the commander. `THREE` replies to probes if `is_linked`.
fn run_without_shared_chain(beats: u64, is_linked: bool) -> Node {
    let mut node = Node::new(TWO);
    node.publish(published(1, &[chain(&[ONE, TWO], 1)], Some(ONE), TWO));
    for beat in 1..=beats {
        node.receive(ONE, heartbeat(beat));
        let probe = Effect::Send { to: THREE, message: LivenessMessage::Probe(0) };
        if without_times(node.until(ms(10_000 + beat * 100))).contains(&probe) && is_linked {
            node.receive(THREE, LivenessMessage::Probed(0));
        }
    }
    node
}

#[test]
fn a_node_that_only_replies_to_probes_is_not_suspected() {
    let mut node = run_without_shared_chain(50, true);
    assert_eq!(standings(&node), [MemberState::Up; 3]);
    assert!(node.machine.measured_problems(node.now).is_empty());
    node.publish(published(1, &[chain(&[ONE, TWO], 1)], None, TWO));
    node.until(ms(15_100));
    assert_eq!(standings(&node), [MemberState::Up; 3]);
}

#[test]
fn a_link_to_a_running_node_is_broken_after_three_failure_timeouts() {
    let node = run_without_shared_chain(14, false);
    assert_eq!(observed(&node, THREE).standing, MemberState::Suspect);
    assert!(node.machine.measured_problems(node.now).is_empty());

    let mut node = run_without_shared_chain(18, false);
    assert_eq!(
        node.machine.measured_problems(node.now),
        [HealthProblem::BrokenLink(observed(&node, THREE).node.name.clone())]
    );
    node.receive(THREE, LivenessMessage::Probed(0));
    assert!(node.machine.measured_problems(node.now).is_empty());
}

#[test]
fn a_node_that_has_restarted_serves_nothing_until_it_is_admitted() {
    let mut node = Node::new(TWO);
    node.publish(published(1, &[chain(&[THREE], 1)], None, TWO));
    node.receive_from_incarnation(THREE, INCARNATION.next(), heartbeat_of(INCARNATION.next(), 1));
    let restarted = observed(&node, THREE);
    assert_eq!((restarted.standing, restarted.serves()), (MemberState::Joining, false));
}
