//! Costs that can be counted.

use std::thread;

use super::{PATIENCE, POLL, settled_shards, total, until_settled};
use crate::mesh::{Mesh, Plan, until_every};

const CLIENTS: usize = 50;
const PIPELINE: usize = 16;
const ROUNDS: usize = 40;

#[test]
fn three_nodes_have_six_shards_at_most_and_batch_their_replication() {
    let plan = Plan::of(3, 2).with_spread("always").with("KEYVAL__NODE__WORKERS", "1");
    let mesh = Mesh::of(plan.with("KEYVAL__FAILURE_TIMEOUT", "2s").with("KEYVAL__CLIENT__PARK", "10s"));
    until_settled(&mesh);
    until_every(POLL, "at most six shards", PATIENCE, || {
        settled_shards(&mesh, 0)["total"].as_u64().is_some_and(|total| (3..=6).contains(&total))
    });

    let before = total(&mesh, "keyval_replication_messages_total");
    thread::scope(|scope| {
        for number in 0..CLIENTS {
            let mut client = mesh.client(0);
            scope.spawn(move || {
                for round in 0..ROUNDS {
                    let lines: Vec<_> = (0..PIPELINE).map(|key| format!("SET key:{number}:{round}:{key} v")).collect();
                    client.send_lines(&lines).unwrap();
                    lines.iter().for_each(|_| assert_eq!(client.reply().unwrap().text().as_deref(), Some("OK")));
                }
            });
        }
    });
    let each = (total(&mesh, "keyval_replication_messages_total") - before) / (CLIENTS * ROUNDS * PIPELINE) as f64;
    eprintln!("{each:.3} chain messages for each pipelined SET");
    assert!(each > 0.0 && each <= 0.2, "{each} chain messages for each SET");
}
