//! A node whose archive is on a real file system that is full, read-only or frozen.
//!
//! Mounting needs root. Without it, these tests are skipped, or fail with `CI=true`.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use keyval_storage::archive::Embedded;

use crate::client::{Client, Reply};
use crate::mesh::{Mesh, Plan, until};

/// The minimum duration of a disk fault.
const MIN_FAULT_DURATION: Duration = Duration::from_secs(2);

/// A value size that exceeds the space that the archive has already allocated in its files.
const VALUE: usize = 2 << 20;

#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    Full,
    ReadOnly,
    Stalled,
}

/// A small file system: the folder at which it is mounted, and its image.
pub(super) struct Disk(PathBuf, PathBuf);

fn run(line: &[&str], path: &Path) -> bool {
    Command::new(line[0]).args(&line[1..]).arg(path).output().is_ok_and(|output| output.status.success())
}

impl Disk {
    fn mount(image: &Path, folder: PathBuf) -> Option<Self> {
        Self::mount_of(96 << 20, image, folder)
    }

    pub fn mount_of(bytes: u64, image: &Path, folder: PathBuf) -> Option<Self> {
        File::create(image).and_then(|file| file.set_len(bytes)).expect("a file");
        fs::create_dir_all(&folder).expect("a folder");
        let mount = ["mount", "-o", "loop", image.to_str().expect("text")];
        (run(&["mkfs.ext4", "-q"], image) && run(&mount, &folder)).then(|| Self(folder, image.to_owned()))
    }

    /// Makes the file system write nothing more to its image, not even its journal (`EXT4_IOC_SHUTDOWN`).
    pub fn cut_power(&self) {
        let shutdown =
            "import fcntl, os, struct, sys; fcntl.ioctl(os.open(sys.argv[1], 0), 0x8004587D, struct.pack('I', 2))";
        assert!(run(&["python3", "-c", shutdown], &self.0));
    }

    /// Mounts what the image had at the power cut.
    pub fn mount_again(&self) {
        until("the file system is unmounted", PATIENCE, || run(&["umount"], &self.0));
        assert!(run(&["mount", "-o", "loop", self.1.to_str().expect("text")], &self.0));
    }

    pub fn set(&self, fault: Fault, is_bad: bool) {
        let filler = self.0.join("filler");
        match fault {
            Fault::Full if is_bad => {
                let mut file = File::options().create(true).append(true).open(filler).expect("a file");
                while file.write_all(&[1; 16 << 10]).is_ok() {}
                // Writing back releases blocks that the file system had set aside.
                let _ = file.sync_all();
                while file.write_all(&[1; 1 << 10]).is_ok() {}
            }
            Fault::Full => fs::remove_file(filler).expect("it is there"),
            // A file system with files open for writing cannot be remounted read-only, so the files are made immutable instead.
            Fault::ReadOnly => {
                let archive = Some(self.0.join("archive")).filter(|folder| folder.exists()).unwrap_or(self.0.clone());
                for file in Embedded::FILES {
                    assert!(run(&["chattr", if is_bad { "+i" } else { "-i" }], &archive.join(file)));
                }
            }
            Fault::Stalled => assert!(run(&["fsfreeze", if is_bad { "-f" } else { "-u" }], &self.0)),
        }
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        run(&["fsfreeze", "-u"], &self.0);
        run(&["umount", "--lazy"], &self.0);
    }
}

fn set(mesh: &Mesh, key: &str, value: &str) -> String {
    let mut client = Client::connect(&mesh.nodes[0].client, Duration::from_secs(20)).expect("it runs");
    match client.ask(&["SET", key, value]).expect("a reply") {
        Reply::Error(error) => error,
        reply => reply.text().unwrap_or_default(),
    }
}

pub(super) fn skip() {
    assert!(std::env::var("CI").as_deref() != Ok("true"), "no file system can be mounted here, which CI requires");
    eprintln!("skipped: no file system can be mounted here");
}

