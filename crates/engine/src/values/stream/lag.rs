//! Counts how many entries a group has read and how many remain, without visiting them.
//!
//! The counts include entries that were trimmed. A deletion in the middle of the stream leaves a gap of unknown size, and
//! makes them unknown until the group has passed it. The counters wrap, because `XSETID` can set them to anything.

use std::cmp::Ordering;

use super::{Group, Meta, StreamId};

/// What the counts of a group are derived from.
#[derive(Clone, Copy, Debug)]
pub struct Extent {
    /// The metadata of the stream.
    pub meta: Meta,
    /// The number of entries.
    pub length: u64,
    /// The ID of the first entry, or `0-0` if there is none.
    pub first_id: StreamId,
}

impl Extent {
    /// The position of a group after it has read the entry `id`, which is the first one after its `last_id`.
    pub fn advance(self, group: Group, id: StreamId) -> Group {
        let may_skip_trimmed = group.last_id < self.first_id;
        let entries_read = match self.trusted_count(group).filter(|_| !may_skip_trimmed) {
            Some(read) => Some(read.wrapping_add(1)),
            None if self.meta.entries_added == 0 => group.entries_read,
            None => self.entries_up_to(id),
        };
        Group { last_id: id, entries_read }
    }

    /// The number of entries that a group has yet to read, if that is known. Negative if a client set too high a count.
    pub fn lag(self, group: Group) -> Option<i64> {
        if self.meta.entries_added == 0 {
            return Some(0);
        }
        let read = self.trusted_count(group).or_else(|| self.entries_up_to(group.last_id))?;
        Some(self.meta.entries_added.wrapping_sub(read) as i64)
    }

    /// Like [`Extent::lag`], but as in Redis 8, entries that were trimmed before the group read them do not count.
    pub fn lag_without_trimmed(self, group: Group) -> Option<i64> {
        let has_all_ahead = group.last_id < self.first_id && self.meta.max_deleted_id < self.first_id;
        if self.length == 0 || has_all_ahead { Some(self.length as i64) } else { self.lag(group).map(|lag| lag.max(0)) }
    }

    /// The group's own count, unless an entry ahead of the group may have been deleted.
    fn trusted_count(self, group: Group) -> Option<u64> {
        let deleted = self.meta.max_deleted_id;
        let has_gap_ahead = self.length > 0 && deleted != StreamId::MIN && deleted >= group.last_id;
        group.entries_read.filter(|_| !has_gap_ahead)
    }

    /// How many of the entries ever added lie at or before `id`. That is known only at the ends of the stream.
    fn entries_up_to(self, id: StreamId) -> Option<u64> {
        let Meta { last_id, max_deleted_id, entries_added, .. } = self.meta;
        if id > last_id {
            return None;
        }
        if id == last_id || self.length == 0 {
            return Some(entries_added);
        }
        let has_gap = max_deleted_id >= self.first_id || (id != StreamId::MIN && id < max_deleted_id);
        let removed = entries_added.wrapping_sub(self.length);
        match id.cmp(&self.first_id) {
            Ordering::Less if !has_gap => Some(removed),
            Ordering::Equal if !has_gap => Some(removed.wrapping_add(1)),
            _ => None,
        }
    }
}
