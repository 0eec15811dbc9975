//! Deleting, renaming and copying a whole large collection in a packed mesh, while nodes are killed.

use std::thread;
use std::time::{Duration, Instant};

use super::sample::call;
use super::{TIMEOUT, connect, plan, start};
use crate::client::Reply;
use crate::commands::cross_range::loads::write_all;
use crate::mesh::{Mesh, until};

const NODES: usize = 3;

/// Each command, and whether the keys `old` and `new` have the members afterwards. Before, only `old` has.
const COMMANDS: [(&str, [bool; 2]); 3] =
    [("COPY old new", [true, true]), ("RENAME old new", [false, true]), ("DEL old", [false, false])];

#[derive(Clone, Copy, Debug)]
enum Victim {
    Head,
    Tail,
    All,
}

fn packed_mesh() -> Mesh {
    let plan = plan(2).with_spread("never").with("KEYVAL__ARCHIVE__MODE", "through");
    start(plan.with("KEYVAL__FAILURE_TIMEOUT", "2s"), NODES)
}

fn fill(mesh: &Mesh, members: usize) {
    let client = &mut connect(mesh, 0);
    call(client, "DEL old new");
    let add = |first: usize| format!("SADD old{}", (first..first + 500).map(|n| format!(" m{n}")).collect::<String>());
    write_all(client, (0..members).step_by(500).map(add));
}

/// Which of the two keys have the members. A key has all of them or none.
fn holders(mesh: &Mesh, members: usize) -> [bool; 2] {
    let client = &mut connect(mesh, 0);
    ["old", "new"].map(|key| {
        let Reply::Array(found) = call(client, &format!("SMEMBERS {key}")) else { panic!("no members") };
        assert!(found.is_empty() || found.len() == members, "{key} has {} members", found.len());
        assert_eq!(call(client, &format!("SCARD {key}")), Reply::Integer(found.len() as i64));
        !found.is_empty()
    })
}

fn assert_whole_after_a_kill(mesh: &mut Mesh, members: usize, round: usize, victim: Victim, delay: Duration) {
    let (command, after) = COMMANDS[round % COMMANDS.len()];
    fill(mesh, members);
    let chain = mesh.holders(0, "old");
    let victims = match victim {
        Victim::Head => vec![chain[0]],
        Victim::Tail => vec![chain[1]],
        Victim::All => (0..NODES).collect(),
    };
    let mut client = connect(mesh, chain[0]);
    client.send(&command.split(' ').collect::<Vec<_>>()).expect("the node reads");
    thread::sleep(delay); // deliberate delay: it chooses the moment of the kill
    victims.iter().for_each(|node| mesh.kill(*node));
    let is_acknowledged = client.reply().is_ok_and(|reply| !matches!(reply, Reply::Error(_)));
    victims.iter().for_each(|node| mesh.restart(*node));
    (0..NODES).for_each(|node| mesh.until_well(node, NODES, TIMEOUT));

    let found = holders(mesh, members);
    assert!(
        found == after || !is_acknowledged && found == [true, false],
        "{command}, {victim:?}, {delay:?}: {found:?}"
    );
    until("the replicas agree", TIMEOUT, || mesh.ctl(0, &["verify"]).is_some_and(|it| it["well"] == true));
}

#[test]
fn a_copy_a_rename_and_a_deletion_of_20_000_members_are_whole_after_a_kill() {
    let mut mesh = packed_mesh();
    for (round, victim) in [Victim::Head, Victim::All, Victim::Tail].into_iter().enumerate() {
        assert_whole_after_a_kill(&mut mesh, 20_000, round, victim, Duration::from_millis(20));
    }
}

#[test]
#[ignore = "weekly: make test-weekly"]
fn a_copy_a_rename_and_a_deletion_of_a_million_members_are_whole_after_any_kill() {
    const MEMBERS: usize = 1_000_000;
    let mut mesh = packed_mesh();
    fill(&mesh, MEMBERS);
    let began = Instant::now();
    call(&mut connect(&mesh, 0), "RENAME old new");
    let duration = began.elapsed();
    eprintln!("RENAME took {duration:?}");
    for (number, victim) in [Victim::Head, Victim::Tail, Victim::All].into_iter().enumerate() {
        for round in 0..COMMANDS.len() {
            // Early in the command, late in it, and after its reply.
            let share = [0.3, 0.8, 1.5][(number + round) % 3];
            let delay = if round == 2 { Duration::from_millis(3) } else { duration };
            assert_whole_after_a_kill(&mut mesh, MEMBERS, round, victim, delay.mul_f64(share));
        }
    }
}
