//! The codebooks of a store, one for each database, and when they are trained.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use keyval_engine::keyspace::compression::{Codebook, Encoder, Trained};
use keyval_types::{Database, Instant};

/// A database is sampled again after the store has taken writes of one part in this many of its size,
/// or at this age. Such trainings keep a distance, so that they take little of a core.
const TURNOVER_DIVISOR: usize = 2;
const MAX_AGE: Duration = Duration::from_secs(600);
const RETRAINING_PAUSE: Duration = Duration::from_secs(30);

/// The state of a database when it was sampled.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sampled {
    pub database: Database,
    pub at: Instant,
    pub data_bytes: usize,
    /// [`Memory::grown`](crate::chain::Memory::grown).
    pub grown: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct DatabaseEncoder {
    pub encoder: Encoder,
    /// See [`Trained::gain`].
    pub gain: f64,
    /// How often the encoder was replaced by a better one.
    pub generation: u32,
    /// The last generation that replaced an outgrown one. It tries all values before any is evicted.
    pub required_generation: u32,
    sampled: Sampled,
    /// The codebooks of the earlier encoders, while values use them.
    earlier: Vec<Weak<Codebook>>,
}

impl DatabaseEncoder {
    /// Whether the database has grown by half since its sample, and so may hold other kinds of values.
    pub fn is_outgrown(&self, data_bytes: usize) -> bool {
        data_bytes > self.sampled.data_bytes + self.sampled.data_bytes / 2
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Encoders {
    databases: BTreeMap<Database, DatabaseEncoder>,
    is_training: bool,
    /// The sample that is being trained on, unless its database has been flushed since.
    awaited: Option<Sampled>,
    next_retraining: Instant,
}

impl Encoders {
    pub fn get(&self, database: Database) -> Option<&DatabaseEncoder> {
        self.databases.get(&database)
    }

    /// Gives up all that was learned from a database, because its keys may have been flushed.
    pub fn retire(&mut self, database: Database) {
        self.awaited.take_if(|sampled| sampled.database == database);
        let Some(known) = self.databases.remove(&database) else { return };
        known.encoder.codebook().retire();
        known.earlier.iter().filter_map(Weak::upgrade).for_each(|codebook| codebook.retire());
    }

    /// Of the databases that need a training, the one that has waited longest. One runs at a time.
    pub fn most_due(&self, databases: impl Iterator<Item = Sampled>) -> Option<Sampled> {
        let due = databases.filter(|now| !self.is_training && self.is_due(now));
        due.min_by_key(|now| self.get(now.database).map(|known| known.sampled.at))
    }

    fn is_due(&self, now: &Sampled) -> bool {
        let Some(known) = self.get(now.database) else { return true };
        let last = known.sampled;
        let has_turned_over = now.grown - last.grown > (now.data_bytes / TURNOVER_DIVISOR) as u64;
        let is_stale = has_turned_over || now.at >= last.at + MAX_AGE;
        known.is_outgrown(now.data_bytes) || now.at >= self.next_retraining && is_stale
    }

    pub fn begin_training(&mut self, sampled: Sampled) {
        self.is_training = true;
        self.awaited = Some(sampled);
        self.next_retraining = sampled.at + RETRAINING_PAUSE;
    }

    pub fn finish_training(&mut self, Trained { encoder, gain }: Trained) {
        self.is_training = false;
        let Some(sampled) = self.awaited.take() else { return };
        let Some(known) = self.databases.get_mut(&sampled.database) else {
            let encoder = encoder.expect("a first training has no encoder to keep");
            let first =
                DatabaseEncoder { encoder, gain, generation: 0, required_generation: 0, sampled, earlier: Vec::new() };
            self.databases.insert(sampled.database, first);
            return;
        };
        let was_outgrown = known.is_outgrown(sampled.data_bytes);
        known.gain = gain;
        known.sampled = sampled;
        if let Some(encoder) = encoder {
            known.earlier.retain(|codebook| codebook.strong_count() > 0);
            known.earlier.push(Arc::downgrade(known.encoder.codebook()));
            known.encoder = encoder;
            known.generation += 1;
            if was_outgrown {
                known.required_generation = known.generation;
            }
        }
    }
}
