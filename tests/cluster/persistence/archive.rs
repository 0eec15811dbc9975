//! Recovery from the archive after every process has exited, compaction, and the repair of a damaged archive.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use keyval_storage::archive::Embedded;
use keyval_types::RangeId;

use crate::client::{Client, Reply};
use crate::copying::backup;
use crate::membership::growth::load::{self, Load};
use crate::mesh::{Mesh, Plan, has_run, until, until_every};
use crate::number_from_environment;

fn mesh(mode: &str) -> Mesh {
    let mesh = Mesh::of(Plan::of(3, 2).spread().hasty().with("KEYVAL__ARCHIVE__MODE", mode));
    mesh.until_well(0, 3, Duration::from_secs(30));
    mesh
}

/// Time limits for serving the first and the last range after a restart of the whole mesh.
const SERVED: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(30)];

/// The time from `since` until the first range is served, and until the last one is.
fn served(mesh: &Mesh, since: Instant) -> (Duration, Duration) {
    const RANGES: usize = 1024;
    let mut keys = BTreeMap::new();
    for key in (0..).map(|number| format!("asked:{number}")) {
        keys.entry(RangeId::of_key(key.as_bytes(), RANGES)).or_insert(key);
        if keys.len() == RANGES {
            break;
        }
    }
    let (keys, address) = (keys.into_values().collect::<Vec<_>>(), &mesh.nodes[0].client);
    let answers = |key: &String| {
        let reply = Client::connect(address, SERVED[1]).and_then(|mut client| client.ask(&["GET", key]));
        reply.is_ok_and(|reply| !matches!(reply, Reply::Error(_)))
    };
    let ask = |keys: &[String]| -> Vec<Duration> {
        let answered = keys.iter().map(|key| {
            until("a range is served", SERVED[1], || answers(key));
            since.elapsed()
        });
        answered.collect()
    };
    // A node holds a command for a range that is not served yet, so several threads probe the ranges in parallel.
    let answered: Vec<Duration> = thread::scope(|scope| {
        let askers: Vec<_> = keys.chunks(16).map(|keys| scope.spawn(move || ask(keys))).collect();
        askers.into_iter().flat_map(|asker| asker.join().expect("all are served")).collect()
    });
    let (first, last) = (answered.iter().min(), answered.iter().max());
    (*first.expect("many"), *last.expect("many"))
}

#[test]
#[ignore = "alone: make test-long"]
fn a_mesh_keeps_all_keys_when_every_node_is_killed() {
    let keys = number_from_environment("KEYVAL_KEYS", 20_000) as u32;
    let mut mesh = Mesh::of(Plan::of(5, 2).with("KEYVAL__ARCHIVE__MODE", "behind"));
    mesh.until_well(0, 5, Duration::from_secs(30));
    let addresses: Vec<String> = mesh.nodes.iter().map(|node| node.cluster.clone()).collect();
    let wrong =
        Load::fill(&addresses, load::Plan { keys, rate: 1, value_bytes: 100, clients: 2, connections: 1 }).end();
    assert!(wrong.is_empty(), "{wrong:#?}");
    until("the archives have every write", Duration::from_secs(60), || {
        (0..5).all(|node| mesh.info(node, "persistence", "archive_behind_bytes") == 0)
    });
    let before = mesh.ctl(0, &["verify"]).expect("an answer");
    assert!(before["well"] == true && before["keys"] == keys, "{before}");
    mesh.kill_all();
    let begun = Instant::now();
    mesh.begin_again();
    let (first, last) = served(&mesh, begun);
    eprintln!("{keys} keys: the first range is served after {first:.2?}, the last after {last:.2?}");
    assert!(first < SERVED[0] && last < SERVED[1], "{first:?} {last:?}");
    mesh.wait_until_ready();
    mesh.until_well(0, 5, Duration::from_secs(60));
    let after = mesh.ctl(0, &["verify"]).expect("an answer");
    assert_eq!(
        (&after["well"], &after["keys"], &after["digest"]),
        (&before["well"], &before["keys"], &before["digest"])
    );
}

