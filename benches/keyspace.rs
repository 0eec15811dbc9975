//! Benchmarks the keyspace: reading, overwriting and inserting keys.

use std::hint::black_box;

use bytes::Bytes;
use criterion::{BatchSize, Criterion, criterion_group, criterion_main};
use keyval_engine::keyspace::Keyspace;
use keyval_messages::chain::{Change, Value};

const KEYS: u32 = 100_000;

fn key(number: u32) -> Bytes {
    Bytes::from(format!("key:{number:012}"))
}

fn put(number: u32) -> Change {
    Change::Put(key(number), Value { data: Bytes::from(vec![b'x'; 64]), expires_ms: None })
}

fn keyspace(criterion: &mut Criterion) {
    let mut keyspace = Keyspace::new();
    (0..KEYS).for_each(|number| keyspace.apply(&put(number)));
    // A large stride, so that consecutive keys are not in the CPU cache.
    let mut number = 0;
    let mut next = move || {
        number = (number + 7_919) % KEYS;
        number
    };
    let keys: Vec<Bytes> = (0..KEYS).map(|_| key(next())).collect();
    let mut place = 0;
    criterion.bench_function("keyspace/get", |bencher| {
        bencher.iter(|| {
            place = (place + 1) % keys.len();
            black_box(keyspace.get(&keys[place], 0)).is_some()
        });
    });
    let changes: Vec<Change> = (0..KEYS).map(|_| put(next())).collect();
    criterion.bench_function("keyspace/overwrite", |bencher| {
        bencher.iter(|| {
            place = (place + 1) % changes.len();
            keyspace.apply(&changes[place]);
        });
    });
    criterion.bench_function("keyspace/grow to 100,000", |bencher| {
        let fill = |mut keyspace: Keyspace| {
            changes.iter().for_each(|change| keyspace.apply(change));
            keyspace
        };
        bencher.iter_batched(Keyspace::new, fill, BatchSize::LargeInput);
    });
}

criterion_group!(benches, keyspace);
criterion_main!(benches);
