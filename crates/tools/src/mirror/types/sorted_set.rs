//! Sorted sets: a subkey is a member, and its value the encoded score.

use keyval_engine::keyspace::updates::Patch;
use keyval_engine::values::score;

use super::{Header, Translator, present, removed};
use crate::mirror::edit::Commands;

pub struct SortedSet;

impl Translator for SortedSet {
    fn translate(&mut self, patch: &Patch, _: &Header, commands: &mut Commands) {
        let pairs = present(patch)
            .flat_map(|(member, value)| [format!("{:e}", score::decode(&value.data)).into_bytes(), member.to_vec()]);
        commands.push_batches("ZADD", &[], &pairs.collect::<Vec<_>>());
        commands.push_batches("ZREM", &[], &removed(patch));
    }
}
