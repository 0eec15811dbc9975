//! A command with a large value may take longer than any timeout, as long as it makes progress.

use std::thread;
use std::time::Duration;

use crate::client::{Client, Reply};
use crate::mesh::{Mesh, Plan, until};
use crate::proxy::LinkState;

const PATIENCE: Duration = Duration::from_secs(120);

/// The proxy holds 1 MiB at a time, so each transfer of 48 MiB takes longer than a command's 2.5 s.
const SLOW: LinkState = LinkState { cut: false, delay: Duration::from_millis(100) };

fn settled(plan: Plan) -> Mesh {
    let mesh = Mesh::of(plan.hasty().with("KEYVAL__MESH__RANGES", "16"));
    mesh.until_well(0, mesh.nodes.len(), PATIENCE);
    mesh.until_settled(0, PATIENCE);
    mesh
}

/// A key of which the first node has no replica, and its replicas.
fn remote_key(mesh: &Mesh) -> (String, Vec<usize>) {
    let mut keys = (0..).map(|number| format!("{{{number}}}")).map(|key| (mesh.holders(0, &key), key));
    keys.find(|(replicas, _)| !replicas.contains(&0)).map(|(replicas, key)| (key, replicas)).expect("there is one")
}

fn connect(mesh: &Mesh, node: usize) -> Client {
    Client::connect(&mesh.nodes[node].client, PATIENCE).expect("it runs")
}

fn ask_once(client: &mut Client, command: &[&str]) -> Reply {
    client.ask(command).expect("a reply")
}

/// A command can fail if its range moves while it, or its reply, is behind a large value.
/// An `INCR` is not repeated after `UNCERTAIN`, because it could then be applied twice.
fn ask_until_applied(client: &mut Client, command: &[&str]) -> Reply {
    let is_idempotent = command[0] != "INCR";
    let is_transient = |text: &str| text.starts_with("TRYAGAIN") || is_idempotent && text.starts_with("UNCERTAIN");
    let mut replies = (0..5).map(|_| ask_once(client, command));
    replies
        .find(|reply| !matches!(reply, Reply::Error(text) if is_transient(text)))
        .expect("one of five tries succeeds")
}

/// Writes and reads a value through the first node, while another client keeps writing to the same range.
/// Returns how many of that client's writes were uncertain.
fn assert_round_trip(mesh: &Mesh, key: &str, bytes: usize, ask: fn(&mut Client, &[&str]) -> Reply) -> i64 {
    let counter = format!("{key}counter");
    let (mut acknowledged, mut uncertain) = (0, 0);
    let (mut client, mut bystander, value) = (connect(mesh, 0), connect(mesh, 0), "v".repeat(bytes));
    thread::scope(|scope| {
        let large = scope.spawn(|| {
            assert_eq!(ask(&mut client, &["SET", key, &value]), Reply::Simple("OK".into()));
            match ask(&mut client, &["GET", key]) {
                Reply::Bulk(read) => assert!(read == value),
                other => panic!("{other:?}"),
            }
        });
        until("the value has been written and read", PATIENCE, || {
            match ask(&mut bystander, &["INCR", &counter]) {
                Reply::Integer(_) => acknowledged += 1,
                Reply::Error(text) if text.starts_with("UNCERTAIN") => uncertain += 1,
                other => panic!("{other:?}"),
            }
            large.is_finished()
        });
    });
    let Reply::Bulk(count) = ask(&mut bystander, &["GET", &counter]) else { panic!("the counter is missing") };
    let count: i64 = count.parse().expect("a number");
    let possible = acknowledged..=acknowledged + uncertain;
    assert!(possible.contains(&count), "the counter is {count}, not in {possible:?}");
    uncertain
}

#[test]
#[ignore = "slow: make test-long"]
fn a_large_value_is_forwarded_replicated_and_read_back_over_slow_links() {
    let mesh = settled(Plan::of(3, 2).spread().with_faults(1));
    let (key, _) = remote_key(&mesh);
    // All links are equally slow, so the mesh moves nothing.
    for (from, to) in (0..3).flat_map(|from| mesh.others(from).into_iter().map(move |to| (from, to))) {
        mesh.proxy.as_ref().expect("planned").set(from, to, SLOW);
    }
    assert_eq!(assert_round_trip(&mesh, &key, 48 << 20, ask_once), 0);
}

#[test]
#[ignore = "slow: make test-long"]
fn a_large_value_arrives_while_its_range_moves_away_from_slow_links() {
    let mesh = settled(Plan::of(3, 2).spread().with_faults(1));
    let (key, replicas) = remote_key(&mesh);
    for (from, to) in [(0, replicas[0]), (replicas[0], replicas[1]), (replicas[0], 0)] {
        mesh.proxy.as_ref().expect("planned").set(from, to, SLOW);
    }
    assert_round_trip(&mesh, &key, 48 << 20, ask_until_applied);
}

#[test]
#[ignore = "alone: make test-long"]
fn the_largest_value_is_forwarded_replicated_archived_and_read_back() {
    let mesh = settled(Plan::of(3, 2).spread().with("KEYVAL__ARCHIVE__MODE", "behind"));
    assert_eq!(assert_round_trip(&mesh, &remote_key(&mesh).0, 512 << 20, ask_once), 0);
}
