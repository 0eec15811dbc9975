//! Tests failure detection: failure reports, probes, and when a node is suspected or presumed dead.

use super::*;

#[test]
fn an_incarnation_is_given_up_once_and_its_silence_counts_from_the_election() {
    let mut node = Node::new(ONE);
    let span = Some(Duration::from_secs(2));
    let at = |version, commander| with_give_up(published(version, &[chain(&[TWO], 1)], commander, ONE), span);
    node.publish(at(1, Some(THREE)));
    node.until(ms(11_500));
    node.publish(at(2, Some(ONE)));
    let expired = |effects: Vec<(Instant, Effect)>| -> Vec<_> {
        effects.into_iter().filter(|(_, effect)| matches!(effect, Effect::Expired { node: TWO, .. })).collect()
    };
    let seen = expired(node.until(ms(20_000)));
    let silent_for = Duration::from_millis(2_100);
    assert_eq!(seen, [(ms(13_600), Effect::Expired { node: TWO, incarnation: INCARNATION, silent_for })]);

    let effects = node.receive(TWO, heartbeat(1));
    assert!(!effects.iter().any(|effect| matches!(effect, Effect::Alive { .. })), "never taken back");
    let given: Vec<_> = rounds(&without_times(node.until(ms(20_300)))).into_iter().collect();
    assert_eq!(given.iter().flat_map(|round| grants(&node.step(confirmed(*round, 2)))).collect::<Vec<_>>(), []);

    let next = Incarnation(2);
    let effects = node.receive_from_incarnation(TWO, next, heartbeat_of(next, 1));
    assert!(effects.contains(&Effect::Alive { node: TWO, incarnation: next, ailing: Vec::new() }));
}

#[test]
fn an_incarnation_that_no_range_waits_for_is_suspected_but_not_given_up() {
    let mut node = Node::new(ONE);
    let at = |version, holders: &[NodeId], former: &[NodeId]| {
        let mut kept = (*chain(holders, version)).clone();
        let copy = |node: &NodeId| FormerReplica { node: *node, incarnation: INCARNATION, until: Epoch(1) };
        kept.former = former.iter().map(copy).collect();
        let span = Some(Duration::from_secs(2));
        with_give_up(published(version, &[Arc::new(kept)], Some(ONE), ONE), span)
    };
    node.publish(at(1, &[ONE], &[TWO]));
    let seen = without_times(node.until(ms(20_000)));
    assert!(seen.iter().any(|effect| matches!(effect, Effect::Suspect { node: TWO, .. })));
    assert!(!seen.iter().any(|effect| matches!(effect, Effect::Expired { .. })), "{seen:?}");
    let effects = node.receive(TWO, heartbeat(1));
    assert!(
        effects.contains(&Effect::Alive { node: TWO, incarnation: INCARNATION, ailing: Vec::new() }),
        "it comes back"
    );

    // Once the serving replicas are gone, node 2 has the only copy.
    node.until(ms(40_000));
    node.publish(at(2, &[], &[TWO]));
    let seen = without_times(node.until(ms(40_000)));
    assert!(seen.iter().any(|effect| matches!(effect, Effect::Expired { node: TWO, .. })));
}

#[test]
fn an_incarnation_not_yet_on_the_roster_is_not_given_up_with_its_predecessor() {
    let mut node = Node::new(ONE);
    let span = Some(Duration::from_secs(2));
    node.publish(with_give_up(published(1, &[chain(&[TWO], 1)], Some(ONE), ONE), span));
    let next = Incarnation(2);
    node.receive_from_incarnation(TWO, next, heartbeat_of(next, 1));
    let seen = without_times(node.until(ms(20_000)));
    let expired: Vec<_> = seen.iter().filter(|effect| matches!(effect, Effect::Expired { .. })).collect();
    assert!(matches!(expired[..], [Effect::Expired { node: TWO, incarnation: INCARNATION, .. }]), "{expired:?}");
    let effects = node.receive_from_incarnation(TWO, next, heartbeat_of(next, 2));
    assert!(effects.contains(&Effect::Alive { node: TWO, incarnation: next, ailing: Vec::new() }), "it comes back");
}

