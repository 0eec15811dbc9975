//! A rolling restart gives no head to a replica that has yet to index its keys.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::faults::Ending;
use super::{CREATE, PATIENCE};
use crate::commands::cross_range::connect;
use crate::commands::cross_range::loads::write_all;
use crate::mesh::{Mesh, Plan, until_every};
use crate::placement::pinned::{self, ask, expect};

/// Restarts each drone once `ctl rolling --check` allows it, while a client of a fourth node keeps asking. No head may report an
/// incomplete index. Returns the longest time that a query took.
fn restart_each_drone(plan: Plan, books: usize) -> Duration {
    let patience = PATIENCE * (1 + books as u32 / 100_000);
    let mut mesh = pinned::start(plan.without_learning().with_fixed_heads());
    let witness = mesh.add_with(0, &[("KEYVAL__NODE__ROLE", "witness")]);
    let until_ready = |mesh: &Mesh| {
        until_every(Duration::from_millis(200), "the next node may restart", patience, || mesh.may_go_on(witness));
    };
    mesh.until_well(witness, 4, patience);
    let mut client = connect(&mesh, witness);
    expect(&mut client, &[(CREATE, "OK")]);
    let title = |book: usize| (0..40).map(|word| format!("w{}", book * word % 5_003)).collect::<Vec<_>>().join(",");
    write_all(&mut client, (0..books).map(|book| format!("HSET book:{book} title {} genre g{book}", title(book))));
    until_ready(&mesh);

    let has_ended = AtomicBool::new(false);
    thread::scope(|scope| {
        let ending = Ending(&has_ended);
        let reader = scope.spawn(|| {
            let mut longest = Duration::ZERO;
            until_every(Duration::from_millis(20), "the restarts end", 4 * patience, || {
                let info = ask(&mut client, "FT.INFO books");
                assert!(info.contains(" indexing 0 "), "{info}");
                let started = Instant::now();
                expect(&mut client, &[("FT.SEARCH books @genre:{g7} NOCONTENT", "[1 book:7]")]);
                longest = longest.max(started.elapsed());
                has_ended.load(Ordering::Relaxed)
            });
            longest
        });
        for node in (0..3).take_while(|_| !reader.is_finished()) {
            mesh.terminate(node);
            until_every(Duration::from_millis(20), "the node has stopped", patience, || mesh.is_gone(node));
            mesh.restart(node);
            until_every(Duration::from_millis(200), "the node is back", patience, || mesh.may_go_on(node));
            until_ready(&mesh);
        }
        drop(ending);
        reader.join().expect("every head has its index")
    })
}

#[test]
fn no_head_of_a_packed_mesh_lacks_its_index_during_a_rolling_restart() {
    restart_each_drone(pinned::plan(3, 2).with_spread("never"), 10_000);
}

#[test]
#[ignore = "slow: make test-long"]
fn no_head_of_a_spread_mesh_lacks_its_index_during_a_rolling_restart() {
    restart_each_drone(pinned::plan(3, 2).spread(), 20_000);
}

#[test]
#[ignore = "alone: make test-long"]
fn no_query_waits_a_second_during_a_rolling_restart_with_a_million_documents() {
    let books = crate::number_from_environment("KEYVAL_DOCUMENTS", 1_000_000) as usize;
    let longest = restart_each_drone(pinned::plan(3, 2).spread(), books);
    eprintln!("the longest query on {books} documents took {longest:?}");
    assert!(longest < Duration::from_secs(1));
}
