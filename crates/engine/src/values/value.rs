//! What can be done with a [`Value`], whatever its type. Most methods are documented at [`DataType`].

use bytes::Bytes;
use serde::de::DeserializeOwned;

use super::rebuild::Commands;
use super::registry::{Variant, with_content, with_type};
use super::scalars::Blob;
use super::{Content, DataType, Digest, Item, Kind, Value};
use crate::commands::Txn;
use crate::rdb::{DecodeError, Decoder, Encoder, Format, Parts, Source, Unfit, Version};

/// The `value` of an export's line or item, which can be decoded once its type is known.
pub trait EncodedValue {
    /// Decodes it as a `T`.
    ///
    /// # Errors
    /// When it is not one.
    fn decode<T: DeserializeOwned>(&self) -> Result<T, String>;
}

/// Checks the parts of one imported value in their order.
pub type PartChecker = Box<dyn FnMut(&Value) -> Result<(), String>>;

/// The name of an item, and its expiry in Unix milliseconds.
type NamedItem<'a> = (&'a Blob, Option<u64>);

impl Value {
    /// The name of the value's type, as `TYPE` replies it.
    pub fn type_name(&self) -> &'static str {
        self.kind().name()
    }

    /// The bytes of a string, which is the one type that files and writes hold in a shorter form.
    pub fn as_string(&self) -> Option<&Blob> {
        if let Self::String(string) = self { Some(string) } else { None }
    }

    /// The number of items. A string is one.
    pub fn len(&self) -> usize {
        with_content!(self, T, content => content.items().len())
    }

    /// Whether no key can hold the value, because it has no item and its type needs one.
    pub fn is_empty(&self) -> bool {
        !self.kind().descriptor().keeps_empty && with_content!(self, T, content => content.items().is_empty())
    }

    /// See [`DataType::length`].
    pub fn length(&self) -> usize {
        with_content!(self, T, content => T::length(content))
    }

    /// See [`DataType::restore_cost`].
    pub fn restore_cost(&self) -> usize {
        with_content!(self, T, content => T::restore_cost(content))
    }

    /// All byte strings in the value.
    pub fn blobs(&self) -> Box<dyn Iterator<Item = &Blob> + '_> {
        with_content!(self, T, content => blobs_of(content.items()))
    }

    /// The name and expiry of each item, if the type's items have names.
    pub fn named_items(&self) -> Box<dyn Iterator<Item = NamedItem<'_>> + '_> {
        if !self.kind().descriptor().has_named_items {
            return Box::new(std::iter::empty());
        }
        with_content!(self, T, content => names_of(content.items()))
    }

    /// The name and expiry of each item that expires.
    pub fn expiring_items(&self) -> impl Iterator<Item = (&Blob, u64)> {
        let items = self.kind().descriptor().has_expiring_items.then(|| self.named_items());
        items.into_iter().flatten().filter_map(|(name, expires_ms)| Some((name, expires_ms?)))
    }

    /// See [`DataType::retain_expiring`].
    pub fn retain_expiring(&mut self, keep: impl FnMut(&mut u64) -> bool) {
        with_content!(self, T, content => T::retain_expiring(content, keep))
    }

    /// Removes the items that have expired at `wall_ms`.
    pub fn remove_expired(&mut self, wall_ms: u64) {
        self.retain_expiring(|expires_ms| *expires_ms > wall_ms);
    }

    /// Whether a value of this type may come in several parts.
    pub fn has_parts(&self) -> bool {
        with_content!(self, T, content => content.has_parts())
    }

    /// Appends the next part. Returns false if that has another type, or the type has no parts.
    pub fn append(&mut self, part: Self) -> bool {
        with_content!(self, T, content => T::from_value(part).is_some_and(|part| content.append_part(part)))
    }

    /// Cuts the value into parts that each fit one line of an export.
    pub fn into_parts(self) -> Vec<Self> {
        with_content!(self, T, content => content.into_batches().into_iter().map(T::to_value).collect())
    }

    /// The digest of a key with this value. Backups record it, so it never changes. That of a string equals the keyspace's.
    pub fn digest(&self, key: &[u8], expires_ms: Option<u64>) -> u64 {
        let named = Digest::expiring(expires_ms).bytes(key);
        let start = if self.as_string().is_some() { named } else { named.bytes(self.type_name().as_bytes()) };
        with_content!(self, T, content => T::digest(content, start).0)
    }

    /// Overwrites `key` with the value. Whatever has expired is left out.
    pub fn store(&self, txn: &mut Txn<'_>, key: &[u8], expires_ms: Option<u64>) {
        match expires_ms {
            None => with_content!(self, T, content => T::store(content, txn, key)),
            Some(time) if time > txn.wall_ms() => {
                with_content!(self, T, content => T::store_expiring(content, txn, key, time))
            }
            Some(_) => drop(txn.delete_and_notify(key)),
        }
    }

    /// Decodes the exported form of a value of the type with this name.
    ///
    /// # Errors
    /// When the type is unknown, or the value does not have its form.
    pub fn decode(type_name: &str, encoded: &impl EncodedValue) -> Result<Self, String> {
        let Some(kind) = Kind::named(type_name) else {
            let [names @ .., last] = Kind::LISTED.map(Kind::name);
            return Err(format!("unknown type `{type_name:.40}`; expected {} or {last}", names.join(", ")));
        };
        with_type!(kind, T => encoded.decode().map(T::to_value))
    }

    /// See [`DataType::part_checker`]. The checker ignores a part of another type.
    pub fn part_checker(kind: Kind) -> PartChecker {
        with_type!(kind, T => part_checker_of::<T>())
    }

    /// See [`DataType::check_whole`].
    ///
    /// # Errors
    /// When commands could not have built the value.
    pub fn check_whole(&self) -> Result<(), String> {
        if self.is_empty() {
            return Err(format!("a {} cannot be empty", self.type_name()));
        }
        with_content!(self, T, content => T::check_whole(content))
    }

    pub(crate) fn decode_rdb(
        kind: Kind,
        decoder: &mut Decoder<impl Source>,
        parts: &mut Parts,
    ) -> Result<Self, DecodeError> {
        with_type!(kind, T => T::decode(decoder, parts).map(T::to_value))
    }

    /// See [`DataType::encode`].
    pub fn encode_rdb(&self, encoder: &mut Encoder, format: Format) -> Version {
        with_content!(self, T, content => T::encode(content, encoder, format))
    }

    /// See [`DataType::fit`].
    ///
    /// # Errors
    /// When the format cannot hold the value.
    pub fn fit(&mut self, format: Format) -> Result<u64, Unfit> {
        with_content!(self, T, content => T::fit(content, format))
    }

    /// See [`DataType::rebuild`].
    pub fn rebuild(&self, key: Bytes) -> Commands<'_> {
        with_content!(self, T, content => T::rebuild(content, key))
    }

    /// See [`DataType::split_trailer`].
    pub fn split_trailer(&mut self) -> Option<Self> {
        with_content!(self, T, content => T::split_trailer(content).map(T::to_value))
    }

    /// See [`DataType::rebuild_parts`]. Parts of another type than `kind` are left out.
    pub fn rebuild_parts<'a, I: Iterator<Item = Self> + 'a>(
        kind: Kind,
        parts: impl Fn() -> I,
        trailer: Option<&'a Self>,
        key: Bytes,
    ) -> Commands<'a> {
        with_type!(kind, T => {
            T::rebuild_parts(|| parts().filter_map(T::from_value), trailer.and_then(T::in_value), key)
        })
    }
}

fn blobs_of<T: Item>(items: &[T]) -> Box<dyn Iterator<Item = &Blob> + '_> {
    Box::new(items.iter().flat_map(Item::blobs))
}

fn names_of<T: Item>(items: &[T]) -> Box<dyn Iterator<Item = NamedItem<'_>> + '_> {
    Box::new(items.iter().filter_map(|item| Some((item.blobs().next()?, item.expires_ms()))))
}

fn part_checker_of<T: Variant>() -> PartChecker {
    let mut check = T::part_checker();
    Box::new(move |part: &Value| T::in_value(part).map_or(Ok(()), &mut check))
}
