//! What the commander concludes from the loads reaches every node, and operators hear of it in time.

use std::thread;
use std::time::Duration;

use serde_json::Value;

use super::{
    PATIENCE, POLL, key_count, problem, quick_plan, set_spread, settled_shards, until_packed, until_settled, write,
};
use crate::failover::exactly_once::crowd::{self, Connection, Failures, Worker};
use crate::memory::eviction::Memory;
use crate::mesh::{Mesh, until_every};
use crate::observing::events::{ask_json, history};
use crate::placement::pinned;
use crate::support::webhook::start_webhook;

/// The `memory.max` of each node, and about how many values of [`write`] fill it.
const MAX: usize = 12 << 20;
const FULL: usize = 11_200;

/// Waits until a node reports a problem, and returns it.
fn until_problem(mesh: &Mesh, node: usize, code: &str) -> Value {
    let mut found = Value::Null;
    until_every(POLL, &format!("the status says {code}"), PATIENCE, || {
        found = problem(mesh, node, code);
        !found.is_null()
    });
    found
}

/// Passes jobs through a queue. As in BullMQ, the script builds the name of the job's key itself.
struct Queue {
    connection: Connection,
    jobs: usize,
}

impl Worker for Queue {
    fn round(&mut self) -> Result<(), Failures> {
        const SCRIPT: &str = "redis.call('HSET','mail:job:'..ARGV[1],'state','new');redis.call('LPUSH',KEYS[1],ARGV[1]);\
            redis.call('DEL','mail:job:'..redis.call('RPOP',KEYS[1]));return(redis.call('INCR',KEYS[2]))";
        self.jobs += 1;
        let job = self.jobs;
        self.connection.expect(vec![(format!("EVAL {SCRIPT} 2 mail:waiting mail:done {job}"), job.to_string())])
    }
}

#[test]
fn scripts_keep_a_fourth_drone_unused_until_memory_needs_it_and_get_their_group_before_the_split() {
    let (url, posted) = start_webhook();
    let plan = quick_plan("auto").with("KEYVAL__MESH__RANGES", "64");
    let mut mesh = pinned::start(plan.with("KEYVAL__ALERTS__WEBHOOK", &url));
    until_packed(&mesh);
    // The limit comes later, because this growth alone would spread the mesh.
    let mut connection = Connection::open(&mesh, 0, 0);
    write(&mut connection, 0..FULL / 100 * 85).unwrap();
    let mut queue = [Queue { connection: Connection::open(&mesh, 0, 0), jobs: 0 }];
    (0..2_000).for_each(|_| queue[0].round().unwrap());
    crowd::run(&mut queue, |_| {
        thread::sleep(Duration::from_secs(3)); // deliberate delay: the head reports its commands once a second
        let added = mesh.add(0);
        mesh.until_well(0, 4, PATIENCE);
        let note = until_problem(&mesh, added, "stays-packed");
        assert!(
            note["what"].to_string().contains("4 drones, because") && note.to_string().contains("scripts"),
            "{note}"
        );
        assert!(note["doing"].to_string().contains("placement.spread always"), "{note}");

        let mut counted = 0;
        until_every(Duration::from_secs(4), "the growth has ended", PATIENCE, || {
            let before = std::mem::replace(&mut counted, Memory::of(&mesh, mesh.holders(0, "key")[0]).counted);
            before.abs_diff(counted) <= counted / 100
        });
        assert_eq!(connection.ask(format!("CONFIG SET maxmemory {MAX}")).unwrap(), "OK");
        let note = until_problem(&mesh, added, "spread-near");
        assert!(note["what"].to_string().contains("% of its commands"), "{note}");
        until_every(POLL, "one group has the queue's keys", PATIENCE, || {
            let group = |key| ask_json(&mesh, 0, &["MESH", "LOCATE", key])["group"]["name"].clone();
            let groups = ["mail:waiting", "mail:done", "mail:job:1"].map(group);
            groups[0].is_string() && groups.iter().all(|it| *it == groups[0])
        });
        until_packed(&mesh);

        write(&mut connection, FULL / 100 * 85..FULL / 100 * 125).unwrap();
        until_settled(&mesh);
    });
    let summary = settled_shards(&mesh, 0)["summary"].to_string();
    assert!(summary.contains("memory limit of 12.0 MiB") && summary.contains("packs it again"), "{summary}");
    until_every(POLL, "the webhook has the announcement and the spread", PATIENCE, || {
        let posted = posted.lock().unwrap();
        ["started: The mesh is close to spreading", "started: The mesh was spread"].iter().all(|title| {
            let parts = [title, "memory limit", "% of its commands", "placement.spread never"];
            posted.iter().any(|body| parts.iter().all(|part| body["text"].to_string().contains(part)))
        })
    });
}

#[test]
fn a_cache_that_loses_a_drone_at_four_fifths_evicts_nothing_and_is_repaired_by_a_replacement() {
    const KEYS: usize = FULL / 100 * 120;
    let plan = quick_plan("never").with("KEYVAL__MESH__RANGES", "64").with("KEYVAL__MEMORY__MAX", &MAX.to_string());
    let mut mesh = pinned::start(plan.with("KEYVAL__MEMORY__POLICY", "allkeys-lru"));
    until_packed(&mesh);
    set_spread(&mesh, "always");
    until_settled(&mesh);
    write(&mut Connection::open(&mesh, 0, 0), 0..KEYS / 100 * 100).unwrap();
    let keys = key_count(&mesh);
    (0..3).for_each(|node| _ = until_problem(&mesh, node, "no-room-for-repair"));

    // The next commander has to learn the sizes first.
    if mesh.commander(&[0, 1, 2]).0 != 2 {
        crate::upgrades::rolling::make_commander(&mesh, 2);
    }
    mesh.kill(2);
    for node in [0, 1] {
        until_every(POLL, "the repair waits", PATIENCE, || {
            problem(&mesh, node, "few-copies")["doing"].to_string().contains("do not fit the memory.max")
        });
    }
    write(&mut Connection::open(&mesh, 0, 0), 0..1_000).unwrap();
    assert!([0, 1].iter().all(|node| Memory::of(&mesh, *node).counted < MAX));

    let added = mesh.add(0);
    until_every(POLL, "the replacement has its copies", PATIENCE, || {
        problem(&mesh, 0, "few-copies").is_null() && Memory::of(&mesh, added).counted > MAX / 2
    });
    assert_eq!(key_count(&mesh), keys);
    assert!(history(&mesh, 0).iter().any(|event| event.to_string().contains("lacks the memory")));
}
