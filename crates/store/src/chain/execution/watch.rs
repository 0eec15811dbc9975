//! `WATCH`: the head's table of keys that have not changed.
//!
//! `WATCH` gives a key an entry unless it has one, and replies with a [`WatchToken`]. Every write removes the entries of the keys
//! that it changes. `EXEC` runs only if each of its watched keys has an entry that is no younger than its token. So losing an entry
//! can abort a transaction but never wrongly admits one, whether by a failover, a restart, an overflow, old age, or a
//! collision of hashes.
//!
//! - The table knows no clients. An entry counts its watchers so that it can go early, and ages out if one of them vanishes.
//! - An entry lives at the head, which sees every write. It moves on only while the shard accepts none: to the next worker in a
//!   split or merge, and to the next head in a handover (guard G34 in docs/internals/protocol.md).
//! - If a change of the key groups moves a key within its shard, the entry *follows* it: writes to the key in its new range remove
//!   the entry, except the move itself. Only an `EXEC` for the whole shard accepts such an entry.
//! - The reply to `WATCH` waits until all earlier writes are clean, so that the client's next read reflects them at any replica.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use keyval_engine::commands::transaction::{WatchRequest, WatchToken};
use keyval_engine::commands::{Args, Txn};
use keyval_messages::chain::ChangeRef;
use keyval_messages::client::Reply;
use keyval_messages::watches::{WatchedKey, WatchedKeys};
use keyval_messages::writes::WriteRef;
use keyval_types::{Epoch, Instant, RangeId};
use twox_hash::XxHash3_64;

use crate::chain::context::Context;
use crate::chain::execution::RangeData;
use keyval_replication::Replication;

/// The limit on the watched keys of one store, about 20 MB with short keys. The oldest is dropped for a new one, which aborts its transactions.
pub(in crate::chain) const MAX_ENTRIES: usize = 100_000;

/// An entry is dropped this long after the last `WATCH` of its key.
pub(in crate::chain) const MAX_AGE: Duration = Duration::from_secs(600);

/// The longest key of which an entry keeps a copy. Any change of the key groups aborts the watchers of a longer one.
const MAX_COPIED_KEY_BYTES: usize = 256;

/// A range and the hash of a key.
type KeyId = (RangeId, u64);

fn key_id(range: RangeId, key: &[u8]) -> KeyId {
    (range, XxHash3_64::oneshot(key))
}

/// The watched keys of the ranges that a store heads.
#[derive(Clone, Debug, Default)]
pub(crate) struct Watches {
    entries: BTreeMap<KeyId, Entry>,
    by_age: BTreeSet<(Instant, KeyId)>,
    /// For each entry that follows its key: the key in its new range, and the entry's own range.
    followers: BTreeSet<(KeyId, RangeId)>,
    next_serial: u64,
    /// The version of the key groups under which the keys belong to their ranges.
    pub groups_version: u64,
}

#[derive(Clone, Debug)]
struct Entry {
    /// None if the key is too long, shares its hash with another watched key, or was watched at another store.
    key: Option<Box<[u8]>>,
    /// The key has not changed since the `WATCH` that got this token.
    created: WatchToken,
    renewed: Instant,
    watchers: u32,
    /// Whether the key existed when it was watched. `FLUSHDB` aborts only the transactions that watch an existing key.
    exists: bool,
    /// The key's new range, if the entry follows it.
    moved_to: Option<RangeId>,
}

impl Entry {
    fn predates(&self, token: WatchToken) -> bool {
        self.created.epoch <= token.epoch && self.created.serial <= token.serial
    }
}

impl Watches {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// When the oldest watched key reaches `MAX_AGE`.
    pub fn deadline(&self) -> Option<Instant> {
        self.by_age.first().map(|(renewed, _)| *renewed + MAX_AGE)
    }

    /// Forgets the watched keys that are older than `MAX_AGE`, and the oldest ones beyond `MAX_ENTRIES`.
    pub fn trim(&mut self, now: Instant) {
        while let Some(&(renewed, id)) = self.by_age.first()
            && (renewed + MAX_AGE <= now || self.entries.len() > MAX_ENTRIES)
        {
            self.remove(id);
        }
    }

