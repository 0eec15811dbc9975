//! Pinned databases: any keys work together, on both ports and through failures.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use crate::client::{Client, Reply};
use crate::copying::backup::keyval;
use crate::mesh::{Mesh, Plan, binary, until};
use crate::upgrades::fixture::unpack;
use crate::values::Noise;

const PATIENCE: Duration = Duration::from_secs(60);

/// Few ranges, several workers, and nodes that do not suspect each other on a busy machine.
pub fn plan(nodes: usize, copies: u8) -> Plan {
    let plan = Plan::of(nodes, copies).hasty().with("KEYVAL__MESH__RANGES", "16");
    plan.with("KEYVAL__NODE__WORKERS", "3").with("KEYVAL__FAILURE_TIMEOUT", "2s").with("KEYVAL__CLIENT__PARK", "10s")
}

pub fn start(plan: Plan) -> Mesh {
    let (nodes, mesh) = (plan.nodes, Mesh::of(plan));
    mesh.until_well(0, nodes, PATIENCE);
    mesh
}

pub fn connect(address: &str, database: usize) -> Client {
    let mut client = Client::connect(address, PATIENCE).expect("a connection");
    assert_eq!(ask(&mut client, &format!("SELECT {database}")), "OK");
    client
}

/// The reply in one line.
pub fn ask(client: &mut Client, line: &str) -> String {
    show(client.ask(&line.split(' ').collect::<Vec<_>>()).expect("a reply"))
}

/// A reply in one line. An error begins with `-`.
pub fn show(reply: Reply) -> String {
    match reply {
        Reply::Array(items) => format!("[{}]", items.into_iter().map(show).collect::<Vec<_>>().join(" ")),
        Reply::Error(text) => format!("-{text}"),
        scalar => scalar.text().unwrap_or_else(|| "nil".into()),
    }
}

#[track_caller]
pub fn expect(client: &mut Client, exchanges: &[(&str, &str)]) {
    for (line, expected) in exchanges {
        assert_eq!(ask(client, line), *expected, "{line}");
    }
}

/// The serving replicas of a database, head first.
pub fn replicas(mesh: &Mesh, at: usize, database: usize) -> Vec<usize> {
    let map = mesh.ctl(at, &["map"]).expect("a map");
    let databases = map["databases"].as_array().into_iter().flatten();
    let holders = databases.filter(|it| it["database"] == database).flat_map(|it| it["holders"].as_array()).flatten();
    let serving = holders.filter(|replica| replica["state"] != "loading");
    serving.map(|replica| mesh.nodes.iter().position(|node| replica["name"] == *node.name).expect("a node")).collect()
}

#[test]
fn any_keys_work_together_through_every_port() {
    let mesh = start(plan(3, 2).spread());
    let slots = ask(&mut mesh.client(0), "CLUSTER INFO");
    assert_eq!(ask(&mut connect(&mesh.nodes[1].client, 3), "SET first 1"), "OK");
    let chains = [1, 2, 3].map(|database| replicas(&mesh, 1, database));
    assert!(chains.iter().all(|chain| chain.len() == 2), "the first write is replicated: {chains:?}");
    assert_eq!(chains.iter().map(|chain| chain[0]).collect::<BTreeSet<_>>().len(), 3, "{chains:?}");
    for address in mesh.nodes.iter().flat_map(|node| [&node.client, &node.cluster]) {
        let exchanges = [
            ("DEL b list", "0"),
            ("MSETNX a 1 c 2", "1"),
            ("RENAME a b", "OK"),
            ("COPY b d DB 1", "1"),
            ("RPUSH list x y", "2"),
            ("LMOVE list other LEFT LEFT", "x"),
            ("MGET a b c d first", "[nil 1 2 1 nil]"),
            ("SET weight:y 7", "OK"),
            ("SORT list BY weight:* GET weight:*", "[7]"),
            ("DEL b c d list other weight:y", "6"),
        ];
        expect(&mut connect(address, 1), &exchanges);
    }
    assert_eq!(ask(&mut mesh.client(0), "RENAME a b"), "-ERR no such key");
    let line = |info: &str| info.lines().find(|line| line.starts_with("cluster_slots_ok")).map(str::to_owned);
    assert_eq!(line(&ask(&mut mesh.client(0), "CLUSTER INFO")), line(&slots));
    let verified = mesh.ctl(0, &["verify", "db:3"]).expect("a verification");
    assert!(verified["well"] == true && verified["keys"] == 1 && verified["ranges"][0]["database"] == 3, "{verified}");
}

