//! Changes of the roster: many nodes starting at once, growing, shrinking, and dropping nodes.

use std::io::Write;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::client::Reply;
use crate::mesh::{Mesh, Plan, binary, until};

const PATIENCE: Duration = Duration::from_secs(60);

#[test]
fn a_local_mesh_is_healthy_and_even_when_it_reports_ready() {
    let mesh = Mesh::of(Plan::of(3, 2).spread());
    let roster = mesh.ctl(0, &["nodes"]).expect("the roster");
    let heads: Vec<u64> =
        roster["nodes"].as_array().expect("a list").iter().filter_map(|node| node["heads"].as_u64()).collect();
    assert!(heads.len() == 3 && heads.iter().all(|heads| (341..=342).contains(heads)), "{heads:?}");
    assert!((0..3).all(|node| mesh.is_well(node)));
}

#[test]
fn keyval_local_fails_and_is_never_ready_while_another_mesh_has_its_ports() {
    let mesh = Mesh::of(Plan::of(1, 1));
    // The other mesh answers at once, so the outcome must not depend on how soon the node exits.
    for _ in 0..5 {
        let folder = tempfile::tempdir().expect("a folder");
        let mut local = Command::new(binary());
        local.args(["local", "--nodes", "1", "--copies", "1", "--port", &mesh.first_port().to_string()]);
        let output = local.arg("--dir").arg(folder.path()).output().expect("keyval local starts");
        let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(!output.status.success() && !printed.contains("mesh ready"), "{printed}");
    }
}

