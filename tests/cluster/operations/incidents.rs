//! Incidents: one failure is one row, on every node and in `keyval ctl`.

use std::process::Command;
use std::time::Duration;

use serde_json::Value;

use crate::client::Reply;
use crate::mesh::{Mesh, Plan, binary, until};
use crate::observing::events::{ask_json, events};

const TIMEOUT: Duration = Duration::from_secs(90);

/// The failure timeout is long, so that a busy machine causes no failure of its own. A killed node is noticed sooner.
fn start(plan: Plan) -> Mesh {
    let plan = plan.hasty().with("KEYVAL__MESH__RANGES", "16");
    let mesh = Mesh::of(plan.with("KEYVAL__FAILURE_TIMEOUT", "2s"));
    mesh.until_settled(0, TIMEOUT);
    mesh
}

fn failures(mesh: &Mesh, node: usize) -> Vec<Value> {
    let reply = ask_json(mesh, node, &["MESH", "INCIDENTS"]);
    reply["incidents"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(|it| it["kind"] == "failure" && it["symptom"].is_null())
        .cloned()
        .collect()
}

/// Waits until the newest failure is in this state, and returns it.
fn until_failure_is(mesh: &Mesh, node: usize, state: &str) -> Value {
    let mut newest = Value::Null;
    until(&format!("the failure is {state}"), TIMEOUT, || {
        newest = failures(mesh, node).pop().unwrap_or_default();
        newest["state"] == state
    });
    newest
}

#[test]
fn a_killed_commander_is_one_incident_with_its_cause_and_repair_on_every_node() {
    let mut mesh = start(Plan::of(3, 2));
    let commander = mesh.holders(0, "any")[0];
    if mesh.commander(&[0, 1, 2]).0 != commander {
        crate::upgrades::rolling::make_commander(&mesh, commander);
    }
    let (name, survivor) = (mesh.nodes[commander].name.clone(), mesh.others(commander)[0]);
    mesh.kill(commander);
    let mitigated = until_failure_is(&mesh, survivor, "mitigated");
    assert!(mitigated["repair"].as_str().is_some_and(|text| text.contains("rebuilt on other nodes")), "{mitigated}");

    mesh.restart(commander);
    let incident = until_failure_is(&mesh, survivor, "closed");
    assert_eq!(failures(&mesh, survivor).len(), 1);
    assert_eq!(incident["title"], format!("{name} exited"), "{incident}");
    assert!(incident["data"] == "intact" && incident["nodes"][0]["outcome"] == "restarted", "{incident}");
    assert!(incident["unserved"]["ranges"].as_u64() > Some(0), "{incident}");
    assert!(incident["under_replicated"]["ms"].as_u64() > Some(0), "{incident}");
    let returned = until_failure_is(&mesh, commander, "closed");
    for field in ["id", "began_ms", "ended_ms", "impact", "repair"] {
        assert_eq!(returned[field], incident[field], "{field}");
    }

    let id = incident["id"].to_string();
    let listed = events(&mesh.ctl(survivor, &["incidents", &id]).expect("the incident"));
    for kind in ["NodeSuspect", "ChainsChanged", "NodeAdmitted", "NodeUp"] {
        assert!(listed.iter().any(|event| event["kind"] == kind), "{kind} in {listed:?}");
    }
    let output = Command::new(binary()).args(["ctl", "--at", &mesh.nodes[survivor].client, "incidents"]).output();
    let output = output.expect("ctl starts");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && text.contains(&format!("failure {id}: {name} exited (closed after")), "{text}");
    for unknown in ["999999", "last"] {
        assert!(matches!(mesh.ask(survivor, &["MESH", "INCIDENTS", unknown]), Ok(Reply::Error(_))), "{unknown}");
    }
}

#[test]
fn a_restart_of_a_whole_mesh_without_archives_is_one_incident_that_lost_data() {
    let mut mesh = start(Plan::of(3, 2).spread());
    mesh.kill_all();
    mesh.start_again();
    let incident = until_failure_is(&mesh, 0, "closed");
    assert!(incident["losses"]["emptied"] == 16 && incident["data"] == "lost", "{incident}");
    assert_eq!(incident["title"], "The whole mesh restarted", "{incident}");
    assert_eq!(failures(&mesh, 0).len(), 1);
}

#[test]
fn the_restart_of_a_node_without_replicas_is_no_failure() {
    let mut mesh = Mesh::of(Plan::of(3, 2).with_spread("never").with("KEYVAL__FAILURE_TIMEOUT", "2s"));
    until("the mesh is settled", TIMEOUT, || mesh.may_go_on(0) && mesh.holders(0, "key").len() == 2);
    let holders = mesh.holders(0, "key");
    let idle = (0..3).find(|node| !holders.contains(node)).expect("a third node");
    mesh.terminate(idle);
    until("the node has exited", TIMEOUT, || mesh.is_gone(idle));
    mesh.restart(idle);
    let title = format!("{} restarted gracefully", mesh.nodes[idle].name);
    until(&title, TIMEOUT, || ask_json(&mesh, holders[0], &["MESH", "INCIDENTS"]).to_string().contains(&title));
    assert_eq!(failures(&mesh, holders[0]), Vec::<Value>::new());
}
