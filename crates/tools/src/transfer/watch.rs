//! Watches a target for evictions and failures while keys are copied into it.
//!
//! The target is a mesh or a single server. Each of its nodes counts its own evictions, so all are
//! asked at the start and at the end. The difference is the whole truth only if every node has
//! counted throughout, and no range can have lost all its replicas. Otherwise the watch ends with
//! a [`Doubt`], and the tool has to look for its keys.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::thread;
use std::time::{Duration, Instant};

use keyval_client::{Client, ClientError};
use keyval_messages::status::{Map, Nodes, ReplicaStatus};
use keyval_os::output::complain;

use super::losses::Losses;

/// The timeout for a node's reply. A node that is unreachable delays the tool by this much.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The wait before the final reading, because a worker may publish its counters a second late.
const COUNTER_DELAY: Duration = Duration::from_millis(1200);

/// Connects to an address of the target, with a timeout.
pub type Connect = Box<dyn Fn(&str, Duration) -> Result<Client, ClientError>>;

/// Why the target may have lost more keys than it has counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Doubt {
    #[error("the target did not list its nodes (MESH NODES and MESH MAP)")]
    UnknownNodes,
    #[error("enough nodes of the target have stopped or restarted to lose data")]
    Failures,
    #[error("a node of the target did not report its evictions for the whole time (INFO)")]
    Uncounted,
    #[error("CONFIG RESETSTAT may have reset the target's count of evictions")]
    Reset,
    #[error("an earlier process made a part of the copy")]
    Resumed,
}

pub struct TargetWatch {
    connect: Connect,
    /// The address that the user gave, and then those of the nodes.
    addresses: Vec<String>,
    started: Instant,
    before: Survey,
    is_resumed: Cell<bool>,
}

impl TargetWatch {
    /// Reads the counters. What cannot be read becomes a doubt at the end.
    pub fn begin(address: &str, connect: Connect) -> Self {
        let started = Instant::now();
        let mut addresses = vec![address.to_owned()];
        let before = Survey::take(&addresses, &connect);
        addresses.extend(before.nodes.values().map(|node| node.address.clone()));
        Self { connect, addresses, started, before, is_resumed: Cell::new(false) }
    }

    /// Records that keys were copied before the watch began.
    pub fn set_resumed(&self) {
        self.is_resumed.set(true);
    }

    /// The keys that the nodes had evicted before the watch began.
    pub fn earlier_losses(&self) -> Losses {
        self.before.losses_so_far()
    }

    /// What the target has lost so far. If there is a doubt, `count_missing` must find out.
    pub fn losses<E: Display>(&self, count_missing: impl FnOnce(Doubt) -> Result<u64, E>) -> Losses {
        let (evicted, doubt) = self.evictions();
        let mut losses = Losses { evicted, ..Losses::default() };
        if let Some(doubt) = doubt {
            match count_missing(doubt) {
                Ok(missing) => losses.missing = missing,
                Err(error) => losses.unchecked = Some(format!("{doubt}, and the keys cannot be checked: {error}")),
            }
        }
        losses
    }

    /// The evictions that the nodes have counted so far.
    pub fn evicted(&self) -> u64 {
        self.evictions().0
    }

    /// Prints and returns the number of evictions, for a tool that is failing for another reason.
    pub fn warn(&self) -> u64 {
        let evicted = self.evicted();
        if evicted > 0 {
            complain(format_args!("warning: the target evicted {evicted} keys meanwhile"));
        }
        evicted
    }

    fn evictions(&self) -> (u64, Option<Doubt>) {
        let mut after = Survey::take(&self.addresses, &self.connect);
        if self.before.may_evict() || after.may_evict() {
            thread::sleep(COUNTER_DELAY); // deliberate delay: the workers publish at a fixed interval
            after = Survey::take(&self.addresses, &self.connect);
        }
        let doubt = after.doubt_since(&self.before).or(self.is_resumed.get().then_some(Doubt::Resumed));
        (after.evicted_since(&self.before, self.started.elapsed()), doubt)
    }
}

/// The state of the target's nodes at one time.
#[derive(Clone, Default)]
struct Survey {
    /// The drones by their ids. A server, or a node that does not list the others, has an empty id.
    nodes: BTreeMap<String, Node>,
    /// The fewest complete replicas that any key has. None if the nodes are not known.
    replicas: Option<usize>,
}

#[derive(Clone)]
struct Node {
    address: String,
    /// The incarnation on the roster. None unless the node is up.
    incarnation: Option<u64>,
    counters: Option<Counters>,
}

/// What one process reports in `INFO`.
#[derive(Clone)]
struct Counters {
    run_id: String,
    uptime: Duration,
    evicted: u64,
    may_evict: bool,
    /// Whether `CONFIG RESETSTAT` has ever run. Nothing tells when.
    was_reset: bool,
    is_keyval: bool,
}