    /// Forgets the watched keys that a write changes, so that their `EXEC` aborts. Elements are skipped, because their collection's
    /// key changes too.
    #[inline(never)]
    pub(super) fn note_write(&mut self, range: RangeId, write: WriteRef<'_>, is_move: bool) {
        for change in write.changes().filter(|change| !ChangeRef::is_element(*change)) {
            let Some(key) = change.key() else {
                self.remove_in(range, |entry| entry.exists);
                continue;
            };
            let id = key_id(range, key);
            if !is_move || self.entries.get(&id).is_some_and(|entry| entry.moved_to.is_none()) {
                self.remove(id);
            }
            while !is_move
                && let Some(&(_, own)) = self.followers.range((id, RangeId(0))..=(id, RangeId(u16::MAX))).next()
            {
                self.remove((own, id.1));
            }
        }
    }

    /// Whether a key is unchanged since the `WATCH` that got `token`, and still in that range. A token from a later epoch than this
    /// head's is refused, because another head may have issued it.
    pub(super) fn is_unchanged(&self, range: RangeId, key: &[u8], token: WatchToken, epoch: Epoch) -> bool {
        self.unchanged(range, key, token, epoch).is_some_and(|entry| entry.moved_to.is_none())
    }

    /// Like [`Watches::is_unchanged`], anywhere in the shard. A move leaves out an expired key, so `exists` must say whether it does now.
    pub(super) fn is_unchanged_in_shard(
        &self,
        (range, key): (RangeId, &[u8]),
        token: WatchToken,
        epoch: Epoch,
        exists: bool,
    ) -> bool {
        self.unchanged(range, key, token, epoch).is_some_and(|entry| entry.moved_to.is_none() || entry.exists == exists)
    }

    fn unchanged(&self, range: RangeId, key: &[u8], token: WatchToken, epoch: Epoch) -> Option<&Entry> {
        self.entries.get(&key_id(range, key)).filter(|entry| token.epoch <= epoch && entry.predates(token))
    }

    /// Forgets all watched keys of a range, so that their transactions abort.
    pub fn forget(&mut self, range: RangeId) {
        self.remove_in(range, |_| true);
    }

    /// Forgets the watched keys of a range, except those that are known to stay in its shard (guard K3 in docs/internals/protocol.md).
    /// `range_in_shard` is the new range of such a key.
    pub(super) fn follow_keys(&mut self, range: RangeId, range_in_shard: impl Fn(&[u8]) -> Option<RangeId>) {
        let mut departed = Vec::new();
        for (id, entry) in self.entries.range_mut((range, 0)..=(range, u64::MAX)) {
            match entry.key.as_deref().and_then(&range_in_shard) {
                Some(new) if new == entry.moved_to.unwrap_or(range) => {}
                Some(new) if entry.moved_to.is_none() => {
                    entry.moved_to = Some(new);
                    self.followers.insert(((new, id.1), range));
                }
                _ => departed.push(*id),
            }
        }
        departed.into_iter().for_each(|id| self.remove(id));
    }

    /// The watched keys of ranges that accept no more writes here, for the store that heads them next.
    pub fn export(&self, ranges: &[RangeId]) -> WatchedKeys {
        let entries = ranges.iter().flat_map(|range| self.entries.range((*range, 0)..=(*range, u64::MAX)));
        let keys = entries.filter(|(_, entry)| entry.moved_to.is_none()).map(|(&(range, hash), entry)| WatchedKey {
            range,
            hash,
            since: (entry.created.epoch, entry.created.serial),
            watchers: entry.watchers,
            exists: entry.exists,
        });
        WatchedKeys { groups_version: self.groups_version, keys: keys.collect() }
    }

