//! `keyval ctl map`, `locate` and `explain`, whose replies name key groups beside the fields of `messages::status`.

use keyval_messages::status::{Location, Map, ShardRanges};
use keyval_os::output::{escape_field, table};
use serde::{Deserialize, Serialize};

use super::render;

/// A reply about a key or range, with the key group that it belongs to.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Grouped<T> {
    #[serde(flatten)]
    pub reply: T,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    group: Option<serde_json::Value>,
}

/// Whether all slots and key groups are served.
pub(super) fn is_served(map: &Map) -> bool {
    map.runs.iter().all(|run| run.served) && map.groups.iter().all(|group| group.served)
}

/// `keyval ctl map`.
pub(super) fn map(map: &Map) -> String {
    let Map { groups, spare_ranges, shards, .. } = map;
    let mut map = map.clone();
    map.databases.retain(|pinned| !spare_ranges.contains(&pinned.range));
    let mut rows = render::map_rows(&map);
    rows.extend(groups.iter().map(|group| {
        let served = if group.served { "yes" } else { "NO" }.to_owned();
        vec![format!("group {}", group.name), group.range.to_string(), served, render::holders(&group.holders)]
    }));
    let spare: Vec<String> = spare_ranges.iter().map(u16::to_string).collect();
    let mut parts = vec![table(&rows)];
    if !shards.is_empty() {
        parts.push(shard_table(shards));
    }
    if !spare.is_empty() {
        parts.push(format!("empty, and kept for key groups or a pinned database 0: range {}", spare.join(", ")));
    }
    parts.join("\n\n")
}

fn shard_table(shards: &[ShardRanges]) -> String {
    let mut rows = vec![["shard", "number of ranges", "replicas, head first"].map(str::to_owned).to_vec()];
    let row = |shard: &ShardRanges| {
        vec![shard.id.to_string(), shard.ranges.len().to_string(), render::holders(&shard.holders)]
    };
    rows.extend(shards.iter().map(row));
    table(&rows)
}

/// `keyval ctl locate`.
pub(super) fn location(Grouped { reply, group }: &Grouped<Location>) -> String {
    let Some(group) = group else { return render::location(reply) };
    let [name, pattern, origin, state, reason] = ["name", "pattern", "origin", "state", "reason"]
        .map(|field| escape_field(group[field].as_str().unwrap_or("-")));
    format!("{}\ngroup     {name} by {pattern} ({origin}, {state}): {reason}", render::location(reply))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_map_names_groups_and_sets_spare_ranges_apart() {
        let json = r#"{"version":1,"ranges":16,"runs":[{"slots":[0,16383],"ranges":[0,15],"served":true,"holders":[]}],
            "databases":[{"database":0,"range":31,"served":true,"holders":[]}],
            "groups":[{"name":"jobs","range":33,"served":false,"holders":[]}],"spare_ranges":[31,32],
            "shards":[{"id":4,"ranges":[4,6,8],"holders":[]}]}"#;
        let reply: Map = serde_json::from_str(json).unwrap();
        let text = map(&reply);
        assert!(text.contains("group jobs  33") && text.ends_with("range 31, 32") && !text.contains("db 0"), "{text}");
        assert!(text.lines().any(|line| line.split_whitespace().eq(["4", "3", "none"])), "{text}");
        assert!(!is_served(&reply));
    }

    #[test]
    fn a_location_shows_the_group_of_its_key() {
        let json = r#"{"key":"q:1","slot":1,"range":32,"epoch":1,"generation":1,"served":true,"head":null,"holders":[],
            "group":{"name":"jobs","pattern":"q:*","origin":"learned","state":"settled","reason":"busy"}}"#;
        let text = location(&serde_json::from_str(json).unwrap());
        assert!(text.ends_with("\ngroup     jobs by q:* (learned, settled): busy"), "{text}");
    }
}
