//! The PostgreSQL archive with awkward keys, restrictive servers and failovers. Each test has a server of its own.

mod remote;
mod restore;
mod upgrade;

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::client::Reply;
use crate::mesh::{Mesh, Plan, until};
use crate::postgres::{Server, incompressible};

const TIMEOUT: Duration = Duration::from_secs(40);

type Keys = BTreeMap<String, String>;

fn plan(nodes: usize, copies: u8, url: &str, mode: &str) -> Plan {
    let plan = Plan::of(nodes, copies).with("KEYVAL__MESH__RANGES", "16");
    plan.with("KEYVAL__ARCHIVE__MODE", mode).with("KEYVAL__ARCHIVE__URL", url)
}

/// A mesh of one node, so that nothing but the archive can bring a key back.
fn single_node(url: &str, mode: &str) -> Mesh {
    let mut mesh = Mesh::without_nodes(plan(1, 1, url, mode));
    mesh.add(0);
    mesh.until_well(0, 1, TIMEOUT);
    mesh
}

fn numbered(prefix: &str, count: usize) -> Keys {
    (0..count).map(|number| (format!("{prefix}:{number}"), format!("value {number}"))).collect()
}

/// Keys that exceed PostgreSQL's index, each paired with an ordinary key in the same range.
fn oversized() -> Keys {
    let keys = [3_000, 100_000]
        .into_iter()
        .flat_map(|length| [format!("{{{length}}}{}", incompressible(1, length)), format!("{{{length}}}neighbor")]);
    keys.map(|key| (key.clone(), key.len().to_string())).collect()
}

/// Writes `keys` and adds them to `all`.
fn set(mesh: &Mesh, all: &mut Keys, keys: Keys) {
    let mut client = mesh.client(0);
    for (key, value) in keys {
        assert_eq!(client.ask(&["SET", &key, &value]).expect("a reply"), Reply::Simple("OK".into()), "{key:.20}");
        all.insert(key, value);
    }
}

#[track_caller]
fn assert_holds_exactly(mesh: &Mesh, keys: &Keys) {
    let mut client = mesh.client(0);
    for (key, value) in keys {
        assert_eq!(client.ask(&["GET", key]).expect("a reply").text().as_ref(), Some(value), "{key:.20}");
    }
    assert_eq!(client.ask(&["DBSIZE"]).expect("a reply"), Reply::Integer(keys.len() as i64));
}

fn until_archived(mesh: &Mesh, node: usize) {
    until("all writes are archived", TIMEOUT, || mesh.info(node, "persistence", "archive_behind_bytes") == 0);
}

/// Kills all nodes, starts them again and waits until they serve.
fn crash_and_restart(mesh: &mut Mesh) {
    let nodes = mesh.nodes.len();
    (0..nodes).for_each(|node| mesh.kill(node));
    (0..nodes).for_each(|node| mesh.restart(node));
    (0..nodes).for_each(|node| mesh.until_well(node, nodes, TIMEOUT));
}

fn recorded_format(server: &Server) -> i64 {
    server.value("SELECT format FROM keyval_format")
}

/// Writes some keys and checks that they survive a crash.
fn assert_archives(mesh: &mut Mesh, keys: Keys) {
    let mut all = Keys::new();
    set(mesh, &mut all, keys);
    until_archived(mesh, 0);
    crash_and_restart(mesh);
    assert_holds_exactly(mesh, &all);
}

#[test]
fn oversized_keys_and_their_neighbors_survive_a_restart() {
    let Some(server) = Server::start() else { return };
    assert_archives(&mut single_node(&server.url(), "through"), oversized());
    assert_eq!(recorded_format(&server), 3);
}

#[test]
fn the_roles_statement_timeout_does_not_stop_the_archive() {
    let Some(server) = Server::start() else { return };
    server.execute("CREATE ROLE hasty LOGIN SUPERUSER; ALTER ROLE hasty SET statement_timeout = '300ms'");
    let mut mesh = single_node(&format!("{}?user=hasty", server.url()), "through");
    server.before_each_put("PERFORM pg_sleep(0.4)"); // deliberate delay: a slow statement
    assert_archives(&mut mesh, numbered("key", 1));
}

#[test]
#[ignore = "slow: make test-long"]
fn a_node_reconnects_when_its_server_process_freezes() {
    let Some(server) = Server::start() else { return };
    let (mesh, mut keys) = (single_node(&server.url(), "behind"), Keys::new());
    until_archived(&mesh, 0);
    // A process that is frozen within a transaction would keep its locks.
    let mut frozen = None;
    until("an idle server process is frozen", TIMEOUT, || {
        let backend = "FROM pg_stat_activity WHERE application_name = 'keyval'";
        let pid = Pid::from_raw(server.value(&format!("SELECT min(pid) {backend}"))).expect("a process");
        kill_process(pid, Signal::STOP).expect("it is the test's server");
        let resume = frozen.insert(Resume(pid));
        let is_idle: bool = server.value(&format!("SELECT state = 'idle' {backend} AND pid = {}", pid.as_raw_pid()));
        if !is_idle {
            resume.now();
        }
        is_idle
    });
    set(&mesh, &mut keys, numbered("key", 10));
    until("the keys are in the database", TIMEOUT, || server.value::<i64>("SELECT count(*) FROM keyval_keys") == 10);
}

