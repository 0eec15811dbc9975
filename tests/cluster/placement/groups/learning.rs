//! The mesh groups the keys of job queues by itself, leaves caches spread, and spreads a group that
//! grows too large, unless that is a backlog.

use std::thread;
use std::time::Duration;

use serde_json::Value;

use super::{
    ADD, LIST_INTERVAL, PATIENCE, are_settled, list, order, small_memory_plan, until_state, write_large_values,
};
use crate::client::Client;
use crate::commands::cross_range::loads::write_all;
use crate::commands::cross_range::{connect, expect, pipeline, plan, start};
use crate::mesh::{Mesh, until_every};
use crate::observing::events::{ask_json, history};
use crate::support::background_threads::{BackgroundThreads, StopSignal};
use crate::values::Noise;

const TIME_TO_LEARN: Duration = Duration::from_secs(30);

/// Between two rounds of a client. Both clients stay far above the rate at which work is grouped.
const PAUSE: Duration = Duration::from_millis(20);

const LARGE_VALUES: usize = 3_000;

/// Passes a job through a queue, as the `done`th of that queue.
fn run_job(client: &mut Client, queue: &str, job: u64, done: u64) {
    let enqueue = format!("MULTI;HSET {queue}:job:{job} state new;LPUSH {queue}:waiting {job};EXEC");
    let finish = format!("MULTI;RPOP {queue}:waiting;DEL {queue}:job:{job};INCR {queue}:done;EXEC");
    expect(client, &[(&enqueue, "[1 1]"), (&finish, &format!("[{job} 1 {done}]"))]);
}

fn run_queue(mut client: Client, queue: &str, stop_signal: &StopSignal) {
    for job in (1_u64..).take_while(|_| !stop_signal.is_set()) {
        run_job(&mut client, queue, job, job);
        thread::sleep(PAUSE); // deliberate delay: a steady load
    }
}

fn run_cache(mut client: Client, stop_signal: &StopSignal) {
    for round in (0_u64..).take_while(|_| !stop_signal.is_set()) {
        let keys = format!("cache:user:{round} cache:page:home cache:page:{round}");
        let lines =
            format!("SET cache:user:{round} a;SET cache:page:home b;GET cache:user:{round};MGET {keys};DEL {keys}");
        expect(&mut client, &[(&lines, "OK OK a [a b nil] 2")]);
        thread::sleep(PAUSE); // deliberate delay: a steady load
    }
}

fn group_of(mesh: &Mesh, key: &str) -> Value {
    ask_json(mesh, 0, &["MESH", "LOCATE", key])["group"]["name"].clone()
}

/// Waits until one settled group has the keys of all these queues.
fn until_grouped(mesh: &Mesh, queues: &[&str]) {
    let keys = |queue: &&str| ["waiting", "done", "job:1"].map(|name| format!("{queue}:{name}"));
    let keys: Vec<String> = queues.iter().flat_map(keys).collect();
    until_every(4 * LIST_INTERVAL, "one group has all keys", PATIENCE, || {
        let group = group_of(mesh, &keys[0]);
        group.is_string()
            && keys.iter().all(|key| group_of(mesh, key) == group)
            && list(mesh, 0).is_some_and(|groups| are_settled(&groups))
    });
}

/// The events that concern groups, in one text.
fn group_events(mesh: &Mesh) -> String {
    history(mesh, 0).iter().map(Value::to_string).filter(|event| event.contains("group ")).collect()
}

/// Adds 400 kB a second to the group until it is dissolved, and then more than any node has room for. No write may fail.
fn outgrow(mesh: &Mesh) {
    const STEP: usize = 20;
    let (mut client, mut written) = (connect(mesh, 0), 0);
    until_every(Duration::from_millis(200), "the group is dissolved", PATIENCE, || {
        write_large_values(&mut client, "mail:job:body:", written..written + STEP);
        written += STEP;
        list(mesh, 0).is_some_and(|groups| !are_settled(&groups))
    });
    write_large_values(&mut client, "mail:job:body:", written..LARGE_VALUES);
    until_every(LIST_INTERVAL, "the group is gone", PATIENCE, || list(mesh, 0).is_some_and(|groups| groups.is_empty()));
}