#[test]
fn a_commander_that_was_paused_restarts_its_timeouts() {
    let mut node = Node::new(ONE);
    let span = Some(Duration::from_secs(2));
    node.publish(with_give_up(published(1, &[chain(&[TWO], 1)], Some(ONE), ONE), span));
    for number in 1..10 {
        node.receive(TWO, heartbeat(number));
        node.receive(THREE, heartbeat(number));
        node.until(node.now + Duration::from_millis(100));
    }
    node.now = node.now + Duration::from_secs(60);
    let effects = node.step(Input::Timer);
    let blamed = |effect: &Effect| matches!(effect, Effect::Expired { .. } | Effect::Suspect { .. });
    assert!(!effects.iter().any(blamed), "{effects:?}");
}

// Tests of when the commander suspects a node.

#[test]
fn a_silent_node_is_probed_after_a_failure_timeout_and_suspected_one_interval_later() {
    let mut node = Node::commander(&[chain(&[ONE, TWO], 1)]);
    node.until(ms(10_200));
    node.receive(TWO, heartbeat(1));
    let seen = node.until(ms(11_000));
    let at = |wanted: fn(&Effect) -> bool| {
        seen.iter().filter(|(_, effect)| wanted(effect)).map(|(at, _)| *at).collect::<Vec<_>>()
    };
    let probe = |effect: &Effect| matches!(effect, Effect::Send { to: TWO, message: LivenessMessage::Probe(_) });
    let suspect = |effect: &Effect| matches!(effect, Effect::Suspect { node: TWO, .. });
    assert_eq!(at(probe), [ms(10_700)]);
    assert_eq!(at(suspect), [ms(10_800)]);
    let evidence = seen.iter().find_map(|(_, effect)| match effect {
        Effect::Suspect { node: TWO, evidence, .. } => Some(evidence.clone()),
        _ => None,
    });
    assert_eq!(evidence.expect("a verdict"), "last seen 0.600s ago; no heartbeat; probe 2 unanswered for 0.100s");

    let effects = node.receive(TWO, heartbeat(2));
    assert!(effects.contains(&Effect::Alive { node: TWO, incarnation: INCARNATION, ailing: Vec::new() }));
    assert!(!node.receive(TWO, heartbeat(3)).iter().any(|effect| matches!(effect, Effect::Alive { .. })));
}

#[test]
fn a_broken_link_is_probed_at_once() {
    let mut node = Node::commander(&[chain(&[ONE, TWO], 1)]);
    node.receive(TWO, heartbeat(1));
    let effects = node.step(Input::LinkBroken(TWO));
    assert_eq!(probes(&effects, TWO).len(), 1);
    let seen = node.until(ms(10_100));
    assert!(seen.iter().any(|(at, effect)| *at == ms(10_100) && matches!(effect, Effect::Suspect { node: TWO, .. })));
}

#[test]
fn ten_thousand_reports_about_a_live_node_change_nothing() {
    let mut node = Node::commander(&[chain(&[ONE, TWO], 1)]);
    node.receive(TWO, heartbeat(1));
    let mut asked = 0;
    for step in 0..10_000 {
        node.now = ms(10_000) + Duration::from_micros(step * 100);
        let effects = node.report(THREE, TWO);
        assert!(!effects.iter().any(|effect| matches!(effect, Effect::Suspect { .. })));
        for probe in probes(&effects, TWO) {
            asked += 1;
            node.receive(TWO, LivenessMessage::Probed(probe));
        }
    }
    assert!(asked <= 11, "{asked} probes in a second");
}

