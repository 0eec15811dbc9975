//! Granting and holding leases.

use super::*;

#[test]
fn a_member_grants_to_the_listed_head_alone_and_remembers_its_promise() {
    let mut node = Node::new(TWO);
    node.publish(published(1, &[chain(&[ONE, TWO], 1), chain(&[THREE], 1)], None, TWO));
    let to_head = grants(&node.receive(ONE, heartbeat(1)));
    let ask = LeaseRequestId { life: INCARNATION, number: 1 };
    let grant = Grant { ask, version: Version(1), commanding: None, as_member: true };
    assert_eq!(to_head, [(ONE, grant)]);
    assert_eq!(grants(&node.receive(THREE, heartbeat(1))), [], "it shares nothing with three");
    let other_incarnation = Incarnation(2);
    assert_eq!(
        grants(&node.receive_from_incarnation(ONE, other_incarnation, heartbeat_of(other_incarnation, 1))),
        [],
        "the chain lists another incarnation"
    );

    // Node 2 becomes the only replica. The state that it passes to its stores says how long the lease it granted to node 1 still
    // binds it.
    let adopted = adoption(&node.publish(published(2, &[chain(&[TWO], 2), chain(&[THREE], 1)], None, TWO)));
    assert_eq!(adopted.promises, BTreeMap::from([(ONE, ms(10_000) + Duration::from_micros(472_500))]));
    node.until(ms(10_600));
    let adopted = adoption(&node.publish(published(3, &[chain(&[TWO], 2), chain(&[THREE], 3)], None, TWO)));
    assert_eq!(adopted.promises, BTreeMap::new(), "the promise has expired");
}

#[test]
fn after_a_version_is_adopted_no_grant_contradicts_it() {
    let mut node = Node::new(TWO);
    node.publish(published(1, &[chain(&[ONE, TWO], 1)], None, TWO));
    let effects = node.publish(published(2, &[chain(&[TWO, ONE], 2)], None, TWO));
    assert!(matches!(effects[0], Effect::Adopt(_)), "adopted before any other effect: {effects:?}");
    assert_eq!(grants(&node.receive(ONE, heartbeat(9))), []);
}

#[test]
fn a_new_chain_is_granted_at_adoption_from_the_last_request() {
    let mut node = Node::new(TWO);
    node.publish(published(1, &[chain(&[ONE], 1)], None, TWO));
    node.receive(ONE, heartbeat(3));
    let effects = node.publish(published(2, &[chain(&[ONE, TWO], 2)], None, TWO));
    let ask = LeaseRequestId { life: INCARNATION, number: 3 };
    assert_eq!(grants(&effects), [(ONE, Grant { ask, version: Version(2), commanding: None, as_member: true })]);
}

#[test]
fn the_commander_grants_only_requests_that_arrived_before_the_round_began() {
    let mut node = Node::new(ONE);
    let effects = node.publish(published(1, &[chain(&[ONE], 1)], Some(ONE), ONE));
    let first = rounds(&effects);
    assert_eq!(first.len(), 1, "its own lease does not wait for the next interval");
    let mut before = node.receive(TWO, heartbeat(1));
    assert_eq!(rounds(&before), [0u64; 0], "a second urgent round waits a little");
    before = node.step(confirmed(first[0], 1));
    assert_eq!(grants(&before), [], "two asked after the round began");
    assert!(leases(&before).expect("its own").commander.is_some());

    let later = node.until(ms(10_025));
    let second = rounds(&without_times(later));
    assert_eq!(second.len(), 1);
    let granted = grants(&node.step(confirmed(second[0], 1)));
    let ask = LeaseRequestId { life: INCARNATION, number: 1 };
    assert_eq!(granted, [(TWO, Grant { ask, version: Version(1), commanding: Some(Term(5)), as_member: false })]);
    assert_eq!(grants(&node.step(confirmed(second[0], 1))), [], "once");
}

#[test]
fn many_requests_share_one_round_per_interval() {
    let mut node = Node::commander(&[chain(&[ONE], 1)]);
    let mut all = 0;
    for number in 1..100 {
        for peer in [TWO, THREE] {
            node.receive(peer, heartbeat(number));
        }
        let effects = without_times(node.until(node.now + Duration::from_millis(100)));
        for round in rounds(&effects) {
            all += 1;
            node.step(confirmed(round, 1));
        }
    }
    assert!((95..=105).contains(&all), "{all} rounds in 99 beats");
}

#[test]
fn an_unconfirmed_round_grants_nothing_and_its_requests_wait_for_the_next() {
    let mut node = Node::commander(&[chain(&[TWO], 1)]);
    node.receive(TWO, heartbeat(1));
    let round = rounds(&without_times(node.until(ms(10_025))))[0];
    assert_eq!(grants(&node.step(Input::Again { ask: round })), []);
    let next = rounds(&without_times(node.until(ms(10_130))));
    let granted: Vec<_> = next.into_iter().flat_map(|round| grants(&node.step(confirmed(round, 1)))).collect();
    assert_eq!(granted.len(), 1);
    assert_eq!(granted[0].0, TWO);
}

