//! Ends all replicas at once or in turn, under load, and checks the README's guarantees and the mesh's verdict.
//!
//! `KEYVAL_ROUNDS` sets the number of rounds. The tests with power cuts need root, like those of `disks`.

use std::time::Duration;

use super::disks::{Disk, Fault, skip};
use super::ledger_load::Ledger;
use crate::client::Reply;
use crate::mesh::{Mesh, Plan, until};
use crate::placement::pinned::{ask, connect, expect};
use crate::rounds;
use crate::upgrades::fixture::unpack;

const PATIENCE: Duration = Duration::from_secs(90);

/// A mesh that has grown node by node, with the default archive. Learned groups would take the transfers into one shard.
struct Hosts {
    /// Dropped before the mesh, whose folder cannot be removed while disks are mounted in it.
    disks: Vec<Disk>,
    mesh: Mesh,
    ledger: Ledger,
}

impl Hosts {
    fn start(nodes: usize, mode: &str, has_disks: bool) -> Option<Self> {
        let mut mesh = Mesh::without_nodes(Plan::of(nodes, 2).without_learning().with("KEYVAL__ARCHIVE__MODE", mode));
        let mut disks = Vec::new();
        for node in 1..=nodes {
            if has_disks {
                let folder = mesh.folder();
                let Some(disk) = Disk::mount_of(
                    512 << 20,
                    &folder.join(format!("disk-{node}")),
                    folder.join(format!("node-{node}")),
                ) else {
                    skip();
                    return None;
                };
                disks.push(disk);
            }
            mesh.add(0);
        }
        mesh.until_well(0, nodes, PATIENCE);
        mesh.until_settled(0, PATIENCE);
        Some(Self { disks, mesh, ledger: Ledger::new() })
    }

    fn all(&self) -> Vec<usize> {
        (0..self.mesh.nodes.len()).collect()
    }

    /// Ends these nodes at one instant, while clients write through `through`. The length of the load varies with the round.
    fn end_under_load(&mut self, round: usize, through: &[usize], nodes: &[usize], cuts_power: bool) {
        let Self { mesh, disks, ledger } = self;
        ledger.write_until(mesh, through, 10 + round as u64 * 37 % 50, || {
            if cuts_power {
                nodes.iter().for_each(|node| mesh.pause(*node));
                nodes.iter().for_each(|node| disks[*node].cut_power());
            }
            mesh.kill_together(nodes);
        });
        nodes.iter().filter(|_| cuts_power).for_each(|node| disks[*node].mount_again());
    }

    /// Starts these nodes again. Returns what is lost, and the events of the recoveries.
    fn recover(&mut self, nodes: &[usize], after_event: u64) -> (Vec<String>, Vec<String>) {
        nodes.iter().for_each(|node| self.mesh.restart(*node));
        self.mesh.until_well(0, self.mesh.nodes.len(), PATIENCE);
        let losses = self.ledger.losses(&self.mesh, 0);
        let events =
            self.events().into_iter().filter(|(number, text)| *number > after_event && text.contains("recovered"));
        // A node that has failed several times would otherwise wait minutes before it heads a range again.
        until("a rebalance is ordered", PATIENCE, || {
            self.mesh.ask(0, &["MESH", "REBALANCE"]).is_ok_and(|reply| !matches!(reply, Reply::Error(_)))
        });
        self.mesh.until_settled(0, PATIENCE);
        (losses, events.map(|(_, text)| text).collect())
    }

    fn events(&self) -> Vec<(u64, String)> {
        let reply = self.mesh.ask(0, &["MESH", "WATCH"]).expect("a reply").text().expect("JSON");
        let watched: serde_json::Value = serde_json::from_str(&reply).expect("JSON");
        let event = |it: &serde_json::Value| (it["number"].as_u64().expect("a number"), it["text"].to_string());
        watched["events"].as_array().expect("a list").iter().map(event).collect()
    }