#[test]
fn the_dump_of_a_data_directory_has_every_key_of_its_node() {
    let mut mesh = Mesh::of(Plan::of(1, 1).with("KEYVAL__ARCHIVE__MODE", "behind"));
    backup::fill(&mesh, 2_000, 20);
    until("the archive has every write", Duration::from_secs(60), || {
        mesh.info(0, "persistence", "archive_behind_bytes") == 0
    });
    let folder = tempfile::tempdir().expect("a folder");
    let [exported, dumped] = ["exported", "dumped"].map(|name| folder.path().join(name));
    backup::keyval(&["ctl", "export", exported.to_str().expect("text"), "--at", &mesh.nodes[0].client]);
    mesh.kill_all();
    let directory = mesh.nodes[0].data_dir.to_str().expect("text");
    let dump = backup::keyval(&["dump", directory, "--json"]);
    assert_eq!((&dump["roster"][0]["name"], dump["archive"].as_array().map(Vec::len)), (&"node-1".into(), Some(1024)));
    backup::keyval(&["dump", directory, "--keys", dumped.to_str().expect("text")]);
    let lines = |file| fs::read_to_string(file).expect("lines").lines().map(str::to_owned).collect::<BTreeSet<_>>();
    let (exported, dumped) = (lines(&exported), lines(&dumped));
    assert!(exported.len() == 2_000 && exported == dumped, "{} and {}", exported.len(), dumped.len());
}

/// The total size of the files in a directory and its subdirectories.
fn bytes_in(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| bytes_in(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.len()),
    }
}

#[test]
#[ignore = "slow: make test-long"]
fn a_key_that_is_written_again_and_again_fills_neither_disk_nor_memory() {
    let mesh = Mesh::of(Plan::of(1, 1).with("KEYVAL__ARCHIVE__MODE", "behind"));
    let (mut client, value, mut most) = (mesh.client(0), "v".repeat(1_000), 0);
    let writes = number_from_environment("KEYVAL_KEYS", 100_000);
    let data_dir = &mesh.nodes[0].data_dir;
    let ring_bytes = 16 << 20;
    until("the ring has its size", Duration::from_secs(10), || {
        bytes_in(&data_dir.join("archive/ring.0")) == ring_bytes
    });
    for _ in 0..writes / 500 {
        (0..500).for_each(|_| client.send(&["SET", "one", &value]).expect("it is sent"));
        (0..500).for_each(|_| assert_eq!(client.reply().expect("a reply").text().as_deref(), Some("OK")));
        most = most.max(bytes_in(data_dir) - ring_bytes);
    }
    eprintln!("{writes} writes of 1,000 bytes: the directory had {most} bytes at most besides its ring");
    assert!(most < 16 << 20, "{most}");
    until("the memory usage is reported", Duration::from_secs(10), || {
        mesh.info(0, "memory", "used_memory_dataset") >= 1_000
    });
    let recent = mesh.info(0, "memory", "mem_not_counted_for_evict");
    assert!(recent < 16 << 10, "{recent} bytes of backlog are kept although there is no other replica");
}

/// The CPU time of the archive thread of the only node.
fn archive_cpu_time(mesh: &Mesh) -> Duration {
    let threads = fs::read_dir(format!("/proc/{}/task", mesh.nodes[0].pid)).expect("it runs").flatten();
    let mut threads = threads.map(|thread| thread.path());
    let is_it = |thread: &PathBuf| fs::read_to_string(thread.join("comm")).is_ok_and(|name| name.trim() == "archive");
    has_run(&threads.find(is_it).expect("it has one")).expect("it runs")
}

#[test]
#[ignore = "alone: make test-long"]
fn compaction_takes_little_memory_and_delays_no_client() {
    /// The archive compacts after two seconds without writes.
    const QUIET: Duration = Duration::from_millis(2_500);
    let mesh = Mesh::of(Plan::of(1, 1).with("KEYVAL__ARCHIVE__MODE", "behind"));
    // About the most that the archive leaves uncompacted while clients write.
    let keys = 240_000;
    backup::fill(&mesh, keys, 1_000);
    until("the archive has every write", Duration::from_secs(60), || {
        mesh.info(0, "persistence", "archive_behind_bytes") == 0
    });
    let resident = || mesh.info(0, "memory", "used_memory_rss");
    let (before, began, mut client) = (resident(), archive_cpu_time(&mesh), mesh.client(0));
    let (mut most, mut worked, mut waits) = (before, (began, Instant::now()), [Vec::new(), Vec::new()]);
    until_every(Duration::ZERO, "compaction has finished", Duration::from_secs(120), || {
        let longest = (0..20).map(|_| {
            thread::sleep(Duration::from_millis(1)); // deliberate delay: the pace of this client
            let asked = Instant::now();
            assert!(matches!(client.ask(&["GET", "filled:1"]), Ok(Reply::Bulk(_))));
            asked.elapsed()
        });
        let (longest, has_run) = (longest.max().expect("many"), archive_cpu_time(&mesh));
        let compacts = has_run > worked.0;
        if compacts {
            (worked, most) = ((has_run, Instant::now()), most.max(resident()));
        }
        waits[usize::from(compacts)].push(longest);
        worked.1.elapsed() > QUIET
    });
    let [resting, compacting] = waits.map(|waits| waits.into_iter().max().unwrap_or_default());
    let (took, grew) = (worked.0 - began, (most - before) as f64 / before as f64);
    eprintln!(
        "{keys} keys, {} MiB: compacted in {took:.1?} of CPU; memory grew by {:.1} %; the longest GET took {compacting:.1?}, {resting:.1?} at rest",
        before >> 20,
        grew * 100.0
    );
    assert!(took > Duration::from_millis(50), "there was nothing to compact");
    assert!(grew <= 0.1);
    // On an idle machine the difference is a few milliseconds.
    assert!(compacting < resting + Duration::from_millis(100));
}

