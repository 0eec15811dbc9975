//! Which nodes get heartbeats, and what heartbeats carry besides lease requests.

use super::*;
use keyval_messages::heartbeat::Levels;

#[test]
fn ailments_are_passed_on_when_they_change() {
    let mut node = Node::commander(&[chain(&[ONE, TWO], 1)]);
    node.hear(TWO, beacon(1));
    let HeartbeatMessage::Beacon(mut sick) = beacon(2) else { unreachable!() };
    sick.ailing = vec!["store 1 stands still".to_owned()];
    let effects = node.hear(TWO, HeartbeatMessage::Beacon(sick.clone()));
    assert!(effects.contains(&Effect::Alive { node: TWO, incarnation: LIFE, ailing: sick.ailing.clone() }));
    sick.ask.number = 3;
    assert!(
        !node.hear(TWO, HeartbeatMessage::Beacon(sick)).iter().any(|effect| matches!(effect, Effect::Alive { .. }))
    );
    let effects = node.step(Input::Ailing(vec!["archive full".to_owned()]));
    assert_eq!(effects.len(), 1, "the commander says it of itself too");
}

#[test]
fn hearsay_of_ailments_yields_to_a_node_s_own_word_and_is_not_said_on() {
    let mut node = Node::commander(&[chain(&[ONE, TWO], 1)]);
    let (full, slow) = (vec!["full".to_owned()], vec!["slow".to_owned()]);
    let HeartbeatMessage::Beacon(mut sick) = beacon(1) else { unreachable!() };
    (sick.ailing, sick.others_ailing) = (full.clone(), vec![(ONE, slow.clone()), (THREE, slow.clone())]);
    node.hear(TWO, HeartbeatMessage::Beacon(sick));
    assert_eq!(node.machine.others_ailing(node.now), [(TWO, full.clone()), (THREE, slow)].into());
    assert_eq!(node.machine.ailing_to_say_on(node.now), [(TWO, full.clone())]);
    node.hear(THREE, beacon(1));
    assert_eq!(node.machine.others_ailing(node.now), [(TWO, full)].into());
    assert!(node.machine.others_ailing(node.now + Duration::from_secs(5)).is_empty(), "that was long ago");
}

// Heartbeat targets

#[test]
fn a_node_without_a_dictionary_answers_probes_and_nothing_else() {
    let mut node = Node::new(TWO);
    assert_eq!(node.machine.deadline(), None);
    assert_eq!(node.hear(ONE, HeartbeatMessage::Probe(3)), [send(ONE, HeartbeatMessage::Probed(3))]);
    assert_eq!(node.hear(ONE, beacon(1)), []);
}

#[test]
fn beacons_go_to_the_commander_and_neighbours_once_a_beat() {
    let mut node = Node::new(TWO);
    node.publish(published(1, &[chain(&[TWO, ONE], 1), chain(&[ONE, TWO], 1), chain(&[THREE], 1)], Some(ONE), TWO));
    let sent = asks(&only(node.until(ms(11_000))));
    assert_eq!(sent.len(), 10, "{sent:?}");
    assert!(sent.iter().all(|(to, _)| *to == ONE));

    let effects = node.publish(published(1, &[chain(&[TWO, ONE], 1), chain(&[THREE], 1)], None, TWO));
    assert_eq!(asks(&effects).len(), 1, "three is new, and hears of it at once");
    let sent: BTreeSet<_> = asks(&only(node.until(ms(11_200)))).into_iter().map(|(to, _)| to).collect();
    assert_eq!(sent, BTreeSet::from([ONE, THREE]), "without a commander all speak to all");
}

#[test]
fn who_is_heard_is_told_when_it_changes() {
    let mut node = Node::new(ONE);
    let effects = node.publish(published(1, &[chain(&[ONE], 1)], None, ONE));
    assert!(effects.contains(&Effect::Hears(BTreeSet::from([ONE]))));
    let effects = node.hear(TWO, beacon(1));
    assert!(effects.contains(&Effect::Hears(BTreeSet::from([ONE, TWO]))));
    node.now = ms(10_100);
    assert!(!node.hear(TWO, beacon(2)).iter().any(|effect| matches!(effect, Effect::Hears(_))));
    let seen = node.until(ms(11_000));
    let told: Vec<_> = seen.iter().filter(|(_, effect)| matches!(effect, Effect::Hears(_))).collect();
    assert_eq!(told, [&(ms(10_600), Effect::Hears(BTreeSet::from([ONE])))]);
}

#[test]
fn who_is_full_is_told_at_once_and_heard_until_it_has_room() {
    let mut node = Node::new(TWO);
    node.publish(published(1, &[chain(&[ONE, TWO], 1)], Some(ONE), TWO));
    let full = |nodes: &[(NodeId, &[u16])]| {
        Effect::Full(Arc::new(nodes.iter().map(|(node, levels)| (*node, Levels(levels.to_vec()))).collect()))
    };
    assert_eq!(node.step(Input::Filled { worker: 0, workers: 3, level: 970 }), []);
    let effects = node.step(Input::Filled { worker: 1, workers: 3, level: 1_000 });
    let own = (TWO, &[0, 1_000, 0][..]);
    assert!(effects.contains(&full(&[own])), "{effects:?}");
    let told = |effect: &Effect| match effect {
        Effect::Send { to, message: HeartbeatMessage::Beacon(said) } => Some((*to, said.filled, said.stores.0.clone())),
        _ => None,
    };
    assert_eq!(effects.iter().find_map(told), Some((ONE, 1_000, own.1.to_vec())), "no beat is waited for");

    let HeartbeatMessage::Beacon(mut news) = beacon(1) else { unreachable!() };
    news.filled = 1_050;
    let heard = full(&[(ONE, &[1_050]), own]);
    assert!(node.hear(ONE, HeartbeatMessage::Beacon(news.clone())).contains(&heard));
    assert!(!node.hear(ONE, HeartbeatMessage::Beacon(news.clone())).contains(&heard), "it is no news");
    news.stores = Levels(vec![1_050, 0]);
    assert!(node.hear(ONE, HeartbeatMessage::Beacon(news)).contains(&full(&[(ONE, &[1_050, 0]), own])));
    assert!(node.hear(ONE, beacon(2)).contains(&full(&[own])));
}

#[test]
fn news_of_a_commander_reaches_one_that_does_not_hear_it() {
    let mut node = Node::new(TWO);
    node.publish(published(1, &[chain(&[ONE], 1)], None, TWO));
    let HeartbeatMessage::Beacon(mut news) = beacon(1) else { unreachable!() };
    (news.term, news.commander) = (Term(6), Some(ONE));
    let effects = node.hear(THREE, HeartbeatMessage::Beacon(news));
    let adopted = adoption(&effects);
    assert_eq!((adopted.published.term, adopted.published.commander), (Term(6), Some(ONE)));
    assert!(!adopted.published.commanding);

    // The hint expires because no peer repeats it.
    let seen = only(node.until(ms(10_600)));
    assert_eq!(adoption(&seen).published.commander, None);
}

#[test]
fn one_that_knows_less_is_told_but_not_more_often_than_each_beat() {
    let mut node = Node::new(TWO);
    node.publish(published(1, &[chain(&[ONE], 1)], Some(ONE), TWO));
    let HeartbeatMessage::Beacon(mut old) = beacon(1) else { unreachable!() };
    old.commander = None;
    let effects = node.hear(THREE, HeartbeatMessage::Beacon(old.clone()));
    assert_eq!(asks(&effects).len(), 1);
    assert_eq!(asks(&node.hear(THREE, HeartbeatMessage::Beacon(old))), []);
}

