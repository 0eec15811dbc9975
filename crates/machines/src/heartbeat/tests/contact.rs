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

#[test]
fn a_node_with_no_reason_to_send_heartbeats_is_not_suspected() {
    let mut node = Node::new(TWO);
    node.publish(published(1, &[chain(&[ONE, TWO], 1)], Some(ONE), TWO));
    for beat in 1..=20 {
        node.receive(ONE, heartbeat(beat));
        node.until(ms(10_000 + beat * 100));
    }
    assert_eq!(standings(&node), [MemberState::Up; 3]);
    node.publish(published(1, &[chain(&[ONE, TWO], 1)], None, TWO));
    node.until(ms(12_300));
    assert_eq!(standings(&node), [MemberState::Up; 3], "its silence counts from the loss of the commander");
}

#[test]
fn a_node_that_has_restarted_serves_nothing_until_it_is_admitted() {
    let mut node = Node::new(TWO);
    node.publish(published(1, &[chain(&[THREE], 1)], None, TWO));
    node.receive_from_incarnation(THREE, INCARNATION.next(), heartbeat_of(INCARNATION.next(), 1));
    let restarted = observed(&node, THREE);
    assert_eq!((restarted.standing, restarted.serves()), (MemberState::Joining, false));
}
