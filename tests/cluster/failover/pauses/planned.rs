//! Changes that an operator or the mesh has planned.

use std::thread;
use std::time::{Duration, Instant};

use super::{KEY, TIMEOUT, connect, is_error, three_nodes, waiting_writes};
use crate::client::Reply;
use crate::mesh::{Mesh, Plan, until};
use crate::placement::shards;
use crate::proxy::LinkState;
use crate::support::background_threads::BackgroundThreads;
use crate::support::syncs::Syncs;

/// Runs `change` beside a client that keeps writing through a node, and gets no error. Returns its longest wait.
fn longest_wait(mesh: &mut Mesh, node: usize, change: impl FnOnce(&mut Mesh)) -> Duration {
    let mut client = connect(mesh, node);
    let (writing, stop) = BackgroundThreads::start();
    let writer = thread::spawn(move || {
        let mut longest = Duration::ZERO;
        for number in (0..100).cycle().take_while(|_| !stop.is_set()) {
            let start = Instant::now();
            let reply = client.ask(&["SET", &format!("key:{number}"), "value"]).unwrap();
            assert!(!is_error(&reply), "{reply:?}");
            longest = longest.max(start.elapsed());
            thread::sleep(Duration::from_millis(10)); // deliberate delay: a light load
        }
        longest
    });
    change(mesh);
    drop(writing);
    writer.join().unwrap()
}

#[test]
fn a_drained_node_stays_until_the_pops_that_it_has_sent_are_settled() {
    const CONSUMERS: usize = 4;
    // The head must wait for the frozen tail, so that the pops stay in doubt.
    let (mesh, [head, tail, drained]) = three_nodes(Plan::of(3, 2).with("KEYVAL__REPLICATION__MIN_COPIES", "2"));
    until("the head commands", TIMEOUT, || {
        let _ = mesh.ask(head, &["MESH", "STEPDOWN", &mesh.nodes[head].name]);
        mesh.commander_seen_by(drained).is_some_and(|(commander, _)| commander == head)
    });
    assert!(!is_error(&mesh.ask(head, &["RPUSH", "{q}jobs", "1", "2", "3", "4"]).unwrap()));
    let mut consumers = [(); CONSUMERS].map(|()| connect(&mesh, drained));
    consumers.iter_mut().for_each(|consumer| _ = consumer.ask(&["PING"]).unwrap());
    let reply = mesh.ask(head, &["MESH", "DRAIN", &mesh.nodes[drained].name]).unwrap();
    assert!(!is_error(&reply), "{reply:?}");
    mesh.pause(tail);
    consumers.iter_mut().for_each(|consumer| _ = consumer.send(&["BRPOP", "{q}jobs", "0"]));
    thread::sleep(Duration::from_secs(3)); // deliberate delay: the length of the fault
    mesh.resume(tail);

    // A pop that the node has not sent ends with its connection.
    let replies: Vec<Reply> = consumers.iter_mut().filter_map(|consumer| consumer.reply().ok()).collect();
    assert!(replies.iter().all(|reply| matches!(reply, Reply::Array(_))), "{replies:?}");
    until("the drained node has exited", TIMEOUT, || mesh.is_gone(drained));
    let left = connect(&mesh, head).ask(&["LLEN", "{q}jobs"]).unwrap();
    assert_eq!(left, Reply::Integer((CONSUMERS - replies.len()) as i64));
}

fn flee_from_a_slow_disk(role: usize) -> Duration {
    let syncs = Syncs::build();
    let (mut mesh, roles) =
        three_nodes(syncs.preload(Plan::of(3, 2)).with("KEYVAL__ARCHIVE__MODE", "behind").with_faults(1));
    let slow = roles[role];
    let third = roles[2];
    longest_wait(&mut mesh, third, |mesh| {
        syncs.delay(&mesh.nodes[slow].name, 800);
        until("the slow node has no replica", TIMEOUT, || !mesh.holders(third, KEY).contains(&slow));
    })
}

#[test]
#[ignore = "alone: make test-long"]
fn the_flight_from_a_slow_disk_holds_no_write_for_a_second() {
    for role in [0, 1] {
        let longest = flee_from_a_slow_disk(role);
        eprintln!("the longest wait was {longest:?}");
        assert!(longest < Duration::from_secs(1));
    }
}

#[test]
#[ignore = "slow: make test-long"]
fn a_large_write_on_a_slow_link_is_sent_once_although_the_mesh_spreads() {
    const VALUE_BYTES: usize = 30 << 20;
    let (mut mesh, [head, ..]) = three_nodes(Plan::of(3, 2).with_faults(1));
    // The proxy holds 1 MiB at a time, so this allows about 5 MiB/s. All links are alike, so no range avoids one.
    let slow = LinkState { cut: false, delay: Duration::from_millis(160) };
    let set_links = |mesh: &Mesh, state| {
        for (from, to) in (0..3).flat_map(|from| (0..3).map(move |to| (from, to))) {
            mesh.proxy.as_ref().unwrap().set(from, to, state);
        }
    };
    let value = "v".repeat(VALUE_BYTES);
    set_links(&mesh, slow);
    let start = Instant::now();
    assert!(!is_error(&connect(&mesh, head).ask(&["SET", KEY, &value]).unwrap()));
    let undisturbed = start.elapsed();

    let longest = longest_wait(&mut mesh, head, |mesh| {
        let mut large = connect(mesh, head);
        large.send(&["SET", KEY, &value]).unwrap();
        shards::set_spread(mesh, "always");
        until("status says why writes wait", TIMEOUT, || {
            waiting_writes(mesh, head).is_some_and(|text| text.contains("large value"))
        });
        assert!(!is_error(&large.reply().unwrap()));
        set_links(mesh, LinkState::default());
        shards::until_settled(mesh);
    });
    eprintln!("the large write alone took {undisturbed:?}, and the longest wait during the spread {longest:?}");
    assert!(longest < undisturbed * 3 / 2);
}
