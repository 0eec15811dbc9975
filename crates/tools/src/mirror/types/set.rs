//! Sets: a subkey is a member.

use keyval_engine::keyspace::updates::Patch;

use super::{Header, Translator, present, removed};
use crate::mirror::edit::Commands;

pub struct Set;

impl Translator for Set {
    fn translate(&mut self, patch: &Patch, _: &Header, commands: &mut Commands) {
        commands.push_batches("SADD", &[], &present(patch).map(|(member, _)| member).collect::<Vec<_>>());
        commands.push_batches("SREM", &[], &removed(patch));
    }
}