/// Runs `keyval ctl` on a pseudo-terminal on which `typed` is entered. Returns whether it succeeded, and the screen.
fn on_a_terminal(mesh: &Mesh, arguments: &str, typed: &str) -> (bool, String) {
    let command = format!("'{}' ctl --at {} {arguments}", binary(), mesh.nodes[0].client);
    let mut script = Command::new("script");
    script
        .args(["--quiet", "--return", "--command", &command, "/dev/null"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut script = script.spawn().expect("script, from util-linux, is installed");
    script.stdin.take().expect("piped").write_all(typed.as_bytes()).expect("typed");
    let output = script.wait_with_output().expect("it ends");
    (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
}

#[test]
fn on_a_terminal_a_live_node_is_dropped_only_after_confirmation() {
    let mesh = Mesh::of(Plan::of(4, 3).with("KEYVAL__MESH__RANGES", "16"));
    mesh.until_settled(0, Duration::from_secs(30));
    for declined in ["\n", "n\n"] {
        let (succeeded, screen) = on_a_terminal(&mesh, "drop node-4", declined);
        assert!(!succeeded && screen.contains("is up and holds") && screen.contains("[y/N]"), "{screen}");
        assert_eq!(mesh.roster_size(0), Some(4));
    }
    let (succeeded, screen) = on_a_terminal(&mesh, "drop node-4", "y\n");
    assert!(succeeded, "{screen}");
    mesh.until_well(0, 3, Duration::from_secs(30));
    until("the dropped node has exited", Duration::from_secs(30), || mesh.is_gone(3));
    let (succeeded, screen) = on_a_terminal(&mesh, "drop --yes node-3", "");
    assert!(succeeded && !screen.contains("[y/N]"), "{screen}");
}

/// Runs `keyval ctl` as a script does. Returns whether it succeeded, and what it printed.
fn without_a_terminal(mesh: &Mesh, node: usize, arguments: &str) -> (bool, String) {
    let mut ctl = Command::new(binary());
    let output = ctl.args(["ctl", "--at", &mesh.nodes[node].client]).args(arguments.split(' ')).output();
    let output = output.expect("ctl starts");
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

fn start_three(copies: u8) -> Mesh {
    let plan = Plan::of(3, copies).hasty().with("KEYVAL__MESH__RANGES", "16").with("KEYVAL__FAILURE_TIMEOUT", "2s");
    let mesh = Mesh::of(plan.spread().with("KEYVAL__ARCHIVE__MODE", "through"));
    mesh.until_settled(0, PATIENCE);
    until("all nodes vote", PATIENCE, || mesh.ctl(0, &["status"]).is_some_and(|it| it["nodes"]["voters"] == 3));
    mesh
}

#[test]
fn without_a_terminal_a_last_copy_is_dropped_only_with_yes() {
    let mesh = start_three(1);
    let commander = mesh.commander(&[0, 1, 2]).0;
    let lost = mesh.others(commander)[0];
    let drop = format!("drop {}", mesh.nodes[lost].name);
    mesh.kill(lost);
    until("the node is suspect", PATIENCE, || {
        mesh.ctl(commander, &["status"]).is_some_and(|it| it["nodes"]["up"] == 2)
    });
    let (succeeded, text) = without_a_terminal(&mesh, commander, &drop);
    assert!(!succeeded && text.contains("gives up its copy") && text.contains("--yes"), "{text}");
    assert_eq!(mesh.roster_size(commander), Some(3));
    let (succeeded, text) = without_a_terminal(&mesh, commander, &format!("{drop} --yes"));
    assert!(succeeded, "{text}");
    mesh.until_well(commander, 2, PATIENCE);
}

#[test]
fn a_drain_down_to_one_copy_needs_confirmation() {
    let mesh = start_three(2);
    let (succeeded, text) = without_a_terminal(&mesh, 0, "drain node-3");
    assert!(succeeded, "{text}");
    let (succeeded, text) = without_a_terminal(&mesh, 0, "drain node-2");
    assert!(!succeeded && text.contains("only one copy") && text.contains("--yes"), "{text}");
    let (succeeded, text) = without_a_terminal(&mesh, 0, "drain node-2 --dry-run");
    assert!(succeeded && text.contains("only one copy"), "{text}");
    let (succeeded, screen) = on_a_terminal(&mesh, "drain node-2", "n\n");
    assert!(!succeeded && screen.contains("only one copy") && screen.contains("[y/N]"), "{screen}");
    mesh.until_well(0, 2, PATIENCE);
    let (succeeded, text) = without_a_terminal(&mesh, 0, "drain node-2 --yes");
    assert!(succeeded, "{text}");
    until("the drained node has left", PATIENCE, || mesh.roster_size(0) == Some(1));
}

#[test]
fn a_mesh_that_has_shrunk_below_its_factor_is_unhealthy_until_the_factor_is_lowered() {
    let mesh = start_three(3);
    for (name, left, code) in [("node-3", 2, "[few-drones]"), ("node-2", 1, "[no-redundancy]")] {
        assert!(matches!(mesh.ask(0, &["MESH", "DRAIN", name]), Ok(Reply::Bulk(_))));
        until("the drained node has left", PATIENCE, || mesh.roster_size(0) == Some(left));
        let (is_healthy, text) = without_a_terminal(&mesh, 0, "status");
        assert!(!is_healthy && text.lines().any(|line| line.starts_with("ERROR") && line.ends_with(code)), "{text}");
        // A supervisor must not restart or hold back the remaining nodes.
        for probe in ["health", "ready"] {
            until(probe, PATIENCE, || without_a_terminal(&mesh, 0, probe).0);
        }
        let (succeeded, text) = without_a_terminal(&mesh, 0, &format!("config set replication.factor {left}"));
        assert!(succeeded, "{text}");
        mesh.until_well(0, left, PATIENCE);
    }
}

#[test]
#[ignore = "slow: make test-long"]
fn ten_started_at_once_form_one_mesh() {
    let mesh = Mesh::of(Plan::of(10, 1));
    let all: Vec<usize> = (0..10).collect();
    mesh.until_well(3, 10, Duration::from_secs(60));
    mesh.commander(&all);
    let id = mesh.ask(0, &["HELLO"]).expect("a reply").field("mesh");
    assert!(id.is_some());
    for node in all {
        assert_eq!(mesh.ask(node, &["HELLO"]).expect("a reply").field("mesh"), id);
    }
}

/// With this many ranges, one pass over all of them takes the commander longer than its interval between passes, on any machine.
#[test]
#[ignore = "alone: make test-long"]
fn the_commander_stays_in_office_when_hundreds_of_ranges_report_at_once() {
    let plan = Plan::of(1, 3).spread().with("KEYVAL__MESH__RANGES", "4096").with("KEYVAL__PLACEMENT__BUDGET", "0B");
    let mut mesh = Mesh::of(plan.with("KEYVAL__ARCHIVE__MODE", "off"));
    let before = mesh.commander(&[0]);
    (1..3).for_each(|_| _ = mesh.add(0));
    mesh.until_well(0, 3, Duration::from_secs(60));
    mesh.until_settled(0, Duration::from_secs(60));
    assert_eq!(mesh.commander(&[0, 1, 2]), before);
}

#[test]
#[ignore = "alone: make test-long"]
fn a_mesh_that_grew_to_nine_and_shrank_to_three_survives_its_commander() {
    let mut mesh = Mesh::of(Plan::of(3, 1).hasty());
    for key in 0..200 {
        mesh.ask(0, &["SET", &format!("k{key}"), &format!("v{key}")]).expect("a reply");
    }
    for joined in 3..9 {
        mesh.add(joined % 3);
    }
    mesh.until_well(0, 9, Duration::from_secs(90));
    // The new nodes get their shares automatically, and no key is lost.
    mesh.until_settled(0, Duration::from_secs(90));
    for key in 0..200 {
        let reply = mesh.ask(key % 9, &["GET", &format!("k{key}")]).expect("a reply");
        assert_eq!(reply, Reply::Bulk(format!("v{key}")), "k{key}");
    }

    // Six nodes leave permanently, one at a time: each is killed and then dropped.
    for gone in (3..9).rev() {
        mesh.kill(gone);
        let name = mesh.nodes[gone].name.clone();
        until("the operator's drop is taken", Duration::from_secs(20), || {
            mesh.ctl(0, &["drop", "--yes", &name]).is_some_and(|reply| reply["error"].is_null())
        });
        mesh.nodes.pop();
        until("it is off the roster", Duration::from_secs(20), || mesh.roster_size(0) == Some(gone));
    }
    mesh.until_well(0, 3, Duration::from_secs(60));
    let (commander, term) = mesh.commander(&[0, 1, 2]);
    let start = Instant::now();
    mesh.kill(commander);
    let other = mesh.others(commander)[0];
    until("a new commander is elected", Duration::from_secs(10), || {
        mesh.commander_seen_by(other).is_some_and(|(now, later)| now != commander && later > term)
    });
    assert!(start.elapsed() < Duration::from_secs(3), "took {:?}", start.elapsed());
}

#[test]
fn two_drones_and_a_witness_survive_the_loss_of_either_drone() {
    let mut mesh = Mesh::of(Plan::of(2, 2));
    let witness = mesh.add_with(0, &[("KEYVAL__NODE__ROLE", "witness"), ("KEYVAL__REPLICATION__FACTOR", "3")]);
    mesh.until_well(0, 3, Duration::from_secs(30));
    // The mesh-wide replication factor overrides the witness's own setting, and `CONFIG GET` shows the effective value.
    let factor = mesh.ask(witness, &["CONFIG", "GET", "replication.factor"]).expect("a reply");
    assert_eq!(factor.field("replication.factor"), Some(Reply::Bulk("2".into())));
    let votes = |mesh: &Mesh| {
        let nodes = mesh.ctl(0, &["nodes"])?;
        let its = nodes["nodes"].as_array()?.iter().find(|node| node["role"] == "witness")?.clone();
        Some((its["seat"] == "voter", its["holds"].as_u64()?))
    };
    until("the witness votes, and holds nothing", Duration::from_secs(20), || votes(&mesh) == Some((true, 0)));
    mesh.ask(witness, &["SET", "k", "v"]).expect("a reply");
    let (commander, term) = mesh.commander(&[0, 1, 2]);
    assert_ne!(commander, witness, "a witness is never the commander");
    mesh.kill(commander);
    let other = 1 - commander;
    until("the other drone is the commander", Duration::from_secs(10), || {
        mesh.commander_seen_by(other).is_some_and(|(now, later)| now == other && later > term)
    });
    until("it serves all", Duration::from_secs(10), || {
        mesh.ctl(other, &["status"]).is_some_and(|status| status["ranges"]["served"] == 1024)
    });
    assert_eq!(mesh.ask(witness, &["GET", "k"]).expect("a reply"), Reply::Bulk("v".into()));
    assert_eq!(mesh.ask(other, &["SET", "k", "w"]).expect("a reply"), Reply::Simple("OK".into()));
}

#[test]
#[ignore = "slow: make test-long"]
fn an_expired_node_rejoins_as_a_new_node() {
    let mut mesh = Mesh::of(Plan::of(2, 2).with("KEYVAL__NODE_EXPIRY", "8s"));
    let away = mesh.add_with(0, &[("KEYVAL__NODE__ON_TERM", "leave")]);
    mesh.until_well(0, 3, Duration::from_secs(30));
    mesh.kill(away);
    until("the node has expired from the roster", Duration::from_secs(40), || mesh.roster_size(0) == Some(2));
    mesh.restart(away);
    mesh.until_well(0, 3, Duration::from_secs(30));
}
