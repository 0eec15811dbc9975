//! Which nodes get heartbeats, and what heartbeats carry besides lease requests.

use super::*;
use keyval_messages::heartbeat::MemoryLevels;

#[test]
fn health_problems_are_announced_when_they_change() {
    let mut node = Node::commander(&[chain(&[ONE, TWO], 1)]);
    node.receive(TWO, heartbeat(1));
    let LivenessMessage::Beacon(mut unhealthy) = heartbeat(2) else { unreachable!() };
    unhealthy.ailing = vec![HealthProblem::Other("store 1 stands still".into())];
    let effects = node.receive(TWO, LivenessMessage::Beacon(unhealthy.clone()));
    assert!(effects.contains(&Effect::Alive { node: TWO, incarnation: INCARNATION, ailing: unhealthy.ailing.clone() }));
    unhealthy.ask.number = 3;
    assert!(
        !node
            .receive(TWO, LivenessMessage::Beacon(unhealthy))
            .iter()
            .any(|effect| matches!(effect, Effect::Alive { .. }))
    );
    let effects = node.step(Input::Ailing(vec![HealthProblem::Other("archive full".into())]));
    assert_eq!(effects.len(), 1, "the commander announces its own problems too");
}

#[test]
fn a_relayed_health_problem_yields_to_the_node_s_own_report_and_is_not_relayed_again() {
    let mut node = Node::commander(&[chain(&[ONE, TWO], 1)]);
    let (full, slow) = (vec![HealthProblem::Other("full".into())], vec![HealthProblem::Other("slow".into())]);
    let LivenessMessage::Beacon(mut unhealthy) = heartbeat(1) else { unreachable!() };
    (unhealthy.ailing, unhealthy.others_ailing) = (full.clone(), vec![(ONE, slow.clone()), (THREE, slow.clone())]);
    node.receive(TWO, LivenessMessage::Beacon(unhealthy));
    assert_eq!(node.machine.peer_problems(node.now), [(TWO, full.clone()), (THREE, slow)].into());
    assert_eq!(node.machine.problems_to_relay(node.now), [(TWO, full.clone())]);
    node.receive(THREE, heartbeat(1));
    assert_eq!(node.machine.peer_problems(node.now), [(TWO, full)].into());
    assert!(node.machine.peer_problems(node.now + Duration::from_secs(5)).is_empty(), "old reports expire");
}

// Tests of which nodes get heartbeats.

#[test]
fn a_node_without_a_dictionary_answers_probes_and_nothing_else() {
    let mut node = Node::new(TWO);
    assert_eq!(node.machine.deadline(), None);
    assert_eq!(node.receive(ONE, LivenessMessage::Probe(3)), [send(ONE, LivenessMessage::Probed(3))]);
    assert_eq!(node.receive(ONE, heartbeat(1)), []);
}

#[test]
fn heartbeats_go_to_the_commander_and_neighbours_once_per_interval() {
    let mut node = Node::new(TWO);
    node.publish(published(1, &[chain(&[TWO, ONE], 1), chain(&[ONE, TWO], 1), chain(&[THREE], 1)], Some(ONE), TWO));
    let sent = lease_requests(&without_times(node.until(ms(11_000))));
    assert_eq!(sent.len(), 10, "{sent:?}");
    assert!(sent.iter().all(|(to, _)| *to == ONE));

    let effects = node.publish(published(1, &[chain(&[TWO, ONE], 1), chain(&[THREE], 1)], None, TWO));
    assert_eq!(lease_requests(&effects).len(), 1, "node 3 is a new target, and gets a heartbeat at once");
    let sent: BTreeSet<_> =
        lease_requests(&without_times(node.until(ms(11_200)))).into_iter().map(|(to, _)| to).collect();
    assert_eq!(sent, BTreeSet::from([ONE, THREE]), "without a commander every peer gets heartbeats");
}

