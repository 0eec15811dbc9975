//! The translators that know something of a key which its next patch needs. Without one, the key may have to be copied again.

use std::collections::BTreeMap;
use std::time::Instant;

use bytes::Bytes;

use super::types::Translator;

/// The memory for the translators of all ranges.
pub const MAX_KEPT_BYTES: usize = 1 << 30;

/// What an entry takes besides its key and its translator.
const ENTRY_BYTES: usize = 128;

/// The translators of one range. Each has seen all that the target has of its key.
#[derive(Default)]
pub struct Kept {
    entries: BTreeMap<Bytes, Entry>,
    bytes: usize,
}

struct Entry {
    translator: Box<dyn Translator>,
    bytes: usize,
    used: Instant,
}

impl Kept {
    /// Keeps a translator, if it asks for that. The key must have none.
    pub fn offer(&mut self, key: &[u8], translator: Box<dyn Translator>) {
        let Some(bytes) = translator.kept_bytes().map(|bytes| ENTRY_BYTES + key.len() + bytes) else { return };
        self.bytes += bytes;
        // A shared key would keep its whole response in memory.
        self.entries.insert(Bytes::copy_from_slice(key), Entry { translator, bytes, used: Instant::now() });
    }

    pub fn take(&mut self, key: &[u8]) -> Option<Box<dyn Translator>> {
        let entry = self.entries.remove(key)?;
        self.bytes -= entry.bytes;
        Some(entry.translator)
    }
}

/// Drops the least recently used translators, if all together exceed `max_bytes`. It makes some room, so that this is rare.
pub fn trim(mut ranges: Vec<&mut Kept>, max_bytes: usize) {
    if ranges.iter().map(|kept| kept.bytes).sum::<usize>() <= max_bytes {
        return;
    }
    let mut all = Vec::new();
    for (index, kept) in ranges.iter().enumerate() {
        all.extend(kept.entries.iter().map(|(key, entry)| (entry.used, entry.bytes, index, key.clone())));
    }
    all.sort_unstable();
    let mut room = max_bytes - max_bytes / 8;
    for (_, bytes, index, key) in all.into_iter().rev() {
        match room.checked_sub(bytes) {
            Some(rest) => room = rest,
            None => _ = ranges[index].take(&key),
        }
    }
}
