//! Groups at production size. With `--nocapture` the tests print how long the moves took. `KEYVAL_KEYS` sets their size.

use std::io;
use std::thread;
use std::time::{Duration, Instant};

use super::faults::crash_during_move;
use super::{
    ADD, LIST_INTERVAL, PATIENCE, assert_kept, assert_replicas_agree, fill_kept, head, list, order, start_move, state,
    until_state, write_large_values,
};
use crate::client::Reply;
use crate::commands::cross_range::loads::bystander::alongside;
use crate::commands::cross_range::loads::crowd::Crowd;
use crate::commands::cross_range::loads::{fill, texts};
use crate::commands::cross_range::{connect, expect, pipeline, start};
use crate::mesh::{Mesh, Plan, until_every};
use crate::number_from_environment;

const CLIENTS: usize = 1_000;
const MOVE_TIMEOUT: Duration = Duration::from_secs(900);

fn large_plan(copies: u8) -> Plan {
    let plan = Plan::of(3, copies).spread().hasty().without_learning().with("KEYVAL__ARCHIVE__MODE", "behind");
    plan.with_fixed_heads().with("KEYVAL__FAILURE_TIMEOUT", "2s")
}

/// Waits until the sweep has moved so many keys.
fn until_moved(mesh: &Mesh, keys: usize) {
    until_every(LIST_INTERVAL, "the move is under way", MOVE_TIMEOUT, || {
        let Some(groups) = list(mesh, 0) else { return false };
        assert!(groups.iter().any(|group| group["state"] != "settled"), "the move has ended before the fault");
        groups[0]["progress"]["keys_moved"].as_u64().is_some_and(|moved| moved >= keys as u64)
    });
}

/// Writes keys outside the group through every node that lives, and returns the longest wait.
fn watch_as_bystander(mesh: &Mesh, is_running: &dyn Fn() -> bool) -> Duration {
    let (mut clients, mut longest_wait) = (Vec::from([0, 1, 2].map(|node| connect(mesh, node))), Duration::ZERO);
    for number in (0_usize..).take_while(|_| is_running()) {
        let (index, sent_at) = (number % clients.len(), Instant::now());
        match clients[index].ask(&["SET", "bystander", "x"]) {
            Ok(reply) => assert_eq!(reply, Reply::Simple("OK".into())),
            Err(_) => drop(clients.remove(index)),
        }
        assert!(clients.len() >= 2, "a node that lives has dropped the bystander");
        longest_wait = longest_wait.max(sent_at.elapsed());
        thread::sleep(Duration::from_millis(5)); // deliberate delay: the bystander samples the mesh, and is not a load
    }
    longest_wait
}

/// The crowd's increments. Those of a lost connection may have been applied.
#[derive(Default)]
struct Increments {
    acknowledged: usize,
    unknown: usize,
}

impl Increments {
    fn run(&mut self, crowd: Crowd, is_running: &dyn Fn() -> bool) {
        let request = |number: usize| is_running().then(|| format!("INCR app:count:{}", number % CLIENTS));
        crowd.run(request, |_, reply: io::Result<Reply>| match reply {
            Ok(Reply::Integer(_)) => self.acknowledged += 1,
            Ok(other) => panic!("INCR: {other:?}"),
            Err(_) => self.unknown += 1,
        });
    }

    fn assert_exact(&self, mesh: &Mesh) {
        let mut client = connect(mesh, 0);
        let count = |it| pipeline(&mut client, &format!("INCRBY app:count:{it} 0")).parse::<usize>().expect("a count");
        let (total, Self { acknowledged, unknown }) = ((0..CLIENTS).map(count).sum::<usize>(), self);
        assert!(
            (*acknowledged..=acknowledged + unknown).contains(&total),
            "{total}: {acknowledged} and {unknown} unknown"
        );
    }
}

/// Moves the group, and kills the head of its range on the way. Returns that node.
fn move_with_kill(mesh: &Mesh, moving: &str, keys: usize) -> usize {
    let (began, settled_head) = (Instant::now(), head(mesh, 0));
    start_move(mesh, 0, moving);
    until_moved(mesh, keys / 5);
    let (victim, end) = if moving == "joining" { (head(mesh, 0), "settled") } else { (settled_head, "gone") };
    mesh.kill(victim);
    let survivor = mesh.others(victim)[0];
    until_every(4 * LIST_INTERVAL, "the move ends", MOVE_TIMEOUT, || state(mesh, survivor).as_deref() == Some(end));
    eprintln!("{moving} with {keys} keys and a list of as many elements took {:.1?}", began.elapsed());
    victim
}