#[test]
fn the_set_of_connected_nodes_is_published_when_it_changes() {
    let mut node = Node::new(ONE);
    let effects = node.publish(published(1, &[chain(&[ONE], 1)], None, ONE));
    assert!(effects.contains(&Effect::Hears(BTreeSet::from([ONE]))));
    let effects = node.receive(TWO, heartbeat(1));
    assert!(effects.contains(&Effect::Hears(BTreeSet::from([ONE, TWO]))));
    node.now = ms(10_100);
    assert!(!node.receive(TWO, heartbeat(2)).iter().any(|effect| matches!(effect, Effect::Hears(_))));
    let seen = node.until(ms(11_000));
    let reported: Vec<_> = seen.iter().filter(|(_, effect)| matches!(effect, Effect::Hears(_))).collect();
    assert_eq!(reported, [&(ms(10_600), Effect::Hears(BTreeSet::from([ONE])))]);
}

#[test]
fn a_full_node_announces_it_at_once_and_is_listed_until_it_has_room() {
    let mut node = Node::new(TWO);
    node.publish(published(1, &[chain(&[ONE, TWO], 1)], Some(ONE), TWO));
    let full = |nodes: &[(NodeId, &[u16])]| {
        Effect::Full(Arc::new(nodes.iter().map(|(node, levels)| (*node, MemoryLevels(levels.to_vec()))).collect()))
    };
    assert_eq!(node.step(Input::Filled { worker: 0, workers: 3, level: 970 }), []);
    let effects = node.step(Input::Filled { worker: 1, workers: 3, level: 1_000 });
    let own = (TWO, &[0, 1_000, 0][..]);
    assert!(effects.contains(&full(&[own])), "{effects:?}");
    let reported = |effect: &Effect| match effect {
        Effect::Send { to, message: LivenessMessage::Beacon(payload) } => {
            Some((*to, payload.filled, payload.stores.0.clone()))
        }
        _ => None,
    };
    assert_eq!(effects.iter().find_map(reported), Some((ONE, 1_000, own.1.to_vec())), "the heartbeat is sent at once");

    let LivenessMessage::Beacon(mut message) = heartbeat(1) else { unreachable!() };
    message.filled = 1_050;
    let heard = full(&[(ONE, &[1_050]), own]);
    assert!(node.receive(ONE, LivenessMessage::Beacon(message.clone())).contains(&heard));
    assert!(
        !node.receive(ONE, LivenessMessage::Beacon(message.clone())).contains(&heard),
        "an unchanged level is not published again"
    );
    message.stores = MemoryLevels(vec![1_050, 0]);
    assert!(node.receive(ONE, LivenessMessage::Beacon(message)).contains(&full(&[(ONE, &[1_050, 0]), own])));
    assert!(node.receive(ONE, heartbeat(2)).contains(&full(&[own])));
}

#[test]
fn a_node_cut_off_from_the_commander_learns_of_it_from_peers() {
    let mut node = Node::new(TWO);
    node.publish(published(1, &[chain(&[ONE], 1)], None, TWO));
    let LivenessMessage::Beacon(mut message) = heartbeat(1) else { unreachable!() };
    (message.term, message.commander) = (Term(6), Some(ONE));
    let effects = node.receive(THREE, LivenessMessage::Beacon(message));
    let adopted = adoption(&effects);
    assert_eq!((adopted.published.term, adopted.published.commander), (Term(6), Some(ONE)));
    assert!(!adopted.published.commanding);

    // This node forgets the commander that it knew only from a peer's heartbeat, because no peer has named it again.
    let seen = without_times(node.until(ms(10_600)));
    assert_eq!(adoption(&seen).published.commander, None);
}

#[test]
fn an_outdated_peer_gets_at_most_one_extra_heartbeat_per_interval() {
    let mut node = Node::new(TWO);
    node.publish(published(1, &[chain(&[ONE], 1)], Some(ONE), TWO));
    let LivenessMessage::Beacon(mut old) = heartbeat(1) else { unreachable!() };
    old.commander = None;
    let effects = node.receive(THREE, LivenessMessage::Beacon(old.clone()));
    assert_eq!(lease_requests(&effects).len(), 1);
    assert_eq!(lease_requests(&node.receive(THREE, LivenessMessage::Beacon(old))), []);
}
