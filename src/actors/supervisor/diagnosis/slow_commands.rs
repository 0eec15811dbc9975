//! Traces the entries of this node's slow log, and keeps the slowest of a day in a file.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::timeout;
use futures_util::future::join_all;
use keyval_dictionary::Dictionary;
use keyval_dispatch::{keys, lookup, resolve};
use keyval_messages::node::traces::{Phase, PhaseTime, Trace, TraceCommand, TracedCommand};
use keyval_os::files;
use keyval_types::{NodeId, ShardId};
use tokio::task::spawn_blocking;

use super::phases;
use crate::actors::runtime::sync::lock;
use crate::actors::state::activity::{Untraced, slow_command};
use crate::actors::state::node::Node;

const FILE: &str = "slowest.json";

/// Each trace is a line in the logs. So many may be made at once, and then one a second, besides those of the slowest commands.
const BURST: f64 = 16.0;

const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// How often an idle node drops the entries that are older than a day.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(600);

pub(super) async fn run(node: Arc<Node>) {
    let traces = &node.activity.traces;
    let path = node.settings.node.data_dir.join(FILE);
    load(&node, path.clone()).await;
    let mut allowance = BURST;
    let mut refilled = node.now().instant;
    loop {
        let mut has_changed = lock(&traces.slowest).expire(node.now().wall_ms);
        let now = node.now().instant;
        allowance = BURST.min(allowance + now.since(std::mem::replace(&mut refilled, now)).as_secs_f64());
        for command in traces.take_untraced() {
            let is_among_slowest = lock(&traces.slowest).admits(command.entry.at_ms, command.entry.value);
            if !is_among_slowest && allowance < 1.0 {
                break;
            }
            allowance = (allowance - 1.0).max(0.0);
            let trace = trace(&node, &command).await;
            trace.iter().for_each(|trace| traces.insert(command.id, trace.clone()));
            if is_among_slowest {
                lock(&traces.slowest).add(TracedCommand::new(slow_command(command.id, &command.entry), trace));
                has_changed = true;
            }
        }
        if has_changed {
            save(&node, path.clone()).await;
        }
        let _ = timeout(EXPIRY_INTERVAL, traces.has_untraced.notified()).await;
    }
}

/// A missing or damaged file only means that the list starts empty.
async fn load(node: &Node, path: PathBuf) {
    let text = spawn_blocking(move || std::fs::read(path)).await.ok().and_then(Result::ok).unwrap_or_default();
    for entry in serde_json::from_slice::<Vec<TracedCommand>>(&text).unwrap_or_default() {
        lock(&node.activity.traces.slowest).add(entry);
    }
}

async fn save(node: &Node, path: PathBuf) {
    let text = serde_json::to_vec(lock(&node.activity.traces.slowest).entries()).expect("plain data has an encoding");
    if let Ok(Err(error)) = spawn_blocking(move || files::replace(&path, &text, files::PRIVATE)).await {
        tracing::debug!(%error, "cannot write {FILE}");
    }
}

/// The shards of a command's keys, by their heads. A command without keys may have involved any.
fn heads_of(command: &Untraced, dictionary: &Dictionary) -> BTreeMap<NodeId, Vec<ShardId>> {
    let arguments = &command.entry.arguments;
    let locator = dictionary.locator(command.database);
    let ranges = resolve(arguments).into_iter().flat_map(|spec| keys(spec, arguments)).map(|key| locator.range_of(key));
    let known = ranges.filter(|range| usize::from(range.0) < dictionary.chains.len());
    let mut shards: BTreeSet<ShardId> = known.map(|range| dictionary.shard_of(range)).collect();
    if shards.is_empty() {
        shards.extend(dictionary.shard_chains().map(|(id, _)| id));
    }
    let mut heads: BTreeMap<NodeId, Vec<ShardId>> = BTreeMap::new();
    for (head, shard) in shards.into_iter().filter_map(|shard| Some((dictionary.head_of(shard.first_range())?, shard)))
    {
        heads.entry(head.node.id).or_default().push(shard);
    }
    heads
}

/// The replica whose archive took the longest while the command ran, and that time in microseconds.
fn slowest_disk(accounts: Vec<(NodeId, Vec<(Phase, u64)>)>) -> Option<(NodeId, u64)> {
    let disk_time = |(node, phases): (NodeId, Vec<(Phase, u64)>)| {
        phases.into_iter().find(|(phase, _)| *phase == Phase::Archive).map(|(_, us)| (node, us))
    };
    accounts.into_iter().filter_map(disk_time).max_by_key(|(_, us)| *us)
}

async fn trace(node: &Arc<Node>, command: &Untraced) -> Option<Trace> {
    let published = node.published()?;
    let id = u64::from_le_bytes(node.environment.random());
    let duration_us = command.entry.value;
    let ask = async |at: NodeId, shards: Vec<ShardId>, is_for_replica: bool| {
        let ago_us = node.now().instant.since(command.ended).as_micros() as u64;
        let request = TraceCommand { id, shards, ago_us, duration_us, is_cheap: command.is_cheap, is_for_replica };
        match at == node.me.id {
            true => (at, phases::account(node, &request).await),
            false => (at, node.call(at, request, CALL_TIMEOUT).await.unwrap_or_default()),
        }
    };
    let heads = heads_of(command, &published.dictionary);
    let accounts = join_all(heads.iter().map(|(head, shards)| ask(*head, shards.clone(), false))).await;
    let total = |phases: &[(Phase, u64)]| phases.iter().map(|(_, us)| *us).sum::<u64>();
    // The heads work at the same time, so the client has waited for the slowest.
    let is_local = accounts.iter().all(|(head, _)| *head == node.me.id) && !accounts.is_empty();
    let (head, at_head) =
        accounts.into_iter().max_by_key(|(_, phases)| total(phases)).unwrap_or((node.me.id, Vec::new()));
    let rest = duration_us.saturating_sub(total(&at_head));
    let mut times: BTreeMap<(NodeId, Phase), u64> =
        at_head.into_iter().map(|(phase, us)| ((head, phase), us)).collect();
    if let Some(replication_us) = times.get(&(head, Phase::Replication)).copied() {
        let chains = heads.get(&head).into_iter().flatten().map(|shard| published.dictionary.chain_of(*shard));
        let replicas: BTreeSet<NodeId> = chains.flat_map(|chain| chain.serving()).map(|it| it.node).collect();
        let others = replicas.into_iter().filter(|replica| *replica != head);
        if let Some((replica, disk_us)) = slowest_disk(join_all(others.map(|at| ask(at, Vec::new(), true))).await) {
            times.insert((head, Phase::Replication), replication_us.saturating_sub(disk_us));
            times.insert((replica, Phase::Archive), disk_us.min(replication_us));
        }
    }
    *times.entry((node.me.id, if is_local { Phase::Queue } else { Phase::Forwarding })).or_default() += rest;
    let describe = |((at, phase), duration_us)| PhaseTime { phase, node: node.name_of(at), duration_us };
    let mut phases: Vec<PhaseTime> = times.into_iter().filter(|(_, us)| *us > 0).map(describe).collect();
    phases.sort_by_key(|time| Reverse(time.duration_us));
    let trace = Trace { id: format!("{id:016x}"), phases };
    let name = command.entry.arguments.first().and_then(|name| lookup(name)).map_or("command", |spec| spec.name);
    tracing::info!(trace = %trace.id, client = %command.entry.client, "a slow {}: {trace}", name.to_uppercase());
    Some(trace)
}
