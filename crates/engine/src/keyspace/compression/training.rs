//! Draws a sample of a database's values, and trains a codebook on it.
//!
//! A value is drawn in proportion to its size, so the sample also tells what compression would save.

use std::collections::BTreeMap;

use keyval_types::Database;
use twox_hash::XxHash3_64;

use super::{Encoder, MAX_VALUE_BYTES, MIN_VALUE_BYTES, is_worthwhile};
use crate::keyspace::{CURSOR_SHIFT, Keyspace};

/// A database with less data is not worth the memory of an encoder.
pub const MIN_TRAINED_BYTES: usize = 256 << 10;

const MAX_DRAWS: u64 = 1_500;
/// Drawing stops once the values have this many bytes together, which bounds its time.
const MAX_DRAWN_BYTES: usize = 2 << 20;
/// It also stops at this many times the size of the data, since further draws would find nothing new.
const MAX_REDRAWS: usize = 4;
/// Only the start of a longer value is kept.
const MAX_EXCERPT_BYTES: usize = 16 << 10;
/// A draw chooses by size among this many neighbouring keys or collections.
const NEIGHBOURS: usize = 8;

/// One excerpt in this many is left out of the training, to judge its result.
const HELD_OUT: usize = 5;
const MAX_CODEBOOK_BYTES: usize = 64 << 10;
/// zstd needs a sample that is at least this many times as large as the codebook.
const SAMPLE_FACTOR: usize = 10;
/// A new codebook replaces the current one if it leaves at most this part of the bytes.
const MAX_RELATIVE_SIZE: f64 = 0.9;

/// Excerpts of the values of one database.
#[derive(Debug)]
pub struct TrainingSample {
    database: Database,
    /// By their hashes, so that no excerpt is both trained on and held out.
    excerpts: BTreeMap<u64, Vec<u8>>,
    /// The part of the draws that found something which may be compressed.
    eligible: f64,
}

/// The result of a training.
#[derive(Debug)]
pub struct Trained {
    /// None if the current encoder is about as good.
    pub encoder: Option<Encoder>,
    /// The part of the database's plain bytes that compression saves.
    pub gain: f64,
}

impl TrainingSample {
    /// Draws from the ranges of a database, in bounded time.
    pub fn draw(database: Database, keyspaces: &[&Keyspace], seed: u64) -> Self {
        let mut ends = Vec::with_capacity(keyspaces.len());
        let mut total = 0;
        for keyspace in keyspaces {
            total += keyspace.data_bytes();
            ends.push(total);
        }
        let mut excerpts = BTreeMap::new();
        let mut draws = 0;
        let mut found = 0;
        let mut bytes = 0;
        while total > 0 && draws < MAX_DRAWS && bytes < MAX_DRAWN_BYTES.min(total * MAX_REDRAWS) {
            draws += 1;
            let random = XxHash3_64::oneshot_with_seed(seed, &draws.to_le_bytes());
            let offset = random as usize % total;
            let index = ends.partition_point(|end| *end <= offset);
            let keyspace = keyspaces[index];
            let value = if ends[index] - offset <= keyspace.data {
                draw_value(keyspace, random)
            } else {
                let collections: Vec<_> = keyspace.large.compressible_near(random).take(NEIGHBOURS).collect();
                choose(&collections, |large| large.data_bytes(), random).and_then(|large| large.excerpt(random >> 24))
            };
            let Some(mut value) = value else { continue };
            found += 1;
            bytes += value.len();
            value.truncate(MAX_EXCERPT_BYTES);
            excerpts.insert(XxHash3_64::oneshot(&value), value);
        }
        Self { database, excerpts, eligible: f64::from(found) / draws.max(1) as f64 }
    }

    pub(super) fn bytes(&self) -> usize {
        self.excerpts.values().map(Vec::len).sum()
    }

    /// Adds the excerpts of another sample of the same database.
    pub(super) fn extend(&mut self, other: Option<Self>) {
        self.excerpts.extend(other.into_iter().flat_map(|other| other.excerpts));
    }

    /// The part of the held-out excerpts that an encoder leaves.
    pub(super) fn relative_size(&self, encoder: &Encoder) -> f64 {
        let held_out = self.excerpts.values().take(self.excerpts.len().div_ceil(HELD_OUT));
        relative_size(encoder, &held_out.map(Vec::as_slice).collect::<Vec<_>>())
    }

    /// Takes about a tenth of a second, so a worker leaves it to another thread.
    pub fn train(&self, current: Option<&Encoder>) -> Trained {
        let excerpts: Vec<&[u8]> = self.excerpts.values().map(Vec::as_slice).collect();
        let (held_out, trained_on) = excerpts.split_at(excerpts.len().div_ceil(HELD_OUT));
        let bytes: usize = trained_on.iter().map(|excerpt| excerpt.len()).sum();
        // zstd refuses a sample that is too small. Each value is then compressed by itself.
        let contents = zstd::dict::from_samples(trained_on, MAX_CODEBOOK_BYTES.min(bytes / SAMPLE_FACTOR));
        let encoder = Encoder::new(self.database, &contents.unwrap_or_default());
        let size = relative_size(&encoder, held_out);
        match current.map(|current| relative_size(current, held_out)) {
            Some(old) if size > old * MAX_RELATIVE_SIZE => Trained { encoder: None, gain: self.eligible * (1.0 - old) },
            _ => Trained { encoder: Some(encoder), gain: self.eligible * (1.0 - size) },
        }
    }
}

/// None if the drawn value is never compressed.
fn draw_value(keyspace: &Keyspace, random: u64) -> Option<Vec<u8>> {
    let keys = keyspace.sample(random >> CURSOR_SHIFT, NEIGHBOURS);
    let entry = choose(&keys, |key| key.entry.key().len() + key.entry.data_len(), random)?.entry;
    let is_eligible = (MIN_VALUE_BYTES..=MAX_VALUE_BYTES).contains(&entry.data_len());
    (is_eligible && entry.collection_id().is_none()).then(|| entry.with_plain(|plain| plain.data().to_vec()))
}

/// Chooses an item in proportion to its weight.
fn choose<T>(items: &[T], weight: impl Fn(&T) -> usize, random: u64) -> Option<&T> {
    let offset = (random as usize).checked_rem(items.iter().map(&weight).sum())?;
    let mut end = 0;
    items.iter().find(|item| {
        end += weight(item);
        offset < end
    })
}

/// The mean part of an excerpt that is left when an encoder has compressed it, if that is worthwhile.
fn relative_size(encoder: &Encoder, excerpts: &[&[u8]]) -> f64 {
    let part = |plain: &&[u8]| {
        let frame_bytes = encoder.compress(plain).len();
        if is_worthwhile(plain.len(), frame_bytes) { frame_bytes as f64 / plain.len() as f64 } else { 1.0 }
    };
    if excerpts.is_empty() { 1.0 } else { excerpts.iter().map(part).sum::<f64>() / excerpts.len() as f64 }
}
