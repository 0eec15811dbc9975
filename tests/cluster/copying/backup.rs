//! A backup is a consistent snapshot, even while clients write, and can be restored into a mesh of any size.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::client::Client;
use crate::mesh::{Mesh, Plan, binary, until};
use crate::number_from_environment;
use crate::support::background_threads::{BackgroundThreads, StopSignal};

/// The number of clients that write during the backup.
const WRITERS: usize = 4;
/// An expiry far in the future.
const EXPIRY_MS: u64 = 4_102_444_800_000;

pub fn mesh(nodes: usize) -> Mesh {
    let mesh = Mesh::of(Plan::of(nodes, 2));
    mesh.until_well(0, nodes, Duration::from_secs(120));
    mesh
}

/// Runs `keyval` with these arguments, asserts that it succeeds, and returns its JSON output.
pub fn keyval(arguments: &[&str]) -> Value {
    json(Command::new(binary()).args(arguments))
}

/// Runs a command, asserts that it succeeds, and returns its JSON output.
pub fn json(command: &mut Command) -> Value {
    let output = command.output().expect("it starts");
    let (stdout_text, stderr_text) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    eprintln!("{command:?}: {stdout_text}{stderr_text}");
    assert!(output.status.success(), "it failed");
    serde_json::from_str(&stdout_text).unwrap_or_default()
}

pub fn back_up(mesh: &Mesh, folder: &Path) -> Value {
    keyval(&["ctl", "backup", folder.to_str().expect("text"), "--json", "--at", &mesh.nodes[1].client])
}

pub fn restore(mesh: &Mesh, folder: &Path) -> Value {
    keyval(&["restore", folder.to_str().expect("text"), "--json", "--at", &mesh.nodes[0].client])
}

pub fn verify(mesh: &Mesh) -> Value {
    keyval(&["ctl", "verify", "--json", "--at", &mesh.nodes[0].client])
}

/// Writes `keys` keys with values of `bytes` bytes. Every third key has an expiry.
pub fn fill(mesh: &Mesh, keys: u64, bytes: usize) {
    fill_with(mesh, keys, "x".repeat(bytes));
}

pub fn fill_with(mesh: &Mesh, keys: u64, value: impl std::fmt::Display) {
    let mut client = mesh.client(0);
    let end = EXPIRY_MS.to_string();
    for first in (0..keys).step_by(500) {
        for key in first..keys.min(first + 500) {
            let key_name = format!("filled:{key}");
            let value = value.to_string();
            let arguments = ["SET", &key_name, &value, "PXAT", &end];
            client.send(if key % 3 == 0 { &arguments } else { &arguments[..3] }).expect("it is sent");
        }
        for _ in first..keys.min(first + 500) {
            assert_eq!(client.reply().expect("a reply").text().as_deref(), Some("OK"));
        }
    }
}

/// Writes numbered keys one at a time until stopped. Returns the number of writes and the longest latency.
fn write_in_order(address: &str, writer: usize, stop_signal: &StopSignal) -> (usize, Duration) {
    let mut client = Client::connect(address, Duration::from_secs(5)).expect("a connection");
    let (mut number, mut longest) = (0, Duration::ZERO);
    while !stop_signal.is_set() {
        let begun = Instant::now();
        let reply = client.ask(&["SET", &format!("w{writer}:{number}"), &number.to_string()]).expect("a reply");
        assert_eq!(reply.text().as_deref(), Some("OK"), "{reply:?}");
        longest = longest.max(begun.elapsed());
        number += 1;
    }
    (number, longest)
}

