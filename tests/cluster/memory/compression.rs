//! Compression lets a mesh hold more than its memory limit, and operators can see and change it.

use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rand::{Rng, RngCore, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::{Value, json};

use crate::client::{Client, Reply};
use crate::copying::backup::{back_up, restore};
use crate::mesh::{Mesh, Plan, binary, until, until_every};

const PATIENCE: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(200);
const PIPELINE: usize = 100;

/// The `memory.max` of the quick tests.
const LIMIT: usize = 16 << 20;

fn plan(nodes: usize, mode: &str, limit: usize) -> Plan {
    let plan = Plan::of(nodes, nodes.min(2) as u8).with_compression(mode).with_spread("auto");
    plan.with("KEYVAL__MEMORY__MAX", &limit.to_string()).with("KEYVAL__FAILURE_TIMEOUT", "2s")
}

/// About 1 kB of JSON that compresses to about a third.
fn record(number: usize) -> String {
    let mut random = ChaCha8Rng::seed_from_u64(number as u64);
    let file = |_| {
        let path = format!("pool/main/package-{number}/part-{}.tar", random.gen_range(0..100));
        let checksum = format!("{:032x}", random.r#gen::<u128>());
        json!({"path": path, "checksum": checksum, "size": random.gen_range(0..1_000_000), "state": "published"})
    };
    json!({"id": number, "files": (0..8).map(file).collect::<Vec<_>>()}).to_string()
}

/// 1 kB of random ASCII, of which no compression saves more than an eighth.
fn noise(number: usize) -> String {
    let mut bytes = [0; 1_000];
    ChaCha8Rng::seed_from_u64(number as u64).fill_bytes(&mut bytes);
    bytes.iter().map(|byte| char::from(byte & 0x7f)).collect()
}

/// How many values of 1 kB take this much of the limit.
fn keys_for(percent: usize) -> usize {
    LIMIT * percent / 100 / 1_000
}

fn key(number: usize) -> String {
    format!("key:{number}")
}

fn connect(mesh: &Mesh, node: usize) -> Client {
    Client::connect(&mesh.nodes[node].client, PATIENCE).expect("a connection")
}

/// Sends a command for each number in pipelines, and passes each reply to `check`.
fn pipeline(
    mut client: Client,
    count: usize,
    command: impl Fn(usize) -> Vec<String>,
    mut check: impl FnMut(usize, Reply),
) {
    for first in (0..count).step_by(PIPELINE) {
        let numbers = first..count.min(first + PIPELINE);
        let commands: Vec<_> = numbers.clone().map(|number| keyval_client::command(&command(number))).collect();
        client.raw(&commands.concat()).expect("the node reads");
        numbers.for_each(|number| check(number, client.reply().expect("a reply")));
    }
}

/// Returns how many writes got `OOM`.
fn write(mesh: &Mesh, count: usize, value: impl Fn(usize) -> String) -> usize {
    let mut refused = 0;
    let set = |number| vec!["SET".into(), key(number), value(number)];
    pipeline(connect(mesh, 0), count, set, |number, reply| match reply {
        Reply::Error(error) if error.starts_with("OOM") => refused += 1,
        other => assert_eq!(other, Reply::Simple("OK".into()), "key {number}"),
    });
    refused
}

fn assert_holds(mesh: &Mesh, node: usize, count: usize, value: impl Fn(usize) -> String) {
    let get = |number| vec!["GET".into(), key(number)];
    pipeline(connect(mesh, node), count, get, |number, reply| {
        assert_eq!(reply, Reply::Bulk(value(number)), "key {number}")
    });
}

fn evicted(mesh: &Mesh) -> u64 {
    (0..mesh.nodes.len()).map(|node| mesh.info(node, "stats", "evicted_keys")).sum()
}

fn status(mesh: &Mesh, node: usize) -> Value {
    mesh.ctl(node, &["status"]).expect("a status")
}

/// The plain and the stored bytes of a node.
fn sizes(mesh: &Mesh, node: usize) -> [u64; 2] {
    let status = status(mesh, node);
    ["plain_bytes", "stored_bytes"].map(|name| status["memory"][name].as_u64().expect("a size"))
}

/// What `keyval ctl` prints, or its error.
fn ctl(mesh: &Mesh, line: &str) -> Result<String, String> {
    let output = Command::new(binary()).args(["ctl", "--at", &mesh.nodes[0].client]).args(line.split(' ')).output();
    let output = output.expect("ctl starts");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}

/// Kills the head of a packed mesh, and waits until the spare drone has a copy. Returns the new head.
fn lose_head(mesh: &Mesh) -> usize {
    let [head, tail] = mesh.holders(0, "key:0")[..] else { panic!("there are two copies") };
    mesh.kill(head);
    until_every(POLL, "the lost copy is replaced", PATIENCE, || {
        let replicas = mesh.holder_states(tail, "key:0");
        replicas.iter().filter(|(node, state)| *node != head && state == "serving").count() == 2
    });
    tail
}

fn restart_all(mesh: &mut Mesh, living: usize) {
    for node in mesh.holders(living, "key:0") {
        until("the archive has every write", PATIENCE, || {
            mesh.metrics(node).contains("keyval_archive_behind_bytes 0\n")
        });
    }
    mesh.kill_all();
    mesh.start_again();
    mesh.until_well(0, 3, PATIENCE);
}

fn archived(plan: Plan) -> Plan {
    plan.with("KEYVAL__ARCHIVE__MODE", "behind").with("KEYVAL__REPLICATION__REPAIR_AFTER", "5s")
}

#[test]
fn more_than_the_limit_fits_and_survives_a_failover_a_repair_and_a_restart() {
    let plan = archived(plan(3, "auto", LIMIT)).with_spread("never");
    let mut mesh = Mesh::of(plan.with("KEYVAL__MEMORY__POLICY", "allkeys-lru"));
    let count = keys_for(150);
    assert_eq!(write(&mesh, count, record), 0);
    assert_eq!(evicted(&mesh), 0);
    let head = lose_head(&mesh);
    assert_holds(&mesh, head, count, record);
    restart_all(&mut mesh, head);
    assert_holds(&mesh, 0, count, record);
}

#[test]
fn status_info_and_the_metrics_agree_on_the_plain_and_the_stored_bytes() {
    let mesh = Mesh::of(plan(1, "always", 0));
    assert_eq!(write(&mesh, 4_000, record), 0);
    until_every(POLL, "all report the same compressed size", PATIENCE, || {
        let [plain, stored] = sizes(&mesh, 0);
        let info = ["used_memory_dataset_plain", "used_memory_dataset"].map(|field| mesh.info(0, "memory", field));
        let metrics = [format!("keyval_keyspace_plain_bytes {plain}\n"), format!("keyval_keyspace_bytes {stored}\n")];
        let agree = info == [plain, stored] && metrics.iter().all(|line| mesh.metrics(0).contains(line));
        agree && plain > 4_000_000 && stored < plain * 6 / 10
    });
    let text = ctl(&mesh, "status").unwrap();
    assert!(text.contains("MiB plain, ") && text.contains("stored on this node; memory.compress is always"), "{text}");
}

#[test]
fn compression_changes_online_and_stays_on_while_the_plain_data_would_not_fit() {
    let mesh = Mesh::of(plan(2, "off", LIMIT));
    assert!(ctl(&mesh, "config set memory.compress maybe").unwrap_err().contains("auto, always, off"));
    ctl(&mesh, "config set memory.compress Auto").unwrap();
    until("the other node follows", PATIENCE, || status(&mesh, 1)["memory"]["compress"] == "auto");
    let count = keys_for(150);
    assert_eq!(write(&mesh, count, record), 0);
    until("the writes are counted", PATIENCE, || sizes(&mesh, 0)[0] > count as u64 * 900);
    for value in ["off", "No", "default"] {
        let error = ctl(&mesh, &format!("config set memory.compress {value}")).unwrap_err();
        assert!(error.contains("whose memory.max is 16.0 MiB"), "{error}");
    }
    ctl(&mesh, "config set memory.max 64MiB").unwrap();
    until("both nodes have the limit", PATIENCE, || {
        (0..2).all(|node| mesh.info(node, "memory", "maxmemory") == 64 << 20)
    });
    ctl(&mesh, "config set memory.compress off").unwrap();
    until_every(POLL, "all values are plain", PATIENCE, || {
        (0..2).map(|node| sizes(&mesh, node)).all(|[plain, stored]| plain == stored)
    });
    assert_holds(&mesh, 1, count, record);
}

#[test]
fn status_advises_compression_near_the_limit_and_stays_healthy() {
    let mesh = Mesh::of(plan(1, "off", LIMIT).with("KEYVAL__MEMORY__POLICY", "allkeys-lru"));
    let advises = || ctl(&mesh, "status").unwrap().contains("put off evictions  [compression-off]");
    assert!(!advises());
    assert_eq!(write(&mesh, keys_for(65), record), 0);
    until_every(POLL, "status has the advice", PATIENCE, advises);
    ctl(&mesh, "config set memory.compress auto").unwrap();
    until_every(POLL, "the advice is gone", PATIENCE, || !advises());
}

#[test]
fn random_values_are_refused_or_evicted_at_the_limit() {
    let mesh = Mesh::of(plan(1, "auto", LIMIT));
    assert!(write(&mesh, keys_for(130), noise) > keys_for(20));
    ctl(&mesh, "config set memory.policy allkeys-lru").unwrap();
    until("writes are accepted", PATIENCE, || write(&mesh, 1, noise) == 0);
    assert_eq!(write(&mesh, keys_for(130), noise), 0);
    until("the evictions are counted", PATIENCE, || evicted(&mesh) > keys_for(20) as u64);
}

/// Prints the figures of a phase, and checks the peak resident memory of the running nodes.
fn end_phase(mesh: &Mesh, phase: &str, running: usize, began: &mut Instant) {
    let peak = |pid: i32| {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let kibibytes = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB"))?;
        Some((kibibytes.parse::<u64>().ok()? << 10).div_ceil(1_000_000))
    };
    let peaks: Vec<u64> = mesh.nodes.iter().filter_map(|node| peak(node.pid)).collect();
    eprintln!("{phase}: {:.1?}, peak resident {peaks:?} MB", std::mem::replace(began, Instant::now()).elapsed());
    assert_eq!(peaks.len(), running, "a node has exited");
    assert!(peaks.iter().all(|megabytes| *megabytes <= 512), "{phase}: {peaks:?} MB");
}

/// Reads the first key with a thousand clients, until `is_done` or for [`PATIENCE`].
fn read_hot_key(mesh: &Mesh, value: &str, is_done: &AtomicBool) {
    let mut clients: Vec<Client> = (0..1_000).map(|number| connect(mesh, number % 3)).collect();
    let mut rounds = Vec::new();
    until_every(Duration::from_millis(50), "the writes end", PATIENCE, || {
        let began = Instant::now();
        clients.iter_mut().for_each(|client| client.send(&["GET", "key:0"]).expect("the node reads"));
        clients.iter_mut().for_each(|client| assert_eq!(client.reply().expect("a reply"), Reply::Bulk(value.into())));
        rounds.push(began.elapsed());
        is_done.load(Ordering::Relaxed)
    });
    rounds.sort();
    let count = rounds.len();
    eprintln!("{count} rounds of 1,000 reads: median {:.1?}, longest {:.1?}", rounds[count / 2], rounds[count - 1]);
}

#[test]
#[ignore = "alone: make test-long"]
fn a_packed_mesh_with_256_mib_holds_550_mb_of_package_records() {
    keyval_os::limits::raise_open_file_limit();
    let records = crate::packages::records(std::env::var_os("KEYVAL_PACKAGES").map(PathBuf::from).as_deref()).unwrap();
    assert!(!records.is_empty(), "run `apt-get update`, or name a Packages file of Debian in KEYVAL_PACKAGES");
    let count = 550_000_000 * records.len() / records.iter().map(String::len).sum::<usize>();
    let value = |number: usize| records[number % records.len()].clone();
    let plan = archived(plan(3, "auto", 256 << 20)).on_disk();
    let is_packed = |mesh: &Mesh| status(mesh, 0)["shards"]["packed"] == true;
    let mut mesh = Mesh::of(plan.clone());
    let began = &mut Instant::now();

    assert_eq!(write(&mesh, 1, value), 0);
    let is_done = AtomicBool::new(false);
    let refused = std::thread::scope(|scope| {
        scope.spawn(|| read_hot_key(&mesh, &records[0], &is_done));
        let refused = write(&mesh, count, value);
        is_done.store(true, Ordering::Relaxed);
        refused
    });
    eprintln!("{count} records; plain and stored bytes: {:?}", [0, 1, 2].map(|node| sizes(&mesh, node)));
    end_phase(&mesh, "load", 3, began);
    assert_eq!((refused, evicted(&mesh)), (0, 0));
    assert!(is_packed(&mesh), "{}", status(&mesh, 0));

    let head = lose_head(&mesh);
    assert_holds(&mesh, head, count, value);
    end_phase(&mesh, "repair", 2, began);
    restart_all(&mut mesh, head);
    assert_holds(&mesh, 0, count, value);
    end_phase(&mesh, "restart", 3, began);
    let folder = tempfile::tempdir_in(&plan.parent_folder).expect("a folder");
    let backup = folder.path().join("backup");
    back_up(&mesh, &backup);
    end_phase(&mesh, "backup", 3, began);
    assert!(is_packed(&mesh), "{}", status(&mesh, 0));
    drop(mesh);

    let mesh = Mesh::of(plan);
    restore(&mesh, &backup);
    assert_holds(&mesh, 0, count, value);
    end_phase(&mesh, "restore", 3, began);
    let refused = write(&mesh, count, noise);
    eprintln!("{refused} random values were refused; packed: {}", is_packed(&mesh));
    end_phase(&mesh, "overwrite", 3, began);
    assert!(refused > 0, "two copies of the random values exceed the three limits");
}
