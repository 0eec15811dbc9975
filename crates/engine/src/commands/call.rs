//! A data command together with its arguments.

use bytes::Bytes;
use keyval_messages::chain::Change;
use keyval_messages::client::Reply;
use keyval_types::{Now, SLOTS};

use super::groups::Locator;
use super::{
    Args, CallContext, ChangeLog, CommandError, DataCommand, Flags, KeyMap, KeyPlaces, Options, ReplyWriter, Txn,
    arg_list, errors, resolve,
};
use crate::keyspace::Keyspace;

/// A data command with arguments that fit its arity.
#[derive(Clone, Copy, Debug)]
pub struct Call<'a> {
    /// The table entry.
    pub command: &'static DataCommand,
    /// The arguments, name first.
    pub args: Args<'a>,
}

impl<'a> Call<'a> {
    /// The call that these arguments make. None if they are not a data command, or have the wrong arity.
    #[inline(always)]
    pub fn new(args: Args<'a>) -> Option<Self> {
        Some(Self { command: resolve(args)?, args })
    }

    /// The keys among the arguments.
    #[inline]
    pub fn keys(self) -> impl Iterator<Item = &'a [u8]> {
        self.command.key_places(self.args.0).map(move |index| self.args.0[index])
    }

    /// The first key, if the command accesses only the keys among its arguments. None if a malformed call names no key.
    #[inline(always)]
    pub fn first_key(self) -> Option<&'a [u8]> {
        self.args.0.get(self.first_key_place()?).copied().filter(|_| self.command.is_keyed())
    }

    /// The index at which the first key belongs among the arguments.
    #[inline(always)]
    pub fn first_key_place(self) -> Option<usize> {
        match self.command.keys.first {
            0 => self.command.work.movable_keys?.places(self.args.0).next(),
            first => Some(first as usize),
        }
    }

    /// The first key, if the call needs no planning: its keys share one slot, it is within its limit on arguments, it cannot block,
    /// and it reaches no further than its keys.
    #[inline(always)]
    pub fn routing_key(self) -> Option<&'a [u8]> {
        self.routing_key_in(KeyMap::Sharded(SLOTS.into()).into())
    }

    /// Like [`Call::routing_key`], in any database. The keys must share a range, or a shard that the
    /// locator knows. In a shard, a group or a pinned database, they need not share a slot.
    #[inline(always)]
    pub fn routing_key_in(self, locator: Locator<'_>) -> Option<&'a [u8]> {
        self.attempt_key_in(locator).filter(|_| !self.may_block())
    }

    /// Like [`Call::routing_key_in`], also for a call that blocks if it finds nothing.
    #[inline(always)]
    pub fn attempt_key_in(self, locator: Locator<'_>) -> Option<&'a [u8]> {
        let first = self.first_key().filter(|_| self.args.len() <= self.command.work.max_arguments)?;
        if self.command.work.reaches_further && (self.may_reach_further() || self.has_grouped_patterns(locator)) {
            return None;
        }
        let has_one_key = self.command.keys.last == self.command.keys.first && self.command.work.movable_keys.is_none();
        (has_one_key || locator.is_pinned() || self.are_keys_together(first, locator)).then_some(first)
    }

    /// Whether a call that has a routing key may use other ranges than that key's.
    #[inline]
    pub fn may_leave_range(self, locator: Locator<'_>) -> bool {
        let has_one_key = self.command.keys == KeyPlaces::ONE && self.command.work.movable_keys.is_none();
        !has_one_key && (self.command.work.is_compound || !locator.is_pinned() && self.keys().nth(1).is_some())
    }

    fn are_keys_together(self, first: &[u8], locator: Locator<'_>) -> bool {
        let mut others = self.keys().skip(1).peekable();
        others.peek().is_none() || others.all(locator.companions_of(first))
    }

    /// The key and the field or member that the command probably looks up. This is a guess, good only for prefetching.
    #[inline]
    pub fn likely_element(self) -> Option<(&'a [u8], &'a [u8])> {
        let [_, key, rest @ ..] = self.args.0 else { return None };
        let subkey = match self.command.group {
            "hash" | "set" => rest.first(),
            "sorted-set" if self.command.flags.has(Flags::FAST) => rest.last(),
            "geo" => rest.last(),
            _ => None,
        };
        Some((*key, *subkey.filter(|_| self.command.keys == KeyPlaces::ONE)?))
    }

    /// Runs the handler, for [`Txn::execute`]. After an error the transaction must be rolled back.
    ///
    /// # Errors
    /// When the command fails.
    #[inline(always)]
    pub fn run(self, txn: &mut Txn<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
        txn.notify_misses(&self);
        let reads_one_key = txn.observe(&self);
        let result = (self.command.work.handler)(txn, self.args, reply);
        if reads_one_key {
            txn.count_lookup(result.is_ok());
        }
        result
    }
}

/// The result of [`execute`].
#[derive(Clone, Debug, PartialEq)]
pub struct Executed {
    /// The reply, which may be sent once every replica has the changes.
    pub reply: Reply,
    /// The changes, in order. Empty for a read.
    pub changes: Vec<Change>,
}

/// Executes a data command and rolls it back. Returns its reply, and its changes for the caller to apply.
pub fn execute(keyspace: &mut Keyspace, now: Now, arguments: &[Bytes]) -> Executed {
    execute_with(Options::default(), keyspace, now, arguments)
}

/// Like [`execute`], with other than the default options.
pub fn execute_with(options: Options, keyspace: &mut Keyspace, now: Now, arguments: &[Bytes]) -> Executed {
    let args = arg_list(arguments);
    let Some(call) = Call::new(Args(&args)) else {
        return Executed { reply: errors::unknown_command(arguments), changes: Vec::new() };
    };
    let mut log = ChangeLog::default();
    let reply = Txn::begin(keyspace, &mut log, CallContext { now, options, ..CallContext::default() }).run(call);
    let changes = log.to_changes();
    log.roll_back(keyspace);
    Executed { reply, changes }
}
