//! Compression of idle values. It is a replica's own affair, like the layout of its pages: changes,
//! digests, archives and peer frames stay plain.
//!
//! A string or a packed collection is compressed alone (`values`), and a large collection leaf by
//! leaf (`collection::tree`). Both use a *codebook*, which zstd calls a dictionary (`codec`). It is
//! trained on a sample of the database (`training`).
//!
//! - A [`Compressor`] compresses in bounded steps (`walk`). A write stores its value plain, and also its
//!   leaf, as far as the budget for plain bytes allows (`copies`).
//! - A read never changes the stored form. It borrows from a plain copy (`copies`), which stays until
//!   the keyspace's owner calls [`release_copies`].
//! - Every frame is decompressed and compared once, before its plain bytes are dropped.
//! - A keyspace holds the codebooks that it needs, so it can move to any thread.

mod codec;
pub(crate) mod copies;
mod loading;
mod training;
mod values;
mod walk;

pub use codec::{Codebook, Encoder};
pub use copies::{allow_expansion, copied_bytes, take_copied_bytes};
pub use loading::Loader;
pub use training::{MIN_TRAINED_BYTES, Trained, TrainingSample};
pub(crate) use values::SavedValue;
pub(super) use values::{CompressedValues, Prefix};
pub(super) use walk::Treatment;
pub use walk::{Compressor, Cursor, Goal};

use super::Keyspace;

/// A shorter value stays plain.
const MIN_VALUE_BYTES: usize = 64;

/// A longer value stays plain, because reading a part of it would take too long.
pub(super) const MAX_VALUE_BYTES: usize = 256 << 10;

/// The memory of some compressed values, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sizes {
    /// What the values would take without compression.
    pub plain: usize,
    /// What they take.
    pub stored: usize,
}

impl Sizes {
    /// Of all that is compressed in a keyspace.
    pub fn of(keyspace: &Keyspace) -> Self {
        let mut sizes = keyspace.large.compressed_sizes();
        if let Some(values) = &keyspace.compressed {
            sizes += values.sizes();
        }
        sizes
    }

    /// The bytes that compression saves.
    pub fn saved(self) -> usize {
        self.plain.saturating_sub(self.stored)
    }
}

impl std::ops::AddAssign for Sizes {
    fn add_assign(&mut self, other: Self) {
        self.plain += other.plain;
        self.stored += other.stored;
    }
}

impl std::ops::SubAssign for Sizes {
    fn sub_assign(&mut self, other: Self) {
        self.plain -= other.plain;
        self.stored -= other.stored;
    }
}

/// The memory of everything in a keyspace that is not compressed.
pub fn uncompressed_bytes(keyspace: &Keyspace) -> usize {
    keyspace.bytes() + keyspace.orphan_bytes() - Sizes::of(keyspace).stored
}

/// The memory that a keyspace has from a [`Loader`] in compressed form, until [`finish_retry`]. A loader
/// knows few ranges, so a codebook of the whole database may do much better.
pub fn provisional_bytes(keyspace: &Keyspace) -> Option<usize> {
    keyspace.is_provisional.then(|| Sizes::of(keyspace).stored)
}

/// Records that a walk has tried all values of a keyspace again.
pub fn finish_retry(keyspace: &mut Keyspace) {
    keyspace.is_provisional = false;
}

/// Frees the plain copies that reads have made.
pub fn release_copies(keyspace: &mut Keyspace) {
    if let Some(values) = &mut keyspace.compressed {
        values.release_copies();
    }
    keyspace.large.release_copies();
}

/// Whether compressing saves the quarter that pays for slower reads.
fn is_worthwhile(plain_bytes: usize, frame_bytes: usize) -> bool {
    frame_bytes <= plain_bytes - plain_bytes / 4
}