    /// Takes over the result of another store's [`Watches::export`], unless the key groups have changed since.
    pub fn import(&mut self, watched: WatchedKeys, groups_version: u64, now: Instant) {
        if watched.groups_version != groups_version {
            return;
        }
        for WatchedKey { range, hash, since: (epoch, serial), watchers, exists } in watched.keys {
            let id = (range, hash);
            let watchers = watchers.saturating_add(self.entries.get(&id).map_or(0, |entry| entry.watchers)).max(1);
            let created = WatchToken { epoch, serial };
            self.remove(id);
            self.entries.insert(id, Entry { key: None, created, renewed: now, watchers, exists, moved_to: None });
            self.by_age.insert((now, id));
            // A later `WATCH` of the key must get a token that is no older than the entry.
            self.next_serial = self.next_serial.max(serial);
        }
        self.trim(now);
    }

    fn add(&mut self, (range, key): (RangeId, &[u8]), token: WatchToken, exists: bool, now: Instant) {
        let id = key_id(range, key);
        let entry = self.entries.entry(id).or_insert_with(|| {
            let key = (key.len() <= MAX_COPIED_KEY_BYTES).then(|| Box::from(key));
            Entry { key, created: token, renewed: now, watchers: 0, exists, moved_to: None }
        });
        if entry.key.as_deref() != Some(key) {
            entry.key = None;
        }
        self.by_age.remove(&(entry.renewed, id));
        self.by_age.insert((now, id));
        entry.renewed = now;
        entry.watchers = entry.watchers.saturating_add(1);
        entry.exists |= exists;
    }

    fn release(&mut self, id: KeyId, token: WatchToken) {
        let Some(entry) = self.entries.get_mut(&id).filter(|entry| entry.predates(token)) else { return };
        entry.watchers -= 1;
        if entry.watchers == 0 {
            self.remove(id);
        }
    }

    fn remove(&mut self, id: KeyId) {
        if let Some(entry) = self.entries.remove(&id) {
            self.by_age.remove(&(entry.renewed, id));
            if let Some(new) = entry.moved_to {
                self.followers.remove(&((new, id.1), id.0));
            }
        }
    }

    /// Removes some of the entries of a range, and of those that have followed their keys there.
    fn remove_in(&mut self, range: RangeId, is_doomed: impl Fn(&Entry) -> bool) {
        let own = self.entries.range((range, 0)..=(range, u64::MAX)).map(|(id, _)| *id);
        let followers = self.followers.range(((range, 0), RangeId(0))..=((range, u64::MAX), RangeId(u16::MAX)));
        let all = own.chain(followers.map(|((_, hash), own)| (*own, *hash)));
        let doomed: Vec<KeyId> = all.filter(|id| is_doomed(&self.entries[id])).collect();
        doomed.into_iter().for_each(|id| self.remove(id));
    }
}

impl RangeData {
    /// The reply to `WATCH`. It stages the deletion of those keys and their fields that have expired.
    /// The table does not change yet, because the request may still be blocked.
    pub(super) fn watch_reply(&mut self, replication: &Replication, keys: &[Bytes], ctx: &mut Context) -> Reply {
        let context = ctx.call_context(self.id);
        let mut txn = Txn::begin(&mut self.keyspace, ctx.shared.change_log(), context);
        for key in keys {
            txn.peek(key);
        }
        Reply::text(next_token(replication, ctx).to_string())
    }

    /// Adds the keys of a `WATCH`, or releases those of an `UNWATCH` or `EXEC`, once the request has been executed.
    pub(super) fn update_watches(&self, replication: &Replication, args: Args<'_>, ctx: &mut Context) {
        let token = next_token(replication, ctx);
        let now = ctx.instant();
        let watches = &mut ctx.shared.watches;
        match WatchRequest::parse(args) {
            Some(WatchRequest::Watch(keys)) => {
                for key in keys {
                    watches.add((self.id, *key), token, self.keyspace.peek(key).is_some(), now);
                }
                watches.next_serial += 1;
                watches.trim(now);
            }
            Some(WatchRequest::Unwatch(watched) | WatchRequest::Exec(watched)) => {
                let tokens = watched.iter().filter_map(|(key, token)| Some((key, token?)));
                tokens.for_each(|(key, token)| watches.release(key_id(self.id, key), token));
            }
            None => {}
        }
    }
}

fn next_token(replication: &Replication, ctx: &Context) -> WatchToken {
    WatchToken { epoch: replication.epoch(), serial: ctx.shared.watches.next_serial }
}