/// Injects each disk fault in turn. There is one replica, so whatever survives the final kill came from that disk.
/// `expected_reply` is the start of the reply to a write during the fault.
fn assert_survives_disk_faults(mode: &str, faults: &[Fault], expected_reply: &str) {
    let plan = Plan::of(2, 1).spread().with("KEYVAL__ARCHIVE__MODE", mode);
    let mut mesh = Mesh::of(plan.with("KEYVAL__CLIENT__PARK", "1s").with("KEYVAL__MESH__RANGES", "16"));
    let Some(disk) = Disk::mount(&mesh.folder().join("disk"), mesh.folder().join("node-3/archive")) else {
        return skip();
    };
    let node = mesh.add(0);
    mesh.until_well(0, 3, Duration::from_secs(30));
    let mut tags = (0..).map(|number| format!("{{{number}}}"));
    let mut tag = String::new();
    until("it holds a range", Duration::from_secs(30), || {
        tag = tags.next().expect("there is no last");
        mesh.holders(0, &tag) == [node]
    });
    let (incarnation, value, mut acknowledged) = (mesh.incarnation(0, node), "v".repeat(VALUE), Vec::new());
    for fault in faults.iter().copied() {
        let (during, after) = (format!("{tag}{fault:?}"), format!("{tag}after {fault:?}"));
        disk.set(fault, true);
        let (begun, answer) = (Instant::now(), set(&mesh, &during, &value));
        assert!(answer.starts_with(expected_reply), "{fault:?}: {answer}");
        acknowledged.extend((answer == "OK").then_some(during));
        let reports_fault =
            |at| mesh.ctl(at, &["status"]).expect("an answer")["problems"].to_string().contains("archive");
        until("every node reports the fault", Duration::from_secs(20), || {
            begun.elapsed() > MIN_FAULT_DURATION && (0..3).all(reports_fault)
        });
        disk.set(fault, false);
        until("writes succeed again", Duration::from_secs(20), || set(&mesh, &after, &value) == "OK");
        acknowledged.push(after);
        until("the archive has every write", Duration::from_secs(20), || {
            mesh.info(node, "persistence", "archive_behind_bytes") == 0
        });
        mesh.until_well(0, 3, Duration::from_secs(30));
        assert_eq!(
            (mesh.holders(0, &tag), mesh.incarnation(0, node)),
            (vec![node], incarnation),
            "{fault:?}: the node was declared dead"
        );
    }
    mesh.kill(node);
    until("the process has exited", Duration::from_secs(20), || mesh.is_gone(node));
    mesh.restart(node);
    mesh.until_well(0, 3, Duration::from_secs(30));
    for key in &acknowledged {
        assert!(mesh.ask(0, &["GET", key]).expect("a reply").text().as_ref() == Some(&value), "{key} is lost");
    }
}

#[test]
#[ignore = "slow: make test-long"]
fn write_behind_accepts_writes_during_a_disk_fault_and_archives_them_afterwards() {
    assert_survives_disk_faults("behind", &[Fault::Full, Fault::ReadOnly], "OK");
}

#[test]
#[ignore = "slow: make test-long"]
fn write_through_acknowledges_no_write_during_a_disk_fault() {
    assert_survives_disk_faults("through", &[Fault::Full, Fault::ReadOnly, Fault::Stalled], "UNCERTAIN");
}

const PATIENCE: Duration = Duration::from_secs(40);

/// A frozen file system also blocks the writes to the ring, and with them the node's worker.
#[test]
#[ignore = "slow: make test-long"]
fn the_other_replica_takes_over_from_a_frozen_disk() {
    let mut mesh = Mesh::of(Plan::of(2, 2).spread().with("KEYVAL__ARCHIVE__MODE", "behind"));
    let Some(disk) = Disk::mount(&mesh.folder().join("disk"), mesh.folder().join("node-3/archive")) else {
        return skip();
    };
    let node = mesh.add(0);
    mesh.until_well(0, 3, PATIENCE);
    mesh.until_settled(0, PATIENCE);
    assert!(keys().any(|key| mesh.holders(0, &key)[0] == node));

    disk.set(Fault::Stalled, true);
    until("the other nodes take writes", Duration::from_secs(15), || all_writes_succeed(&mesh, 0, "new"));
    disk.set(Fault::Stalled, false);
    mesh.until_well(0, 3, PATIENCE);
    assert!(keys().all(|key| mesh.ask(node, &["GET", &key]).expect("a reply") == Reply::Bulk("new".into())));
}

