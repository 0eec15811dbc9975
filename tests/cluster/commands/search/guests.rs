//! A query takes only its share of a node's memory and time, ends with its client, and does not depend on unrelated scripts.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use super::faults::Ending;
use super::{CREATE, PATIENCE, count, spread_mesh, write_books};
use crate::client::{Client, Reply};
use crate::commands::cross_range::connect;
use crate::commands::cross_range::loads::{counter, write_all};
use crate::mesh::{Mesh, Plan, until};
use crate::placement::pinned::{self, ask, expect, show};

const MIB: u64 = 1 << 20;
const ARTICLES: usize = 2_500;

fn body(number: usize) -> String {
    format!("{number:-<4000}")
}

/// Writes 10 MB of articles, of which the index has only the numbers.
fn write_articles(client: &mut Client) {
    write_all(client, (0..ARTICLES).map(|number| format!("HSET a:{number:04} n {number} body {}", body(number))));
    expect(
        client,
        &[("FT.CREATE a PREFIX 1 a: SCHEMA n NUMERIC SORTABLE", "OK"), ("FT.SEARCH a * LIMIT 0 0", "[2500]")],
    );
}

fn node_with_client_memory(limit: &str) -> Mesh {
    let mesh = pinned::start(pinned::plan(1, 1).with("KEYVAL__CLIENT__MEMORY_LIMIT", limit));
    write_articles(&mut connect(&mesh, 0));
    mesh
}

fn client_memory(mesh: &Mesh) -> u64 {
    mesh.info(0, "memory", "mem_clients_normal")
}

/// The rows of a page and the id of its cursor.
fn page(client: &mut Client, command: &str) -> (Vec<String>, String) {
    let reply = client.ask(&command.split(' ').collect::<Vec<_>>()).expect("a reply");
    let Reply::Array(parts) = &reply else { panic!("{reply:?}") };
    let [Reply::Array(rows), cursor] = &parts[..] else { panic!("{reply:?}") };
    (rows[1..].iter().cloned().map(show).collect(), show(cursor.clone()))
}

#[test]
fn cursors_and_deep_pages_keep_only_keys_which_count_as_client_memory() {
    let mesh = node_with_client_memory("8MiB");
    let mut client = connect(&mesh, 0);
    let last = ask(&mut client, "FT.SEARCH a * SORTBY n RETURN 1 body LIMIT 2499 10");
    assert!(last == format!("[2500 a:2499 [body {}]]", body(2499)), "{last:.200}");

    let open = |_| page(&mut client, "FT.AGGREGATE a * LOAD 1 @body WITHCURSOR COUNT 10").1;
    let cursors: Vec<String> = (0..8).map(open).collect();
    let held = client_memory(&mesh);
    assert!((8 * 20 * ARTICLES as u64..4 * MIB).contains(&held), "the cursors hold {held} bytes");
    for cursor in &cursors {
        expect(&mut client, &[(&format!("FT.CURSOR DEL a {cursor}"), "OK")]);
    }
    until("the cursors are freed", PATIENCE, || client_memory(&mesh) == 0);

    let refusal = ask(&mut client, "FT.AGGREGATE a * LOAD 1 @body GROUPBY 0 REDUCE TOLIST 1 @body");
    assert!(refusal.starts_with("-OOM") && refusal.contains("client.memory_limit"), "{refusal:.200}");
    until("the query is freed", PATIENCE, || client_memory(&mesh) == 0);
}

#[test]
fn a_cursor_loads_each_page_from_the_heads_that_have_its_keys_by_then() {
    let mesh = spread_mesh();
    let mut client = connect(&mesh, 0);
    write_articles(&mut client);
    let (mut rows, mut cursor) =
        page(&mut client, "FT.AGGREGATE a * LOAD 1 @body SORTBY 1 @n LIMIT 200 9999 WITHCURSOR COUNT 500");
    expect(&mut client, &[("DEL a:2499", "1")]);
    assert!(!ask(&mut client, "MESH GROUP ADD some PREFIX a:1").starts_with('-'));
    while cursor != "0" {
        let (more, next) = page(&mut client, &format!("FT.CURSOR READ a {cursor}"));
        rows.extend(more);
        cursor = next;
    }
    assert!(rows.into_iter().eq((200..2499).map(|number| format!("[body {} n {number}]", body(number)))));
}