#[test]
fn dead_and_removed_nodes_get_no_lease_from_the_commander() {
    let mut node = Node::commander(&[chain(&[ONE], 1)]);
    node.receive(TWO, heartbeat(1));
    node.receive(THREE, heartbeat(1));
    let round = rounds(&without_times(node.until(ms(10_025))))[0];
    let mut next = published(2, &[chain(&[ONE], 1)], Some(ONE), ONE);
    let dictionary = Arc::make_mut(&mut next.dictionary);
    dictionary.roster.get_mut(&TWO).expect("two").dead = Some(INCARNATION);
    dictionary.roster.remove(&THREE);
    node.publish(next);
    assert_eq!(grants(&node.step(confirmed(round, 1))), []);
    assert_eq!(rounds(&node.receive(TWO, heartbeat(2))), [0u64; 0]);
}

// Tests of the leases that a node holds.

#[test]
fn a_lease_starts_when_its_heartbeat_was_sent() {
    let mut node = Node::new(ONE);
    let sent = lease_requests(&node.publish(published(1, &[chain(&[ONE, TWO], 1)], None, ONE)));
    let ask = sent[0].1;
    node.until(ms(10_040));
    let grant = Grant { ask, version: Version(1), commanding: Some(Term(5)), as_member: true };
    let held = leases(&node.receive(TWO, LivenessMessage::Grant(grant.clone()))).expect("leases");
    let lease = |until| Lease { giver: INCARNATION, version: Version(1), until };
    assert_eq!(held.members[&TWO], [lease(ms(10_000) + Duration::from_micros(427_500))]);
    assert_eq!(held.commander, Some(lease(ms(11_900))));
    assert_eq!(held.silent_after, None);

    let unknown = Grant { ask: LeaseRequestId { life: Incarnation(0), number: ask.number }, ..grant };
    assert_eq!(
        leases(&node.receive(THREE, LivenessMessage::Grant(unknown))),
        None,
        "the request is another incarnation's"
    );
}

#[test]
fn a_lease_of_a_version_not_yet_adopted_does_not_replace_the_usable_one() {
    let mut node = Node::new(ONE);
    let first = lease_requests(&node.publish(published(1, &[chain(&[ONE, TWO], 1)], None, ONE)))[0].1;
    let grant = |ask, version| {
        let version = Version(version);
        LivenessMessage::Grant(Grant { ask, version, commanding: Some(Term(5)), as_member: true })
    };
    node.receive(TWO, grant(first, 1));
    let second = lease_requests(&without_times(node.until(ms(10_100))))[0].1;
    let held = leases(&node.receive(TWO, grant(second, 2))).expect("leases");
    let versions: Vec<_> = held.members[&TWO].iter().map(|lease| lease.version).collect();
    assert_eq!(versions, [Version(1), Version(2)]);
    assert_eq!(held.commander.map(|lease| lease.version), Some(Version(1)));

    let held = leases(&node.publish(published(2, &[chain(&[ONE, TWO], 1)], None, ONE))).expect("leases");
    assert_eq!(held.members[&TWO].len(), 1, "the newer covers the older");
    assert_eq!(held.commander.map(|lease| lease.version), Some(Version(2)));
}

#[test]
fn lease_request_ids_are_never_reused() {
    let mut node = Node::new(TWO);
    let mut seen = BTreeSet::new();
    let mut effects = node.publish(published(1, &[chain(&[ONE], 1)], Some(ONE), TWO));
    for beat in 1..2_000u64 {
        let now: BTreeSet<_> = lease_requests(&effects).into_iter().map(|(_, ask)| ask).collect();
        assert!(now.iter().all(|ask| seen.last().is_none_or(|last| last < ask)));
        seen.extend(now);
        effects = without_times(node.until(ms(10_000 + beat * 100)));
    }
    assert!(seen.len() > 1_900);
}

// Tests that a node stops serving when no commander renews its lease within `replication.give_up` (guard G24 in docs/internals/protocol.md).

#[test]
fn a_node_fences_itself_when_the_commander_stops_renewing_its_lease() {
    let mut node = Node::new(TWO);
    let span = Some(Duration::from_secs(2));
    let effects = node.publish(with_give_up(published(1, &[chain(&[ONE, TWO], 1)], Some(ONE), TWO), span));
    assert_eq!(
        leases(&effects).expect("leases are published").silent_after,
        Some(Instant(0)),
        "no commander has granted a lease yet"
    );
    assert_eq!(grants(&node.receive(ONE, heartbeat(1))), [], "so it grants nothing");

    let ask = lease_requests(&effects)[0].1;
    let grant = Grant { ask, version: Version(1), commanding: Some(Term(5)), as_member: false };
    let effects = node.receive(ONE, LivenessMessage::Grant(grant));
    assert_eq!(leases(&effects).expect("leases are published").silent_after, Some(ms(11_900)));
    assert_eq!(grants(&node.receive(ONE, heartbeat(2))).len(), 1);

    let notes = node.until(ms(12_000));
    let noted = notes.iter().find(|(_, effect)| matches!(effect, Effect::Note(_))).expect("an event is raised");
    assert_eq!(noted.0, ms(11_900));
    assert_eq!(grants(&node.receive(ONE, heartbeat(3))), [], "it stops granting as it stops answering");

    let next = with_give_up(published(2, &[chain(&[ONE, TWO], 1)], Some(ONE), TWO), None);
    assert_eq!(leases(&node.publish(next)).expect("leases are published").silent_after, None, "the setting may change");
}
