//! Scalable Bloom filters.
//!
//! A filter is a series of *layers*, each a plain Bloom filter. Items go into the last layer, and a new one is added when that is
//! full. The sizes, hashes and bit order are those of Redis, or those of Valkey for a filter that was created there. So a filter
//! gives the same answers after it has moved from or to its server, false positives included.
//!
//! A filter is a collection. This is a stored format:
//!
//! - The metadata is the number of items in the last layer, as a big-endian `u64`.
//! - Subkeys are big-endian `u32`. Element 0 is the encoded `Header`, with no items in the last layer. So it changes only when a
//!   layer is added.
//! - The bytes of all layers, one after another, are divided into blocks of 256 bytes. Element `n + 1` is block `n`.
//! - The trailing zeros of a block are left out, and a block of zeros altogether. So a new filter is one element, whatever its size.
//! - From feature level 10 on, a large filter also has a *log* of the bits that were set last
//!   (`keyspace::collection::bit_log`). Bit `n` is `1 << n % 8` in byte `n / 8`. It is set if its
//!   block or the log has it.
//!
//! The bits of an item are scattered, so that writing their blocks would take a block for each bit.
//! Instead a command appends them to the log. Once the log is full, commands also *fold* its oldest
//! records into the blocks, and delete them. A block is then written with all its logged bits, so
//! the later records with those bits cost no further write.

mod data_type;
mod filter;
mod hashing;
mod header;
mod items;
mod rdb;
mod shape;
#[cfg(test)]
mod tests;

pub use data_type::BloomType;
pub(crate) use filter::{Filter, MAX_PROBES, changed_blocks};
pub(crate) use header::{Header, MAX_BYTES, MAX_LAYERS, Refusal, ValkeyParameters};
pub use items::{BloomItem, Chunk};
pub(crate) use shape::LATER_HEADER;
pub use shape::Shape;

fn trim_zeros(bytes: &[u8]) -> &[u8] {
    &bytes[..bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)]
}