/// Resumes a stopped process, also when a test fails.
struct Resume(Pid);

impl Resume {
    fn now(&self) {
        let _ = kill_process(self.0, Signal::CONT);
    }
}

impl Drop for Resume {
    fn drop(&mut self) {
        self.now();
    }
}

/// Leaves the database without the mesh's latest writes, and with a key that the mesh has deleted.
fn fail_over_to_lagging_standby(server: &mut Server, mode: &str) -> (Mesh, Keys) {
    let (mesh, mut keys) = (single_node(&server.url(), mode), Keys::new());
    set(&mesh, &mut keys, numbered("early", 30));
    until_archived(&mesh, 0);
    server.create_lagging_standby();
    set(&mesh, &mut keys, numbered("late", 60));
    assert_eq!(mesh.ask(0, &["DEL", "early:0"]).expect("a reply"), Reply::Integer(1));
    keys.remove("early:0");
    until_archived(&mesh, 0);
    server.promote_standby();
    (mesh, keys)
}

#[test]
fn writes_after_a_failover_do_not_land_on_old_rows() {
    let Some(mut server) = Server::start() else { return };
    let (mut mesh, mut keys) = fail_over_to_lagging_standby(&mut server, "behind");
    set(&mesh, &mut keys, numbered("later", 60));
    mesh.terminate(0);
    assert_eq!(mesh.ended(0), Some(0));
    mesh.restart(0);
    mesh.until_well(0, 1, TIMEOUT);
    assert_holds_exactly(&mesh, &keys);
}

#[test]
fn an_idle_node_rewrites_what_a_failover_has_lost() {
    let Some(mut server) = Server::start() else { return };
    let (mut mesh, keys) = fail_over_to_lagging_standby(&mut server, "through");
    until("the database has exactly the mesh's keys", TIMEOUT, || {
        server
            .value::<Vec<String>>("SELECT array_agg(encode(key, 'escape') ORDER BY key) FROM keyval_keys")
            .iter()
            .eq(keys.keys())
    });
    crash_and_restart(&mut mesh);
    assert_holds_exactly(&mesh, &keys);
}

#[test]
fn a_node_that_stops_right_after_a_failover_rewrites_first() {
    let Some(mut server) = Server::start() else { return };
    let (mut mesh, keys) = fail_over_to_lagging_standby(&mut server, "behind");
    mesh.terminate(0);
    assert_eq!(mesh.ended(0), Some(0));
    mesh.restart(0);
    mesh.until_well(0, 1, TIMEOUT);
    assert_holds_exactly(&mesh, &keys);
}

#[test]
fn write_through_commits_synchronously_whatever_the_default() {
    let Some(server) = Server::start() else { return };
    server.execute("ALTER ROLE keyval SET synchronous_commit = off; CREATE TABLE seen (setting text)");
    let mesh = single_node(&server.url(), "through");
    server.before_each_put("INSERT INTO seen VALUES (current_setting('synchronous_commit'))");
    set(&mesh, &mut Keys::new(), numbered("key", 1));
    assert_eq!(server.value::<String>("SELECT string_agg(DISTINCT setting, ' ') FROM seen"), "on");
}

#[test]
fn a_url_without_sslmode_encrypts() {
    let Some(server) = Server::start() else { return };
    let _mesh = single_node(&server.url(), "behind");
    let query =
        "SELECT bool_and(ssl) FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) WHERE application_name = 'keyval'";
    assert!(server.value::<bool>(query));
}

#[test]
fn a_role_with_rights_on_the_tables_needs_nothing_else() {
    let Some(server) = Server::start() else { return };
    let creator = keyval_storage::archive::Postgres::new(&server.url(), keyval_types::NodeId(1));
    creator.expect("a valid URL").disown().expect("the tables are created");
    server.execute(
        "CREATE ROLE limited LOGIN; REVOKE CREATE ON SCHEMA public FROM PUBLIC; GRANT SELECT ON keyval_format TO limited;
         GRANT SELECT, INSERT, UPDATE, DELETE ON keyval_copies, keyval_keys TO limited",
    );
    assert_archives(&mut single_node(&format!("{}?user=limited", server.url()), "through"), oversized());
}

#[test]
fn pgbouncer_in_transaction_mode_works() {
    let Some(server) = Server::start() else { return };
    let Some(bouncer) = server.start_bouncer("transaction") else { return };
    assert_archives(&mut single_node(&bouncer.url, "through"), numbered("key", 30));
}

#[test]
fn pgbouncer_in_statement_mode_is_refused_with_the_reason() {
    let Some(server) = Server::start() else { return };
    let Some(bouncer) = server.start_bouncer("statement") else { return };
    let mut mesh = Mesh::without_nodes(plan(1, 1, &bouncer.url, "behind"));
    mesh.add(0);
    assert_eq!(mesh.ended(0), Some(1));
    let log = fs::read_to_string(&mesh.nodes[0].log).expect("a log");
    assert!(log.contains("statement pooling mode"), "{log}");
}
