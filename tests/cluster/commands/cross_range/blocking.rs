//! Blocking commands whose keys lie in several ranges.

use std::collections::BTreeSet;
use std::thread;

use super::*;
use crate::mesh::until;

fn until_blocked(mesh: &Mesh, node: usize, count: u64) {
    until("the blocked clients", PATIENCE, || mesh.info(node, "clients", "blocked_clients") == count);
}

fn block(mesh: &Mesh, node: usize, client: &mut Client, lines: &str) {
    let before = mesh.info(node, "clients", "blocked_clients");
    send(client, lines).expect("the node reads");
    until_blocked(mesh, node, before + 1);
}

#[test]
fn a_write_in_any_range_wakes_the_client_and_its_pipeline_goes_on() {
    let mesh = three_nodes();
    let cases = [
        ("BLPOP a b c 0", "RPUSH a x", "[a x]"),
        ("BLPOP a b c 0", "RPUSH b x", "[b x]"),
        ("BRPOP a b c 0", "RPUSH d x;RENAME d c", "[c x]"),
        ("BLMPOP 0 2 a b LEFT COUNT 5", "MULTI;RPUSH b x y;SET d 1;EXEC", "[b [x y]]"),
        ("BZPOPMIN a b 0", "EVAL \"return(redis.call('ZADD','b',1,'x'))\" 1 a", "[b x 1]"),
        ("BLMOVE a b LEFT LEFT 0", "RPUSH a x", "x"),
        ("BLPOP a c 0", "SELECT 1;RPUSH c x;MOVE c 0;SELECT 0", "[c x]"),
        ("XREAD BLOCK 0 STREAMS old b $ $", "XADD b 1 f v", "[[b [[1-0 [f v]]]]]"),
        ("XREAD BLOCK 0 STREAMS b old $ $", "XADD old 6 f v", "[[old [[6-0 [f v]]]]]"),
    ];
    for node in 0..3 {
        let (mut waiter, mut writer) = (connect(&mesh, node), connect(&mesh, (node + 1) % 3));
        for (blocking, write, expected) in cases {
            pipeline(&mut writer, "DEL a b c d old;XADD old 5 f v");
            block(&mesh, node, &mut waiter, &format!("{blocking};ECHO next"));
            pipeline(&mut writer, write);
            assert_eq!([receive(&mut waiter), receive(&mut waiter)], [expected, "next"], "{blocking}");
        }
    }
}

#[test]
fn a_wait_that_ends_by_timeout_unblock_or_disconnect_takes_nothing() {
    let mesh = three_nodes();
    let (mut waiter, mut other) = (connect(&mesh, 0), connect(&mesh, 0));
    expect(&mut waiter, &[("BLPOP a b 0.05;BLMOVE a b LEFT LEFT 0.05;XREAD BLOCK 50 STREAMS a b $ $", "nil nil nil")]);
    let id = pipeline(&mut waiter, "CLIENT ID");
    for (mode, expected) in [("TIMEOUT", "nil"), ("ERROR", "UNBLOCKED")] {
        block(&mesh, 0, &mut waiter, "BLPOP a b 0");
        assert_eq!(pipeline(&mut other, &format!("CLIENT UNBLOCK {id} {mode}")), "1");
        assert_eq!(receive(&mut waiter), expected);
    }
    block(&mesh, 0, &mut waiter, "BLPOP a b 0");
    drop(waiter);
    until_blocked(&mesh, 0, 0);

    // A later waiter is not stuck behind the ones that have left.
    let mut later = connect(&mesh, 1);
    block(&mesh, 1, &mut later, "BLPOP b c 0");
    expect(&mut other, &[("RPUSH a x;RPUSH b y z", "1 2")]);
    assert_eq!(receive(&mut later), "[b y]");
    expect(&mut other, &[("LRANGE a 0 -1;LRANGE b 0 -1", "[x] [z]")]);
}

#[test]
fn competing_consumers_get_each_element_once() {
    const EACH: usize = 20;
    let mesh = three_nodes();
    let commands =
        ["BLPOP a b c 0", "BRPOP c b a 0", "BLPOP b a c 0", "BLPOP c a b 0", "BRPOP a c b 0", "BLPOP b c a 0"];
    let taken: BTreeSet<String> = thread::scope(|scope| {
        let consume = |(number, line)| {
            let mut client = connect(&mesh, number % 3);
            scope.spawn(move || [(); EACH].map(|()| pipeline(&mut client, line)))
        };
        let consumers: Vec<_> = commands.into_iter().enumerate().map(consume).collect();
        let mut producer = connect(&mesh, 0);
        for number in 0..commands.len() * EACH {
            pipeline(&mut producer, &format!("RPUSH {} {number}", bank::ACCOUNTS[number % 3]));
        }
        consumers.into_iter().flat_map(|consumer| consumer.join().expect("it has consumed")).collect()
    });
    let pushed = (0..commands.len() * EACH).map(|number| format!("[{} {number}]", bank::ACCOUNTS[number % 3]));
    assert_eq!(taken, pushed.collect());
}

#[test]
fn a_waiter_outlives_the_head_of_one_of_its_keys() {
    let mesh = three_nodes();
    let head = mesh.holders(0, "b")[0];
    let node = mesh.others(head)[0];
    let (mut waiter, mut writer) = (connect(&mesh, node), connect(&mesh, node));
    block(&mesh, node, &mut waiter, "BLPOP a b 0");
    mesh.kill(head);
    until("new heads", PATIENCE, || pipeline(&mut writer, "LLEN a;LLEN b") == "0 0");
    expect(&mut writer, &[("RPUSH b x", "1")]);
    assert_eq!(receive(&mut waiter), "[b x]");
}
