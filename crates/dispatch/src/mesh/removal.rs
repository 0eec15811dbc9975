//! The warnings that an operator must accept before a tool or the console drops or drains a node.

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

/// What the operator must confirm before a node is dropped. None for a dead node whose data no range can need.
pub fn drop_warning(node: &NodeStatus, roster: &[NodeStatus], map: &MapReplicas) -> Option<String> {
    let NodeStatus { name, id, state, holds, .. } = node;
    if state != "suspect" {
        return Some(format!(
            "{name} ({id}) is {state} and holds {holds} ranges. Dropping it stops it and discards its replicas at once;\n\
             `keyval ctl drain {name}` moves them to other nodes first."
        ));
    }
    let is_running = |id: &str| roster.iter().any(|other| other.id == id && other.state != "suspect");
    let mut shared = 0;
    let mut sole = 0;
    let mut former = 0;
    for (ranges, chain) in map.chains().filter(|(_, it)| !it.served) {
        let is_replica = chain.holders.iter().any(|holder| holder.id == *id);
        let has_running_replica = chain.holders.iter().any(|other| other.state != "loading" && is_running(&other.id));
        match (is_replica, has_running_replica) {
            (true, true) => shared += ranges,
            (true, false) => sole += ranges,
            // The map does not list former replicas, whose copies are the last if the others never return.
            (false, false) if node.role == "drone" => former += ranges,
            (false, _) => {}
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
    if former > 0 {
        lines.push(format!(
            "{former} other ranges have no replica on a running node. Dropping {name} gives up any older copy that it has of them."
        ));
    }
    (lines.len() > 1).then(|| lines.join("\n"))
}

/// What the operator must confirm before a node is drained. None if enough drones stay for `factor` copies, and if
/// none stays, because the commander refuses that.
pub fn drain_warning(node: &NodeStatus, roster: &[NodeStatus], factor: u8) -> Option<String> {
    let stays = |other: &&NodeStatus| other.id != node.id && other.role == "drone" && other.state == "up";
    let drones = roster.iter().filter(stays).count();
    if node.role != "drone" || node.state == "draining" || drones == 0 || drones >= usize::from(factor) {
        return None;
    }
    let copies = if drones == 1 { "only one copy".to_owned() } else { format!("only {drones} copies") };
    Some(format!(
        "Draining {} leaves {copies} of every key, and replication.factor is {factor}.\n\
         Add a drone first, or accept fewer copies with `keyval ctl config set replication.factor {drones}`.",
        node.name
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn node(id: &str, role: &str, state: &str) -> NodeStatus {
        let node = json!({
            "id": id, "name": id, "role": role, "state": state, "commander": false, "seat": "voter",
            "incarnation": 1, "heads": 0, "holds": 2, "loading": 0, "weight": 100, "zone": "", "client": "", "cluster": "",
            "console": "", "peer": "", "me": false,
        });
        serde_json::from_value(node).unwrap()
    }

    #[test]
    fn a_dead_drone_may_have_the_last_copy_of_any_range_that_is_not_served() {
        let roster = [node("a", "drone", "suspect"), node("b", "drone", "suspect"), node("c", "witness", "suspect")];
        let warning = |index: usize, served: bool| {
            let chain = json!({ "served": served, "holders": [{ "id": "a", "name": "a", "state": "serving" }] });
            let map = json!({ "runs": [], "databases": [chain], "groups": [chain] });
            drop_warning(&roster[index], &roster, &serde_json::from_value(map).unwrap())
        };
        assert_eq!([warning(0, true), warning(1, true), warning(2, false)], [None, None, None]);
        assert!(warning(0, false).unwrap().contains("2 of them have no other replica"));
        assert!(warning(1, false).unwrap().contains("2 other ranges have no replica"));
    }

    #[test]
    fn only_drones_that_are_up_and_stay_count_as_copies_after_a_drain() {
        let warning = |role: &str, state: &str, factor: u8| {
            let roster = [node("a", "drone", "up"), node("b", "drone", "up"), node("c", role, state)];
            drain_warning(&roster[0], &roster, factor)
        };
        assert_eq!([warning("drone", "up", 2), warning("witness", "up", 1)], [None, None]);
        assert!(warning("drone", "up", 3).unwrap().contains("only 2 copies"));
        for (role, state) in [("witness", "up"), ("drone", "suspect"), ("drone", "draining")] {
            assert!(warning(role, state, 2).unwrap().contains("only one copy"), "{role} {state}");
        }
    }
}