#[test]
fn a_node_that_sends_but_receives_nothing_is_probed_like_a_silent_one() {
    let with_contacts = |number, hears| {
        let LivenessMessage::Beacon(heartbeat) = heartbeat(number) else { unreachable!() };
        LivenessMessage::Beacon(HeartbeatBody { hears, ..heartbeat })
    };
    let alive = Effect::Alive { node: TWO, incarnation: INCARNATION, ailing: Vec::new() };
    let mut node = Node::commander(&[chain(&[ONE, TWO], 1)]);
    // A node that has just started has no contacts yet, so it must not be suspected of being unable to receive.
    assert!(node.receive(TWO, with_contacts(1, 1)).contains(&alive));
    let probe = probes(&node.receive(TWO, with_contacts(2, 1)), TWO)[0];
    node.receive(TWO, LivenessMessage::Probed(probe));
    // Node 2 keeps reporting no contacts, and stops answering probes.
    node.now = ms(10_100);
    assert_eq!(probes(&node.receive(TWO, with_contacts(3, 1)), TWO).len(), 1);
    node.now = ms(10_150);
    node.report(TWO, THREE);
    let seen = node.until(ms(10_200));
    assert!(seen.iter().any(|(at, effect)| *at == ms(10_200) && matches!(effect, Effect::Suspect { node: TWO, .. })));
    assert!(!node.receive(TWO, with_contacts(4, 1)).contains(&alive));
    assert!(!node.report(TWO, THREE).contains(&alive));
    assert!(node.receive(TWO, with_contacts(5, 2)).contains(&alive));
}

#[test]
fn a_live_node_that_another_cannot_reach_is_reported_as_partitioned() {
    let mut node = Node::commander(&[chain(&[TWO, THREE], 1)]);
    let missed = LivenessMessage::Report { about: TWO, incarnation: INCARNATION, why: FailureReason::NoBeacon };
    let apart = |lasting| Effect::Apart { by: THREE, about: TWO, lasting };
    let mut number = 0;
    let mut live_for = |node: &mut Node, beats: u64| {
        (0..beats).for_each(|_| {
            node.now = node.now + Duration::from_millis(100);
            number += 1;
            node.receive(THREE, heartbeat(number));
            node.receive(TWO, heartbeat(number));
        });
    };
    live_for(&mut node, 35);
    node.receive(THREE, missed.clone());
    assert!(node.receive(TWO, heartbeat(1_001)).contains(&apart(true)), "node 2 was reported, but is alive");
    assert!(!node.receive(TWO, heartbeat(1_002)).contains(&apart(true)), "one effect per report");
    node.report(THREE, TWO);
    assert!(
        !node.receive(TWO, heartbeat(1_003)).contains(&apart(true)),
        "an undelivered command does not prove a partition"
    );
    // Node 2 was silent for a while. Other nodes may regain contact with it later than the commander does, so a report soon after
    // its return does not count as a lasting partition.
    node.now = node.now + Duration::from_millis(600);
    live_for(&mut node, 29);
    node.receive(THREE, missed.clone());
    assert!(node.receive(TWO, heartbeat(1_004)).contains(&apart(false)), "it has not been back for long");
    live_for(&mut node, 3);
    node.receive(THREE, missed);
    assert!(node.receive(TWO, heartbeat(1_005)).contains(&apart(true)), "it has been back for long");
}

#[test]
fn a_death_right_after_an_answered_probe_is_not_overlooked() {
    let mut node = Node::commander(&[chain(&[ONE, TWO], 1)]);
    let probe = probes(&node.report(THREE, TWO), TWO)[0];
    node.receive(TWO, LivenessMessage::Probed(probe));
    node.now = ms(10_010);
    assert_eq!(probes(&node.step(Input::LinkBroken(TWO)), TWO), [0u64; 0], "at most one probe per T/5");
    let seen = node.until(ms(10_200));
    let verdict = seen.iter().find(|(_, effect)| matches!(effect, Effect::Suspect { node: TWO, .. }));
    assert_eq!(verdict.expect("a verdict").0, ms(10_200));
}

#[test]
fn a_new_commander_restarts_every_peer_s_timeout() {
    let mut node = Node::new(ONE);
    node.publish(published(1, &[chain(&[ONE, TWO], 1)], Some(THREE), ONE));
    node.until(ms(15_000));
    let effects = node.publish(published(1, &[chain(&[ONE, TWO], 1)], Some(ONE), ONE));
    assert!(effects.contains(&Effect::Alive { node: ONE, incarnation: INCARNATION, ailing: Vec::new() }));
    let seen = node.until(ms(15_499));
    assert_eq!(probes(&without_times(seen), TWO), [0u64; 0]);
    assert_eq!(probes(&without_times(node.until(ms(15_500))), TWO).len(), 1);
}

