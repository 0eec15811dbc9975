//! Benchmarks planning the placement after a drone is lost: 200 drones with 1,024 ranges, and 1,000 with 4,096.

use std::hint::black_box;
use std::time::Duration;

use criterion::{BenchmarkId, Criterion, criterion_group, criterion_main};
use keyval_control::placement::{CurrentReplicas, Drone, PlacementInput, plan};
use keyval_types::NodeId;

/// The default `replication.factor`.
const FACTOR: usize = 2;

/// A fully balanced placement from which one drone was removed.
fn after_a_loss(drones: u64, ranges: usize) -> PlacementInput {
    let drone = |id| Drone { node: NodeId(id), weight: 100, zone: String::new(), host: String::new() };
    let present = vec![CurrentReplicas::default(); ranges];
    let mut input = PlacementInput { drones: (1..=drones).map(drone).collect(), factor: FACTOR, present };
    input.present = plan(&input).into_iter().map(|holders| CurrentReplicas { holders, traces: Vec::new() }).collect();
    input.drones.remove(drones as usize / 2);
    input
}

fn placement(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("plan after a loss");
    for (drones, ranges) in [(200, 1_024), (1_000, 4_096)] {
        let input = after_a_loss(drones, ranges);
        group.bench_with_input(BenchmarkId::from_parameter(drones), &input, |bencher, input| {
            bencher.iter(|| plan(black_box(input)));
        });
    }
    group.finish();
}

criterion_group! {
    name = benches;
    config = Criterion::default().sample_size(10).measurement_time(Duration::from_secs(5));
    targets = placement
}
criterion_main!(benches);
