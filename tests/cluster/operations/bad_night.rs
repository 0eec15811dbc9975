//! Why it was slow: the incidents without a failure, their webhook, and the traces of slow commands.

use std::fs;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use keyval_messages::client::Reply;
use serde_json::Value;

use super::{PATIENCE, small, start, tool};
use crate::clients::programs::process::Program;
use crate::copying::rdb::connect;
use crate::copying::rdb::data::run;
use crate::mesh::{Mesh, until};
use crate::observing::events::ask_json;
use crate::support::webhook::start_webhook;
use keyval_client::Client;

/// Counts to its argument.
const COUNTING_SCRIPT: &str = "for i = 1, tonumber(ARGV[1]) do end return redis.call('SET', KEYS[1], 1)";

/// Runs ever longer scripts on a key, until this many have taken 300 ms.
fn run_slow_scripts(client: &mut Client, key: &str, count: usize) {
    let mut steps: u64 = 1_000_000;
    let mut slow = 0;
    while slow < count {
        let started = Instant::now();
        client.call(&["EVAL", COUNTING_SCRIPT, "1", key, &steps.to_string()]).expect("it runs");
        if started.elapsed() > Duration::from_millis(300) { slow += 1 } else { steps *= 2 }
    }
}

fn await_incident(mesh: &Mesh, symptom: &str, involved: &str) -> Value {
    let mut found = None;
    until(&format!("an incident of {symptom} names {involved}"), PATIENCE, || {
        let all = ask_json(mesh, 2, &["MESH", "INCIDENTS"])["incidents"].as_array().cloned().unwrap_or_default();
        found = all.into_iter().find(|it| it["symptom"] == symptom && it["worst"].to_string().contains(involved));
        found.is_some()
    });
    found.expect("it was found")
}

#[test]
fn slow_scripts_full_memory_errors_and_a_pause_are_incidents_on_the_first_page_and_at_the_webhook() {
    let (url, posted) = start_webhook();
    let mesh = start(small(3).with("KEYVAL__ALERTS__WEBHOOK", &url).with("KEYVAL__MEMORY__MAX", "32MiB"));
    let named = |name: &str| {
        let mut client = connect(&mesh.nodes[0].client);
        run(&mut client, &format!("CLIENT SETNAME {name}"));
        client
    };
    let mut reports = named("reports");
    run_slow_scripts(&mut reports, "report:daily", 8);
    assert_eq!(await_incident(&mesh, "latency", "report:daily")["worst"]["commands"][0]["name"], "eval");

    let mut buggy = named("buggy");
    (0..300).for_each(|_| assert!(buggy.call(&["LPUSH", "report:daily", "x"]).is_err()));
    assert_eq!(await_incident(&mesh, "errors", "buggy")["title"], "A burst of WRONGTYPE errors");

    run(&mut named("maintenance"), "CLIENT PAUSE 5000 WRITE");
    assert_eq!(await_incident(&mesh, "pause", "maintenance")["title"], "Clients were paused by CLIENT PAUSE");

    let mut importer = named("importer");
    let value = "x".repeat(500_000);
    assert!(
        (0..1_000)
            .any(|_| importer.call(&["RPUSH", "backlog", &value]).is_err_and(|it| it.to_string().starts_with("OOM")))
    );
    let memory = await_incident(&mesh, "memory", "importer");
    assert_eq!(memory["worst"]["keys"][0]["name"], "backlog");

    run(&mut importer, "DEL backlog\nACL SETUSER viewer on nopass +mesh|incidents\nAUTH viewer any");
    let limited = importer.text(&["MESH", "INCIDENTS"]).expect("a reply");
    assert!(limited.contains("Memory was full") && !limited.contains("backlog"), "{limited}");
    until("the webhook has the start and the end of each", PATIENCE, || {
        let posted = posted.lock().unwrap();
        assert!(posted.iter().all(|body| !body.to_string().contains("report:daily")));
        let has = |symptom: &str, event: &str| {
            posted.iter().any(|it| it["incident"]["symptom"] == symptom && it["event"] == event)
        };
        ["latency", "errors", "pause", "memory"].iter().all(|symptom| has(symptom, "started") && has(symptom, "ended"))
    });

    let Some(program) = Program::find("browser/night.js") else { return };
    run(&mut reports, "FLUSHALL");
    run(&mut reports, "MESH GROUP ADD a-group-with-a-long-name PREFIX application:production:queues:notifications:");
    program.start(&[&format!("http://{}/", mesh.nodes[1].console)], &[], mesh.folder()).finish();
}