#[test]
fn sixty_four_clients_with_costly_queries_stay_near_the_memory_limit() {
    let mesh = node_with_client_memory("16MiB");
    let queries = [
        "FT.SEARCH a * SORTBY n LIMIT 2490 10",
        "FT.SEARCH a * LIMIT 0 2500",
        "FT.AGGREGATE a * LOAD 1 @body WITHCURSOR COUNT 10",
        "FT.AGGREGATE a * LOAD 1 @body GROUPBY 1 @body",
    ];
    let before = mesh.peak_resident_bytes(0);
    let mut clients: Vec<Client> = (0..64).map(|_| connect(&mesh, 0)).collect();
    for (client, query) in clients.iter_mut().zip(queries.iter().cycle()) {
        client.send_lines(&[(*query).to_owned()]).expect("the node reads");
    }
    let mut cursors = 0;
    for (client, query) in clients.iter_mut().zip(queries.iter().cycle()) {
        let reply = show(client.reply().expect("a reply"));
        assert!(reply.starts_with('[') || reply.starts_with("-OOM"), "{reply:.200}");
        cursors += u64::from(query.contains("WITHCURSOR") && reply.starts_with('['));
    }
    let growth = mesh.peak_resident_bytes(0) - before;
    assert!(growth < 96 * MIB, "the node grew by {} MiB", growth / MIB);
    // A query replies with its error before the heads have freed its rows.
    until("only the cursors hold memory", PATIENCE, || client_memory(&mesh) <= cursors * MIB);
    let reply = ask(&mut clients[0], queries[0]);
    assert!(reply.starts_with("[2500 a:2490 "), "{reply:.200}");
}

/// A node with one worker, and a query that takes it minutes on one document.
fn node_with_endless_query() -> (Mesh, String) {
    let mesh = pinned::start(pinned::plan(1, 1).with("KEYVAL__NODE__WORKERS", "1"));
    let words: Vec<String> = (0..100).map(|number| format!("{number:a>4000}")).collect();
    expect(&mut connect(&mesh, 0), &[(CREATE, "OK"), (&format!("HSET book:1 title {}", words.join(",")), "1")]);
    let patterns = vec![format!("w'*{}b'", "?".repeat(2_000)); 100];
    (mesh, format!("FT.SEARCH books -({}) DIALECT 2", patterns.join("|")))
}

fn start_query(mesh: &Mesh, client: &mut Client, query: &str) {
    client.send(&query.split(' ').collect::<Vec<_>>()).expect("the node reads");
    until("the query runs", PATIENCE / 4, || counter(mesh, "keyval_search_jobs") >= 1.0);
}

fn until_no_query_runs(mesh: &Mesh) {
    until("the query has ended", PATIENCE / 8, || {
        counter(mesh, "keyval_search_jobs") == 0.0 && client_memory(mesh) == 0
    });
}

#[test]
fn other_clients_are_served_while_a_query_works_on_one_document() {
    let (mesh, query) = node_with_endless_query();
    let mut searcher = connect(&mesh, 0);
    start_query(&mesh, &mut searcher, &query);
    let mut other = connect(&mesh, 0);
    for round in 1..=3 {
        expect(&mut other, &[(&format!("HSET book:1 genre g{round}"), if round == 1 { "1" } else { "0" })]);
        assert_eq!(count(&mut other, &format!("@genre:{{g{round}}}")), "[1]");
    }
    assert!(counter(&mesh, "keyval_search_jobs") >= 1.0);
}

