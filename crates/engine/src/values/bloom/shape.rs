//! Turns the changed records of a filter into commands, for a mirror.

use super::filter::{BLOCK_BYTES, Filter, HEADER_SUBKEY, block_number};
use super::header::{Header, MAX_ITEMS};
use crate::keyspace::Collection;
use crate::values::rebuild::{Command, command};

/// The iterator with which `BF.LOADCHUNK` takes a later header of an existing filter. Redis refuses it.
pub(crate) const LATER_HEADER: i64 = -1;

/// A filter without its bits.
#[derive(Debug)]
pub struct Shape(Header);

impl Shape {
    /// None if the filter's records are damaged.
    pub fn of(collection: Collection<'_>) -> Option<Self> {
        Filter::of(collection).map(|filter| Self(filter.header().clone()))
    }

    /// The memory that it takes.
    pub fn bytes(&self) -> usize {
        size_of::<Self>() + size_of_val(self.0.layers.as_slice())
    }

    /// The commands that give the filter in `key` this metadata, and these subkeys and values. A deleted element has an empty value.
    pub fn follow(&mut self, key: &[u8], meta: &[u8], elements: &[(&[u8], &[u8])]) -> Vec<Command> {
        let header = elements.iter().find(|(subkey, _)| *subkey == HEADER_SUBKEY.as_slice());
        if let Some(header) = header.and_then(|(_, bytes)| Header::decode(bytes).ok()) {
            self.0 = header;
        }
        self.0.last().items = u64::from_be_bytes(meta.try_into().unwrap_or([0; 8])).min(MAX_ITEMS);
        let mut commands = vec![load(key, LATER_HEADER, &self.0.encode())];
        for &(subkey, bytes) in elements {
            let Some(number) = block_number(subkey) else { continue };
            let (start, mut block) = (number * BLOCK_BYTES, bytes.to_vec());
            block.resize(BLOCK_BYTES, 0);
            // A chunk lies within one layer, and a block need not.
            let mut offset = start;
            while let Some(layer) = self.0.span_at(offset).filter(|_| offset < start + BLOCK_BYTES) {
                let end = layer.end.min(start + BLOCK_BYTES);
                commands.push(load(key, end as i64 + 1, &block[offset - start..end - start]));
                offset = end;
            }
        }
        commands
    }
}

fn load(key: &[u8], iterator: i64, chunk: &[u8]) -> Command {
    command(&[b"BF.LOADCHUNK", key, iterator.to_string().as_bytes(), chunk])
}
