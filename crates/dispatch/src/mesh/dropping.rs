//! The warning that `keyval ctl drop` and the console show before they remove a live node or give up data.

use serde::Deserialize;

use keyval_messages::status::{NodeStatus, ReplicaStatus};

/// The replicas in a reply of `MESH MAP`.
#[derive(Debug, Deserialize)]
pub struct MapReplicas {
    runs: Vec<Replicas>,
    #[serde(default)]
    databases: Vec<Replicas>,
    #[serde(default)]
    groups: Vec<Replicas>,
}

#[derive(Debug, Deserialize)]
struct Replicas {
    /// The first and last range of a run. A pinned database or a key group has one range.
    #[serde(default)]
    ranges: (u16, u16),
    served: bool,
    holders: Vec<ReplicaStatus>,
}

impl MapReplicas {
    /// Each list of replicas, with the number of its ranges.
    fn chains(&self) -> impl Iterator<Item = (usize, &Replicas)> {
        let all = self.runs.iter().chain(&self.databases).chain(&self.groups);
        all.map(|it| (usize::from(it.ranges.1.saturating_sub(it.ranges.0)) + 1, it))
    }
}

/// What the operator must confirm before a node is dropped. None for a dead node for whose data no range waits.
pub fn drop_warning(node: &NodeStatus, roster: &[NodeStatus], map: &MapReplicas) -> Option<String> {
    let NodeStatus { name, id, state, holds, .. } = node;
    if state != "suspect" {
        return Some(format!(
            "{name} ({id}) is {state} and holds {holds} ranges. Dropping it stops it and discards its replicas at once;\n\
             `keyval ctl drain {name}` moves them to other nodes first."
        ));
    }
    let waiting = map.chains().filter(|(_, it)| !it.served && it.holders.iter().any(|holder| holder.id == *id));
    let is_running = |id: &str| roster.iter().any(|other| other.id == id && other.state != "suspect");
    let (mut shared, mut sole) = (0, 0);
    for (ranges, chain) in waiting {
        match chain.holders.iter().any(|other| other.state != "loading" && is_running(&other.id)) {
            true => shared += ranges,
            false => sole += ranges,
        }
    }
    let mut lines = vec![format!("{name} ({id}) is a replica of {} ranges that no node serves.", shared + sole)];
    if shared > 0 {
        lines.push(format!(
            "{shared} of them have another replica on a running node, and continue from its archive. They lose what that archive lacks:\n\
             nothing with archive.mode = \"through\", the last archive.window with \"behind\", and everything with \"off\"."
        ));
    }
    if sole > 0 {
        lines.push(format!(
            "{sole} of them have no other replica on a running node. Dropping {name} gives up its copy of their data."
        ));
    }
    (lines.len() > 1).then(|| lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_ranges_of_pinned_databases_and_key_groups_count_too() {
        let node = json!({
            "id": "a", "name": "node-1", "role": "drone", "state": "suspect", "commander": false, "seat": "voter",
            "incarnation": 1, "heads": 0, "holds": 2, "loading": 0, "weight": 100, "zone": "", "client": "", "cluster": "",
            "console": "", "peer": "", "me": false,
        });
        let roster: [NodeStatus; 1] = [serde_json::from_value(node).unwrap()];
        let warning = |served: bool| {
            let chain = json!({ "served": served, "holders": [{ "id": "a", "name": "node-1", "state": "serving" }] });
            let map = json!({ "runs": [], "databases": [chain], "groups": [chain] });
            drop_warning(&roster[0], &roster, &serde_json::from_value(map).unwrap())
        };
        assert_eq!(warning(true), None);
        assert!(warning(false).unwrap().contains("2 of them have no other replica"));
    }
}