    fn last_event(&self) -> u64 {
        self.events().iter().map(|(number, _)| *number).max().unwrap_or(0)
    }

    fn notices(&self) -> String {
        self.mesh.ctl(0, &["status"]).expect("a status")["notices"].to_string()
    }
}

fn kill_all_nodes(nodes: usize, mode: &str) {
    let mut hosts = Hosts::start(nodes, mode, false).expect("it needs no disks");
    let all = hosts.all();
    for round in 0..rounds(2) {
        let last_event = hosts.last_event();
        hosts.end_under_load(round, &all, &all, false);
        let (losses, verdicts) = hosts.recover(&all, last_event);
        assert_eq!(losses, [""; 0], "round {round}");
        assert!(!verdicts.is_empty() && verdicts.iter().all(|it| it.contains("nothing was lost")), "{verdicts:?}");
        let notices = hosts.notices();
        assert!(notices.contains("nothing was lost") && !notices.contains("data-"), "{notices}");
    }
}

#[test]
fn killing_the_only_node_loses_nothing() {
    kill_all_nodes(1, "behind");
}

#[test]
fn killing_three_nodes_loses_nothing() {
    kill_all_nodes(3, "behind");
}

#[test]
#[ignore = "slow: make test-long"]
fn killing_six_nodes_loses_nothing() {
    kill_all_nodes(6, "behind");
}

#[test]
fn write_through_loses_nothing() {
    kill_all_nodes(3, "through");
}

fn kill_one_copy_and_cut_the_power_of_the_other(nodes: usize) {
    let Some(mut hosts) = Hosts::start(nodes, "behind", true) else { return };
    hosts.mesh.ctl(0, &["config", "set", "replication.repair_after", "10m"]).expect("it is set");
    for round in 0..rounds(2) {
        // The replicas' roles alternate.
        let replicas = hosts.mesh.holders(0, "counter:1");
        let first = replicas[round % 2];
        let second = replicas[1 - round % 2];
        let others = hosts.mesh.others(first);
        // A spread mesh replaces a process that has exited at once. So there the node falls silent first, as on a dead host.
        let is_spread = hosts.mesh.ctl(0, &["map"]).expect("a map")["runs"].as_array().expect("a list").len() > 1;
        if is_spread {
            hosts.mesh.pause(first);
        } else {
            hosts.end_under_load(round, &others, &[first], false);
        }
        until("one replica is left", PATIENCE, || hosts.mesh.holders(second, "counter:1") == [second]);
        hosts.end_under_load(round, &others, &[second], true);
        if is_spread {
            hosts.mesh.kill_together(&[first]);
        }
        assert_eq!(hosts.recover(&[second, first], 0).0, [""; 0], "round {round}");
    }
}

#[test]
fn the_last_copy_loses_nothing_in_a_power_cut() {
    kill_one_copy_and_cut_the_power_of_the_other(3);
}

#[test]
#[ignore = "slow: make test-long"]
fn the_last_copy_among_six_nodes_loses_nothing_in_a_power_cut() {
    kill_one_copy_and_cut_the_power_of_the_other(6);
}

/// With `of_one_shard`, only the hosts of one end of a transfer lose power.
fn cut_power(nodes: usize, of_one_shard: bool) {
    let Some(mut hosts) = Hosts::start(nodes, "behind", true) else { return };
    let all = hosts.all();
    let mut lossy_rounds = 0;
    for round in 0..rounds(2) {
        let last_event = hosts.last_event();
        let victims = if of_one_shard { hosts.mesh.holders(0, "to:1") } else { all.clone() };
        hosts.end_under_load(round, &all, &victims, true);
        let (losses, verdicts) = hosts.recover(&victims, last_event);
        lossy_rounds += usize::from(!losses.is_empty());
        assert!(!verdicts.is_empty() && verdicts.iter().all(|it| it.contains("may be lost")), "{verdicts:?}");
        assert!(hosts.notices().contains("data-maybe-lost"), "{}", hosts.notices());
    }
    eprintln!("{lossy_rounds} rounds lost writes");
}

