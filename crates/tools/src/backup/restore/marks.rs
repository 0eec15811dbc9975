//! Which flushed lists and streams have been restored.
//!
//! Clients consume their elements, so the mesh's keys cannot tell a second run that it would bring
//! finished jobs back. A run therefore leaves a mark on every node for each that it has restored.

use std::collections::HashMap;

use keyval_engine::values::Kind;
use keyval_messages::client::Reply;
use keyval_messages::flushes::MARK_BYTES;
use keyval_types::Database;

use super::keepers::Keeper;
use super::{Flushed, Piece};
use crate::backup::value::Key;

/// The most marks in one command.
const MAX_SENT_MARKS: usize = 100_000;

/// The default has no marks, and makes none.
#[derive(Default)]
pub struct Marks {
    /// By keeper: when it last got each mark.
    earlier: HashMap<usize, HashMap<u64, u64>>,
    /// The nodes that have accepted all marks so far.
    keepers: Vec<Keeper>,
    unsent: Vec<u64>,
    pub warnings: Vec<String>,
}

impl Marks {
    /// Fetches the marks of earlier runs, and takes over the connections to the nodes.
    pub fn fetch(flushed: &mut Flushed) -> Self {
        let mut marks = Self { keepers: std::mem::take(&mut flushed.keepers), ..Self::default() };
        for piece in &flushed.pieces {
            marks.earlier.entry(piece.keeper).or_insert_with(|| {
                let keeper = &mut marks.keepers[piece.keeper];
                let reply = keeper.connection.call(&["MESH", "FLUSHED", "MARKS"]).unwrap_or_else(|error| {
                    marks
                        .warnings
                        .push(format!("{} cannot tell what an earlier run has restored: {error}", keeper.name));
                    Reply::Null
                });
                decode(reply)
            });
        }
        marks
    }

    /// Whether an earlier run would have left marks.
    pub fn are_in_use(&self) -> bool {
        !self.earlier.is_empty()
    }

    /// Whether the key has been restored since the flush that it comes from.
    pub fn has(&self, piece: &Piece, database: Database, key: &Key) -> bool {
        let Some(earlier) = self.earlier.get(&piece.keeper).filter(|earlier| !earlier.is_empty()) else { return false };
        let marked_ms = mark_of(database, key).and_then(|mark| earlier.get(&mark));
        marked_ms.is_some_and(|marked_ms| *marked_ms > piece.wall_ms)
    }

    /// Marks a key with the next [`Self::send`].
    pub fn add(&mut self, database: Database, key: &Key) {
        if !self.keepers.is_empty() {
            self.unsent.extend(mark_of(database, key));
        }
    }

    pub fn send(&mut self) {
        for marks in std::mem::take(&mut self.unsent).chunks(MAX_SENT_MARKS) {
            let packed: Vec<u8> = marks.iter().flat_map(|mark| mark.to_le_bytes()).collect();
            self.keepers.retain_mut(|keeper| {
                let Err(error) = keeper.connection.call(&[&b"MESH"[..], b"FLUSHED", b"MARK", &packed[..]]) else {
                    return true;
                };
                let name = &keeper.name;
                self.warnings.push(format!("a second run may write lists again, because {name} took no note: {error}"));
                false
            });
        }
    }
}

fn mark_of(database: Database, key: &Key) -> Option<u64> {
    let is_consumed = matches!(key.value.kind(), Kind::List | Kind::Stream);
    is_consumed.then(|| key.value.digest(&key.name, None).wrapping_add(database.number() as u64))
}

/// The time of each mark in a reply to `MESH FLUSHED MARKS`, which lists the oldest first.
fn decode(reply: Reply) -> HashMap<u64, u64> {
    let mut times = HashMap::new();
    let Reply::Array(batches) = reply else { return times };
    for batch in batches {
        if let Reply::Array(fields) = batch
            && let [Reply::Integer(wall_ms), Reply::Bulk(packed)] = &fields[..]
        {
            let (marks, _) = packed.as_chunks::<MARK_BYTES>();
            times.extend(marks.iter().map(|mark| (u64::from_le_bytes(*mark), *wall_ms as u64)));
        }
    }
    times
}
