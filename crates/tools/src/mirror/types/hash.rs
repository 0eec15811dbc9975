//! Hashes: a subkey is a field, which may have an expiry of its own.

use std::collections::BTreeMap;

use keyval_engine::keyspace::updates::Patch;

use super::{Header, Translator, present, removed};
use crate::mirror::edit::{Commands, MAX_ARGUMENTS};

pub struct Hash;

impl Translator for Hash {
    fn translate(&mut self, patch: &Patch, _: &Header, commands: &mut Commands) {
        // `HSET` also removes a field's expiry.
        let pairs: Vec<&[u8]> = present(patch).flat_map(|(field, value)| [field, &value.data[..]]).collect();
        commands.push_batches("HSET", &[], &pairs);
        commands.push_batches("HDEL", &[], &removed(patch));
        let mut by_expiry: BTreeMap<u64, Vec<&[u8]>> = BTreeMap::new();
        for (time, field) in present(patch).filter_map(|(field, value)| Some((value.expires_ms?, field))) {
            by_expiry.entry(time).or_default().push(field);
        }
        for (time, fields) in by_expiry {
            for fields in fields.chunks(MAX_ARGUMENTS) {
                let (time, count) = (time.to_string(), fields.len().to_string());
                commands.push_batches("HPEXPIREAT", &[time.as_bytes(), b"FIELDS", count.as_bytes()], fields);
            }
        }
    }
}
