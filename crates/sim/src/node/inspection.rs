//! What checkers and reports see of a process, and the bounds that its queues and memory must keep.

use std::collections::VecDeque;

use keyval_control::heartbeat;
use keyval_control::service::{self, ServiceMonitor};
use keyval_engine::keyspace::Keyspace;
use keyval_messages::chain::Change;
use keyval_messages::node::HealthProblem;
use keyval_store::direct::MAX_REPLY_LOG_BYTES;
use keyval_store::store::{Handoff, Input, Limits, Progress, Store};
use keyval_types::{Instant, RangeId};

use super::upkeep::Upkeep;
use super::{Delivery, MachineId, Node, NodeInput};
use crate::network::MAX_FRAMES;

/// The most bytes that a simulated client writes at once. The checks of memory limits allow an overshoot of one such write.
const MAX_WRITE_BYTES: usize = 3 << 10;

/// The most bytes that one write of a move carries under simulated load. It can hold many keys.
const MAX_MOVE_BYTES: usize = 256 << 10;

/// An upper bound on the memory of a node's stores under simulated load, including overhead and data not yet freed.
const MAX_STORE_BYTES: usize = 4 << 20;

/// Writes go on during eviction, until a node exceeds its limit by about one part in this many.
const EVICTION_SLACK_DIVISOR: usize = 32;

impl Node {
    /// Why `/health` would fail, given what the node's own reads have shown.
    pub(crate) fn health_obstacles(&self, now: Instant, monitor: &ServiceMonitor) -> Vec<String> {
        let Some(published) = self.known() else { return vec!["joining".into()] };
        let problem = monitor.problem(now, &published.dictionary.settings.timing);
        let problems = heartbeat::all_problems(&self.heartbeat, problem.as_slice(), now);
        service::obstacles(published, self.me().0, monitor.is_serving(), &problems)
    }

    /// Whether this node reports its link to the named peer as slow or unusable.
    pub(crate) fn reports_poor_link(&self, now: Instant, peer: &str) -> bool {
        let own = heartbeat::all_problems(&self.heartbeat, &[], now).remove(&self.me().0).unwrap_or_default();
        own.iter().any(|problem| matches!(problem, HealthProblem::PoorLink(name, _) if name == peer))
    }

    /// Describes the dictionary changes that this node is working on, and its stalled state machines, for failure reports.
    pub fn describe_activity(&self) -> String {
        let stalled: Vec<&MachineId> = self.stalled.keys().collect();
        format!("{:?}, stalled {stalled:?}", self.ownership.activity())
    }

    /// The store of each worker, so that checkers can inspect the replicas.
    pub fn stores(&self) -> &[Store] {
        &self.stores
    }

    /// Corrupts a replica by applying a change outside replication.
    pub fn tamper(&mut self, range: RangeId, change: &Change) {
        let worker = self.worker(range);
        self.stores[worker].tamper(range, change);
    }

    /// The store that has the node's copy of a range, or else would get one.
    pub fn store_of(&self, range: RangeId) -> &Store {
        let holder = self.stores.iter().find(|store| store.keyspace(range).is_some());
        holder.unwrap_or(&self.stores[self.worker(range)])
    }

    /// The replication progress of the node's copy of a range, which may be on its way to another worker.
    pub(crate) fn progress(&self, range: RangeId) -> Option<Progress> {
        let in_store = self.store_of(range).progress(range);
        in_store.or_else(|| self.pending_handoffs().find_map(|handoff| handoff.progress(range)))
    }

    /// The handoffs that one store has given up and the next has not accepted yet.
    fn pending_handoffs(&self) -> impl Iterator<Item = &Handoff> {
        let queued = self.stalled.values().flatten().filter_map(|delivery| match delivery {
            Delivery::Machine(NodeInput::Store(_, Input::Handoff(handoff))) => Some(&**handoff),
            _ => None,
        });
        queued.chain(self.stores.iter().flat_map(Store::early_handoffs))
    }