impl Counters {
    fn read(client: &mut Client) -> Option<Self> {
        let info = client.text(&["INFO", "server", "memory", "stats", "commandstats", "node"]).ok()?;
        let field = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        Some(Self {
            run_id: field("run_id")?.to_owned(),
            uptime: Duration::from_secs(field("uptime_in_seconds")?.parse().ok()?),
            evicted: field("evicted_keys")?.parse().ok()?,
            may_evict: field("maxmemory_policy") != Some("noeviction") || field("memory_evicts") == Some("1"),
            was_reset: field("cmdstat_config|resetstat").is_some(),
            is_keyval: field("keyval_version").is_some(),
        })
    }
}

impl Survey {
    /// Asks the first address that knows all nodes.
    fn take(addresses: &[String], connect: &Connect) -> Self {
        let mut partial = None;
        for survey in addresses.iter().filter_map(|address| Self::through(address, connect)) {
            if survey.replicas.is_some() {
                return survey;
            }
            partial.get_or_insert(survey);
        }
        partial.unwrap_or_default()
    }

    fn through(address: &str, connect: &Connect) -> Option<Self> {
        let mut client = connect(address, TIMEOUT).ok()?;
        let counters = Counters::read(&mut client);
        let is_server = counters.as_ref().is_some_and(|counters| !counters.is_keyval);
        let Some(roster) = (!is_server).then(|| client.json::<Nodes>(&["MESH", "NODES"]).ok()).flatten() else {
            let node = Node { address: address.to_owned(), incarnation: Some(0), counters };
            return Some(Self { nodes: [(String::new(), node)].into(), replicas: is_server.then_some(1) });
        };
        let replicas = client.json::<Map>(&["MESH", "MAP"]).ok().and_then(|map| fewest_replicas(&map));
        let mut nodes = BTreeMap::new();
        for node in roster.nodes.into_iter().filter(|node| node.role == "drone") {
            let counters = match node.me {
                true => counters.clone(),
                false => connect(&node.client, TIMEOUT).ok().and_then(|mut client| Counters::read(&mut client)),
            };
            let incarnation = ["up", "draining"].contains(&node.state.as_str()).then_some(node.incarnation);
            nodes.insert(node.id, Node { address: node.client, incarnation, counters });
        }
        Some(Self { nodes, replicas })
    }

    fn counters(&self) -> impl Iterator<Item = &Counters> {
        self.nodes.values().filter_map(|node| node.counters.as_ref())
    }

    /// True also if no node has told its policy.
    fn may_evict(&self) -> bool {
        self.counters().next().is_none() || self.counters().any(|counters| counters.may_evict)
    }

    fn losses_so_far(&self) -> Losses {
        let is_counted = self.replicas.is_some() && self.nodes.values().all(|node| node.counters.is_some());
        let unchecked = (self.may_evict() && !is_counted).then(|| Doubt::Uncounted.to_string());
        Losses { evicted: self.counters().map(|counters| counters.evicted).sum(), missing: 0, unchecked }
    }

    fn process(&self, run_id: &str) -> Option<&Counters> {
        self.counters().find(|counters| counters.run_id == run_id)
    }

    /// The evictions that have certainly happened in the `elapsed` time since `before`.
    fn evicted_since(&self, before: &Self, elapsed: Duration) -> u64 {
        let evicted = |now: &Counters| match before.process(&now.run_id) {
            // A counter that has gone down was reset, and has only later evictions.
            Some(earlier) => now.evicted.checked_sub(earlier.evicted).unwrap_or(now.evicted),
            None if now.uptime <= elapsed => now.evicted,
            None => 0,
        };
        self.counters().map(evicted).sum()
    }

    fn doubt_since(&self, before: &Self) -> Option<Doubt> {
        let (Some(replicas), Some(_)) = (before.replicas, self.replicas) else { return Some(Doubt::UnknownNodes) };
        let has_lasted = |(id, earlier): (&String, &Node)| {
            let incarnation = self.nodes.get(id).and_then(|node| node.incarnation);
            let is_same_process = earlier.counters.as_ref().is_none_or(|it| self.process(&it.run_id).is_some());
            incarnation.is_some() && incarnation == earlier.incarnation && is_same_process
        };
        let failures = before.nodes.iter().filter(|node| !has_lasted(*node)).count();
        let has_counted = |node: &Node| node.counters.as_ref().is_some_and(|it| before.process(&it.run_id).is_some());
        if failures >= replicas {
            Some(Doubt::Failures)
        } else if !before.may_evict() && !self.may_evict() {
            None
        } else if failures > 0 || !self.nodes.values().all(has_counted) {
            Some(Doubt::Uncounted)
        } else {
            self.counters().any(|counters| counters.was_reset).then_some(Doubt::Reset)
        }
    }
}

