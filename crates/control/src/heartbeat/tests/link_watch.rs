//! Which links a node of a large mesh watches.

use super::*;

/// A node that shares no chain with the node under test, and whose turn comes late.
const FAR: NodeId = NodeId(5);

/// Node 2 among `nodes`, which shares a chain with the commander only.
fn node_among(nodes: u64) -> Node {
    let mut published = published(1, &[chain(&[ONE, TWO], 1)], Some(ONE), TWO);
    let dictionary = Arc::make_mut(&mut published.dictionary);
    dictionary.roster.extend((4..=nodes).map(|id| (NodeId(id), member(NodeId(id)))));
    let mut node = Node::new(TWO);
    node.machine = node.machine.with_link_checks();
    node.publish(published);
    node
}

/// Runs heartbeat intervals, in which all peers but `silent` answer probes.
fn run(node: &mut Node, intervals: u64, silent: Option<NodeId>) -> Vec<Effect> {
    let mut seen = Vec::new();
    for _ in 0..intervals {
        node.receive(ONE, heartbeat(node.now.0));
        for effect in without_times(node.until(node.now + Duration::from_millis(100))) {
            if let Effect::Send { to, message: LivenessMessage::Probe(id) } = effect
                && silent != Some(to)
            {
                node.receive(to, LivenessMessage::Probed(id));
            }
            seen.push(effect);
        }
    }
    seen
}

fn keepalives(effects: &[Effect]) -> Vec<NodeId> {
    let peers = |effect: &Effect| match effect {
        Effect::CheckData(peers) => peers.clone(),
        _ => Vec::new(),
    };
    effects.iter().flat_map(peers).collect()
}

fn idle_messages(nodes: u64) -> usize {
    let mut node = node_among(nodes);
    run(&mut node, 20, None);
    let effects = run(&mut node, 100, None);
    assert!(node.machine.measured_problems(node.now).is_empty() && node.machine.doubts().is_empty());
    keepalives(&effects).len() + effects.iter().filter(|effect| matches!(effect, Effect::Send { .. })).count()
}

fn reports_far_link(node: &Node) -> bool {
    node.machine.measured_problems(node.now).contains(&HealthProblem::BrokenLink(member(FAR).node.name.clone()))
}

#[test]
fn an_idle_node_sends_no_more_among_48_than_among_6() {
    assert!(idle_messages(48) <= idle_messages(6));
}

#[test]
fn a_broken_link_is_reported_soon_after_its_first_use_and_until_it_is_mended() {
    let mut node = node_among(48);
    run(&mut node, 30, None);
    assert!(!keepalives(&run(&mut node, 10, Some(FAR))).contains(&FAR));

    node.step(Input::DataChecked { silent: Vec::new(), used: vec![FAR], is_overloaded: false });
    let effects = run(&mut node, 20, Some(FAR));
    assert!(effects.contains(&Effect::Send { to: FAR, message: LivenessMessage::WatchLink }));
    assert!(reports_far_link(&node));
    run(&mut node, 200, Some(FAR));
    assert!(reports_far_link(&node));
    run(&mut node, 10, None);
    assert!(!reports_far_link(&node));
}

#[test]
fn a_broken_link_that_is_never_used_is_reported_after_its_turn() {
    let mut node = node_among(24);
    run(&mut node, 30, None);
    run(&mut node, 24 * 20, Some(FAR));
    assert!(reports_far_link(&node));
}

#[test]
fn a_peer_that_asks_gets_keepalives_until_it_expects_none() {
    let mut node = node_among(48);
    run(&mut node, 30, None);
    node.receive(FAR, LivenessMessage::WatchLink);
    let effects = run(&mut node, 20, None);
    assert!(!effects.contains(&Effect::Send { to: FAR, message: LivenessMessage::WatchLink }), "no echo");
    // One failure timeout of watching, and one more of keepalives.
    assert_eq!(keepalives(&effects).iter().filter(|peer| **peer == FAR).count(), 10);
}