#[test]
#[ignore = "slow: make test-long"]
fn a_power_cut_of_the_only_node_tears_nothing() {
    cut_power(1, false);
}

#[test]
#[ignore = "slow: make test-long"]
fn a_power_cut_of_three_nodes_tears_nothing() {
    cut_power(3, false);
}

#[test]
fn a_power_cut_of_six_nodes_tears_nothing() {
    cut_power(6, false);
}

#[test]
#[ignore = "slow: make test-long"]
fn a_power_cut_of_the_hosts_of_a_packed_shard_tears_nothing() {
    cut_power(3, true);
}

#[test]
#[ignore = "slow: make test-long"]
fn a_power_cut_of_the_hosts_of_one_shard_tears_nothing() {
    cut_power(6, true);
}

fn fill_all_disks(nodes: usize) {
    let Some(mut hosts) = Hosts::start(nodes, "behind", true) else { return };
    let all = hosts.all();
    let Hosts { mesh, disks, ledger } = &mut hosts;
    ledger.write_until(mesh, &all, 10, || {
        disks.iter().for_each(|disk| disk.set(Fault::Full, true));
        let mut client = connect(&mesh.nodes[0].client, 0);
        until("writes are refused", PATIENCE, || {
            let reply = ask(&mut client, &format!("SET filler {}", "v".repeat(64 << 10)));
            reply.starts_with("-MISCONF") && reply.contains("disk")
        });
        assert_eq!(ask(&mut client, "EXISTS absent"), "0");
        mesh.kill_together(&all);
    });
    // The nodes start on full disks, and serve the writes from their rings.
    all.iter().for_each(|node| mesh.restart(*node));
    until("the mesh serves", PATIENCE, || {
        mesh.ask(0, &["GET", "counter:1"]).is_ok_and(|reply| reply.text().is_some_and(|it| it.parse::<u64>().is_ok()))
    });
    disks.iter().for_each(|disk| disk.set(Fault::Full, false));
    assert_eq!(hosts.recover(&[], 0).0, [""; 0]);
}

#[test]
#[ignore = "slow: make test-long"]
fn a_full_disk_on_the_only_node_loses_nothing() {
    fill_all_disks(1);
}

#[test]
fn full_disks_on_three_nodes_refuse_writes_and_lose_nothing() {
    fill_all_disks(3);
}

#[test]
#[ignore = "slow: make test-long"]
fn full_disks_on_six_nodes_lose_nothing() {
    fill_all_disks(6);
}

/// `tests/fixtures/generate-ring.sh` made the fixture, whose archive lacks these writes.
#[test]
fn a_stored_ring_is_replayed_by_a_node_and_by_dump() {
    let mut mesh = Mesh::without_nodes(Plan::of(1, 1).with("KEYVAL__ARCHIVE__MODE", "behind"));
    unpack("ring-1", mesh.folder());
    let data_dir = mesh.folder().join("node-1");
    let dump =
        std::process::Command::new(crate::mesh::binary()).arg("dump").arg(data_dir).args(["--keys", "-"]).output();
    assert!(String::from_utf8_lossy(&dump.expect("it runs").stdout).contains("only in the ring"));
    mesh.add(0);
    mesh.until_well(0, 1, PATIENCE);
    let exchanges = [
        ("GET archived", "kept"),
        ("GET deleted", "nil"),
        ("GET string", "only in the ring"),
        ("MGET first second third", "[1 2 3]"),
        ("HGETALL hash", "[field value]"),
        ("LRANGE list 0 -1", "[b c]"),
        ("EXPIRETIME string", "32503680000"),
    ];
    expect(&mut connect(&mesh.nodes[0].client, 0), &exchanges);
}
