//! Rebalancing progress, as the commander computes it and other nodes receive it.

use super::*;

fn report_streamed(from: NodeId, node: &mut Node, streamed: u64, progress: Option<Progress>) -> Vec<Effect> {
    let LivenessMessage::Beacon(heartbeat) = heartbeat(node.now.0) else { unreachable!("the fixture is a heartbeat") };
    node.receive(from, LivenessMessage::Beacon(HeartbeatBody { streamed, progress, ..heartbeat }))
}

fn shown(effects: &[Effect]) -> Vec<Option<Progress>> {
    effects.iter().filter_map(|effect| if let Effect::Progress(it) = effect { Some(*it) } else { None }).collect()
}

fn notes(effects: &[Effect]) -> Vec<String> {
    effects
        .iter()
        .filter_map(|effect| if let Effect::Note(it) = effect { Some(it.text.clone()) } else { None })
        .collect()
}

/// Advances time to `end`, while node 2 sends a heartbeat every 100 ms and streams `bytes_per_second`.
fn stream_until(node: &mut Node, end: Instant, from: u64, bytes_per_second: u64) -> Vec<Effect> {
    let began = node.now;
    let mut seen = Vec::new();
    while node.now < end {
        let next = node.now + Duration::from_millis(100);
        seen.extend(without_times(node.until(next)));
        let streamed = from + node.now.since(began).as_millis() as u64 * bytes_per_second / 1000;
        seen.extend(report_streamed(TWO, node, streamed, None));
    }
    seen
}

#[test]
fn the_commander_computes_bytes_rate_and_remaining_time() {
    let mut node = Node::commander(&[chain(&[ONE, TWO], 1)]);
    report_streamed(TWO, &mut node, 5_000_000, None);
    assert!(
        shown(&node.step(Input::Moves { done: 0, left: 100 })).is_empty(),
        "progress is published in the next interval"
    );
    let effects = stream_until(&mut node, ms(14_000), 5_000_000, 1_000_000);
    let first = shown(&effects)[0].expect("moves are under way");
    assert_eq!((first.done, first.left, first.remaining_s), (0, 100, None));
    node.step(Input::Moves { done: 25, left: 75 });
    let effects = stream_until(&mut node, ms(14_200), 9_000_000, 1_000_000);
    let last = shown(&effects).pop().flatten().expect("moves are under way");
    assert!((3_900_000..=4_200_000).contains(&last.bytes), "what was streamed before does not count: {last:?}");
    assert!((900_000..=1_100_000).contains(&last.rate), "{last:?}");
    assert!((12..=14).contains(&last.remaining_s.expect("some ranges have moved")), "{last:?}");
    let mut heartbeats = effects.iter().filter_map(|effect| match effect {
        Effect::Send { message: LivenessMessage::Beacon(heartbeat), .. } => Some(heartbeat.progress),
        _ => None,
    });
    assert_eq!(heartbeats.next_back(), Some(Some(last)), "heartbeats carry the progress");
}

#[test]
fn a_long_rebalancing_raises_events_periodically_and_at_its_end() {
    let mut node = Node::commander(&[chain(&[ONE, TWO], 1)]);
    node.step(Input::Moves { done: 0, left: 2 });
    node.now = ms(10_900);
    let short = node.step(Input::Moves { done: 2, left: 0 });
    assert!(notes(&short).is_empty(), "{short:?}");
    node.step(Input::Moves { done: 0, left: 100 });
    let began = node.now;
    stream_until(&mut node, began + Duration::from_secs(5), 0, 1_000_000);
    node.step(Input::Moves { done: 50, left: 50 });
    let reported = notes(&stream_until(&mut node, began + Duration::from_secs(11), 5_000_000, 1_000_000));
    assert_eq!(reported.len(), 1, "{reported:?}");
    assert!(
        reported[0].starts_with("50 of 100 ranges moved, 9.") && reported[0].ends_with("about 10s to go"),
        "{reported:?}"
    );
    let end = node.step(Input::Moves { done: 100, left: 0 });
    assert_eq!(shown(&end), [None]);
    assert!(notes(&end)[0].starts_with("all moves have finished: 100 of 100 ranges moved"), "{end:?}");
}

#[test]
fn other_nodes_show_the_commander_s_progress_until_the_commander_changes() {
    let mut node = Node::new(TWO);
    node.publish(published(1, &[chain(&[ONE, TWO], 1)], Some(ONE), TWO));
    let progress = Some(Progress { done: 1, left: 2, bytes: 3, rate: 4, remaining_s: None });
    assert_eq!(shown(&report_streamed(ONE, &mut node, 0, progress)), [progress]);
    assert!(shown(&report_streamed(ONE, &mut node, 0, progress)).is_empty(), "nothing new");
    assert!(shown(&report_streamed(THREE, &mut node, 0, None)).is_empty(), "node 3 is not the commander");
    let again = node.publish(published(2, &[chain(&[ONE, TWO], 1)], Some(ONE), TWO));
    assert!(shown(&again).is_empty());
    let other = node.publish(published(2, &[chain(&[ONE, TWO], 1)], Some(THREE), TWO));
    assert_eq!(shown(&other), [None]);
}

#[test]
fn a_restarted_node_s_streamed_bytes_count_from_zero() {
    let mut node = Node::commander(&[chain(&[ONE, TWO], 1)]);
    report_streamed(TWO, &mut node, 9_000_000, None);
    node.step(Input::Moves { done: 0, left: 1 });
    let LivenessMessage::Beacon(restarted) = heartbeat_of(Incarnation(2), 1) else {
        unreachable!("the fixture is a heartbeat")
    };
    for streamed in [0, 500] {
        node.receive_from_incarnation(
            TWO,
            Incarnation(2),
            LivenessMessage::Beacon(HeartbeatBody { streamed, ..restarted.clone() }),
        );
    }
    let effects = without_times(node.until(node.now + Duration::from_millis(200)));
    assert_eq!(shown(&effects).last().copied().flatten().map(|progress| progress.bytes), Some(500));
}

#[test]
fn other_nodes_show_the_commander_s_forecast_until_the_commander_changes() {
    let forecast = Some(Arc::new(Forecast { will_spread: Some("it is full".into()), ..Forecast::default() }));
    let LivenessMessage::Beacon(body) = heartbeat(1) else { unreachable!("the fixture is a heartbeat") };
    let message = LivenessMessage::Beacon(HeartbeatBody { forecast: forecast.clone(), ..body });
    let shown = Effect::Forecast(forecast);
    let mut node = Node::new(TWO);
    node.publish(published(1, &[chain(&[ONE, TWO], 1)], Some(ONE), TWO));
    assert!(!node.receive(THREE, message.clone()).contains(&shown), "node 3 is not the commander");
    assert!(node.receive(ONE, message).contains(&shown));
    assert!(node.publish(published(2, &[chain(&[ONE, TWO], 1)], Some(THREE), TWO)).contains(&Effect::Forecast(None)));
}
