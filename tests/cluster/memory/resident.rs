//! The resident memory of a node follows its data: after deletions, when it is idle, beside a stuck
//! client, and at its container's limit.

use std::time::Duration;

use crate::client::{Client, Reply};
use crate::commands::cross_range::loads::write_all;
use crate::memory::container::set_limit;
use crate::mesh::{Mesh, Plan, until, until_every};
use crate::values::Noise;

const PATIENCE: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(200);
const MIB: u64 = 1 << 20;

fn plan(nodes: usize, copies: u8) -> Plan {
    Plan::of(nodes, copies).with("KEYVAL__NODE__WORKERS", "1").with("KEYVAL__FAILURE_TIMEOUT", "2s")
}

/// Leaves out the program's code, which the kernel can reclaim.
fn resident(mesh: &Mesh, node: usize) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", mesh.nodes[node].pid)).expect("the node runs");
    let kibibytes = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.trim().strip_suffix(" kB"));
    kibibytes.and_then(|number| number.parse::<u64>().ok()).expect("a size") << 10
}

fn backlog(mesh: &Mesh, node: usize) -> u64 {
    mesh.info(node, "memory", "used_memory_overhead")
}

fn write(client: &mut Client, prefix: &str, count: usize, bytes: usize) {
    let value = "v".repeat(bytes);
    write_all(client, (0..count).map(|number| format!("SET {prefix}{number} {value}")));
}

/// Writes 60 MB in strings and in the fields of a hash, and deletes all but every tenth. Returns the
/// resident memory before that.
fn fragment(mesh: &Mesh) -> u64 {
    const COUNT: usize = 20_000;
    let before = resident(mesh, 0);
    let client = &mut mesh.client(0);
    let both = |n: usize| [format!("SET key:{n} {n:01500}"), format!("HSET hash {n} {n:01500}")];
    write_all(client, (0..COUNT).flat_map(both));
    let deleted = (0..COUNT).filter(|number| number % 10 != 0);
    write_all(client, deleted.flat_map(|number| [format!("DEL key:{number}"), format!("HDEL hash {number}")]));
    before
}

fn until_compact(mesh: &Mesh, empty: u64) {
    until_every(POLL, "little more than the 6 MB of data is resident", PATIENCE, || {
        resident(mesh, 0) < empty + 16 * MIB
    });
    for number in (0..20_000).step_by(1_000) {
        let value = Reply::Bulk(format!("{number:01500}"));
        assert_eq!(mesh.ask(0, &["GET", &format!("key:{number}")]).expect("a reply"), value);
        assert_eq!(mesh.ask(0, &["HGET", "hash", &number.to_string()]).expect("a reply"), value);
    }
}

#[test]
#[ignore = "slow: make test-long"]
fn scattered_deletions_give_their_memory_back() {
    let mesh = Mesh::of(plan(1, 1).with("KEYVAL__ARCHIVE__MODE", "off"));
    until_compact(&mesh, fragment(&mesh));
    assert!(mesh.metrics(0).contains("keyval_memory_fragmented_bytes"));
}

#[test]
#[ignore = "slow: make test-long"]
fn memory_purge_defragments_with_activedefrag_off() {
    let mesh = Mesh::of(plan(1, 1).with("KEYVAL__ARCHIVE__MODE", "off"));
    write_all(&mut mesh.client(0), ["CONFIG SET activedefrag no".to_owned()]);
    let empty = fragment(&mesh);
    until_every(POLL, "INFO shows it", PATIENCE, || mesh.info(0, "memory", "allocator_frag_bytes") > 15 * MIB);
    assert!(resident(&mesh, 0) > empty + 20 * MIB);
    assert_eq!(mesh.ask(0, &["MEMORY", "PURGE"]).expect("a reply"), Reply::Simple("OK".into()));
    until_compact(&mesh, empty);
}