/// A distinctive value that can be found in the archive's files.
const MARKED: &[u8] = b"the one value of which a byte is to be changed on the disk";

/// The offsets of a value in a file.
pub(super) fn offsets_of(value: &[u8], file: &Path) -> Vec<usize> {
    let bytes = fs::read(file).expect("a file");
    (0..bytes.len()).filter(|place| bytes[*place] == value[0] && bytes[*place..].starts_with(value)).collect()
}

#[test]
#[ignore = "slow: make test-long"]
fn a_damaged_archive_is_repaired_from_another_replica() {
    let mut mesh = mesh("behind");
    // Once the ranges have stopped moving, the key's replicas stay the same for the rest of the test.
    mesh.until_settled(0, Duration::from_secs(60));
    mesh.ask(0, &["SET", "marked", std::str::from_utf8(MARKED).expect("text")]).expect("a reply");
    backup::fill(&mesh, 20_000, 100);
    let node = mesh.holders(0, "marked")[0];
    let other = (node + 1) % 3;
    let files = [Embedded::FILE, Embedded::ANNEX].map(|file| mesh.nodes[node].data_dir.join("archive").join(file));
    until("the value is in a compacted file", Duration::from_secs(60), || {
        mesh.info(node, "persistence", "archive_behind_bytes") == 0
            && files.iter().any(|file| !offsets_of(MARKED, file).is_empty())
    });
    let before = backup::verify(&mesh);
    mesh.terminate(node);
    until("the process has exited", Duration::from_secs(20), || mesh.is_gone(node));
    for path in &files {
        let file = OpenOptions::new().write(true).open(path).expect("its archive");
        for place in offsets_of(MARKED, path) {
            file.write_all_at(b"#", place as u64 + 4).expect("it can be written");
        }
    }
    mesh.restart(node);
    mesh.until_well(other, 3, Duration::from_secs(60));
    let log = fs::read_to_string(&mesh.nodes[node].log).expect("its log");
    assert!(log.contains("is damaged"), "{log}");
    let after = backup::verify(&mesh);
    assert_eq!((&after["well"], &after["digest"]), (&true.into(), &before["digest"]));
    until("the archive is repaired", Duration::from_secs(60), || {
        let checked = mesh.ctl(other, &["verify", "--archive"]).expect("what the nodes found");
        checked.as_array().is_some_and(|nodes| nodes.iter().all(|node| node["damaged"] == serde_json::json!([])))
    });
}

#[test]
#[ignore = "slow: make test-long"]
fn every_node_verifies_its_archive_on_request() {
    let mesh = Mesh::of(Plan::of(3, 2).spread().with("KEYVAL__ARCHIVE__MODE", "behind"));
    backup::fill(&mesh, 300, 20);
    let is_well = |node: &serde_json::Value| {
        let undamaged = node["damaged"].as_array().is_some_and(Vec::is_empty);
        node["archives"] == true && node["ranges"].as_u64() > Some(0) && undamaged
    };
    until("every archive has ranges and no damage", Duration::from_secs(60), || {
        let checked = mesh.ctl(1, &["verify", "--archive"]).expect("what the nodes found");
        let nodes = checked.as_array().expect("a list");
        nodes.len() == 3 && nodes.iter().all(is_well)
    });
}