fn assert_list_is_whole(mesh: &Mesh, length: usize) {
    const PAGE: usize = 10_000;
    let mut client = connect(mesh, 0);
    expect(&mut client, &[("LLEN app:list", &length.to_string())]);
    for first in (0..length).step_by(PAGE) {
        let page = client.ask(&["LRANGE", "app:list", &first.to_string(), &(first + PAGE - 1).to_string()]);
        let expected = (first..length.min(first + PAGE)).map(|it| it.to_string());
        assert!(texts(&page.expect("a reply")).into_iter().eq(expected), "the elements from {first} on differ");
    }
}

#[test]
#[ignore = "weekly: make test-weekly"]
fn a_million_keys_and_a_long_list_move_both_ways_under_a_thousand_clients_and_a_kill() {
    let keys = number_from_environment("KEYVAL_KEYS", 1_000_000) as usize;
    let (mut mesh, mut increments) = (start(large_plan(2)), Increments::default());
    fill_kept(&mesh, keys);
    fill(&mut connect(&mesh, 0), "RPUSH app:list", keys, |it| it.to_string());
    for moving in ["joining", "leaving"] {
        let (crowd, unknown_before) = (Crowd::connect(&mesh, CLIENTS), increments.unknown);
        let ((), (longest_wait, victim)) = alongside(
            |is_running| increments.run(crowd, is_running),
            || alongside(|is_running| watch_as_bystander(&mesh, is_running), || move_with_kill(&mesh, moving, keys)),
        );
        eprintln!("the bystander waited at most {longest_wait:.1?}, including the failover");
        assert!(increments.unknown - unknown_before <= CLIENTS.div_ceil(3), "only the victim's clients are dropped");
        mesh.restart(victim);
        (0..3).for_each(|node| mesh.until_well(node, 3, MOVE_TIMEOUT));
        increments.assert_exact(&mesh);
        assert_kept(&mesh, victim, keys);
        assert_list_is_whole(&mesh, keys);
        // The others are the list and the bystander's key.
        expect(&mut connect(&mesh, 0), &[("DBSIZE", &(keys + CLIENTS + 2).to_string())]);
    }
    assert_replicas_agree(&mesh);
}

#[test]
#[ignore = "weekly: make test-weekly"]
fn a_crash_of_all_nodes_during_a_move_loses_no_archived_key() {
    let keys = number_from_environment("KEYVAL_KEYS", 300_000) as usize;
    let mut mesh = start(large_plan(2));
    fill_kept(&mesh, keys);
    for moving in ["joining", "leaving"] {
        crash_during_move(&mut mesh, moving, |mesh| until_moved(mesh, keys / 5));
        assert_kept(&mesh, 1, keys);
        expect(&mut connect(&mesh, 2), &[("DBSIZE", &keys.to_string())]);
    }
    assert_replicas_agree(&mesh);
}

/// The number of ranges that a node heads.
fn ranges_headed(mesh: &Mesh, node: usize) -> u64 {
    let nodes = mesh.ctl(0, &["nodes"]).expect("the roster");
    let found = nodes["nodes"].as_array().into_iter().flatten().find(|it| it["name"] == *mesh.nodes[node].name);
    found.and_then(|it| it["heads"].as_u64()).expect("a count")
}

#[test]
#[ignore = "slow: make test-long"]
fn the_sharded_ranges_make_room_for_a_large_group() {
    const RANGES: u64 = 128;
    let mesh = start(large_plan(1).with("KEYVAL__MESH__RANGES", &RANGES.to_string()));
    let mut client = connect(&mesh, 0);
    write_large_values(&mut client, "spread:", 0..75_000);
    write_large_values(&mut client, "app:large:", 0..50_000);
    order(&mesh, 0, ADD);
    until_state(&mesh, 0, "settled");
    // The group is more than a third of the data, so its node should keep few of its 43 sharded ranges.
    let took =
        until_every(10 * LIST_INTERVAL, "the group's node has given up a third of its ranges", 3 * PATIENCE, || {
            ranges_headed(&mesh, head(&mesh, 0)) <= RANGES * 2 / 9
        });
    eprintln!("after {took:.1?} the nodes head {:?} ranges", [0, 1, 2].map(|node| ranges_headed(&mesh, node)));
    expect(&mut client, &[("DBSIZE", "125000")]);
}