#[test]
fn the_trace_of_a_slow_write_names_the_replica_whose_disk_stalled() {
    let plan = Plan::of(2, 2).with_fixed_heads().with_spread("never").with("KEYVAL__ARCHIVE__MODE", "through");
    let mut mesh = Mesh::without_nodes(plan.with("KEYVAL__MESH__RANGES", "16").with("KEYVAL__FAILURE_TIMEOUT", "5s"));
    let Some(disk) = Disk::mount(&mesh.folder().join("disk"), mesh.folder().join("node-2")) else { return skip() };
    mesh.add(0);
    mesh.until_well(0, 1, Duration::from_secs(60));
    mesh.add(0);
    mesh.until_well(0, 2, Duration::from_secs(60));
    mesh.until_settled(0, Duration::from_secs(60));
    assert_eq!((mesh.holders(0, "slow"), set(&mesh, "first", "1")), (vec![0, 1], "OK".into()));

    disk.set(Fault::Stalled, true);
    std::thread::scope(|scope| {
        let write = scope.spawn(|| set(&mesh, "slow", "1"));
        std::thread::sleep(MIN_FAULT_DURATION); // deliberate delay: the stall
        disk.set(Fault::Stalled, false);
        assert_eq!(write.join().expect("no panic"), "OK");
    });
    let mut longest = serde_json::Value::Null;
    until("the write is traced", Duration::from_secs(60), || {
        let logs = mesh.ctl(0, &["slowlog", "-n", "100"]).unwrap_or_default();
        let reports = logs["nodes"].as_array().into_iter().flatten().filter_map(|node| node["report"].as_array());
        let entry = reports.flatten().find(|entry| entry["arguments"][1] == "slow");
        longest = entry.map(|entry| entry["trace"]["phases"][0].clone()).unwrap_or_default();
        longest.is_object()
    });
    assert!(longest["phase"] == "archive" && longest["node"] == "node-2", "{longest}");
}

fn persistence(mesh: &Mesh, node: usize) -> String {
    mesh.ask(node, &["INFO", "persistence"]).ok().and_then(|reply| reply.text()).unwrap_or_default()
}

/// Adds a node that has its whole data directory and its log on a disk of its own.
fn add_on_disk(mesh: &mut Mesh) -> Option<(usize, Disk)> {
    let name = format!("node-{}", mesh.nodes.len() + 1);
    let Some(disk) = Disk::mount(&mesh.folder().join("disk"), mesh.folder().join(&name)) else {
        skip();
        return None;
    };
    std::os::unix::fs::symlink(disk.0.join("log"), mesh.folder().join(format!("{name}.log"))).expect("a link");
    // The log must outgrow its last block while the disk is full.
    Some((mesh.add_with(0, &[("KEYVAL__LOG__LEVEL", "info,keyval::actors=debug")]), disk))
}

/// One key in each of the 16 ranges, with high probability.
fn keys() -> impl Iterator<Item = String> {
    (0..100).map(|number| format!("key {number}"))
}

fn all_writes_succeed(mesh: &Mesh, node: usize, value: &str) -> bool {
    keys().all(|key| mesh.ask(node, &["SET", &key, value]).is_ok_and(|reply| reply.text().as_deref() == Some("OK")))
}