#[test]
fn a_query_ends_with_its_timeout_its_connection_or_a_kill() {
    let mesh = pinned::start(pinned::plan(1, 1));
    let mut client = connect(&mesh, 0);
    // Each document is short work, and all together take minutes.
    write_all(&mut client, (0..20_000).map(|number| format!("HSET book:{number} title {number:a>200}")));
    expect(&mut client, &[(CREATE, "OK")]);
    let patterns = vec![format!("w'*{}b'", "?".repeat(100)); 100];
    let query = format!("FT.SEARCH books -({}) DIALECT 2", patterns.join("|"));
    assert_eq!(count(&mut client, "*"), "[20000]");

    assert_eq!(ask(&mut client, &format!("{query} TIMEOUT 50")), "-Timeout limit was reached");
    until_no_query_runs(&mesh);
    expect(&mut client, &[("FT.SEARCH books * LIMIT 0 0 TIMEOUT 0", "[20000]")]);

    let mut killed = connect(&mesh, 0);
    let id = ask(&mut killed, "CLIENT ID");
    start_query(&mesh, &mut killed, &query);
    expect(&mut client, &[(&format!("CLIENT KILL ID {id}"), "1")]);
    until_no_query_runs(&mesh);

    let mut leaving = connect(&mesh, 0);
    start_query(&mesh, &mut leaving, &query);
    drop(leaving);
    until_no_query_runs(&mesh);
}

#[test]
fn a_client_that_has_only_finished_sending_gets_its_results() {
    let mesh = spread_mesh();
    let mut client = connect(&mesh, 0);
    write_books(&mut client, 0..30);
    expect(&mut client, &[(CREATE, "OK"), ("FT.SEARCH books * LIMIT 0 0", "[30]")]);
    client.send_lines(&vec!["FT.SEARCH books * LIMIT 0 0".to_owned(); 20]).expect("the node reads");
    client.end().expect("the socket is open");
    (0..20).for_each(|_| assert_eq!(show(client.reply().expect("a reply")), "[30]"));
}

#[test]
fn queries_are_answered_while_clients_keep_running_slow_scripts() {
    const SCRIPT: &str = "for turn = 1, 20000000 do end return redis.call('HINCRBY', KEYS[1], 'number', 1)";
    let mesh = pinned::start(Plan::of(1, 1).with("KEYVAL__MESH__RANGES", "16").with("KEYVAL__NODE__WORKERS", "1"));
    let mut client = connect(&mesh, 0);
    write_books(&mut client, 0..300);
    expect(&mut client, &[(CREATE, "OK"), ("HSET book:counter number 1000", "1")]);
    let has_ended = AtomicBool::new(false);
    let increments = AtomicUsize::new(0);
    thread::scope(|scope| {
        let _ending = Ending(&has_ended);
        for key in ["first", "second", "book:counter"] {
            let mut scripter = connect(&mesh, 0);
            let has_ended = &has_ended;
            let increments = &increments;
            scope.spawn(move || {
                while !has_ended.load(Ordering::Relaxed) {
                    let reply = show(scripter.ask(&["EVAL", SCRIPT, "1", key]).expect("a reply"));
                    increments
                        .fetch_add(usize::from(key == "book:counter" && !reply.starts_with('-')), Ordering::Relaxed);
                }
            });
        }
        for round in 1..=2 {
            until("a script has ended", PATIENCE, || increments.load(Ordering::Relaxed) >= round);
            assert_eq!(count(&mut client, &format!("@number:[{} +inf]", 1000 + round)), "[1]");
            // These read documents in the ranges that the scripts have.
            let genres = "FT.AGGREGATE books @genre:{novel} GROUPBY 1 @genre REDUCE COUNT 0 AS n";
            expect(&mut client, &[(genres, "[1 [genre novel n 100]]")]);
            assert_eq!(ask(&mut client, "FT.SEARCH books * LIMIT 0 301").matches("number").count(), 301);
        }
    });
}
