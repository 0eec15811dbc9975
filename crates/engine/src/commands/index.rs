//! Builds a command table from its families, and finds a command by name. Both are set up at compile time.

use super::CommandSpec;

/// The number of commands in these families.
pub const fn count<W>(families: &[&[CommandSpec<W>]]) -> usize {
    let (mut count, mut family) = (0, 0);
    while family < families.len() {
        count += families[family].len();
        family += 1;
    }
    count
}

/// The commands of these families, in order. `N` is their [`count`].
pub const fn concat<W, const N: usize>(families: &[&'static [CommandSpec<W>]]) -> [&'static CommandSpec<W>; N] {
    let mut table = [&families[0][0]; N];
    let (mut position, mut family) = (0, 0);
    while family < families.len() {
        let mut entry = 0;
        while entry < families[family].len() {
            table[position] = &families[family][entry];
            position += 1;
            entry += 1;
        }
        family += 1;
    }
    table
}

/// At least twice the number of commands, so that probe sequences stay short.
pub(super) const BUCKETS: usize = 1_024;

/// A hash table from case-insensitive names to commands, with linear probing.
#[derive(Debug)]
pub struct NameIndex<W: 'static> {
    buckets: [Option<&'static CommandSpec<W>>; BUCKETS],
}

impl<W> NameIndex<W> {
    /// Indexes a table.
    pub const fn new(table: &[&'static CommandSpec<W>]) -> Self {
        assert!(2 * table.len() <= BUCKETS, "raise BUCKETS");
        let mut buckets = [None; BUCKETS];
        let mut position = 0;
        while position < table.len() {
            let mut bucket = hash(table[position].name.as_bytes());
            while buckets[bucket].is_some() {
                bucket = (bucket + 1) % BUCKETS;
            }
            buckets[bucket] = Some(table[position]);
            position += 1;
        }
        Self { buckets }
    }

    /// The command with this name, in any case.
    #[inline(always)]
    pub fn get(&self, name: &[u8]) -> Option<&'static CommandSpec<W>> {
        let mut bucket = hash(name);
        loop {
            let command = self.buckets[bucket]?;
            if command.name.as_bytes().eq_ignore_ascii_case(name) {
                return Some(command);
            }
            bucket = (bucket + 1) % BUCKETS;
        }
    }

    /// A number below [`BUCKETS`] that is unique to the command with exactly this name.
    #[inline]
    pub(super) fn position(&self, name: &str) -> Option<usize> {
        let mut bucket = hash(name.as_bytes());
        while self.buckets[bucket]?.name != name {
            bucket = (bucket + 1) % BUCKETS;
        }
        Some(bucket)
    }
}

/// Hashes the length and four letters, so that the cost does not depend on what a client sends.
#[inline(always)]
const fn hash(name: &[u8]) -> usize {
    let [first, second, .., last] = *name else { return name.len() };
    let letters = u32::from_le_bytes([first, second, name[name.len() / 2], last]) | 0x2020_2020;
    let mixed = letters.wrapping_add(name.len() as u32).wrapping_mul(0x9e37_79b1);
    (mixed >> (u32::BITS - BUCKETS.ilog2())) as usize
}
