//! Formats the mesh's replies for a terminal.

use std::time::{Duration, SystemTime};

use keyval_control::spread::ShardsStatus;
use keyval_messages::status::{
    ComparisonResult, EventStatus, Explanation, FeatureLevelStatus, Location, Map, NodeStatus, OrderDone,
    RangeComparison, ReplicaComparison, ReplicaStatus, Run, Status, TlsStatus, Verification,
};
use keyval_os::output::table;
use keyval_types::time_text;

/// `keyval ctl status`.
pub(super) fn status(status: &Status, shards: Option<&ShardsStatus>) -> String {
    let mut lines = vec![
        format!("node       {} ({}), {}", status.me.name, status.me.id, status.state),
        match &status.mesh {
            Some(mesh) => format!("mesh       {mesh}, term {}, dictionary version {}", status.term, status.version),
            None => "mesh       none yet".to_owned(),
        },
        match &status.commander {
            Some(commander) => format!("commander  {} ({})", commander.name, commander.client),
            None => "commander  unknown".to_owned(),
        },
    ];
    if status.mesh.is_some() {
        let (nodes, ranges) = (&status.nodes, &status.ranges);
        lines.push(format!(
            "nodes      {} on the roster, {} up; {}, {}",
            nodes.roster,
            nodes.up,
            counted(nodes.voters, "voter"),
            counted(nodes.learners, "learner")
        ));
        let moving = ranges.loading.max(ranges.leaving);
        let moving = if moving > 0 { format!(", {moving} moving") } else { String::new() };
        lines.push(format!("ranges     {}, {} served{moving}", ranges.total, ranges.served));
    }
    lines.extend(shards.map(|shards| format!("shards     {}", shards.summary)));
    lines.extend(status.feature_level.as_ref().map(|level| format!("features   {}", feature_level(level))));
    lines.extend(status.tls.as_ref().map(tls));
    lines.push(String::new());
    for problem in &status.problems {
        let mark = if problem.grave { "ERROR" } else { "note " };
        lines.push(format!("{mark}  {}  [{}]", problem.what, problem.code));
        lines.push(format!("       {}", problem.doing));
    }
    if status.well {
        lines.push("The mesh is healthy.".to_owned());
    }
    lines.join("\n")
}

fn tls(TlsStatus { mode, expires_at }: &TlsStatus) -> String {
    let expiry = time_text::format_time(SystemTime::UNIX_EPOCH + Duration::from_secs(*expires_at));
    format!("tls        {mode}; this node's certificate expires at {expiry}")
}

fn feature_level(FeatureLevelStatus { committed, supported, held_back_by }: &FeatureLevelStatus) -> String {
    let names: Vec<&str> = held_back_by.iter().map(|node| node.name.as_str()).collect();
    if committed >= supported {
        format!("level {committed}")
    } else if names.is_empty() {
        format!("level {committed}; level {supported} is about to be committed")
    } else {
        format!("level {committed}; level {supported} waits for {} (not upgraded, or not up)", names.join(", "))
    }
}

/// The `level` column of `keyval ctl nodes`.
fn node_level(level: Option<&FeatureLevelStatus>, node: &NodeStatus) -> String {
    let Some(FeatureLevelStatus { committed, supported, held_back_by }) = level else { return "-".into() };
    if committed >= supported {
        committed.to_string()
    } else if held_back_by.iter().any(|held| held.id == node.id) {
        format!("{committed} (holds back {supported})")
    } else {
        format!("{committed} (ready for {supported})")
    }
}

fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// `keyval ctl health`.
pub(super) fn health(status: &Status) -> String {
    match &status.commander {
        Some(commander) => format!("{} is {}; the commander is {}", status.me.name, status.state, commander.name),
        None => format!("{} is {}; no commander is known", status.me.name, status.state),
    }
}

/// The columns of `keyval ctl nodes` that come from the roster.
pub(super) fn node_row(node: &NodeStatus, level: Option<&FeatureLevelStatus>) -> Vec<String> {
    let role = if node.commander { "commander" } else { &node.role };
    let holds =
        if node.loading > 0 { format!("{} ({} loading)", node.holds, node.loading) } else { node.holds.to_string() };
    let or_none = |text: &str| if text.is_empty() { "-".to_owned() } else { text.to_owned() };
    vec![
        node.name.clone(),
        node.id.clone(),
        role.to_owned(),
        node.state.clone(),
        node.seat.clone(),
        node.heads.to_string(),
        holds,
        node.weight.to_string(),
        or_none(&node.zone),
        node.client.clone(),
        node.peer.clone(),
        node_level(level, node),
    ]
}

