//! Actions and their previews.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{Http, PATIENCE, plan, start};
use crate::mesh::until;

/// The names of each range's replicas, head first.
fn placement(http: &Http) -> BTreeMap<u64, Vec<String>> {
    let mut ranges = BTreeMap::new();
    for run in http.get("/api/map").json()["runs"].as_array().expect("a list") {
        let holders = run["holders"].as_array().expect("a list").iter();
        let names: Vec<String> = holders.map(|holder| holder["name"].as_str().expect("a name").into()).collect();
        let [first, last] = [0, 1].map(|end| run["ranges"][end].as_u64().expect("a range"));
        ranges.extend((first..=last).map(|range| (range, names.clone())));
    }
    ranges
}

/// Applies the lines of a preview, like "range 3-4: a, b -> c, b".
fn after_moves(mut placement: BTreeMap<u64, Vec<String>>, preview: &Value) -> BTreeMap<u64, Vec<String>> {
    for line in preview["lines"].as_array().expect("a list")[1..].iter().filter_map(Value::as_str) {
        let (ranges, change) = line.strip_prefix("range ").and_then(|rest| rest.split_once(": ")).expect("a move");
        let (first, last) = ranges.split_once('-').unwrap_or((ranges, ranges));
        let names: Vec<String> = change.split_once(" -> ").expect("a move").1.split(", ").map(Into::into).collect();
        placement.extend((first.parse().unwrap()..=last.parse().unwrap()).map(|range| (range, names.clone())));
    }
    placement
}

#[test]
fn a_new_weight_moves_exactly_the_ranges_of_its_preview() {
    let mesh = start(plan(3).spread());
    let (http, action) = (Http::of(&mesh, 1), json!({ "action": "weight", "node": "node-3", "weight": 40 }));
    let rebalance = || mesh.ctl(0, &["rebalance", "--dry-run"]).expect("a reply");
    until("the mesh has settled", PATIENCE, || rebalance()["lines"][0] == "nothing would move");
    let before = placement(&http);
    let expected = after_moves(before.clone(), &http.post("/api/actions/preview", &action).json());
    assert_ne!(expected, before);
    assert_eq!(http.get("/api/nodes").json()["nodes"][2]["weight"], 100);
    http.post("/api/actions/apply", &action).json();
    until("the ranges are where the preview put them", PATIENCE, || placement(&http) == expected);
    assert_eq!(rebalance()["lines"][0], "nothing would move");
}

#[test]
fn the_commander_steps_down_to_the_previewed_voter() {
    let mesh = start(plan(3));
    let http = Http::of(&mesh, 0);
    until("all nodes vote", PATIENCE, || http.get("/api/status").json()["nodes"]["voters"] == 3);
    let successor = &mesh.nodes[mesh.others(mesh.commander(&[0, 1, 2]).0)[0]].name;
    let action = json!({ "action": "step-down", "to": successor });
    let preview = http.post("/api/actions/preview", &action).json();
    assert!(preview["lines"][0].as_str().expect("a line").contains(&format!("hand over to {successor}")), "{preview}");
    http.post("/api/actions/apply", &action).json();
    until("the voter has taken over", PATIENCE, || http.get("/api/status").json()["commander"]["name"] == **successor);
}

#[test]
fn an_impossible_action_is_refused_in_the_preview_too() {
    let mesh = start(plan(1));
    let refusals = [
        (json!({ "action": "drain", "node": "node-1" }), 409, "cannot leave"),
        (json!({ "action": "step-down" }), 409, "no other drone votes"),
        (json!({ "action": "weight", "node": "node-1", "weight": 0 }), 409, "from 1 to 10000"),
        (json!({ "action": "weight", "node": "node-1" }), 400, "missing field"),
        (json!({ "action": "cancel-drain", "node": "absent" }), 400, "no node on the roster"),
        (json!({ "action": "drop", "node": "node-1" }), 409, "is the commander"),
        (json!({ "action": "drop", "node": "absent" }), 400, "no node on the roster"),
        (json!({ "action": "explode", "node": "node-1" }), 400, "unknown variant"),
    ];
    for (action, status, reason) in &refusals {
        for path in ["/api/actions/preview", "/api/actions/apply"] {
            Http::of(&mesh, 0).post(path, action).assert_error(*status, reason);
        }
    }
}

#[test]
fn a_running_node_is_dropped_only_after_its_warning_is_accepted() {
    let mesh = start(plan(3));
    let commander = mesh.commander(&[0, 1, 2]).0;
    let (http, name) = (Http::of(&mesh, commander), &mesh.nodes[mesh.others(commander)[0]].name);
    let action = json!({ "action": "drop", "node": name });
    let preview = http.post("/api/actions/preview", &action).json();
    assert!(preview["warning"].as_str().expect("a warning").contains("discards its replicas"), "{preview}");
    http.post("/api/actions/apply", &action).assert_error(409, "discards its replicas");
    assert_eq!(mesh.roster_size(commander), Some(3));
    http.post("/api/actions/apply", &json!({ "action": "drop", "node": name, "yes": true })).json();
    until("the node is off the roster", PATIENCE, || mesh.roster_size(commander) == Some(2));
}

#[test]
fn a_drain_down_to_one_copy_starts_only_after_its_warning_is_accepted() {
    let mesh = start(plan(2));
    let http = Http::of(&mesh, 0);
    until("both nodes vote", PATIENCE, || http.get("/api/status").json()["nodes"]["voters"] == 2);
    let action = json!({ "action": "drain", "node": "node-2" });
    let preview = http.post("/api/actions/preview", &action).json();
    assert!(preview["warning"].as_str().expect("a warning").contains("only one copy"), "{preview}");
    http.post("/api/actions/apply", &action).assert_error(409, "only one copy");
    assert_eq!(http.get("/api/nodes").json()["nodes"][1]["state"], "up");
    http.post("/api/actions/apply", &json!({ "action": "drain", "node": "node-2", "yes": true })).json();
    until("the node is off the roster", PATIENCE, || mesh.roster_size(0) == Some(1));
}
