//! The event history: the same on every node, and still there after restarts.

use std::time::Duration;

use serde_json::Value;

use crate::client::Reply;
use crate::mesh::{Mesh, Plan, until, until_every};

const TIMEOUT: Duration = Duration::from_secs(90);

fn start() -> Mesh {
    Mesh::of(Plan::of(3, 2).hasty().with("KEYVAL__MESH__RANGES", "16"))
}

pub fn ask_json(mesh: &Mesh, node: usize, words: &[&str]) -> Value {
    let Ok(Reply::Bulk(text)) = mesh.ask(node, words) else { return Value::Null };
    serde_json::from_str(&text).expect("JSON")
}

pub fn events(reply: &Value) -> Vec<Value> {
    reply["events"].as_array().cloned().unwrap_or_default()
}

pub fn history(mesh: &Mesh, node: usize) -> Vec<Value> {
    events(&ask_json(mesh, node, &["MESH", "WATCH"])).into_iter().filter(|event| event["local"] == false).collect()
}

#[test]
fn a_failover_is_explained_alike_on_every_node_after_all_restart_and_on_a_new_node() {
    let mut mesh = start();
    let (commander, _) = mesh.commander(&[0, 1, 2]);
    let (name, survivor) = (mesh.nodes[commander].name.clone(), mesh.others(commander)[0]);
    mesh.kill(commander);
    let mut before = Vec::new();
    until("the failover is in the history", TIMEOUT, || {
        before = history(&mesh, survivor);
        let has = |kind: &str| before.iter().any(|event| event["kind"] == kind && event["node"]["name"] == *name);
        let is_cause =
            |event: &Value| event["text"].as_str().is_some_and(|text| text.contains(&format!("{name} was lost")));
        has("CommanderLost") && has("NodeSuspect") && before.iter().any(is_cause)
    });
    mesh.others(commander).into_iter().for_each(|node| mesh.kill(node));
    (0..3).for_each(|node| mesh.restart(node));
    let newcomer = mesh.add(survivor);
    for node in 0..4 {
        until("the node has the same events", TIMEOUT, || history(&mesh, node).starts_with(&before));
    }
    let explained = events(&mesh.ctl(newcomer, &["explain", &name]).expect("an explanation"));
    assert!(explained.iter().any(|event| event["kind"] == "NodeSuspect" && before.contains(event)), "{explained:?}");
}

#[test]
fn a_node_without_a_commander_shows_its_own_observations_once_and_they_are_recorded_later() {
    let mut mesh = start();
    let (commander, _) = mesh.commander(&[0, 1, 2]);
    let [alone, other] = mesh.others(commander)[..] else { panic!("three nodes") };
    [other, commander].into_iter().for_each(|node| mesh.kill(node));
    let is_loss = |event: &Value| event["kind"] == "CommanderLost";
    let mut watched = Value::Null;
    until("the loss is shown", TIMEOUT, || {
        watched = ask_json(&mesh, alone, &["MESH", "WATCH"]);
        events(&watched).iter().any(|event| is_loss(event) && event["local"] == true)
    });
    let next = ask_json(&mesh, alone, &["MESH", "WATCH", &watched["last"].to_string()]);
    assert!(next.is_object() && !events(&next).iter().any(|event| events(&watched).contains(event)), "{next}");
    let loss = events(&watched).into_iter().rfind(is_loss).expect("it was shown");
    mesh.restart(other);
    until_every(Duration::from_millis(100), "another node has the loss", TIMEOUT, || {
        history(&mesh, other).iter().any(|event| is_loss(event) && event["term"] == loss["term"])
    });
}
