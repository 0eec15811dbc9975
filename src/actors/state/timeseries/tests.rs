//! Tests of the store and its charts, on a clock of their own.

use std::ops::Range;

use keyval_types::NodeId;

use super::{BlockKey, Chart, DAY_MS, Gauge, Point, PointBatch, Rate, SAMPLE_INTERVAL_MS, Store, Window};

const START: u64 = 20_000 * DAY_MS;
const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);

/// Records a steady load, and returns what the node would send.
fn run(store: &mut Store, node: NodeId, during: Range<u64>, load: u32) -> Vec<PointBatch> {
    let sample = Point::sample(|_| load.into(), |_| load.into());
    store.set_name(node, &format!("node-{}", node.0));
    during.step_by(SAMPLE_INTERVAL_MS as usize).map(|ms| store.record(node, START + ms, &sample)).collect()
}

/// The chart of a window that ends at `end`, a few seconds later.
fn chart(store: &Store, end: u64, length_ms: u64, node: Option<NodeId>) -> Chart {
    Chart::new(store, START + end + 2_999, Window { length_ms, end_ms: None }, node)
}

fn values(chart: &Chart, name: &str) -> Vec<f32> {
    chart.series[name].iter().flatten().copied().collect()
}

fn through_json(batch: &PointBatch) -> PointBatch {
    serde_json::from_str(&serde_json::to_string(batch).unwrap()).unwrap()
}

fn pull(store: &mut Store, from: &Store, now: u64) -> usize {
    let wanted = from.digests(None).filter(|(key, digest)| store.wants(START + now, *key, *digest));
    let keys: Vec<BlockKey> = wanted.map(|(key, _)| key).collect();
    store.merge(START + now, through_json(&from.export(&keys)));
    keys.len()
}

#[test]
fn the_tables_list_the_figures_in_the_order_of_their_variants() {
    assert!(Rate::ALL.iter().enumerate().all(|(index, (rate, _))| *rate as usize == index));
    assert!(Gauge::ALL.iter().enumerate().all(|(index, (gauge, _))| *gauge as usize == index));
}

#[test]
fn a_peak_of_one_sample_is_still_there_a_day_later() {
    let mut store = Store::default();
    run(&mut store, A, 0..2_000, 9_000);
    run(&mut store, A, 2_000..3 * MINUTE, 0);
    store.expire(START + 23 * HOUR);
    for node in [None, Some(A)] {
        let chart = chart(&store, 23 * HOUR, DAY_MS, node);
        assert_eq!((chart.step_ms, chart.series["commands"].len()), (3 * MINUTE, 480));
        assert_eq!(values(&chart, "commands"), [100.0]);
        assert_eq!([values(&chart, "commands_peak"), values(&chart, "p99_us")], [[9_000.0], [9_000.0]]);
    }
}

#[test]
fn time_without_samples_is_a_gap_and_not_zero() {
    let mut store = Store::default();
    run(&mut store, A, 0..4_000, 5);
    run(&mut store, A, 8_000..10_000, 0);
    assert_eq!(
        chart(&store, 10_000, 10_000, Some(A)).series["commands"],
        [Some(5.0), Some(5.0), None, None, Some(0.0)]
    );
}

#[test]
fn load_that_moves_to_another_node_is_not_counted_twice() {
    let mut store = Store::default();
    run(&mut store, A, 0..MINUTE / 2, 100);
    run(&mut store, B, 0..MINUTE / 2, 50);
    run(&mut store, B, MINUTE / 2..MINUTE, 150);
    let chart = chart(&store, MINUTE, 6 * HOUR, None);
    for name in ["commands", "commands_peak", "clients"] {
        assert_eq!(values(&chart, name), [150.0], "{name}");
    }
}

#[test]
fn copies_agree_after_lost_repeated_and_reordered_messages() {
    let (mut a, mut b, now) = (Store::default(), Store::default(), 5 * MINUTE);
    let (from_a, from_b) = (run(&mut a, A, 0..now, 7), run(&mut b, B, MINUTE..now, 11));
    from_a.iter().rev().step_by(3).chain(&from_a[..9]).for_each(|batch| b.merge(START + now, through_json(batch)));
    from_b.iter().step_by(2).for_each(|batch| a.merge(START + now, through_json(batch)));
    assert!(pull(&mut a, &b, now) > 0 && pull(&mut b, &a, now) > 0);
    assert_eq!([pull(&mut a, &b, now), pull(&mut b, &a, now)], [0, 0]);
    let mut newcomer = Store::default();
    pull(&mut newcomer, &b, now);
    for length in [15 * MINUTE, HOUR, DAY_MS] {
        assert_eq!(chart(&a, now, length, None), chart(&newcomer, now, length, None));
    }
    assert_eq!(chart(&newcomer, now, HOUR, Some(A)).nodes[0].name, "node-1");
}

#[test]
fn a_restart_within_a_minute_keeps_the_peak_from_before() {
    let (mut before, mut after) = (Store::default(), Store::default());
    run(&mut before, A, 0..4_000, 900);
    run(&mut after, A, 10_000..MINUTE, 1);
    pull(&mut after, &before, MINUTE);
    assert_eq!(values(&chart(&after, MINUTE, 6 * HOUR, Some(A)), "commands_peak"), [900.0]);
}

#[test]
fn a_window_in_the_past_uses_the_finest_points_that_are_left() {
    let step = |age: u64| {
        let window = Window { length_ms: 15 * MINUTE, end_ms: Some(START - age) };
        Chart::new(&Store::default(), START, window, None).step_ms
    };
    assert_eq!([0, 30 * MINUTE, 9 * HOUR, START].map(step), [2_000, 10_000, MINUTE, MINUTE]);
}

#[test]
fn a_series_takes_at_most_332_kib_and_is_forgotten_after_a_day() {
    let mut store = Store::default();
    for minute in 0..26 * 60 {
        run(&mut store, A, minute * MINUTE..minute * MINUTE + 1, 1);
        store.expire(START + minute * MINUTE);
        // The second series holds the peaks of the mesh.
        assert!(store.bytes() <= 2 * (332 << 10), "{} after {minute} minutes", store.bytes());
    }
    store.expire(START + 52 * HOUR);
    assert_eq!((store.bytes(), store.name(A)), (0, None));
}

#[test]
fn points_from_a_wrong_clock_and_impossible_points_are_refused() {
    let (mut sender, mut store) = (Store::default(), Store::default());
    run(&mut sender, A, 3 * HOUR..3 * HOUR + 1, 1).into_iter().for_each(|batch| store.merge(START, batch));
    assert_eq!(store.bytes(), 0);
    // Not Base64, no samples, infinity, and -1.
    for text in ["?", "", "AACAfw==", "AACAvw=="] {
        assert!(Point::try_from(text.to_owned()).is_err(), "{text}");
    }
}
