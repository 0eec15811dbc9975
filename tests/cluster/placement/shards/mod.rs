//! Shards: what a spread mesh costs, and that packing and spreading lose nothing and cost no error.

mod changes;
mod costs;
mod forecast;
mod growth;
mod large;
mod memory;

use std::ops::Range;
use std::time::Duration;

use serde_json::Value;

use crate::failover::exactly_once::crowd::{Connection, Failures};
use crate::mesh::{Mesh, Plan, until_every};
use crate::placement::pinned::{self, ask, connect};
use crate::values::Noise;

const PATIENCE: Duration = Duration::from_secs(240);

const POLL: Duration = Duration::from_millis(100);

fn key_count(mesh: &Mesh) -> String {
    ask(&mut connect(&mesh.nodes[0].client, 0), "DBSIZE")
}

fn quick_plan(spread: &str) -> Plan {
    let plan = pinned::plan(3, 2).with_spread(spread).with("KEYVAL__NODE__WORKERS", "2");
    plan.with("KEYVAL__ARCHIVE__MODE", "behind")
}

/// Writes values of 1,000 bytes, and stops after the first pipeline with an error.
fn write(connection: &mut Connection, keys: Range<usize>) -> Result<(), Failures> {
    let value = Noise(1_000);
    for first in keys.step_by(100) {
        let writes = (first..first + 100).map(|key| (format!("SET filled:{key} {value}"), "OK".to_owned()));
        connection.expect(writes.collect())?;
    }
    Ok(())
}

/// The field `shards` of a node's status, once no range is on its way. Null until then.
fn settled_shards(mesh: &Mesh, node: usize) -> Value {
    let status = mesh.ctl(node, &["status"]).unwrap_or_default();
    let ranges = &status["ranges"];
    let is_still = status["well"] == true && ranges["loading"] == 0 && ranges["leaving"] == 0;
    if is_still && status["progress"].is_null() && status["shards"]["regrouping"] == false {
        status["shards"].clone()
    } else {
        Value::Null
    }
}

/// The problem with this code in a node's status, or null.
fn problem(mesh: &Mesh, node: usize, code: &str) -> Value {
    let status = mesh.ctl(node, &["status"]).unwrap_or_default();
    status["problems"].as_array().into_iter().flatten().find(|it| it["code"] == code).cloned().unwrap_or_default()
}

pub fn set_spread(mesh: &Mesh, value: &str) {
    let reply = mesh.ask(0, &["MESH", "CONFIGURE", "placement.spread", value]).expect("a reply");
    assert!(reply.text().is_some_and(|text| text.contains("placement.spread")), "{reply:?}");
}

pub fn until_packed(mesh: &Mesh) {
    until_every(POLL, "the mesh is one shard", PATIENCE, || {
        let shards = settled_shards(mesh, 0);
        shards["packed"] == true && shards["total"] == 1
    });
}

/// Waits until every node heads ranges, and no more will move.
pub fn until_settled(mesh: &Mesh) {
    until_every(POLL, "every node heads a shard", PATIENCE, || {
        let roster = mesh.ctl(0, &["nodes"]).unwrap_or_default();
        let heads = roster["nodes"].as_array().into_iter().flatten().filter(|node| node["heads"] != 0).count();
        heads == mesh.nodes.len() && settled_shards(mesh, 0)["packed"] == false
    });
}

/// The sum of a counter over all nodes.
fn total(mesh: &Mesh, metric: &str) -> f64 {
    let of_node = |node| {
        let page = mesh.metrics(node);
        let value = page.lines().find_map(|line| line.strip_prefix(metric)?.strip_prefix(' ')?.parse::<f64>().ok());
        value.unwrap_or_else(|| panic!("no {metric} in {page}"))
    };
    (0..mesh.nodes.len()).map(of_node).sum()
}
