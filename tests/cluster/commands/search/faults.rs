//! Results stay complete while nodes die, shards change and keys move.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use super::{CREATE, PATIENCE, count, write_books};
use crate::client::Client;
use crate::commands::cross_range::{connect, expect};
use crate::mesh::{Mesh, until};
use crate::placement::pinned::{self, ask};
use crate::placement::{groups, shards};

/// Sets a flag when it is dropped, also by a panic.
pub(super) struct Ending<'a>(pub &'a AtomicBool);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Runs `events` while a client of node 0 rewrites books, and another checks that its counts are exact.
fn during_searches(mesh: &Mesh, books: usize, events: impl FnOnce(&dyn Fn())) {
    let has_ended = AtomicBool::new(false);
    let searches = AtomicUsize::new(0);
    let repeat = |mut client: Client, work: &dyn Fn(&mut Client, usize)| {
        (0..).take_while(|_| !has_ended.load(Ordering::Relaxed)).for_each(|round| work(&mut client, round));
    };
    let [writer, reader] = [0, 0].map(|node| connect(mesh, node));
    thread::scope(|scope| {
        let _ending = Ending(&has_ended);
        scope.spawn(|| {
            repeat(writer, &|client, round| {
                drop(ask(client, &format!("HSET book:{} title t{round}", round * 7 % books)))
            })
        });
        let reader = scope.spawn(|| {
            repeat(reader, &|client, _| {
                assert_eq!(count(client, "@genre:{novel}"), format!("[{}]", books.div_ceil(3)));
                let sum = ask(client, "FT.AGGREGATE books * GROUPBY 0 REDUCE SUM 1 @number AS sum");
                assert_eq!(sum, format!("[1 [sum {}]]", books * (books - 1) / 2));
                searches.fetch_add(1, Ordering::Relaxed);
            });
        });
        events(&|| {
            let before = searches.load(Ordering::Relaxed);
            until("further searches succeed", PATIENCE, || {
                searches.load(Ordering::Relaxed) > before + 1 || reader.is_finished()
            });
        });
    });
}

fn assert_complete_throughout(books: usize) {
    let plan = pinned::plan(3, 2).with_spread("never").without_learning();
    let mut mesh = pinned::start(plan.with("KEYVAL__ARCHIVE__MODE", "behind"));
    let mut client = connect(&mesh, 0);
    write_books(&mut client, 0..books);
    expect(&mut client, &[(CREATE, "OK")]);
    during_searches(&mesh, books, |await_searches| {
        await_searches();
        shards::set_spread(&mesh, "always");
        shards::until_settled(&mesh);
        await_searches();
        assert!(!ask(&mut client, "MESH GROUP ADD some PREFIX book:11").starts_with('-'));
        until("the keys have moved", PATIENCE, || groups::list(&mesh, 0).is_some_and(|all| groups::are_settled(&all)));
        await_searches();
        mesh.kill(1);
        await_searches();
    });
    mesh.kill_all();
    (0..3).for_each(|node| mesh.restart(node));
    mesh.until_well(0, 3, PATIENCE);
    assert_eq!(count(&mut connect(&mesh, 2), "*"), format!("[{books}]"));
}

#[test]
fn results_are_complete_through_a_spread_a_move_a_failover_and_a_restart() {
    assert_complete_throughout(3_000);
}

#[test]
#[ignore = "slow: make test-long"]
fn results_are_complete_with_three_hundred_thousand_documents() {
    assert_complete_throughout(300_000);
}
