//! Stores that compress: before they evict or refuse, and with codebooks that a flush ends.

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;
use crate::inspection::trim_flushed;
use crate::store::compression::{advance, configure, finish_training, sizes, take_training};
use keyval_types::{CompressionMode, Database, Eviction};

const MAX: usize = 1 << 20;

fn store(mesh: &mut TestMesh) -> &mut Store {
    &mut mesh.nodes.get_mut(&A).unwrap().store
}

fn mesh_with(eviction: Eviction) -> TestMesh {
    let mut mesh = TestMesh::with_limits(1, 1, Limits { memory: MAX, eviction, ..unthrottled() }).chained(&[A]);
    configure(store(&mut mesh), CompressionMode::Auto, 0);
    mesh
}

fn set(mesh: &mut TestMesh, number: usize) -> u64 {
    mesh.submit(A, &format!("SET k{number} {}", format!("name:lib{number},section:utils;").repeat(30)))
}

/// Does what the store's worker would.
fn tend(mesh: &mut TestMesh) {
    let now = mesh.now_of(A).instant;
    if let Some(training) = take_training(store(mesh), now) {
        finish_training(store(mesh), now, training.run());
    }
    while advance(store(mesh), now).is_some() {}
    mesh.step(A, Input::Timer);
}

#[test]
fn writes_wait_for_compression_before_anything_is_evicted_or_refused() {
    for eviction in [Eviction::No, Eviction::Idlest] {
        let mut mesh = mesh_with(eviction);
        let mut waits = 0;
        for number in 0..4_000 {
            let ticket = set(&mut mesh, number);
            if mesh.outcome(ticket).is_none() {
                waits += 1;
                tend(&mut mesh);
            }
            assert!(mesh.ok(ticket), "{number}: {:?}", mesh.outcome(ticket));
        }
        assert_eq!(waits, 1, "once there is a codebook, the store's own steps keep up");
        assert_eq!(store(&mut mesh).keys(R), 4_000);
        assert!(store(&mut mesh).used_bytes() < MAX && sizes(store(&mut mesh)).plain > 2 * MAX);
    }
}

/// A value that shrinks only with a codebook that has seen others of its kind.
fn session(number: usize) -> String {
    let mut random = ChaCha8Rng::seed_from_u64(number as u64 % 7);
    let fields: String = (0..900).map(|_| char::from(random.gen_range(b'('..=b'~'))).collect();
    format!("{number}{fields}")
}

#[test]
fn writes_wait_for_a_new_codebook_when_values_of_another_kind_fill_the_node() {
    for eviction in [Eviction::No, Eviction::Idlest] {
        let mut mesh = mesh_with(eviction);
        (0..900).for_each(|number| _ = set(&mut mesh, number));
        tend(&mut mesh);
        for number in 0..2_000 {
            let ticket = mesh.submit(A, &format!("SET session{number} {}", session(number)));
            if mesh.outcome(ticket).is_none() {
                tend(&mut mesh);
            }
            assert!(mesh.ok(ticket), "{number}: {:?}", mesh.outcome(ticket));
        }
        assert_eq!(store(&mut mesh).keys(R), 2_900);
    }
}

#[test]
fn a_dictionary_is_freed_once_its_database_is_flushed_and_erased() {
    let mut mesh = mesh_with(Eviction::No);
    let now = mesh.now_of(A).instant;
    trim_flushed(store(&mut mesh), now, Duration::from_secs(600), usize::MAX);
    (0..900).for_each(|number| _ = set(&mut mesh, number));
    tend(&mut mesh);
    let codebook = Arc::downgrade(store(&mut mesh).shared.encoders.get(Database::ZERO).unwrap().encoder.codebook());
    (900..2_000).for_each(|number| _ = set(&mut mesh, number));
    let late = take_training(store(&mut mesh), now).expect("the database has doubled");

    mesh.execute(A, "FLUSHDB");
    set(&mut mesh, 1);
    finish_training(store(&mut mesh), now, late.run());
    assert!(store(&mut mesh).shared.encoders.get(Database::ZERO).is_none());
    assert!(codebook.upgrade().is_some(), "the flushed keys can still be restored");
    trim_flushed(store(&mut mesh), now, Duration::ZERO, 0);
    mesh.advance(1_000);
    assert!(codebook.upgrade().is_none());
}

#[test]
fn decompressed_values_count_toward_the_replies_of_a_step_also_for_its_own_node() {
    let mut mesh = mesh_with(Eviction::No);
    for number in 0..1_000 {
        mesh.submit(A, &format!("HSET k {number} {}", format!("name:lib{number},section:utils;").repeat(80)));
        tend(&mut mesh);
    }
    assert!(sizes(store(&mut mesh)).plain > MAX);
    // Each reply has about 0.2 MB, and a step may read 1 MiB.
    let fields: Vec<String> = (0..100).map(|number| (number * 10).to_string()).collect();
    let read = format!("HMGET k {}", fields.join(" "));
    let ticket = mesh.submit_batch(A, &[read.as_str(); 20]);
    let served = (0..20).filter(|place| matches!(mesh.outcome(ticket + place), Some(Outcome::Replied(_))));
    let served = served.count();
    assert!((4..=7).contains(&served), "{served}");
}