fn healthy_nodes_take_over(mode: &str, copies: u8) {
    let plan = Plan::of(2, copies).spread().hasty().with("KEYVAL__ARCHIVE__MODE", mode);
    let mut mesh = Mesh::of(plan.with("KEYVAL__MESH__RANGES", "16"));
    let Some((node, disk)) = add_on_disk(&mut mesh) else { return };
    mesh.until_well(0, 3, PATIENCE);
    mesh.until_settled(0, PATIENCE);
    let held = |mesh: &Mesh| keys().find(|key| mesh.holders(0, key).contains(&node));
    let key = held(&mesh).expect("it has its share");
    assert_eq!(set(&mesh, &format!("{{{key}}}before"), "kept"), "OK");

    disk.set(Fault::Full, true);
    set(&mesh, &key, &"v".repeat(VALUE));
    until("the healthy nodes have all ranges", PATIENCE, || held(&mesh).is_none());
    until("status names the failed archive", PATIENCE, || {
        mesh.ctl(0, &["status"]).expect("an answer")["problems"].to_string().contains("ArchiveFailed")
    });
    for at in 0..3 {
        until("every node takes writes, also the one with the full disk", PATIENCE, || {
            all_writes_succeed(&mesh, at, "new")
        });
    }
    assert_eq!(mesh.ask(node, &["GET", &format!("{{{key}}}before")]).expect("a reply"), Reply::Bulk("kept".into()));

    disk.set(Fault::Full, false);
    mesh.until_well(0, 3, PATIENCE);
    mesh.until_settled(0, PATIENCE);
    assert!(keys().all(|key| mesh.ask(node, &["GET", &key]).expect("a reply") == Reply::Bulk("new".into())));
}

#[test]
#[ignore = "slow: make test-long"]
fn healthy_nodes_take_over_from_a_full_disk_and_give_the_ranges_back() {
    healthy_nodes_take_over("through", 2);
    healthy_nodes_take_over("behind", 2);
}

#[test]
#[ignore = "slow: make test-long"]
fn the_only_replicas_are_copied_off_a_full_disk() {
    healthy_nodes_take_over("through", 1);
}

#[test]
#[ignore = "slow: make test-long"]
fn a_full_disk_shows_in_info_and_the_exit_code_and_the_node_still_starts_and_serves_reads() {
    let plan = Plan::of(1, 1).with("KEYVAL__ARCHIVE__MODE", "behind");
    let mut mesh = Mesh::without_nodes(plan.with("KEYVAL__MESH__RANGES", "16").with("KEYVAL__NODE__GRACE", "2s"));
    let Some((node, disk)) = add_on_disk(&mut mesh) else { return };
    let reports = |mesh: &Mesh, status: &str, has_unsaved: bool| {
        let info = persistence(mesh, node);
        ["rdb_last_bgsave_status", "aof_last_write_status"]
            .iter()
            .all(|field| info.contains(&format!("{field}:{status}")))
            && info.contains("rdb_changes_since_last_save:0") != has_unsaved
    };
    let saved = "saved".repeat(4_000);
    until("it takes writes", PATIENCE, || all_writes_succeed(&mesh, node, &saved));
    until("they are archived", PATIENCE, || reports(&mesh, "ok", false));

    disk.set(Fault::Full, true);
    let unsaved = "v".repeat(VALUE);
    let unsaved_keys = ["a", "b", "c", "d"];
    unsaved_keys.iter().for_each(|key| assert_eq!(set(&mesh, key, &unsaved), "OK"));
    until("INFO reports the failure", PATIENCE, || reports(&mesh, "err", true));
    mesh.terminate(node);
    assert_eq!(mesh.ended(node), Some(1));

    // The second start is after a crash, on a disk that lets the archive change no byte.
    for fault in [Fault::Full, Fault::ReadOnly] {
        disk.set(Fault::Full, true);
        disk.set(fault, true);
        mesh.restart(node);
        let is_saved =
            |key: String| mesh.ask(node, &["GET", &key]).is_ok_and(|reply| reply == Reply::Bulk(saved.clone()));
        until("it serves what was archived", PATIENCE, || keys().all(is_saved));
        let from_ring = |key: &&str| mesh.ask(node, &["GET", key]).expect("a reply") == Reply::Bulk(unsaved.clone());
        assert!(unsaved_keys.iter().all(from_ring));
        assert_ne!(set(&mesh, "later", "1"), "OK");
        until("INFO reports the failure", PATIENCE, || persistence(&mesh, node).contains("aof_last_write_status:err"));
        if let Fault::Full = fault {
            mesh.kill(node);
            until("the process has exited", PATIENCE, || mesh.is_gone(node));
        }
    }
    disk.set(Fault::ReadOnly, false);
    disk.set(Fault::Full, false);
    until("the archive catches up", PATIENCE, || reports(&mesh, "ok", false));
    mesh.terminate(node);
    assert_eq!(mesh.ended(node), Some(0));
}
