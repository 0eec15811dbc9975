//! The history behind the charts, and the figures of one node.

use std::fs;
use std::path::Path;
use std::time::UNIX_EPOCH;

use serde_json::Value;

use super::{Http, PATIENCE, plan, run, start};
use crate::mesh::until;
use crate::operations::stored;

/// The time and value of each point of a series in a reply of `/api/history`. Empty if the node cannot answer yet.
fn points(http: &Http, query: &str, series: &str) -> Vec<(u64, f64)> {
    let response = http.get(&format!("/api/history?{query}"));
    if response.status != 200 {
        return Vec::new();
    }
    let history = response.json();
    let [start_ms, step_ms] = ["start_ms", "step_ms"].map(|field| history[field].as_u64().expect("a number"));
    let values = (0u64..).zip(history["series"][series].as_array().expect("a list"));
    values.filter_map(|(column, value)| Some((start_ms + column * step_ms, value.as_f64()?))).collect()
}

/// The first point of a node with an error reply.
fn first_error(http: &Http, node: &str) -> Option<(u64, f64)> {
    points(http, &format!("node={node}"), "errors_peak").into_iter().find(|(_, rate)| *rate > 0.0)
}

fn figures(http: &Http, node: &str) -> Value {
    http.get(&format!("/api/node?node={node}")).json()
}

#[test]
fn a_dead_nodes_history_is_the_same_on_the_others_and_reaches_a_new_node() {
    let mut mesh = start(plan(3));
    let consoles = [0, 1].map(|node| Http::of(&mesh, node));
    until("all nodes vote", PATIENCE, || consoles[0].get("/api/status").json()["nodes"]["voters"] == 3);
    let mut seen = None;
    until("another node has the sample", PATIENCE, || {
        mesh.ask(2, &["INCRBY", "key", "not a number"]).expect("a reply");
        seen = first_error(&consoles[0], "node-3");
        seen.is_some()
    });
    let commands = &figures(&consoles[0], "node-3")["report"]["commands"];
    assert!(commands.as_array().expect("a list").iter().any(|it| it["name"] == "incrby"), "{commands}");

    mesh.kill(2);
    let newcomer = mesh.add(0);
    until("the new node serves", PATIENCE, || mesh.ask(newcomer, &["PING"]).is_ok());
    for http in [&consoles[1], &Http::of(&mesh, newcomer)] {
        until("the node has the same sample", PATIENCE, || first_error(http, "node-3") == seen);
    }
    assert_eq!(figures(&consoles[0], "node-3")["error"], "the node does not answer");
}

#[test]
fn the_history_survives_a_stop_of_the_whole_mesh() {
    let mut mesh = start(plan(1));
    let (http, file) = (Http::of(&mesh, 0), mesh.nodes[0].data_dir.join("console-history"));
    let resident = || points(&http, "", "memory_resident_bytes").first().copied();
    until("a sample is shown", PATIENCE, || resident().is_some());
    let before = resident();
    until("the sample is saved", PATIENCE, || fs::read(&file).is_ok_and(|bytes| bytes.ends_with(b"]]}}")));
    mesh.kill_all();
    mesh.start_again();
    until("the sample is back", PATIENCE, || resident() == before);
}

/// Moves the points in a history file to a later time, and leaves their values as they were written.
fn postpone(file: &Path, by_ms: i64) {
    let mut text = String::new();
    for line in fs::read_to_string(file).expect("the file exists").lines().filter(|line| !line.is_empty()) {
        let mut line: Value = serde_json::from_str(line).expect("JSON");
        for entry in line["batch"]["entries"].as_array_mut().expect("a list") {
            let step_ms = match entry[1].as_str() {
                Some("Fine") => 2_000,
                Some("Medium") => 10_000,
                _ => 60_000,
            };
            entry[2] = Value::from(entry[2].as_i64().expect("a slot") + by_ms / step_ms);
        }
        text = format!("{text}\n{line}");
    }
    fs::write(file, text).expect("the file is written");
}

/// `tests/fixtures/generate-operations.sh` made the fixture.
#[test]
fn a_stored_history_shows_the_values_that_its_build_showed() {
    const MINUTE_MS: i64 = 60_000;
    for fixture in stored::FIXTURES {
        let mesh = stored::unpacked(fixture);
        let before = stored::recorded(mesh.folder(), "history.json");
        // Points expire, so they are moved to a few minutes ago.
        let then_ms = before["now_ms"].as_i64().expect("a time");
        let now_ms = UNIX_EPOCH.elapsed().expect("a time").as_millis() as i64;
        let by_ms = ((now_ms - then_ms) / MINUTE_MS - 5) * MINUTE_MS;
        postpone(&mesh.folder().join("node-1/console-history"), by_ms);
        let mesh = stored::started(mesh, &[]);

        let http = Http::of(&mesh, 0).logged_in("viewer:fixture");
        let shown = |window_s: u32, series: &str| -> Vec<f64> {
            let query = format!("window_s={window_s}&end_ms={}", then_ms + by_ms);
            points(&http, &query, series).into_iter().map(|(_, value)| value).collect()
        };
        for (series, values) in before["series"].as_object().expect("the series") {
            let values: Vec<f64> = values.as_array().expect("a list").iter().filter_map(Value::as_f64).collect();
            assert!(values.len() > 2, "{series}");
            until(series, PATIENCE, || shown(120, series).starts_with(&values));
        }
        for window_s in [1_800, 21_600] {
            assert_eq!(shown(window_s, "keys").first(), Some(&3.0), "{window_s}");
        }
    }
}

#[test]
fn the_history_refuses_bad_input_and_users_without_permission() {
    let mesh = start(plan(1));
    run(&mesh, &["ACL SETUSER shop on >pw ~* +get", "ACL SETUSER default >secret"]);
    let [admin, shop] = ["default:secret", "shop:pw"].map(|login| Http::of(&mesh, 0).logged_in(login));
    until("the login is required", PATIENCE, || Http::of(&mesh, 0).get("/api/info").status == 401);
    for path in ["/api/history", "/api/node?node=node-1"] {
        shop.get(path).assert_error(403, "NOPERM");
        admin.get(path).json();
    }
    for query in ["window_s=0", "window_s=86401", "window_s=x", "end_ms=-1"] {
        admin.get(&format!("/api/history?{query}")).assert_error(400, "ERR");
    }
    for query in ["end_ms=0", "end_ms=18446744073709551615&window_s=86400"] {
        admin.get(&format!("/api/history?{query}")).json();
    }
    for path in ["/api/history?node=absent", "/api/history?node=0", "/api/node?node=abc"] {
        admin.get(path).assert_error(404, "NOTFOUND");
    }
}