#[test]
fn a_queue_is_grouped_until_it_outgrows_its_bound_and_a_cache_never() {
    let mesh = start(small_memory_plan().with("KEYVAL__GROUPS__AUTO", "true"));
    let (background, stop_signal) = BackgroundThreads::start();
    thread::scope(|scope| {
        scope.spawn(|| run_cache(connect(&mesh, 1), &stop_signal));
        scope.spawn(|| run_queue(connect(&mesh, 2), "mail", &stop_signal));
        let took = until_every(4 * LIST_INTERVAL, "the queue has a group", TIME_TO_LEARN, || {
            list(&mesh, 0).is_some_and(|groups| !groups.is_empty())
        });
        eprintln!("the queue was learned after {took:.1?}");
        until_every(LIST_INTERVAL, "one learned group has all keys of the queue", PATIENCE, || {
            let groups = list(&mesh, 0).unwrap_or_default();
            are_settled(&groups)
                && groups[0]["origin"] == "learned"
                && ["mail:waiting", "mail:done", "mail:job:1"]
                    .iter()
                    .all(|key| group_of(&mesh, key) == groups[0]["name"])
        });
        outgrow(&mesh);
        drop(background);
    });
    let events = group_events(&mesh);
    assert!(events.contains("may hold") && !events.contains("cache:"), "{events}");
    // The queue leaves its counter.
    expect(&mut connect(&mesh, 0), &[("DBSIZE", &(LARGE_VALUES + 1).to_string())]);
}

/// Reads a user and a product in one transaction, and a hundred of them without one.
fn run_shop(mut client: Client, stop_signal: &StopSignal) {
    let reads: Vec<String> = (0..50).map(|number| format!("GET user:{number};GET product:{number}")).collect();
    for number in (0..50).cycle().take_while(|_| !stop_signal.is_set()) {
        pipeline(&mut client, &format!("{};MULTI;GET user:{number};GET product:{number};EXEC", reads.join(";")));
        thread::sleep(3 * PAUSE); // deliberate delay: a steady load
    }
}

#[test]
fn caches_stay_spread_beside_a_queue_and_under_a_few_transactions() {
    let mesh = start(plan(3, 1).with("KEYVAL__GROUPS__AUTO", "true"));
    write_all(&mut connect(&mesh, 0), (0..2_000).map(|number| format!("SET myapp:cache:{number} v")));
    let (background, stop_signal) = BackgroundThreads::start();
    thread::scope(|scope| {
        scope.spawn(|| run_shop(connect(&mesh, 1), &stop_signal));
        scope.spawn(|| run_queue(connect(&mesh, 2), "myapp", &stop_signal));
        until_grouped(&mesh, &["myapp"]);
        // The shop has no keys, so only the sample of its plain commands speaks against a group.
        until_every(4 * LIST_INTERVAL, "the shop is refused", PATIENCE, || {
            let report = ask_json(&mesh, 0, &["MESH", "GROUP", "LIST"]);
            report["ungrouped"].to_string().contains("do not pay for gathering")
        });
        drop(background);
    });
    for key in ["user:1", "product:1", "myapp:cache:1"] {
        assert_eq!(group_of(&mesh, key), Value::Null, "{key}");
    }
}

#[test]
fn the_queues_of_many_tenants_share_one_group() {
    const TENANTS: u64 = 200;
    let mesh = start(plan(3, 1).with("KEYVAL__GROUPS__AUTO", "true"));
    let (background, stop_signal) = BackgroundThreads::start();
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut client = connect(&mesh, 1);
            for job in (0..).take_while(|_| !stop_signal.is_set()) {
                run_job(&mut client, &format!("queues:tenant{}", job % TENANTS), job, job / TENANTS + 1);
                thread::sleep(PAUSE); // deliberate delay: a steady load
            }
        });
        until_grouped(&mesh, &["queues:tenant0", "queues:tenant100", "queues:tenant199"]);
        drop(background);
    });
    assert_eq!(list(&mesh, 0).map(|groups| groups.len()), Some(1));
}

#[test]
fn a_backlog_above_the_bound_keeps_its_group() {
    let mesh = start(small_memory_plan().with("KEYVAL__GROUPS__AUTO", "true"));
    let learn = |queue: &str| {
        let (background, stop_signal) = BackgroundThreads::start();
        thread::scope(|scope| {
            scope.spawn(|| run_queue(connect(&mesh, 2), queue, &stop_signal));
            until_grouped(&mesh, &[queue]);
            drop(background);
        });
    };
    learn("mail");
    let job = Noise(4_000);
    let mut client = connect(&mesh, 1);
    for length in 1..=500 {
        expect(&mut client, &[(&format!("LPUSH mail:waiting {job}"), &length.to_string())]);
    }
    // Learning another queue takes many reviews of the first.
    learn("video");
    assert!(group_of(&mesh, "mail:waiting").is_string());
    let events = group_events(&mesh);
    assert!(!events.contains("may hold"), "{events}");
}

#[test]
fn blocking_pops_on_several_keys_count_as_saved() {
    let mesh = start(plan(3, 1));
    order(&mesh, 0, ADD);
    until_state(&mesh, 0, "settled");
    let mut client = connect(&mesh, 1);
    until_every(LIST_INTERVAL, "the group saves work", PATIENCE, || {
        expect(&mut client, &[("LPUSH app:low job", "1"), ("BRPOP app:high app:low 0", "[app:low job]")]);
        list(&mesh, 0).is_some_and(|groups| groups[0]["saved_per_second"].as_f64() > Some(0.0))
    });
}
