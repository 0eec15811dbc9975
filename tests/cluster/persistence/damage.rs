//! Archives with flipped bytes: each range is recovered from any intact copy, or else is not served.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::time::Duration;

use keyval_storage::archive::{Archive, Embedded};

use super::archive::offsets_of;
use crate::client::Client;
use crate::copying::backup::{self, keyval};
use crate::mesh::{Mesh, Plan, until};
use crate::placement::pinned::{ask, connect, expect, show};

const PATIENCE: Duration = Duration::from_secs(60);

/// Keys of different ranges.
const KEYS: [&str; 2] = ["first", "second"];

fn value_of(key: &str) -> String {
    format!("the-value-of-{key}-in-which-a-byte-is-changed")
}

/// A packed mesh whose archives have compacted the keys.
fn loaded(nodes: usize) -> Mesh {
    let mut mesh = Mesh::without_nodes(Plan::of(nodes, 2).with_spread("never").with("KEYVAL__ARCHIVE__MODE", "behind"));
    (0..nodes).for_each(|_| _ = mesh.add(0));
    mesh.until_well(0, nodes, PATIENCE);
    mesh.until_settled(0, PATIENCE);
    backup::fill(&mesh, 5_000, 20);
    let mut client = connect(&mesh.nodes[0].client, 0);
    KEYS.iter().for_each(|key| expect(&mut client, &[(&format!("SET {key} {}", value_of(key)), "OK")]));
    expect(&mut client, &[("SET sound 1", "OK")]);
    mesh
}

/// Stops all nodes, and then damages a key's range in the archives of some.
fn damage(mesh: &mut Mesh, victims: &[(usize, &str)]) {
    let all: Vec<usize> = (0..mesh.nodes.len()).collect();
    assert_eq!(ask(&mut connect(&mesh.nodes[0].client, 0), "SAVE"), "OK");
    mesh.kill_together(&all);
    for (node, key) in victims {
        let archive = mesh.nodes[*node].data_dir.join("archive");
        // Opening the archive for a read moves its write-ahead log into the other files.
        Embedded::reopen(&archive).expect("it opens").ranges().expect("it is read");
        let mut changed = 0;
        for path in [Embedded::FILE, Embedded::ANNEX].map(|file| archive.join(file)) {
            let file = OpenOptions::new().write(true).open(&path).expect("its archive");
            for offset in offsets_of(value_of(key).as_bytes(), &path) {
                file.write_all_at(b"#", offset as u64 + 4).expect("it can be written");
                changed += 1;
            }
        }
        assert!(changed > 0, "{key} is not in the archive of node {node}");
    }
    all.iter().for_each(|node| mesh.restart(*node));
}

fn problems(mesh: &Mesh) -> String {
    mesh.ctl(0, &["status"]).unwrap_or_default()["problems"].to_string()
}

#[test]
fn ranges_that_are_damaged_on_different_replicas_are_all_recovered() {
    let mut mesh = loaded(3);
    let digest = backup::verify(&mesh)["digest"].clone();
    let replicas = mesh.holders(0, "first");
    damage(&mut mesh, &[(replicas[0], KEYS[0]), (replicas[1], KEYS[1])]);
    mesh.until_well(0, 3, PATIENCE);
    mesh.until_settled(0, PATIENCE);
    assert!(replicas.iter().all(|node| fs::read_to_string(&mesh.nodes[*node].log).unwrap().contains("is damaged")));
    let after = backup::verify(&mesh);
    assert_eq!((&after["well"], &after["digest"]), (&true.into(), &digest));
    assert!(mesh.ctl(0, &["status"]).expect("a status")["notices"].to_string().contains("nothing was lost"));
}

fn assert_refuses(client: &mut Client) {
    let commands: [&[&str]; 9] = [
        &["GET", "first"],
        &["SET", "first", "new"],
        &["MGET", "sound", "first"],
        &["DEL", "sound", "first"],
        &["BLPOP", "first", "1"],
        &["EVAL", "return redis.call('EXISTS', 'first')", "1", "sound"],
        &["EVAL", "for _ = 1, 2e7 do end return redis.pcall('EXISTS', 'first')", "1", "sound"],
        &["KEYS", "*"],
        &["DBSIZE"],
    ];
    for command in commands {
        let reply = show(client.ask(command).expect("a reply"));
        assert!(reply.starts_with("-DAMAGED"), "{command:?}: {reply:.200}");
    }
    expect(client, &[("GET sound", "1"), ("SET other 2", "OK")]);
}

fn lose_a_range(nodes: usize) {
    let mut mesh = loaded(nodes);
    let at = mesh.nodes[0].client.clone();
    let folder = mesh.folder().join("backups");
    let backups = folder.to_str().expect("text");
    keyval(&["ctl", "--at", &at, "backup", backups, "--json"]);
    let victims: Vec<_> = mesh.holders(0, "first").into_iter().map(|node| (node, KEYS[0])).collect();
    damage(&mut mesh, &victims);
    // The range stays unserved through another restart.
    for is_last in [false, true] {
        until("the other ranges are served", PATIENCE, || {
            problems(&mesh).contains("ranges-damaged") && mesh.ask(0, &["GET", "sound"]).is_ok_and(|it| show(it) == "1")
        });
        assert_refuses(&mut connect(&at, 0));
        assert!(!mesh.is_well(0));
        let refusal = mesh.ctl(0, &["backup", &format!("{backups}-with-a-hole")]).expect("an answer");
        assert!(refusal["error"].as_str().is_some_and(|it| it.starts_with("DAMAGED")), "{refusal}");
        if !is_last {
            damage(&mut mesh, &[]);
        }
    }
    mesh.ctl(0, &["accept-loss"]).expect("it is accepted");
    mesh.until_well(0, nodes, PATIENCE);
    expect(&mut connect(&at, 0), &[("GET first", "nil")]);
    keyval(&["restore", backups, "--at", &at, "--keep-existing", "--json"]);
    expect(&mut connect(&at, 0), &[("GET first", &value_of("first"))]);
}

#[test]
fn a_range_without_an_intact_copy_is_not_served_until_its_loss_is_accepted() {
    lose_a_range(3);
}

#[test]
fn the_only_node_does_not_serve_a_damaged_range() {
    lose_a_range(1);
}
