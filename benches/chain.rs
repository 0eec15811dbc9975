//! Benchmarks one step of the store: a batch of commands for ranges with a single replica, from requests to outcomes.

use std::collections::BTreeMap;
use std::hint::black_box;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};
use keyval_dictionary::Dictionary;
use keyval_dictionary::Published;
use keyval_dictionary::{Adoption, Lease, Leases};
use keyval_messages::election::Membership;
use keyval_messages::ownership::{Addresses, MeshSettings, NodeDescriptor, Role};
use keyval_messages::request::RangeRequest;
use keyval_store::Machine;
use keyval_store::store::{Config, Effect, Input, Store};
use keyval_types::{Incarnation, Instant, MeshId, NodeId, Now, RangeId, Term};

const RANGES: u16 = 16;

/// Commands per batch.
const BATCH: u32 = 16;

/// The number of preloaded keys.
const KEYS: u32 = 10_000;

const ME: NodeId = NodeId(1);

/// A store that heads all ranges of a one-node mesh, with a lease that outlasts the benchmark.
fn head(now: Now) -> Store {
    let incarnation = Incarnation(1);
    let config = Config { me: ME, incarnation, worker: 0, workers: 1, park: Duration::from_millis(1_500) };
    let mut store = Store::new(config);
    let me = NodeDescriptor {
        id: ME,
        incarnation,
        name: "n1".into(),
        addresses: Addresses::default(),
        zone: String::new(),
        host: String::new(),
        weight: 100,
        role: Role::Drone,
        archives: false,
        shares: false,
    };
    let settings = MeshSettings { ranges: RANGES, factor: 1, ..MeshSettings::default() };
    let dictionary = Arc::new(Dictionary::bootstrap(MeshId(7), settings, me));
    let version = dictionary.version;
    let published =
        Published { dictionary, term: Term(1), commander: None, commanding: false, seats: Membership::default() };
    let adoption = Adoption { published: Arc::new(published), promises: BTreeMap::new() };
    let mut effects = Vec::new();
    store.step(now, Input::Adopt(Arc::new(adoption)), &mut effects);
    let lease = Lease { giver: incarnation, version, until: now.instant + Duration::from_secs(3_600) };
    let leases = Leases { commander: Some(lease), ..Leases::default() };
    store.step(now, Input::Leases(Arc::new(leases)), &mut effects);
    store
}

fn request(write: bool, number: u32) -> RangeRequest {
    let key = Bytes::from(format!("key:{number:012}"));
    let range = RangeId::of_key(&key, usize::from(RANGES));
    let mut words = vec![Bytes::from_static(if write { b"SET" } else { b"GET" }), key];
    words.extend(write.then(|| Bytes::from(vec![b'x'; 64])));
    RangeRequest { session: 1, ..RangeRequest::command(range, words.into(), write) }
}

fn chain(criterion: &mut Criterion) {
    let now = Now { instant: Instant(1_000_000_000), wall_ms: 1_700_000_000_000 };
    let mut store = head(now);
    // Skip the period in which a previous head's lease could still be valid.
    let now = Now { instant: now.instant + Duration::from_secs(10), ..now };
    let mut effects: Vec<Effect> = Vec::new();
    store.step(now, Input::Timer, &mut effects);
    let requests = (0..KEYS).map(|number| request(true, number)).collect();
    effects.clear();
    store.step(now, Input::Batch { ticket: 0, from: ME, requests }, &mut effects);
    let held = (0..RANGES).map(|range| store.keys(RangeId(range))).sum::<usize>();
    assert_eq!(held, KEYS as usize, "all keys were written: {:?}", effects.first());

    let mut group = criterion.benchmark_group("chain");
    group.throughput(Throughput::Elements(u64::from(BATCH)));
    for (name, write) in [("get", false), ("set", true)] {
        let mut first = 0;
        let mut batch = || {
            first = (first + 7_919) % (KEYS - BATCH);
            (first..first + BATCH).map(|number| request(write, number)).collect::<Vec<_>>()
        };
        group.bench_function(name, |bencher| {
            let step = |requests| {
                let mut effects = Vec::new();
                store.step(now, Input::Batch { ticket: 1, from: ME, requests }, &mut effects);
                black_box(effects)
            };
            bencher.iter_batched(&mut batch, step, BatchSize::SmallInput);
        });
    }
}

criterion_group!(benches, chain);
criterion_main!(benches);
