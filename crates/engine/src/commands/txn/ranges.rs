//! Finds the keyspace of each key, for a transaction that runs on a [`Shard`].
//!
//! Every method of [`Txn`] that takes a key first *enters* the key's range, and then works on the
//! current keyspace. If the shard refuses a key, the transaction has *escaped* and must be rolled
//! back. Until its handler returns, it takes that key for one of the range that it began in, so that
//! no handler needs to know of ranges or to fail halfway.

use keyval_types::{Database, RangeId};

use super::{CallContext, Txn};
use crate::commands::{ChangeLog, Keyspaces, Shard};
use crate::keyspace::Keyspace;

/// The keyspaces that a transaction works on.
#[derive(Debug)]
pub(super) enum Ranges<'a> {
    One(&'a mut Keyspace),
    Shard(OnShard<'a>),
}

#[derive(Debug)]
pub(super) struct OnShard<'a> {
    shard: &'a mut dyn Shard,
    /// The range that the transaction began in.
    home: RangeId,
    /// The number of ranges after `home` that a command on all keys covers too.
    following: u16,
    current: RangeId,
    has_escaped: bool,
}

impl Ranges<'_> {
    /// The keyspace of the range that was entered last.
    #[inline(always)]
    pub fn current(&self) -> &Keyspace {
        match self {
            Self::One(keyspace) => keyspace,
            Self::Shard(on) => on.shard.keyspace(on.current),
        }
    }

    #[inline(always)]
    pub fn current_mut(&mut self) -> &mut Keyspace {
        match self {
            Self::One(keyspace) => keyspace,
            Self::Shard(on) => on.shard.keyspace_mut(on.current),
        }
    }
}

impl Keyspaces for Ranges<'_> {
    #[inline(always)]
    fn keyspace(&self, range: RangeId) -> &Keyspace {
        match self {
            Self::One(keyspace) => keyspace,
            Self::Shard(on) => on.shard.keyspace(range),
        }
    }

    #[inline(always)]
    fn keyspace_mut(&mut self, range: RangeId) -> &mut Keyspace {
        match self {
            Self::One(keyspace) => keyspace,
            Self::Shard(on) => on.shard.keyspace_mut(range),
        }
    }
}

impl<'a> Txn<'a> {
    /// Begins a transaction that may use any range of a shard. `home` must be one of them, and
    /// belong to the selected `database`.
    pub fn on_shard(
        shard: &'a mut dyn Shard,
        (home, database): (RangeId, Database),
        log: &'a mut ChangeLog,
        mut context: CallContext<'a>,
    ) -> Self {
        log.range = home;
        context.options.pinned = Some(database);
        Self::on(Ranges::Shard(OnShard { shard, home, following: 0, current: home, has_escaped: false }), log, context)
    }

    /// Has a command on all keys cover this many ranges after the home too. Together they are its *run*.
    pub fn extend_run(&mut self, following: u16) {
        if let Ranges::Shard(on) = &mut self.ranges {
            on.following = following;
        }
    }

    /// Whether a command on all keys covers more than the current range.
    pub(in crate::commands) fn has_run(&self) -> bool {
        matches!(&self.ranges, Ranges::Shard(on) if on.following > 0)
    }

    /// Makes the range with this index in the run the current one. Returns false past the end, and
    /// if that escapes.
    pub(in crate::commands) fn enter_run(&mut self, index: u64) -> bool {
        match &self.ranges {
            Ranges::Shard(on) if on.following > 0 => {
                index <= on.following.into() && self.enter_range(on.shard.range_after(on.home, index as u16))
            }
            _ => index == 0,
        }
    }

    /// Makes each range of the run the current one in turn.
    pub(in crate::commands) fn for_each_in_run(&mut self, mut visit: impl FnMut(&mut Self)) {
        let mut index = 0;
        while self.enter_run(index) {
            visit(self);
            index += 1;
        }
    }

    /// The number of keys in the run.
    pub(in crate::commands) fn count_run(&mut self) -> usize {
        self.log.apply_early(&mut self.ranges);
        if let Ranges::Shard(on @ OnShard { following: 1.., .. }) = &self.ranges
            && let Some(keys) = on.shard.count_open_run(on.home, on.following)
        {
            return keys;
        }
        let mut keys = 0;
        self.for_each_in_run(|txn| keys += txn.keyspace().len());
        keys
    }

    /// Whether the transaction has needed more than its shard could give. Its replies are
    /// meaningless then, and it must be rolled back.
    #[inline]
    pub fn has_escaped(&self) -> bool {
        matches!(&self.ranges, Ranges::Shard(on) if on.has_escaped)
    }

    pub(in crate::commands) fn escape(&mut self) {
        if let Ranges::Shard(on) = &mut self.ranges {
            on.has_escaped = true;
        }
    }

    /// The shard, if the transaction may use several ranges and databases.
    #[inline]
    pub(in crate::commands) fn shard(&self) -> Option<&dyn Shard> {
        match &self.ranges {
            Ranges::One(_) => None,
            Ranges::Shard(on) => Some(&*on.shard),
        }
    }

    /// Makes the range of a key the current one.
    #[inline(always)]
    pub(super) fn enter(&mut self, key: &[u8]) {
        if let Ranges::Shard(on) = &mut self.ranges {
            let range = on.shard.open_key(self.options.pinned.unwrap_or_default(), key);
            on.has_escaped |= range.is_none();
            on.current = range.unwrap_or(on.home);
            self.log.range = on.current;
        }
    }

    /// Makes a range the current one, for a command on all its keys. Returns false if that escapes.
    pub(super) fn enter_range(&mut self, range: RangeId) -> bool {
        let Ranges::Shard(on) = &mut self.ranges else { return true };
        if on.shard.open_range(range) {
            on.current = range;
            self.log.range = range;
        } else {
            on.has_escaped = true;
        }
        !on.has_escaped
    }
}