#[test]
#[ignore = "slow: make test-long"]
fn a_backup_of_three_nodes_under_load_is_consistent_and_restores_into_five() {
    let folder = tempfile::tempdir().expect("a folder");
    let (backup, quiet) = (folder.path().join("backup"), folder.path().join("quiet"));
    let made = {
        let mesh = mesh(3);
        fill(&mesh, number_from_environment("KEYVAL_KEYS", 20_000), 100);
        let (background, stop_signal) = BackgroundThreads::start();
        let (made, written) = thread::scope(|scope| {
            let address = |writer: usize| mesh.nodes[writer % 3].client.clone();
            let stop_signal = &stop_signal;
            let writers: Vec<_> = (0..WRITERS)
                .map(|writer| (writer, address(writer)))
                .map(|(writer, address)| scope.spawn(move || write_in_order(&address, writer, stop_signal)))
                .collect();
            let made = back_up(&mesh, &backup);
            drop(background);
            (made, writers.into_iter().map(|writer| writer.join().expect("it wrote")).collect::<Vec<_>>())
        });
        eprintln!("written meanwhile, and the longest wait: {written:?}");
        // Without concurrent writes, the backup has the same digest as the mesh.
        let (again, now) = (back_up(&mesh, &quiet), verify(&mesh));
        assert_eq!((&again["digest"], &again["keys"]), (&now["digest"], &now["keys"]));
        assert_ne!(again["digest"], made["digest"]);
        made
    };
    let mesh = mesh(5);
    let restored = restore(&mesh, &backup);
    let now = verify(&mesh);
    assert_eq!((&restored["digest"], &restored["keys"]), (&made["digest"], &made["keys"]));
    assert_eq!((&now["digest"], &now["keys"], now["well"].as_bool()), (&made["digest"], &made["keys"], Some(true)));
    // The snapshot has a prefix of each client's writes, without gaps.
    let lines = folder.path().join("lines");
    keyval(&["ctl", "export", lines.to_str().expect("text"), "--at", &mesh.nodes[2].client]);
    let text = fs::read_to_string(&lines).expect("lines");
    for writer in 0..WRITERS {
        let start = format!("{{\"key\":\"w{writer}:");
        let numbers =
            text.lines().filter_map(|line| line.strip_prefix(&start)?.split('"').next()?.parse::<usize>().ok());
        let (count, last) = numbers.fold((0, 0), |(count, last), number| (count + 1, last.max(number)));
        assert!(count > 0 && last + 1 == count, "writer {writer}: {count} writes up to number {last}");
    }
}

#[test]
#[ignore = "slow: make test-long"]
fn a_killed_backup_resumes_and_an_export_imports_unchanged() {
    let folder = tempfile::tempdir().expect("a folder");
    let (backup, lines) = (folder.path().join("backup"), folder.path().join("lines"));
    let mesh = mesh(3);
    fill(&mesh, 20_000, 1_000);
    let mut child = Command::new(binary())
        .args(["ctl", "backup", backup.to_str().expect("text"), "--at", &mesh.nodes[0].client])
        .stdout(Stdio::null())
        .spawn()
        .expect("it starts");
    let length = || fs::metadata(backup.join("ranges.data")).map_or(0, |file| file.len());
    until("a part of it is copied", Duration::from_secs(20), || length() > 2 << 20);
    child.kill().expect("a child of ours");
    child.wait().expect("it has ended");
    assert!(!backup.join("manifest.json").exists(), "it was killed in the middle");
    let kept = length();
    mesh.ask(0, &["DEL", "filled:1", "filled:2"]).expect("a reply");
    let (made, now) = (back_up(&mesh, &backup), verify(&mesh));
    assert_eq!((&made["digest"], made["keys"].as_u64()), (&now["digest"], Some(19_998)));
    // The resumed backup does not copy the finished ranges again.
    assert!(kept > 2 << 20 && length() < 25 << 20, "{kept} bytes, then {}", length());

    let at = &mesh.nodes[1].client;
    for form in [&[][..], &["--cbor"]] {
        let arguments = |verb| [&["ctl", verb, lines.to_str().expect("text"), "--at", at], form].concat();
        keyval(&arguments("export"));
        mesh.ask(0, &["FLUSHALL"]).expect("a reply");
        keyval(&arguments("import"));
        assert_eq!(verify(&mesh)["digest"], made["digest"]);
    }
}