#[test]
fn databases_are_separate_also_within_one_pipeline() {
    let mesh = start(plan(1, 1));
    let mut client = mesh.client(0);
    let steps = (0..3).flat_map(|round| (0..4).map(move |database| (round, database)));
    let pipeline = |database: usize| format!("*2\r\n$6\r\nSELECT\r\n$1\r\n{database}\r\n");
    let incr = "*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n".repeat(20);
    for _ in 0..2 {
        client
            .raw(steps.clone().map(|(_, database)| pipeline(database) + &incr).collect::<String>().as_bytes())
            .expect("sent");
        for (round, _) in steps.clone() {
            let replies: Vec<String> = (0..21).map(|_| show(client.reply().expect("a reply"))).collect();
            assert_eq!(replies[1..], (1..=20).map(|count| (20 * round + count).to_string()).collect::<Vec<_>>());
        }
        assert_eq!(ask(&mut client, "FLUSHALL"), "OK");
    }
    expect(&mut client, &[("SELECT 0", "OK"), ("SET zero 0", "OK"), ("SELECT 2", "OK"), ("SET two 2 EX 100", "OK")]);
    expect(&mut client, &[("DBSIZE", "1"), ("SCAN 0", "[0 [two]]"), ("SELECT 16", "-ERR DB index is out of range")]);
    expect(&mut client, &[("KEYS *", "[two]"), ("RANDOMKEY", "two")]);
    let mut first_use = connect(&mesh.nodes[0].client, 9);
    first_use.raw(b"SET a 1\r\nSELECT 8\r\nFLUSHDB\r\nSELECT 9\r\nGET a\r\n").expect("sent");
    assert_eq!([(); 5].map(|()| show(first_use.reply().expect("a reply"))), ["OK", "OK", "OK", "OK", "1"]);
    assert!(ask(&mut client, "CLIENT INFO").contains(" db=2 "));
    until("INFO counts each database", PATIENCE, || {
        ask(&mut client, "INFO keyspace")
            .contains("db0:keys=1,expires=0,avg_ttl=0\r\ndb2:keys=1,expires=1,avg_ttl=0\r\n")
    });
    expect(&mut client, &[("FLUSHDB", "OK"), ("DBSIZE", "0"), ("RESET", "RESET"), ("SCAN 0 COUNT 100", "[0 [zero]]")]);
    client.raw(b"SELECT 12\r\nSET a 1\r\nSELECT 0\r\nFLUSHALL\r\nSELECT 12\r\nGET a\r\n").expect("sent");
    assert_eq!([(); 6].map(|()| show(client.reply().expect("a reply"))), ["OK", "OK", "OK", "OK", "OK", "nil"]);
}

#[test]
fn a_pinned_database_survives_a_failover_a_move_and_a_restart_of_the_mesh() {
    let mut mesh = start(plan(3, 2).with("KEYVAL__ARCHIVE__MODE", "through"));
    let mut count = 0;
    let mut go_on = |mesh: &Mesh, node: usize| {
        let mut client = connect(&mesh.nodes[node].client, 2);
        until("the database is served", PATIENCE, || !ask(&mut client, "DBSIZE").starts_with('-'));
        count += 1;
        expect(&mut client, &[("INCR n", &count.to_string()), ("RPUSH list x", &count.to_string()), ("DBSIZE", "2")]);
    };
    go_on(&mesh, 0);
    mesh.kill_all();
    mesh.start_again();
    go_on(&mesh, 1);
    mesh.until_well(1, 3, PATIENCE);

    let head = replicas(&mesh, 1, 2)[0];
    let other = mesh.others(head)[0];
    mesh.kill(head);
    go_on(&mesh, other);
    mesh.restart(head);
    mesh.until_well(other, 3, PATIENCE);

    let leaver = replicas(&mesh, other, 2)[0];
    let other = mesh.others(leaver)[0];
    let drained = mesh.ctl(other, &["drain", &mesh.nodes[leaver].name]).expect("an answer");
    assert!(drained["error"].is_null(), "{drained}");
    until("the database has moved", PATIENCE, || !replicas(&mesh, other, 2).contains(&leaver));
    go_on(&mesh, other);
    assert_eq!(mesh.ctl(other, &["verify", "db:2"]).expect("a verification")["well"], true);
}

#[test]
fn database_zero_is_pinned_and_unpinned_with_its_keys() {
    let mesh = start(plan(2, 2));
    let mut client = mesh.client(0);
    let is_pinned = |node| ask(&mut mesh.client(node), "CONFIG GET databases.pin_zero") == "[databases.pin_zero true]";
    expect(&mut connect(&mesh.nodes[1].client, 1), &[("SET kept 1", "OK")]);
    for value in [true, false] {
        let configure = format!("MESH CONFIGURE databases.pin_zero {value}");
        expect(&mut client, &[("SET moved 1", "OK")]);
        let done = format!("\"databases.pin_zero is {value}\"");
        for node in 0..2 {
            until("the keys have moved", PATIENCE, || ask(&mut mesh.client(node), &configure).contains(&done));
        }
        expect(&mut client, &[("GETDEL moved", "1")]);
        for node in 0..2 {
            until("the node knows the setting", PATIENCE, || is_pinned(node) == value);
            let mut client = mesh.client(node);
            until("the stores know the setting", PATIENCE, || ask(&mut client, "SET a 1") == "OK");
            // Only a pinned database can be swapped.
            assert_eq!([0, 1].map(|_| ask(&mut client, "SWAPDB 0 1") == "OK"), [value; 2]);
            expect(&mut client, &[("RENAME a b", "OK"), ("DBSIZE", "1"), ("DEL a b", "1")]);
        }
    }
    expect(&mut client, &[("SELECT 1", "OK"), ("GET kept", "1")]);
}

