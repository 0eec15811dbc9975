//! Compresses far more than a node would, for the tests that show that no client or replica can tell.

use keyval_engine::keyspace::Keyspace;
use keyval_engine::keyspace::compression::{Compressor, Encoder, Goal, Trained, allow_expansion, uncompressed_bytes};
use keyval_types::{Instant, RangeId};

use super::pass::rewrite;
use crate::chain::StoreContext;
use crate::chain::context::encoders::Sampled;
use crate::store::Store;

/// Has the store compress every value after each step and each direct command.
pub fn compress_every_write(store: &mut Store) {
    store.compression.max_copied_bytes = 0;
}

pub(super) fn compress_written_ranges(store: &mut Store) {
    let Store { compression, replicas, shared, .. } = store;
    allow_expansion(0);
    let mut written = Vec::new();
    for range in replicas.ranges() {
        if uncompressed_bytes(range.keyspace()) != *compression.pass.left_bytes(range.id()) {
            written.push(range.id());
        }
    }
    for range in written {
        rewrite(range, replicas, shared, |keyspace, shared| {
            Compressor::run(Goal::Everything, encoder(range, keyspace, false, shared), keyspace);
            *compression.pass.left_bytes(range) = uncompressed_bytes(keyspace);
        });
    }
}

/// Lets the walk work on any amount of data and without rest, in steps of this many bytes.
pub fn walk_eagerly(store: &mut Store, step_bytes: usize) {
    store.compression.eager_step_bytes = Some(step_bytes);
}

/// Gives a range's database a new codebook, as a training on more values would.
pub fn renew_codebook(store: &mut Store, range: RangeId) {
    rewrite(range, &mut store.replicas, &mut store.shared, |keyspace, shared| {
        encoder(range, keyspace, true, shared);
    });
}

/// The encoder of a range's database. A new one takes some values as its codebook, without a training.
fn encoder<'a>(range: RangeId, keyspace: &Keyspace, renews: bool, shared: &'a mut StoreContext) -> &'a Encoder {
    let database = shared.groups.database_of(range);
    if renews || shared.encoders.get(database).is_none() {
        let values = keyspace.keys().take(16).flat_map(|entry| entry.data().iter().take(256));
        // zstd would take some first bytes for the header of a trained dictionary.
        let contents: Vec<u8> = b"values: ".iter().chain(values).copied().collect();
        shared.encoders.begin_training(Sampled { database, at: Instant(0), data_bytes: 0, grown: 0 });
        shared.encoders.finish_training(Trained { encoder: Some(Encoder::new(database, &contents)), gain: 0.0 });
    }
    &shared.encoders.get(database).expect("it was just made").encoder
}
