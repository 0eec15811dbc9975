//! Long strings that are stored in blocks: a subkey is the number of a block, and the metadata is the length.

use keyval_engine::keyspace::updates::Patch;
use keyval_engine::values::string::BLOCK_BYTES;

use super::{Header, Translator};
use crate::mirror::edit::{Commands, Expect};

pub struct Blocks;

impl Translator for Blocks {
    fn translate(&mut self, patch: &Patch, header: &Header, commands: &mut Commands) {
        let len = header.collection().meta().try_into().map_or(0, u64::from_be_bytes) as usize;
        // Blocks of zeros are not stored, so the string is first extended by a command that changes no byte.
        match len.checked_sub(1) {
            Some(last) => commands.push_text("BITFIELD", &[], &format!("INCRBY u8 #{last} 0")),
            None => commands.push("APPEND", &[b""]),
        };
        for element in patch.elements() {
            let offset = element.subkey[..].try_into().map_or(0, u32::from_be_bytes) as usize * BLOCK_BYTES;
            let mut block = element.value.as_ref().map_or_else(Vec::new, |value| value.data.to_vec());
            block.resize(len.saturating_sub(offset).min(BLOCK_BYTES), 0);
            commands.push("SETRANGE", &[offset.to_string().as_bytes(), &block]);
        }
        commands.push("STRLEN", &[]).expect = Expect::Integer(len);
    }
}