    /// The name, size and limit of everything that must stay bounded. `max_workers` is the most that any node of the mesh has.
    pub fn queues(&self, max_workers: usize) -> Vec<(&'static str, usize, usize)> {
        let stalled = self.stalled.values().map(VecDeque::len).max().unwrap_or(0);
        let held = self.stores.iter().map(Store::waiting).sum();
        let saving = self.upkeep.first().map_or(0, Upkeep::largest_saving);
        let largest = |bytes: &dyn Fn(&Keyspace) -> usize| self.keyspaces().map(|(_, it)| bytes(it)).max().unwrap_or(0);
        // A head checks the limit against its own size, and may have compressed more than this replica.
        // The plain length of the data, less the largest saving, is a lower bound on the head's size.
        let at_head = |it: &Keyspace| if saving == 0 { it.bytes() } else { it.data_bytes().saturating_sub(saving) };
        let without_elements = |it: &Keyspace| at_head(it).saturating_sub(it.element_bytes());
        // Any range may use the memory of all workers of its head.
        let limit = self.setup.limits.memory.saturating_mul(max_workers);
        let has_rules = self.known().is_some_and(|known| !known.dictionary.memory_rules().is_empty());
        let may_evict = self.setup.limits.eviction.evicts() || has_rules;
        let slack = if may_evict { limit / EVICTION_SLACK_DIVISOR + MAX_WRITE_BYTES } else { 0 };
        let full = limit.saturating_add(slack + MAX_WRITE_BYTES);
        let Limits { backlog_bytes, dirty_bytes, streaming_bytes, chunk_bytes, .. } = self.setup.limits;
        let has_groups = self.known().is_some_and(|known| known.dictionary.groups().version() > 0);
        let max_write = if has_groups { MAX_MOVE_BYTES } else { MAX_WRITE_BYTES };
        // A shard's backlog has the allowances of all its ranges.
        let dictionaries = self.stores.iter().filter_map(Store::dictionary);
        let sizes = dictionaries.flat_map(|it| it.shard_chains().map(|(id, _)| it.shard_with(id).ranges().len()));
        let max_backlog =
            backlog_bytes * sizes.max().unwrap_or(1) + dirty_bytes.max(streaming_bytes) + chunk_bytes + max_write;
        let backlog = self.stores.iter().map(Store::largest_backlog).max().unwrap_or(0);
        // Runs with groups take backups, for which each head keeps a full backlog. That has its own limit.
        let max_store = MAX_STORE_BYTES + if has_groups { backlog * self.keyspaces().count() } else { 0 };
        vec![
            ("batches pending in stores", self.batches.len(), MAX_FRAMES),
            ("sessions", self.workers.iter().map(|worker| worker.sessions.len()).sum(), MAX_FRAMES),
            (
                "bytes of a store's reply logs",
                self.stores.iter().map(Store::reply_log_bytes).max().unwrap_or(0),
                MAX_REPLY_LOG_BYTES,
            ),
            ("inputs queued for one machine", stalled, MAX_FRAMES),
            ("commands and answers waiting in stores", held, MAX_FRAMES),
            ("bytes of recent writes of a shard", backlog, max_backlog),
            ("bytes in its stores", self.stores.iter().map(Store::memory).sum(), max_store),
            // The limit is checked per range, because a replica holds only what its head accepted. A node's total may exceed the
            // limit when it takes over the ranges of others.
            ("bytes of keys and values of a range", largest(&without_elements), full),
            // Allow twice the limit: one COPY can double a range's elements, and a node at its limit still accepts HEXPIRE, which
            // grows an index.
            ("bytes of a range with its elements", largest(&at_head), full.saturating_mul(2)),
        ]
    }

    /// The data of each range of which this node has a replica.
    pub(crate) fn keyspaces(&self) -> impl Iterator<Item = (RangeId, &Keyspace)> {
        self.stores.iter().flat_map(|store| store.ranges().filter_map(|range| Some((range, store.keyspace(range)?))))
    }
}