/// The rows of `keyval ctl map` for slots and pinned databases, below their titles.
pub(super) fn map_rows(map: &Map) -> Vec<Vec<String>> {
    let mut rows = vec![["slots", "ranges", "served", "replicas, head first"].map(str::to_owned).to_vec()];
    rows.extend(map.runs.iter().map(|run: &Run| {
        vec![span(run.slots), span(run.ranges), if run.served { "yes" } else { "NO" }.to_owned(), holders(&run.holders)]
    }));
    rows.extend(map.databases.iter().map(|pinned| {
        let served = if pinned.served { "yes" } else { "NO" }.to_owned();
        vec![format!("db {}", pinned.database), pinned.range.to_string(), served, holders(&pinned.holders)]
    }));
    rows
}

fn span((first, last): (u16, u16)) -> String {
    if first == last { first.to_string() } else { format!("{first}-{last}") }
}

pub(super) fn holders(holders: &[ReplicaStatus]) -> String {
    if holders.is_empty() {
        return "none".to_owned();
    }
    let shown = |holder: &ReplicaStatus| match holder.state.as_str() {
        "serving" => holder.name.clone(),
        state => format!("{} ({state})", holder.name),
    };
    holders.iter().map(shown).collect::<Vec<_>>().join(", ")
}

/// `keyval ctl locate`.
pub(super) fn location(location: &Location) -> String {
    let head = match &location.head {
        Some(head) if location.served => {
            format!("{} (client port {}, cluster port {})", head.name, head.client, head.cluster)
        }
        Some(head) => format!("{}, which does not serve it now", head.name),
        None => "none".to_owned(),
    };
    format!(
        "key       {}\nslot      {}\nrange     {}, epoch {}, generation {}\nhead      {head}\nreplicas  {}",
        keyval_os::output::escape_field(&location.key),
        location.slot,
        location.range,
        location.epoch,
        location.generation,
        holders(&location.holders)
    )
}

/// `keyval ctl verify`. Lists every replica if one range was requested, and otherwise only the ranges with a problem.
pub(super) fn verification(verification: &Verification, all: bool) -> String {
    let told: Vec<&RangeComparison> = verification.ranges.iter().filter(|range| !all || !range.well).collect();
    let mut lines = Vec::new();
    if !told.is_empty() {
        let head = ["range", "slots", "epoch", "replica", "state", "keys", "digest", "compared"];
        let mut rows = vec![head.map(str::to_owned).to_vec()];
        rows.extend(told.iter().flat_map(|range| range.holders.iter().map(|holder| copy_row(range, holder))));
        lines.push(table(&rows));
        lines.push(String::new());
    }
    let (ranges, keys, digest) = (verification.ranges.len(), verification.keys, &verification.digest);
    let bad = verification.ranges.iter().filter(|range| !range.well).count();
    lines.push(match bad {
        0 => format!("{ranges} ranges, {keys} keys, digest {digest}: all replicas match."),
        _ => format!("{bad} of {ranges} ranges: a replica differs or did not reply."),
    });
    lines.join("\n")
}

fn copy_row(range: &RangeComparison, holder: &ReplicaComparison) -> Vec<String> {
    let compared = match holder.compared {
        ComparisonResult::Same => "same",
        ComparisonResult::Differs => "DIFFERS",
        ComparisonResult::Silent => "SILENT",
        ComparisonResult::Unsettled => "unsettled",
        ComparisonResult::Loading => "not compared",
    };
    vec![
        range.range.to_string(),
        match range.database {
            Some(database) => format!("db {database}"),
            // Besides a pinned database, only a key group has keys of all slots.
            None if range.slots == (0, keyval_types::SLOTS - 1) => "group".to_owned(),
            None => span(range.slots),
        },
        range.epoch.to_string(),
        holder.name.clone(),
        holder.state.clone(),
        holder.keys.map_or("-".to_owned(), |keys| keys.to_string()),
        holder.digest.clone().unwrap_or("-".to_owned()),
        compared.to_owned(),
    ]
}