#[test]
fn a_new_commander_probes_already_missing_nodes_at_once() {
    let chains = [chain(&[ONE, TWO], 1)];
    let elected = |node: &mut Node| {
        node.publish(published(1, &chains, Some(ONE), ONE));
        probes(&node.step(Input::Timer), TWO).len()
    };
    let follower = || {
        let mut node = Node::new(ONE);
        node.publish(published(1, &chains, Some(THREE), ONE));
        node.receive(TWO, heartbeat(1));
        node
    };
    // Node 2 is reported as unreachable after this node won the election, but before it has committed anything in the new term.
    let mut node = follower();
    node.until(ms(10_400));
    assert_eq!(probes(&node.report(THREE, TWO), TWO), [0u64; 0], "this node is not commander yet");
    let effects = node.publish(published(1, &chains, Some(ONE), ONE));
    assert_eq!(probes(&effects, TWO).len(), 1);
    let seen = node.until(ms(10_500));
    assert!(seen.iter().any(|(at, effect)| *at == ms(10_500) && matches!(effect, Effect::Suspect { node: TWO, .. })));
    // The new commander itself has had no message from node 2 for a failure timeout.
    let mut node = follower();
    node.until(ms(10_500));
    let effects = node.publish(published(1, &chains, Some(ONE), ONE));
    assert_eq!(probes(&effects, TWO).len(), 1);
    // A failure report is cleared by a message from the reported node, and expires when it is old.
    let mut node = follower();
    node.report(THREE, TWO);
    node.receive(TWO, heartbeat(2));
    assert_eq!(elected(&mut node), 0);
    let mut node = Node::new(ONE);
    node.publish(published(1, &chains, Some(THREE), ONE));
    node.report(THREE, TWO);
    node.now = ms(10_501);
    assert_eq!(elected(&mut node), 0);
}

#[test]
fn a_drone_reports_a_silent_neighbour_once_per_failure_timeout_and_decides_nothing() {
    let mut node = Node::new(TWO);
    node.publish(published(1, &[chain(&[TWO, THREE], 1)], Some(ONE), TWO));
    node.receive(THREE, heartbeat_of(INCARNATION, 1));
    let reports = |seen: &[(Instant, Effect)]| -> Vec<_> {
        let report = |effect: &Effect| {
            matches!(effect, Effect::Send { to: ONE, message: LivenessMessage::Report { about: THREE, .. } })
        };
        seen.iter().filter(|(_, effect)| report(effect)).map(|(at, _)| *at).collect()
    };
    let seen = node.until(ms(11_200));
    assert_eq!(reports(&seen), [ms(10_500), ms(11_000)]);
    assert!(!seen.iter().any(|(_, effect)| matches!(effect, Effect::Suspect { .. })));
    let effects = node.step(Input::Unreachable(ONE, FailureReason::Unreachable));
    assert_eq!(effects, [], "the election machine handles a silent commander");
    node.receive(THREE, heartbeat_of(INCARNATION, 2));
    let effects = node.step(Input::LinkBroken(THREE));
    assert_eq!(effects.len(), 1);
    assert_eq!(node.step(Input::LinkBroken(THREE)), [], "at most one report per interval");
}

#[test]
fn messages_of_an_older_incarnation_are_ignored() {
    let mut node = Node::commander(&[chain(&[ONE, TWO], 1)]);
    let next = Incarnation(2);
    let effects = node.receive_from_incarnation(TWO, next, heartbeat_of(next, 1));
    assert!(effects.contains(&Effect::Alive { node: TWO, incarnation: next, ailing: Vec::new() }));
    assert_eq!(node.receive(TWO, heartbeat(7)), []);
}

#[test]
fn only_a_closed_port_shows_that_a_silent_suspect_has_exited() {
    let exited = |effects: Vec<Effect>| effects.iter().any(|it| matches!(it, Effect::Suspect { gone: true, .. }));
    let mut node = Node::commander(&[chain(&[ONE, TWO], 1)]);
    node.receive(TWO, heartbeat(1));
    assert!(!exited(node.step(Input::PortClosed(TWO))), "it has not failed a probe yet");
    assert!(!exited(without_times(node.until(ms(12_000)))));
    assert!(!exited(node.step(Input::LinkBroken(TWO))), "a link to a frozen process times out");
    assert!(exited(node.step(Input::PortClosed(TWO))));
    assert!(!exited(node.step(Input::PortClosed(TWO))), "it is reported once");
}
