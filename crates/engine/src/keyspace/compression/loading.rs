//! Compresses ranges while they are loaded from an archive, whose plain data may exceed the memory.

use std::collections::BTreeMap;

use keyval_types::Database;

use super::{Compressor, Encoder, Goal, TrainingSample, release_copies, uncompressed_bytes};
use crate::keyspace::Keyspace;

/// A range that is still loading is compressed when it has grown by this much, and by one part in so many.
const MIN_GROWTH_BYTES: usize = 4 << 20;
const GROWTH_DIVISOR: usize = 8;

/// A smaller range is too little to train on.
const MIN_SAMPLED_BYTES: usize = 16 << 10;
/// A range that is this many times as large as any before gets a training of its own. It may hold a
/// key group with other values.
const RETRAINING_FACTOR: usize = 4;

/// Compresses one range after the other, with dictionaries of its own. Its calls may take long.
#[derive(Debug, Default)]
pub struct Loader {
    encoders: BTreeMap<Database, Encoder>,
    /// The size of the range on which each database was trained last.
    trained_bytes: BTreeMap<Database, usize>,
    /// What the last walk has left uncompressed in the range that is loading.
    left_bytes: usize,
}

impl Loader {
    /// Called whenever the range has grown.
    pub fn advance(&mut self, database: Database, keyspace: &mut Keyspace) {
        // A write to a sorted set reads other leaves.
        release_copies(keyspace);
        if uncompressed_bytes(keyspace) > self.left_bytes + MIN_GROWTH_BYTES.max(keyspace.bytes() / GROWTH_DIVISOR) {
            self.finish(database, keyspace);
            self.left_bytes = uncompressed_bytes(keyspace);
        }
    }

    /// Called when the range is complete.
    pub fn finish(&mut self, database: Database, keyspace: &mut Keyspace) {
        let trained_bytes = self.trained_bytes.entry(database).or_default();
        if keyspace.data_bytes() >= MIN_SAMPLED_BYTES.max(*trained_bytes * RETRAINING_FACTOR) {
            *trained_bytes = keyspace.data_bytes();
            let trained = TrainingSample::draw(database, &[keyspace], 0).train(self.encoders.get(&database));
            self.encoders.extend(trained.encoder.map(|encoder| (database, encoder)));
        }
        if let Some(encoder) = self.encoders.get(&database) {
            Compressor::run(Goal::AllButHot, encoder, keyspace);
        }
        self.left_bytes = 0;
    }
}
