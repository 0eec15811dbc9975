//! Most nodes stall, or one is cut off from them.

use std::thread;
use std::time::{Duration, Instant};

use super::{KEY, TIMEOUT, connect, is_error, send, three_nodes, waiting_writes};
use crate::client::Reply;
use crate::mesh::{Plan, until};
use crate::proxy::LinkState;

/// Commands of each route, for a mesh in which `{q}jobs` has elements.
const COMMANDS: [&[&str]; 8] = [
    &["INCR {q}count", "GET {q}count"],
    &["GET absent"],
    &["MSET a 1 b 2 c 3"],
    &["MULTI", "INCR d", "INCR e", "EXEC"],
    &["EVAL return(redis.call('INCR',KEYS[1])) 1 f"],
    &["BRPOP {q}jobs 1"],
    &["BRPOP urgent {q}jobs 1"],
    &["SCAN 0"],
];

#[test]
fn commands_of_every_route_outwait_a_stall_of_two_nodes_and_status_says_so() {
    for (spread, live_role) in [("auto", 0), ("always", 2)] {
        let (mesh, roles) = three_nodes(Plan::of(3, 2).with_spread(spread));
        let live = roles[live_role];
        assert_eq!(mesh.ask(live, &["RPUSH", "{q}jobs", "1", "2", "3"]).unwrap(), Reply::Integer(3));
        mesh.others(live).into_iter().for_each(|node| mesh.pause(node));
        let mut clients = COMMANDS.map(|lines| send(&mesh, live, lines));
        // Its writes run, as in Redis.
        drop(send(&mesh, live, &["INCR {q}left", "INCR {q}left"]));
        until("status fails for the writes", TIMEOUT, || waiting_writes(&mesh, live).is_some());
        mesh.others(live).into_iter().for_each(|node| mesh.resume(node));

        for (client, lines) in clients.iter_mut().zip(COMMANDS) {
            for line in lines {
                let reply = client.reply().unwrap();
                assert!(!is_error(&reply), "{spread}, {line}: {reply:?}");
            }
        }
        let mut client = connect(&mesh, live);
        assert_eq!(client.ask(&["LLEN", "{q}jobs"]).unwrap(), Reply::Integer(1));
        assert_eq!(
            client.ask(&["MGET", "{q}count", "d", "e", "f"]).unwrap(),
            Reply::Array(vec![Reply::Bulk("1".into()); 4])
        );
        until("the departed client's writes have run", TIMEOUT, || {
            client.ask(&["GET", "{q}left"]).unwrap().text().as_deref() == Some("2")
        });
        until("status no longer reports them", TIMEOUT, || waiting_writes(&mesh, live).is_none());
    }
}

#[test]
fn a_node_that_stays_cut_off_closes_the_connections_without_a_write_in_doubt() {
    let (mesh, [head, tail, _]) = three_nodes(Plan::of(3, 2).with_faults(1));
    let mut idle = connect(&mesh, head);
    idle.ask(&["PING"]).unwrap();
    let blocked = send(&mesh, head, &["BRPOP {q}jobs 0"]);
    until("the client is blocked", TIMEOUT, || mesh.info(head, "clients", "blocked_clients") == 1);
    let proxy = mesh.proxy.as_ref().unwrap();
    let cut = |from, to| proxy.set(from, to, LinkState { cut: true, ..LinkState::default() });
    // The head still has its leases, and no acknowledgement arrives.
    let mut in_doubt = connect(&mesh, head);
    let start = Instant::now();
    mesh.others(head).into_iter().for_each(|other| cut(other, head));
    in_doubt.send(&["INCR", "{q}doubted"]).unwrap();
    mesh.others(head).into_iter().for_each(|other| cut(head, other));
    until("the tail has taken over", TIMEOUT, || mesh.holders(tail, KEY)[0] != head);
    let unserved = [send(&mesh, head, &["INCR {q}unserved", "INCR {q}unserved"]), send(&mesh, head, &["GET {q}"])];

    for mut client in [idle, blocked].into_iter().chain(unserved) {
        let reply = client.reply();
        assert!(
            reply.is_err() && (10..30).contains(&start.elapsed().as_secs()),
            "{reply:?} after {:?}",
            start.elapsed()
        );
    }
    assert_eq!(mesh.ask(head, &["PING"]).unwrap().text().unwrap(), "PONG", "an operator can still connect");
    proxy.heal();
    // On a busy machine the leases may have ended first. The write then had no effect, and its connection was closed.
    let expected = match in_doubt.reply() {
        Ok(reply) => reply.text().map_or_else(|| panic!("{reply:?}"), Reply::Bulk),
        Err(_) => Reply::Null,
    };
    mesh.until_well(tail, 3, TIMEOUT);
    let values = connect(&mesh, head).ask(&["MGET", "{q}doubted", "{q}unserved"]).unwrap();
    assert_eq!(values, Reply::Array(vec![expected, Reply::Null]));
}

#[test]
#[ignore = "alone: make test-long"]
fn ten_thousand_clients_with_full_pipelines_outwait_a_stall_within_the_client_memory_limit() {
    const CLIENTS: usize = 9_990;
    const COMMANDS: usize = 256;
    const LIMIT_MIB: u64 = 256;
    rustix::process::setrlimit(rustix::process::Resource::Nofile, {
        let limits = rustix::process::getrlimit(rustix::process::Resource::Nofile);
        rustix::process::Rlimit { current: limits.maximum, ..limits }
    })
    .unwrap();
    let plan = Plan::of(3, 2).with("KEYVAL__CLIENT__MEMORY_LIMIT", &format!("{LIMIT_MIB}MiB"));
    let (mesh, [_, _, live]) = three_nodes(plan);
    let peak_mib = || mesh.peak_resident_bytes(live) >> 20;
    let mut clients: Vec<_> = (0..CLIENTS).map(|_| connect(&mesh, live)).collect();
    clients.iter_mut().for_each(|client| _ = client.ask(&["PING"]).unwrap());
    let before = peak_mib();

    let start = Instant::now();
    mesh.others(live).into_iter().for_each(|node| mesh.pause(node));
    let pipeline = vec![format!("INCR {KEY}"); COMMANDS];
    clients.iter_mut().for_each(|client| client.send_lines(&pipeline).unwrap());
    thread::sleep(Duration::from_secs(28).saturating_sub(start.elapsed())); // deliberate delay: the length of the fault
    mesh.others(live).into_iter().for_each(|node| mesh.resume(node));

    // A connection that has been closed meanwhile has no further replies.
    let mut acknowledged = 0;
    let mut errors = Vec::new();
    for client in &mut clients {
        for reply in std::iter::from_fn(|| client.reply().ok()).take(COMMANDS) {
            match reply {
                Reply::Integer(_) => acknowledged += 1,
                other => errors.push(other),
            }
        }
    }
    let peak = peak_mib();
    eprintln!("{before} MiB before, {peak} MiB at most; {acknowledged} writes, {} errors", errors.len());
    assert!(peak - before <= LIMIT_MIB);
    assert_eq!(errors.first(), None);
    assert_eq!(connect(&mesh, live).ask(&["GET", KEY]).unwrap().text().unwrap(), acknowledged.to_string());
}
