//! What a data type implements. docs/internals/contributing.md shows how to add one.

use bytes::Bytes;

use super::rebuild::Commands;
use super::{Content, Descriptor, Digest, Fingerprint, StoredValue};
use crate::commands::Txn;
use crate::rdb::{DecodeError, Decoder, Encoder, Format, Parts, Source, Unfit, Version};

/// Everything that the generic commands, the tools and the console need of a data type.
///
/// Replication, the archive, moves, memory accounting, `COPY` and `RENAME` need none of it, because they handle a collection's
/// records without reading them.
pub trait DataType: 'static {
    /// The facts about the type.
    const DESCRIPTOR: Descriptor;

    /// A value as plain data, independent of how its records divide it. Its serialized form is the export format.
    type Content: Content;

    /// Copies a value out of the keyspace. Damaged records must not make it panic.
    fn read(stored: StoredValue<'_>) -> Self::Content;

    /// Replaces whatever the key holds, without an expiry.
    fn store(content: &Self::Content, txn: &mut Txn<'_>, key: &[u8]);

    /// Like [`Self::store`], with an expiry that has not passed.
    fn store_expiring(content: &Self::Content, txn: &mut Txn<'_>, key: &[u8], expires_ms: u64) {
        Self::store(content, txn, key);
        if txn.peek(key).is_some() {
            txn.set_expiry(key, Some(expires_ms));
        }
    }

    /// What `OBJECT ENCODING` replies.
    fn encoding(stored: StoredValue<'_>) -> &'static str;

    /// What [`Descriptor::length_command`] replies for a stored value. It must not visit every element.
    fn stored_length(stored: StoredValue<'_>) -> usize {
        stored.collection().len()
    }

    /// What [`Descriptor::length_command`] replies once the content is stored. The lengths of a value's parts add up to its own.
    fn length(content: &Self::Content) -> usize {
        content.items().len()
    }

    /// The work of storing the content, in elements. The tools write a value with one `RESTORE` only if this is small.
    fn restore_cost(content: &Self::Content) -> usize {
        content.items().len()
    }

    /// Adds the content to a digest. Backups record the result, so it never changes.
    fn digest(content: &Self::Content, digest: Digest) -> Digest;

    /// Reduces the content to what must be equal on both sides of a migration.
    fn fingerprint(content: &Self::Content) -> Fingerprint {
        Fingerprint::of(Self::digest(content, Digest(0)))
    }

    /// Passes the expiry of each item that has one to `keep`, which may change it. Removes the items for which that returns false.
    fn retain_expiring(_content: &mut Self::Content, _keep: impl FnMut(&mut u64) -> bool) {}

    /// Reads the next part of a value in one of the type's RDB encodings. The input is untrusted.
    ///
    /// # Errors
    /// When the part is invalid or too large.
    fn decode(decoder: &mut Decoder<impl Source>, parts: &mut Parts) -> Result<Self::Content, DecodeError>;

    /// Appends an RDB type byte and the value. Returns the version that they need.
    fn encode(content: &Self::Content, encoder: &mut Encoder, format: Format) -> Version;

    /// Encodes a stored value for `DUMP`. A type overrides this only to save the copy.
    fn dump(stored: StoredValue<'_>, encoder: &mut Encoder) -> Version {
        Self::encode(&Self::read(stored), encoder, Format::Valkey)
    }

    /// Adapts the content to the format of an RDB file. Returns the number of items that lose a detail.
    ///
    /// # Errors
    /// When the format cannot hold the value.
    fn fit(_content: &mut Self::Content, _format: Format) -> Result<u64, Unfit> {
        Ok(0)
    }

    /// A function that checks the parts of one imported value in their order. Names and expiries are checked for every type.
    fn part_checker() -> impl FnMut(&Self::Content) -> Result<(), String> + 'static {
        |_: &Self::Content| Ok(())
    }

    /// Checks an imported value once its parts are joined.
    ///
    /// # Errors
    /// When commands could not have built it.
    fn check_whole(_content: &Self::Content) -> Result<(), String> {
        Ok(())
    }

    /// The commands that build the value in the absent `key`. Each has at most one batch of items. For a part of a value, they
    /// continue the commands of the parts before it, unless the type overrides [`Self::rebuild_parts`].
    fn rebuild(content: &Self::Content, key: Bytes) -> Commands<'_>;

    /// Takes the items off the end of a part that [`Self::rebuild_parts`] needs before it begins.
    fn split_trailer(_part: &mut Self::Content) -> Option<Self::Content> {
        None
    }

    /// Like [`Self::rebuild`], for a value that is not held in memory. Each call of `parts` reads it from the start, and ends the
    /// iterator of the call before.
    fn rebuild_parts<'a, I: Iterator<Item = Self::Content> + 'a>(
        parts: impl Fn() -> I,
        _trailer: Option<&'a Self::Content>,
        key: Bytes,
    ) -> Commands<'a> {
        Box::new(parts().flat_map(move |part| Self::rebuild(&part, key.clone()).collect::<Vec<_>>()))
    }
}