#[test]
fn a_pinned_database_may_fill_the_memory_of_all_workers() {
    const MAX: usize = 12 << 20;
    let mesh = start(plan(1, 1).with("KEYVAL__MEMORY__MAX", "12MiB"));
    let mut client = connect(&mesh.nodes[0].client, 1);
    let value = Noise(16 << 10);
    let mut set = |key: usize| ask(&mut client, &format!("SET {key} {value}"));
    let stored = (0..2 * MAX / value.0).take_while(|key| set(*key) == "OK").count() * value.0;
    assert!((MAX * 9 / 10..MAX * 21 / 20).contains(&stored), "{stored} of {MAX} bytes");
    assert!(set(0).starts_with("-OOM "));
    let mut sharded = mesh.client(0);
    until("the other workers have next to no room either", PATIENCE, || {
        (0..64).map(|key| ask(&mut sharded, &format!("SET {key} {value}"))).filter(|reply| reply == "OK").count() < 16
    });
}

/// The same key in a sharded and two pinned databases, and a collection.
pub fn fill(mesh: &Mesh) {
    for database in [0, 1, 3] {
        let mut client = connect(&mesh.nodes[0].client, database);
        expect(&mut client, &[(&format!("SET name db{database}"), "OK"), (&format!("RPUSH list a {database}"), "2")]);
    }
}

pub fn assert_filled(mesh: &Mesh) {
    for database in [0, 1, 3] {
        let (name, list) = (format!("db{database}"), format!("[a {database}]"));
        let mut client = connect(&mesh.nodes[0].client, database);
        expect(&mut client, &[("GET name", &name), ("LRANGE list 0 -1", &list), ("DBSIZE", "2")]);
    }
    expect(&mut connect(&mesh.nodes[0].client, 2), &[("DBSIZE", "0")]);
}

#[test]
fn backups_exports_and_dumps_keep_each_key_in_its_database() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = |name: &str| folder.path().join(name).to_str().expect("text").to_owned();
    let mut source = start(plan(1, 1).with("KEYVAL__ARCHIVE__MODE", "through"));
    fill(&source);
    for command in [&["backup", &path("backup")][..], &["export", &path("json")], &["export", "--cbor", &path("cbor")]]
    {
        assert_eq!(source.ctl(0, command).expect("a summary")["keys"], 6, "{command:?}");
    }
    source.kill_all();
    let succeeds =
        |arguments: &[&str]| Command::new(binary()).args(arguments).output().expect("it runs").status.success();
    assert!(succeeds(&["dump", source.nodes[0].data_dir.to_str().expect("text"), "--keys", &path("dump")]));
    drop(source);

    let target = start(plan(1, 1).with("KEYVAL__MESH__RANGES", "64").with("KEYVAL__DATABASES__PIN_ZERO", "true"));
    let restore = || succeeds(&["restore", &path("backup"), "--at", &target.nodes[0].client]);
    expect(&mut connect(&target.nodes[0].client, 2), &[("SET other 1", "OK")]);
    assert!(!restore(), "the mesh is not empty");
    expect(&mut target.client(0), &[("FLUSHALL", "OK")]);
    assert!(restore());
    assert_filled(&target);
    for command in [&["import", &path("json")][..], &["import", "--cbor", &path("cbor")], &["import", &path("dump")]] {
        expect(&mut target.client(0), &[("FLUSHALL", "OK")]);
        assert_eq!(target.ctl(0, command).expect("a summary")["keys"], 6, "{command:?}");
        assert_filled(&target);
    }
}

/// `tests/fixtures/generate-databases.sh` made the fixtures.
#[test]
fn backups_and_both_export_forms_of_earlier_builds_load_into_their_databases() {
    [
        "feature-level-5",
        "0.2.0-databases",
        "0.3.0-databases",
        "0.4.0-databases",
        "0.5.0-databases",
        "0.6.0-databases",
        "0.7.0-databases",
    ]
    .into_iter()
    .for_each(assert_fixture_loads);
}

fn assert_fixture_loads(fixture: &str) {
    let mesh = start(plan(1, 1));
    let folder = tempfile::tempdir().expect("a folder");
    unpack(fixture, folder.path());
    for (command, name) in [
        (&["restore"][..], "backup"),
        (&["ctl", "import"], "export.jsonl"),
        (&["ctl", "import", "--cbor"], "export.cbor"),
    ] {
        expect(&mut mesh.client(0), &[("FLUSHALL", "OK"), ("FUNCTION FLUSH", "OK")]);
        let path = folder.path().join(name);
        let options = [path.to_str().expect("text"), "--json", "--at", &mesh.nodes[0].client];
        assert_eq!(keyval(&[command, &options].concat())["keys"], 6, "{name}");
        assert_filled(&mesh);
        expect(&mut mesh.client(0), &[("FCALL answer 0", "42")]);
    }
}
