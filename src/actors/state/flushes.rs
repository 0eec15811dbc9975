//! What a node keeps for the undoing of a flush, besides the keys, which its workers have.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use keyval_dictionary::Dictionary;
use keyval_messages::flushes::{FlushEvent, FlushedIndex, RECORD_LIFETIME};
use keyval_messages::ownership::NodeDescriptor;

use crate::actors::runtime::sync::lock;
use crate::actors::state::serving::is_member;

/// More than the definitions and aliases that a mesh can have at one time.
const MAX_INDEX_BYTES: usize = 16 << 20;

/// Room for four million marks.
const MAX_MARK_BYTES: usize = 32 << 20;

/// How many of the last flush commands are remembered.
const MAX_COMMANDS: usize = 1_000;

/// What an index or a batch of marks takes besides its byte strings.
const OVERHEAD_BYTES: usize = 64;

#[derive(Default)]
pub struct NodeFlushes(Mutex<State>);

#[derive(Default)]
struct State {
    unexpired_since_ms: u64,
    /// The oldest first. Of each name there is only the last.
    indexes: VecDeque<FlushedIndex>,
    /// The arguments of `MESH FLUSHED MARK` with their Unix times, the oldest first.
    marks: VecDeque<(u64, Bytes)>,
    mark_bytes: usize,
    /// The flush commands that this node has received, the oldest first. Unlike events, none is left out.
    commands: VecDeque<FlushEvent>,
}

impl NodeFlushes {
    /// Keeps the search indexes that a flush has dropped between two successive dictionaries.
    pub fn keep_indexes(&self, previous: &Dictionary, current: &Dictionary, me: &NodeDescriptor, wall_ms: u64) {
        let flushed = current.indexes().flushed_since(previous.indexes());
        // Until a process is admitted, it catches up with changes of any age.
        if flushed.is_empty() || !is_member(previous, me) {
            return;
        }
        let indexes = &mut lock(&self.0).indexes;
        for (database, index) in flushed {
            let aliases = previous.indexes().aliases_of(database, index).cloned().collect();
            let database = database.number() as u64;
            indexes.retain(|other| other.database != database || other.arguments.first() != index.arguments.first());
            indexes.push_back(FlushedIndex { wall_ms, database, arguments: index.arguments.clone(), aliases });
        }
        let mut bytes: usize = indexes.iter().map(size_of_index).sum();
        while bytes > MAX_INDEX_BYTES
            && let Some(oldest) = indexes.pop_front()
        {
            bytes -= size_of_index(&oldest);
        }
    }

    pub fn indexes(&self) -> Vec<FlushedIndex> {
        lock(&self.0).indexes.iter().cloned().collect()
    }

    pub fn add_command(&self, command: FlushEvent) {
        let commands = &mut lock(&self.0).commands;
        if commands.len() == MAX_COMMANDS {
            commands.pop_front();
        }
        commands.push_back(command);
    }

    pub fn commands(&self) -> Vec<FlushEvent> {
        lock(&self.0).commands.iter().copied().collect()
    }

    /// Returns false if there is no room for the marks.
    pub fn mark(&self, wall_ms: u64, marks: &[u8]) -> bool {
        let mut state = lock(&self.0);
        let bytes = state.mark_bytes + marks.len() + OVERHEAD_BYTES;
        if bytes > MAX_MARK_BYTES {
            return false;
        }
        state.mark_bytes = bytes;
        state.marks.push_back((wall_ms, Bytes::copy_from_slice(marks)));
        true
    }

    pub fn marks(&self) -> Vec<(u64, Bytes)> {
        lock(&self.0).marks.iter().cloned().collect()
    }

    /// The Unix time in milliseconds before which a flush may have expired or been erased.
    pub fn unexpired_since_ms(&self) -> u64 {
        lock(&self.0).unexpired_since_ms
    }

    /// Forgets what belongs to flushes that are older than `keep`.
    pub fn trim(&self, wall_ms: u64, keep: Duration) {
        let keep_ms = keep.as_millis() as u64;
        let mut state = lock(&self.0);
        // A flush takes a while: it drops the indexes first, and then empties one range after another.
        let margin_ms = keep_ms / 10;
        state.unexpired_since_ms = state.unexpired_since_ms.max(wall_ms.saturating_sub(keep_ms - margin_ms));
        let has_expired = |since_ms: u64| wall_ms.saturating_sub(since_ms) >= keep_ms.saturating_add(margin_ms);
        while state.indexes.front().is_some_and(|index| has_expired(index.wall_ms)) {
            state.indexes.pop_front();
        }
        // The restores of backups leave marks too, which stay for longer while there is room.
        while let Some((since_ms, _)) = state.marks.front()
            && has_expired(*since_ms)
            && (state.mark_bytes > MAX_MARK_BYTES / 2
                || wall_ms.saturating_sub(*since_ms) >= RECORD_LIFETIME.as_millis() as u64)
        {
            let (_, marks) = state.marks.pop_front().expect("it has a front");
            state.mark_bytes -= marks.len() + OVERHEAD_BYTES;
        }
    }
}

fn size_of_index(index: &FlushedIndex) -> usize {
    index.arguments.iter().chain(&index.aliases).map(Bytes::len).sum::<usize>() + OVERHEAD_BYTES
}