fn fewest_replicas(map: &Map) -> Option<usize> {
    let complete = |replicas: &Vec<ReplicaStatus>| replicas.iter().filter(|it| it.state != "loading").count();
    let chains = map.runs.iter().map(|run| &run.holders).chain(map.databases.iter().map(|pinned| &pinned.holders));
    chains.map(complete).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ELAPSED: Duration = Duration::from_secs(60);

    /// Three nodes with two replicas of each key, which have evicted 100 keys each.
    fn mesh(may_evict: bool) -> Survey {
        let node = |id: &str| {
            let run_id = id.to_owned();
            let uptime = 10 * ELAPSED;
            let counters = Counters { run_id, uptime, evicted: 100, may_evict, was_reset: false, is_keyval: true };
            (id.to_owned(), Node { address: String::new(), incarnation: Some(1), counters: Some(counters) })
        };
        Survey { nodes: ["a", "b", "c"].map(node).into(), replicas: Some(2) }
    }

    fn node<'a>(survey: &'a mut Survey, id: &str) -> &'a mut Node {
        survey.nodes.get_mut(id).unwrap()
    }

    fn counters<'a>(survey: &'a mut Survey, id: &str) -> &'a mut Counters {
        node(survey, id).counters.as_mut().unwrap()
    }

    fn restart(survey: &mut Survey, id: &str, evicted: u64) {
        let counters = counters(survey, id);
        *counters = Counters { run_id: format!("new {id}"), uptime: ELAPSED / 2, evicted, ..counters.clone() };
    }

    fn after(before: &Survey, change: impl FnOnce(&mut Survey)) -> (u64, Option<Doubt>) {
        let mut after = before.clone();
        change(&mut after);
        (after.evicted_since(before, ELAPSED), after.doubt_since(before))
    }

    #[test]
    fn the_count_of_a_cache_is_trusted_only_if_every_node_has_counted_throughout() {
        let cache = mesh(true);
        assert_eq!(after(&cache, |_| {}), (0, None));
        assert_eq!(after(&cache, |it| counters(it, "b").evicted = 107), (7, None));
        assert_eq!(after(&cache, |it| restart(it, "b", 3)), (3, Some(Doubt::Uncounted)));
        assert_eq!(after(&cache, |it| drop(it.nodes.remove("b"))), (0, Some(Doubt::Uncounted)));
        assert_eq!(after(&cache, |it| node(it, "b").counters = None), (0, Some(Doubt::Uncounted)));
        let reset = |it: &mut Survey| {
            counters(it, "b").evicted = 5;
            counters(it, "b").was_reset = true;
        };
        assert_eq!(after(&cache, reset), (5, Some(Doubt::Reset)));
    }

    #[test]
    fn past_evictions_are_unknown_if_a_node_of_a_cache_does_not_report_them() {
        let is_unchecked = |may_evict, silent: &[&str]| {
            let mut survey = mesh(may_evict);
            silent.iter().for_each(|id| node(&mut survey, id).counters = None);
            survey.losses_so_far().unchecked.is_some()
        };
        assert!(is_unchecked(true, &["b"]) && is_unchecked(false, &["a", "b", "c"]));
        assert!(!is_unchecked(true, &[]) && !is_unchecked(false, &["b"]));
    }

    #[test]
    fn old_evictions_of_a_node_that_was_unreachable_at_first_are_not_counted() {
        let mut before = mesh(true);
        node(&mut before, "b").counters = None;
        assert_eq!(after(&before, |it| *it = mesh(true)), (0, Some(Doubt::Uncounted)));
    }

    #[test]
    fn a_mesh_that_does_not_evict_is_doubted_once_it_may_have_lost_all_replicas_of_a_key() {
        let mut store = mesh(false);
        assert_eq!(after(&store, |it| restart(it, "a", 0)), (0, None));
        assert_eq!(after(&store, |it| ["a", "b"].iter().for_each(|id| restart(it, id, 0))).1, Some(Doubt::Failures));
        // The roster shows the restarts of nodes that cannot be reached from here.
        ["b", "c"].iter().for_each(|id| node(&mut store, id).counters = None);
        assert_eq!(after(&store, |_| {}), (0, None));
        let restart_both = |it: &mut Survey| ["b", "c"].iter().for_each(|id| node(it, id).incarnation = Some(2));
        assert_eq!(after(&store, restart_both).1, Some(Doubt::Failures));
        assert_eq!(after(&store, |it| *it = Survey::default()).1, Some(Doubt::UnknownNodes));
    }
}
