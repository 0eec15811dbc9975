//! Leases while the failure timeout or the replication factor changes (guard G32 in docs/internals/protocol.md).

use super::*;
use keyval_messages::node::Proposal;
use keyval_messages::ownership::Command;

/// Version 1 of a mesh with two replicas of each range and the default timeout, as `me` sees it. Node 1 is the commander.
fn founded(holders: &[NodeId], me: NodeId) -> Published {
    let mut published = published(1, &[chain(holders, 1)], Some(ONE), me);
    Arc::make_mut(&mut published.dictionary).settings.give_up = GiveUp::ByCopies;
    published
}

fn after(published: &Published, proposal: &Proposal) -> Published {
    let mut next = published.clone();
    Arc::make_mut(&mut next.dictionary).apply_proposal(proposal);
    next
}

/// The versions that begin and end a change.
fn change(published: &Published, key: &str, value: &str) -> [Published; 2] {
    let begun = after(published, &Command::Configure { key: key.into(), value: value.into() }.into());
    let ended = after(&begun, &begun.dictionary.transition().expect("a transition").end());
    [begun, ended]
}

fn member_grant(ask: LeaseRequestId, version: u64) -> LivenessMessage {
    LivenessMessage::Grant(Grant { ask, version: Version(version), commanding: None, as_member: true })
}

fn commander_grant(ask: LeaseRequestId, version: u64) -> LivenessMessage {
    LivenessMessage::Grant(Grant { ask, version: Version(version), commanding: Some(Term(5)), as_member: false })
}

#[test]
fn a_grant_from_before_a_longer_timeout_lasts_as_long_as_it_did_then() {
    let [_, ended] = change(&founded(&[TWO, THREE], TWO), "failure_timeout", "2s");
    let mut node = Node::new(TWO);
    let ask = lease_requests(&node.publish(ended))[0].1;
    for (version, micros) in [(1, 427_500), (2, 1_710_000)] {
        let held = leases(&node.receive(THREE, member_grant(ask, version))).expect("a lease");
        assert_eq!(held.members[&THREE][0].until, ms(10_000) + Duration::from_micros(micros));
    }
}

#[test]
fn a_grant_on_terms_that_its_holder_did_not_know_is_dropped_before_the_stores_could_use_it() {
    let first = founded(&[TWO, THREE], TWO);
    let [_, ended] = change(&first, "failure_timeout", "100ms");
    let mut node = Node::new(TWO);
    let ask = lease_requests(&node.publish(first))[0].1;
    node.receive(THREE, member_grant(ask, 3));
    let effects = node.publish(ended);
    assert!(matches!(&effects[0], Effect::Leases(leases) if leases.members.is_empty()), "{effects:?}");
}

#[test]
fn a_long_lease_from_the_commander_does_not_hide_a_newer_short_one() {
    let first = founded(&[TWO], TWO);
    let [begun, _] = change(&first, "failure_timeout", "100ms");
    let mut node = Node::new(TWO);
    let ask = lease_requests(&node.publish(first))[0].1;
    node.receive(ONE, commander_grant(ask, 1));
    node.publish(begun);
    let ask = lease_requests(&node.step(Input::Timer))[0].1;
    let held = leases(&node.receive(ONE, commander_grant(ask, 2))).expect("a lease");
    assert_eq!(held.commander.map(|lease| (lease.version, lease.until)), Some((Version(2), ms(10_380))));
}

#[test]
fn a_node_stays_fenced_under_a_higher_factor_until_a_commander_grants_it_a_lease() {
    let [_, alone] = change(&founded(&[TWO], TWO), "replication.factor", "1");
    let [begun, _] = change(&alone, "replication.factor", "2");
    let mut node = Node::new(TWO);
    let ask = lease_requests(&node.publish(alone))[0].1;
    node.receive(ONE, commander_grant(ask, 3));
    node.publish(begun);
    assert_eq!(node.machine.held_leases.silent_after, Some(ms(11_900)));
    node.receive(ONE, commander_grant(ask, 4));
    assert_eq!(node.machine.held_leases.silent_after, None);
}

#[test]
fn no_node_is_presumed_dead_before_all_replicas_are_known_to_fence_themselves() {
    let [begun, ended] = change(&founded(&[TWO, THREE], ONE), "replication.factor", "1");
    let has_expired = |node: &mut Node, end| {
        without_times(node.until(end)).iter().any(|effect| matches!(effect, Effect::Expired { .. }))
    };
    let mut node = Node::new(ONE);
    node.publish(begun);
    assert!(!has_expired(&mut node, ms(20_000)));
    node.publish(ended);
    assert!(has_expired(&mut node, ms(23_000)));
}
