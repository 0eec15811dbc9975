//! The mesh groups the keys of a job queue by itself, leaves a cache spread, and spreads a group that grows too large.

use std::thread;
use std::time::Duration;

use serde_json::Value;

use super::{LIST_INTERVAL, PATIENCE, are_settled, list, small_memory_plan, write_large_values};
use crate::client::Client;
use crate::cross_range::{connect, expect, start};
use crate::events::{ask_json, history};
use crate::mesh::{Mesh, until_every};
use crate::shift::{Bell, Shift};

const TIME_TO_LEARN: Duration = Duration::from_secs(30);

/// Between two rounds of a client. Both clients stay far above the rate at which work is grouped.
const PAUSE: Duration = Duration::from_millis(20);

const LARGE_VALUES: usize = 3_000;

fn run_queue(mut client: Client, bell: &Bell) {
    for job in (1_u64..).take_while(|_| !bell.has_rung()) {
        let enqueue = format!("MULTI;HSET mail:job:{job} state new;LPUSH mail:waiting {job};EXEC");
        let finish = format!("MULTI;RPOP mail:waiting;DEL mail:job:{job};INCR mail:done;EXEC");
        expect(&mut client, &[(&enqueue, "[1 1]"), (&finish, &format!("[{job} 1 {job}]"))]);
        thread::sleep(PAUSE); // deliberate delay: a steady load
    }
}

fn run_cache(mut client: Client, bell: &Bell) {
    for round in (0_u64..).take_while(|_| !bell.has_rung()) {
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
    let (shift, bell) = Shift::begin();
    thread::scope(|scope| {
        scope.spawn(|| run_cache(connect(&mesh, 1), &bell));
        scope.spawn(|| run_queue(connect(&mesh, 2), &bell));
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
        drop(shift);
    });
    let events = group_events(&mesh);
    assert!(events.contains("may hold") && !events.contains("cache:"), "{events}");
    // The queue leaves its counter.
    expect(&mut connect(&mesh, 0), &[("DBSIZE", &(LARGE_VALUES + 1).to_string())]);
}
