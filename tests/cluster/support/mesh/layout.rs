//! Tells from `MESH STATUS` and `MESH NODES` whether a mesh has reached its layout.

use serde_json::Value;

/// Whether nothing moves, and the ranges are where the mesh's layout wants them.
pub fn is_settled(status: &Value, nodes: &[Value], copies: u8) -> bool {
    let ranges = &status["ranges"];
    let shards = &status["shards"];
    // Between two rounds of a rebalance nothing loads or leaves, and only the commander's progress
    // shows that more will move.
    let is_moving = ranges["loading"] != 0 || ranges["leaving"] != 0 || !status["progress"].is_null();
    if is_moving || shards["regrouping"] == true {
        return false;
    }
    if shards["packed"] == true {
        is_packed(status, nodes, usize::from(copies))
    } else {
        has_even_heads(ranges["total"].as_f64().expect("a count"), nodes)
    }
}

/// Whether the one shard has all its replicas, and the number of drones is not about to spread it.
fn is_packed(status: &Value, nodes: &[Value], copies: usize) -> bool {
    let shards = &status["shards"];
    let stays_packed = status["problems"].as_array().into_iter().flatten().any(|it| it["code"] == "stays-packed");
    let drones = nodes.iter().filter(|node| node["role"] == "drone").count();
    let replicas = nodes.iter().filter(|node| node["holds"] != 0).count();
    let will_spread = shards["spread"] == "auto" && drones > copies + 1 && !stays_packed;
    shards["total"] == 1 && replicas >= copies.min(drones) && !will_spread
}

/// Whether each node heads its share of the ranges, within 5 % or one range.
fn has_even_heads(ranges: f64, nodes: &[Value]) -> bool {
    let share = ranges / nodes.len() as f64;
    let tolerance = (share / 20.0).max(1.0);
    nodes.iter().all(|node| node["heads"].as_f64().is_some_and(|heads| (heads - share).abs() <= tolerance))
}
