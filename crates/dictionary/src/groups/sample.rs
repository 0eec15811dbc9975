//! Weighted samples of bounded size.
//!
//! A sample loses detail as it is thinned, but no weight: an item that stays stands for its
//! neighbours that go. So the sum under a prefix stays about right, however many names it has.

use bytes::Bytes;
use keyval_messages::node::evidence::{KEY_USE_SECONDS, KeyUse, MAX_FAMILY_BYTES};
use keyval_types::Instant;

/// The most keys in the sample of a worker, and in that of a node.
pub(super) const MAX_KEY_USES: usize = 256;

const SLOT_NANOS: u64 = KEY_USE_SECONDS * 1_000_000_000 / MAX_KEY_USES as u64;

/// Maps a counter to 32 bits that do not fall into step with a program's cycle of commands.
pub(super) fn scramble(counter: u64) -> u64 {
    let mixed = counter.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed ^ (mixed >> 29)).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 32
}

/// Reduces sorted items to at most `most`. The heavy ones keep their weights, and the others are
/// picked at even steps along the sum of theirs.
pub(super) fn thin<T>(items: &mut Vec<T>, most: usize, weight_of: fn(&mut T) -> &mut u64) {
    if items.len() <= most {
        return;
    }
    let mut light: Vec<u64> = items.iter_mut().map(|item| *weight_of(item)).collect();
    light.sort_unstable();
    let mut total: u64 = light.iter().sum();
    let mut places = most as u64;
    while let Some(heavy) = light.pop_if(|weight| places > 1 && *weight >= total.div_ceil(places)) {
        total -= heavy;
        places -= 1;
    }
    let heaviest_light = light.last().copied().unwrap_or(0);
    let step = total.div_ceil(places).max(1);
    let mut position = scramble(total) % step;
    items.retain_mut(|item| {
        let weight = weight_of(item);
        if *weight <= heaviest_light {
            position += *weight;
            *weight = position - position % step;
            position %= step;
        }
        *weight > 0
    });
}

/// The commands of one slice of time, and the key of one of them.
#[derive(Clone, Debug)]
struct Slot {
    /// The number of the slice since the clock's start.
    number: u64,
    count: u64,
    length: usize,
    key: [u8; MAX_FAMILY_BYTES],
}

/// A sample of the keys of a worker's recent plain commands. Adding to it never allocates.
#[derive(Clone, Debug)]
pub struct RecentKeys {
    /// A ring that spans [`KEY_USE_SECONDS`].
    slots: Vec<Slot>,
    added: u64,
}

impl Default for RecentKeys {
    fn default() -> Self {
        let empty = Slot { number: 0, count: 0, length: 0, key: [0; MAX_FAMILY_BYTES] };
        Self { slots: vec![empty; MAX_KEY_USES], added: 0 }
    }
}

impl RecentKeys {
    /// Notes a key that stands for `weight` commands.
    pub fn add(&mut self, now: Instant, key: &[u8], weight: u32) {
        let number = now.0 / SLOT_NANOS;
        let slot = &mut self.slots[number as usize % MAX_KEY_USES];
        if slot.number != number {
            slot.number = number;
            slot.count = 0;
        }
        slot.count += u64::from(weight);
        self.added += 1;
        // Each command of the slice has the same chance to name its key.
        if scramble(self.added) % slot.count.max(1) < u64::from(weight) {
            slot.length = key.len().min(MAX_FAMILY_BYTES);
            slot.key[..slot.length].copy_from_slice(&key[..slot.length]);
        }
    }

    /// Adds this worker's keys to the sample of its node.
    pub fn merge_into(&self, now: Instant, uses: &mut Vec<KeyUse>) {
        let is_recent = |slot: &&Slot| slot.count > 0 && slot.number + MAX_KEY_USES as u64 > now.0 / SLOT_NANOS;
        for slot in self.slots.iter().filter(is_recent) {
            let key = &slot.key[..slot.length];
            match uses.binary_search_by(|known| known.key[..].cmp(key)) {
                Ok(index) => uses[index].count += slot.count,
                Err(index) => uses.insert(index, KeyUse { key: Bytes::copy_from_slice(key), count: slot.count }),
            }
        }
        thin(uses, MAX_KEY_USES, |it| &mut it.count);
    }
}