#[test]
fn a_stuck_subscriber_keeps_only_its_own_messages_alive() {
    let mesh = Mesh::of(plan(1, 1));
    let mut subscriber = mesh.client(0);
    subscriber.ask(&["SUBSCRIBE", "stuck"]).expect("a reply");
    let publisher = &mut mesh.client(0);
    // More than the sockets hold.
    write_all(publisher, (0..500).map(|_| format!("PUBLISH stuck {}", "m".repeat(20_000))));
    let before = resident(&mesh, 0);
    // Not inline commands, whose arguments are copies.
    let mut round = keyval_client::command(&["PUBLISH", "other", &"m".repeat(2_000)]).repeat(9);
    round.extend(keyval_client::command(&["PUBLISH", "stuck", &"m".repeat(50)]));
    for _ in 0..400 {
        publisher.raw(&round.repeat(10)).expect("the node reads");
        (0..100).for_each(|_| drop(publisher.reply().expect("a reply")));
    }
    assert_eq!(mesh.ask(0, &["PUBLISH", "stuck", "last"]).expect("a reply"), Reply::Integer(1));
    let growth = resident(&mesh, 0).saturating_sub(before);
    assert!(growth < 24 * MIB, "{} MiB for 4,000 short messages", growth / MIB);
}

/// The container's limit is only written in a file, so nothing kills a node that exceeds it.
#[test]
#[ignore = "slow: make test-long"]
fn a_node_evicts_or_refuses_before_it_outgrows_its_container() {
    const LIMIT: u64 = 128 * MIB;
    let root = tempfile::tempdir().expect("a folder");
    set_limit(root.path(), &LIMIT.to_string());
    let plan = plan(1, 1).with("KEYVAL_CGROUP_ROOT", root.path().to_str().expect("UTF-8"));
    let plan = plan.with("KEYVAL__MEMORY__MAX", "0B");
    let mesh = Mesh::of(plan.with("KEYVAL__ARCHIVE__MODE", "off").with("KEYVAL__FAILURE_TIMEOUT", "500ms"));
    let client = &mut mesh.client(0);
    let value = Noise(20_000);
    let mut numbers = 0..10_000;
    until("status names the container as the reason for refusals", PATIENCE, || {
        let refusal = numbers.find_map(|number| match client.ask(&["SET", &number.to_string(), &value.to_string()]) {
            Ok(Reply::Simple(_)) => None,
            other => Some(format!("{other:?}")),
        });
        assert!(refusal.as_ref().is_some_and(|error| error.contains("OOM")), "{refusal:?}");
        assert!(resident(&mesh, 0) < LIMIT, "{} MiB", resident(&mesh, 0) / MIB);
        mesh.ctl(0, &["status"]).expect("a status").to_string().contains("of the 128 MiB of its container")
    });

    write_all(client, ["CONFIG SET maxmemory-policy allkeys-lru".to_owned()]);
    for round in 0..20 {
        write_all(client, (0..500).map(|number| format!("SET {round}:{number} {value}")));
        assert!(resident(&mesh, 0) < LIMIT, "{} MiB in round {round}", resident(&mesh, 0) / MIB);
    }
    assert!(mesh.info(0, "memory", "used_memory_dataset") > LIMIT / 2);
}

#[test]
#[ignore = "slow: make test-long"]
fn the_backlog_outlasts_a_replica_s_absence_and_is_freed_once_all_are_back() {
    let mut mesh =
        Mesh::of(plan(2, 2).with("KEYVAL__ARCHIVE__MODE", "behind").with("KEYVAL__REPLICATION__REPAIR_AFTER", "10m"));
    let witness = mesh.add_with(0, &[("KEYVAL__NODE__ROLE", "witness")]);
    mesh.until_well(0, 3, PATIENCE);
    mesh.until_settled(0, PATIENCE);
    let [head, tail] = mesh.holders(witness, "old:0")[..] else { panic!("there are two copies") };
    write(&mut mesh.client(head), "old:", 60_000, 500);
    write_all(&mut mesh.client(head), ["SAVE".to_owned()]);
    mesh.kill(tail);
    until("the tail is removed", PATIENCE, || mesh.holders(head, "old:0") == [head]);
    write(&mut mesh.client(head), "new:", 10_000, 500);
    let copies = mesh.info(head, "replication", "chain_streamings");

    std::thread::sleep(Duration::from_secs(70)); // deliberate delay: longer than writes are kept otherwise
    mesh.restart(tail);
    until("the tail is back", PATIENCE, || mesh.holders(head, "old:0").len() == 2);
    assert_eq!(mesh.info(head, "replication", "chain_streamings"), copies);
    assert!(backlog(&mesh, head) > 5 * MIB);
    until_every(POLL, "the backlogs are empty", 2 * PATIENCE, || backlog(&mesh, head) + backlog(&mesh, tail) < MIB);
}