#[test]
fn a_slow_command_is_traced_on_both_nodes_and_outlasts_quicker_ones_and_a_restart() {
    let mut mesh = start(small(3).with_fixed_heads());
    let head = mesh.holders(0, "slow")[0];
    let entry = mesh.others(head)[0];
    let at = mesh.nodes[entry].client.clone();
    // The first write after a new replica has joined waits for a lease.
    run(&mut connect(&at), "SET slow 0");
    run_slow_scripts(&mut connect(&at), "slow", 2);
    let slowest = || {
        let logs = tool(&at, &["ctl", "slowlog", "--slowest"]).unwrap_or_default();
        let entries = logs["nodes"][entry]["report"].as_array().cloned().unwrap_or_default();
        entries.into_iter().find(|it| it["arguments"][0] == "EVAL").unwrap_or_default()
    };
    until("both are traced", PATIENCE, || {
        let newest = tool(&at, &["ctl", "slowlog", "-n", "100"]).unwrap_or_default()["nodes"][entry]["report"].clone();
        let last = newest.as_array().into_iter().flatten().find(|it| it["arguments"][0] == "EVAL");
        last.is_some_and(|it| it["trace"].is_object()) && slowest()["trace"].is_object()
    });
    let traced = slowest();
    let longest = &traced["trace"]["phases"][0];
    assert!(longest["phase"] == "execution" && longest["node"] == mesh.nodes[head].name.as_str(), "{traced}");
    let log_of = |mesh: &Mesh, node: usize| fs::read_to_string(&mesh.nodes[node].log).expect("a log");
    let id = traced["trace"]["id"].as_str().expect("an id");
    until("both nodes log the id", PATIENCE, || log_of(&mesh, head).contains(id) && log_of(&mesh, entry).contains(id));

    run(&mut connect(&at), "CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 4");
    (0..50).for_each(|_| run(&mut connect(&at), "GET slow"));
    until("it is saved", PATIENCE, || {
        fs::read_to_string(mesh.nodes[entry].data_dir.join("slowest.json")).is_ok_and(|it| it.contains(id))
    });
    tool(&at, &["ctl", "config", "set", "node_expiry", "77m"]).unwrap();
    let mentions = |mesh: &Mesh| log_of(mesh, entry).matches("node_expiry is").count();
    until("the change is logged", PATIENCE, || mentions(&mesh) == 1);
    mesh.kill(entry);
    mesh.restart(entry);
    mesh.until_well(entry, 3, PATIENCE);
    until("the entry is back", PATIENCE, || slowest() == traced);
    assert_eq!(mentions(&mesh), 1, "an old event is not logged again");
}

#[test]
fn a_node_can_serve_its_socket_alone() {
    let mut mesh = Mesh::without_nodes(small(1));
    let socket = mesh.folder().join("keyval.sock");
    let socket = socket.to_str().expect("text");
    mesh.add_with(0, &[("KEYVAL__CLIENT__LISTEN", "off"), ("KEYVAL__CLIENT__SOCKET", socket)]);
    until("the socket serves", PATIENCE, || tool(socket, &["ctl", "status"]).is_ok());
    assert_eq!(tool(socket, &["ctl", "config", "get", "client.listen"]).unwrap()["client.listen"], "off");
    assert_eq!(connect(socket).call(&["INCR", "n"]).unwrap(), Reply::Integer(1));
    assert!(TcpStream::connect(&mesh.nodes[0].client).is_err());
}