/// `keyval ctl explain`.
pub(super) fn explanation(explanation: &Explanation) -> String {
    let mut lines = vec![explanation.what.clone()];
    lines.extend(explanation.now.iter().map(|line| format!("  {line}")));
    lines.push(match explanation.events.len() {
        0 => "the history has no events for it".to_owned(),
        _ => "events:".to_owned(),
    });
    lines.extend(explanation.events.iter().map(|told| format!("  {}", event(told))));
    lines.join("\n")
}

/// A line of `keyval ctl watch`.
pub(super) fn event(event: &EventStatus) -> String {
    let when = SystemTime::UNIX_EPOCH + Duration::from_millis(event.wall_ms);
    let when = time_text::format_time_ms(when);
    let local = if event.local { " (known to this node only)" } else { "" };
    format!("{when}  term {}  version {}  {}: {}{local}", event.term, event.version, event.kind, event.text)
}

/// The result of an administrative command.
pub(super) fn done(done: &OrderDone) -> String {
    if done.lines.is_empty() { "done".to_owned() } else { done.lines.join("\n") }
}

#[cfg(test)]
mod tests {
    use keyval_messages::status::{Commander, NodeCounts, NodeName, Problem, RangeCounts};

    use super::*;

    fn with_problem(code: &str, grave: bool) -> Status {
        Status {
            me: NodeName { id: "0a".into(), name: "node-1".into() },
            state: "up".into(),
            mesh: Some("7".into()),
            term: 3,
            version: 9,
            commander: Some(Commander { id: "0b".into(), name: "node-2".into(), client: "127.0.0.1:6235".into() }),
            nodes: NodeCounts { roster: 3, up: 2, drones: 3, voters: 3, learners: 0 },
            ranges: RangeCounts { total: 1024, served: 700, unserved: 324, loading: 2, leaving: 0 },
            progress: None,
            feature_level: None,
            tls: None,
            well: false,
            problems: vec![Problem {
                code: code.into(),
                grave,
                what: "node-3 does not answer".into(),
                doing: "it leaves the roster after 15m".into(),
            }],
        }
    }

    #[test]
    fn the_status_names_the_nodes_that_hold_the_feature_level_back() {
        let held_back_by = vec![NodeName { id: "0c".into(), name: "node-3".into() }];
        let feature_level = Some(FeatureLevelStatus { committed: 1, supported: 2, held_back_by });
        let text = status(&Status { feature_level, ..with_problem("node-suspect", true) }, None);
        assert!(text.contains("features   level 1; level 2 waits for node-3 "), "{text}");
    }

    #[test]
    fn status_says_what_is_wrong_and_what_is_done_about_it() {
        assert_eq!(
            status(&with_problem("node-suspect", true), None),
            "node       node-1 (0a), up\n\
             mesh       7, term 3, dictionary version 9\n\
             commander  node-2 (127.0.0.1:6235)\n\
             nodes      3 on the roster, 2 up; 3 voters, 0 learners\n\
             ranges     1024, 700 served, 2 moving\n\
             \n\
             ERROR  node-3 does not answer  [node-suspect]\n       \
             it leaves the roster after 15m"
        );
    }

    #[test]
    fn the_map_shows_states_where_they_are_not_the_usual_one() {
        let holder = |name: &str, state: &str| ReplicaStatus { id: "1".into(), name: name.into(), state: state.into() };
        let run = |slots, ranges, served, holders| Run { slots, ranges, served, holders };
        let rows = map_rows(&Map {
            version: 1,
            ranges: 3,
            runs: vec![
                run((0, 31), (0, 1), true, vec![holder("n1", "serving"), holder("n2", "loading")]),
                run((32, 47), (2, 2), false, Vec::new()),
            ],
            ..Map::default()
        });
        assert_eq!(
            table(&rows),
            "slots  ranges  served  replicas, head first\n\
             0-31   0-1     yes     n1, n2 (loading)\n\
             32-47  2       NO      none"
        );
    }

    #[test]
    fn events_have_their_time() {
        let text = event(&EventStatus {
            number: 4,
            local: false,
            wall_ms: 1_500,
            kind: "NodeLost".into(),
            term: 2,
            version: 8,
            node: None,
            ranges: String::new(),
            text: "node-3 was silent".into(),
        });
        assert_eq!(text, "1970-01-01T00:00:01.500Z  term 2  version 8  NodeLost: node-3 was silent");
    }
}
