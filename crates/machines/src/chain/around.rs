//! What is the same for all ranges of a store, and what one step of a range is given.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use super::queue::Session;
use super::{Archiving, Budget, Counters, Expiry, Garbage, Keeping, Listening, Memory, ScriptState, Watches, Window};
use crate::dictionary::Dictionary;
use crate::heartbeat::Leases;
use crate::large_transfers::LargeTransfers;
use crate::store::{Effect, Outcomes};
use keyval_engine::commands::{ChangeLog, Options};
use keyval_messages::chain::COPIED;
use keyval_messages::client::Outcome;
use keyval_messages::ownership::{MeshSettings, Pause, ReplicationMode};
use keyval_messages::pool::Pool;
use keyval_types::{
    Eviction, FeatureLevel, Incarnation, Instant, KeyspaceEvents, NodeId, Now, RangeId, Timing, Version,
};

/// A pinned range keeps this many times more recent writes than a sharded one, because it may take all writes of the mesh.
const PINNED_BACKLOG_FACTOR: usize = 16;

/// Bounds on what a store keeps for ranges whose commands or copies have to wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Bytes of recent writes kept a range, for members that come back.
    pub backlog_bytes: usize,
    /// Recent writes kept a range.
    pub backlog_writes: usize,
    /// Bytes of writes above clean, beyond which a head numbers no more for now.
    pub dirty_bytes: usize,
    /// Bytes of writes kept for a joiner that is being streamed; beyond, it is streamed anew.
    pub streaming_bytes: usize,
    /// Bytes of a chunk, and of the writes in a forward. A single value may be larger.
    pub chunk_bytes: usize,
    /// Parts of one range that are on their way to its joiner.
    pub parts_a_range: u32,
    /// Parts of all ranges that move to one node; and as many again of those that lack a copy. Parts for which clients may wait go beyond
    /// that, and so does one of each streaming that has begun.
    pub parts_a_joiner: u32,
    /// Parts on their way to all joiners of a store.
    pub parts_a_store: u32,
    /// Bytes a second that are streamed of ranges that lack no copy; of others more. None: no bound.
    pub moving: Option<u64>,
    /// Commands, and answers, that wait in a range: a range that stands still does not stop its neighbours.
    pub waiting_a_range: usize,
    /// Commands and answers that wait in a store.
    pub waiting: usize,
    /// Bytes of the commands among them.
    pub waiting_bytes: usize,
    /// Bytes of values that are read in one step, beyond which what would copy more of them has to be asked again.
    pub read_a_step: usize,
    /// The number of expired keys, expired fields or orphaned elements that a range deletes in one step.
    pub keys_a_step: usize,
    /// A collection is packed into its key's record while its elements take at most this many bytes.
    pub packed_bytes: usize,
    /// Bytes that keys and values may take, with the pages that hold them.
    pub memory: usize,
    /// What gives way when they take more, here or at another member.
    pub eviction: Eviction,
    /// Keys of dropped copies that are freed at a time.
    pub freed_a_step: usize,
    /// Keys of a copy, and their bytes, that are digested in one step for who compares copies.
    pub counted_a_step: (usize, usize),
    /// Whether there is an archive, and who waits for it.
    pub archiving: Archiving,
    /// Whether all nodes share that archive, so that it may have what nobody holds any more.
    pub shared: bool,
    /// Bytes that the archive has not made stable, beyond which writes wait for it.
    pub unarchived_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            backlog_bytes: 8 << 20,
            backlog_writes: 10_000,
            dirty_bytes: 8 << 20,
            streaming_bytes: 64 << 20,
            chunk_bytes: 64 << 10,
            parts_a_range: 4,
            parts_a_joiner: 16,
            parts_a_store: 64,
            moving: Some(8 << 20),
            waiting_a_range: 8_192,
            waiting: 65_536,
            waiting_bytes: 64 << 20,
            read_a_step: 16 << 20,
            keys_a_step: 256,
            packed_bytes: COPIED,
            memory: usize::MAX,
            eviction: Eviction::No,
            freed_a_step: 512,
            counted_a_step: (1_024, 256 << 10),
            archiving: Archiving::Off,
            shared: false,
            unarchived_bytes: 64 << 20,
        }
    }
}

/// Counters of what was sent to other members, for tests and metrics. They only rise.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Transfers {
    /// Keys sent in chunks.
    pub entries_streamed: u64,
    /// Bytes of keys and values among them.
    pub bytes_streamed: u64,
    /// Writes sent from the backlog to members that had missed them.
    pub writes_repaired: u64,
    /// Streamings begun.
    pub streamings: u64,
    /// Writes sent as commands in place of the values they made.
    pub recipes_sent: u64,
    /// Commands that were heard and would have made something else here: their values were asked for.
    pub recipes_refused: u64,
}

/// What is the same for all ranges of a store, as one step sees it.
#[derive(Clone, Debug)]
pub struct Around {
    pub me: NodeId,
    pub incarnation: Incarnation,
    /// How long a command is held before it is refused as not applied.
    pub park: Duration,
    pub limits: Limits,
    pub timing: Timing,
    pub min_copies: usize,
    /// How many holders each range should have.
    pub factor: usize,
    /// Nodes that are to leave.
    pub leavers: BTreeSet<NodeId>,
    pub mode: ReplicationMode,
    /// Since which version any member that serves answers reads; none: heads alone do.
    pub read_any: Option<Version>,
    /// By which version that was over last.
    pub read_any_until: Option<Version>,
    /// Before this instant a member that has not heard that this is over may still be read.
    pub read_until: Instant,
    /// Clients' writes are paused in the whole mesh.
    pub paused: Option<Pause>,
    /// The dictionary version adopted.
    pub version: Version,
    pub leases: Arc<Leases>,
    pub large_transfers: Arc<LargeTransfers>,
    /// Rises whenever what was known of leases may not hold any more.
    pub round: u64,
    pub window: Window,
    pub budget: Budget,
    pub expiry: Expiry,
    /// Commands and answers that wait, and the bytes of the commands.
    pub waiting: (usize, usize),
    /// Bytes of values that were read for replies, given or waiting, in this step.
    pub read_bytes: usize,
    /// Bytes of memory that those replies do not share with the keyspace.
    pub copied_bytes: usize,
    /// Of which sessions a command for which range was refused in this step because there was no room.
    pub refused: BTreeSet<(Session, RangeId)>,
    pub memory: Memory,
    /// The ranges from this number on are pinned.
    pub sharded_ranges: usize,
    /// Whether database 0 is pinned.
    pub pin_zero: bool,
    /// Whether the reads of the running command leave idle times and access frequencies alone.
    pub is_no_touch: bool,
    /// The value of `notify-keyspace-events`.
    pub keyspace_events: KeyspaceEvents,
    /// The ranges that database 0 would use otherwise. They refuse commands on keys.
    pub unused_ranges: Range<u16>,
    /// Replaces [`Limits::backlog_bytes`] for a pinned range.
    pub pinned_backlog_bytes: usize,
    /// What was adopted last.
    pub dictionary: Option<Arc<Dictionary>>,
    pub transfers: Transfers,
    /// Memory for writes that are sent: they are gone when the effects of their step are carried out.
    pub sent: Pool,
    /// Copies to be freed.
    pub garbage: Garbage,
    /// The changes of the command that is running. Empty between commands, and taken out during a commit.
    pub change_log: Option<Box<ChangeLog>>,
    /// How many data commands each range has run, by the range's number.
    pub commands_by_range: Vec<u64>,
    pub watches: Watches,
    /// The memory of the waiters in all ranges.
    pub waiter_bytes: usize,
    pub(crate) transactions: Counters,
    /// The request that is running has found that it must wait.
    pub is_declined: bool,
    pub(crate) listening: Listening,
    pub scripts: ScriptState,
    /// What the archive has still to be told.
    pub keeping: Keeping,
    /// Until then copies of an earlier life are kept, whoever has the ranges by now; none when that is over.
    pub recall_until: Option<Instant>,
    /// When the step before this one was.
    #[cfg(feature = "planted")]
    pub step_before: Instant,
}

impl Around {
    #[inline]
    pub fn change_log(&mut self) -> &mut ChangeLog {
        self.change_log.as_mut().expect("no commit is under way")
    }

    #[inline(always)]
    pub fn count_command(&mut self, range: RangeId) {
        let index = usize::from(range.0);
        if index >= self.commands_by_range.len() {
            self.commands_by_range.resize(index + 1, 0);
        }
        self.commands_by_range[index] += 1;
    }

    /// Whether a range holds a pinned database.
    #[inline]
    pub fn is_pinned(&self, range: RangeId) -> bool {
        usize::from(range.0) >= self.sharded_ranges
    }

    /// How many bytes and how many writes the backlog of a range may keep.
    #[inline]
    pub fn backlog_limits(&self, range: RangeId) -> (usize, usize) {
        match self.is_pinned(range) {
            true => (self.pinned_backlog_bytes, self.limits.backlog_writes.saturating_mul(PINNED_BACKLOG_FACTOR)),
            false => (self.limits.backlog_bytes, self.limits.backlog_writes),
        }
    }

    /// The options of a command's transaction in a range.
    #[inline]
    pub fn options(&self, range: RangeId) -> Options {
        let level = self.dictionary.as_ref().map_or(FeatureLevel::BASE, |dictionary| dictionary.feature_level());
        let events = self.dictionary.as_ref().map(|dictionary| dictionary.config.keyspace_events);
        let events = events.filter(|events| events.is_enabled()).unwrap_or_default();
        Options {
            level,
            events,
            packed_bytes: self.limits.packed_bytes,
            pinned: range.pinned_database(self.sharded_ranges),
        }
    }

    /// The mesh says who answers reads. When this store hears that it is over, another may not have heard it yet.
    pub fn read_by(&mut self, now: Instant, settings: &MeshSettings) {
        if self.read_any_until != settings.read_any_until {
            self.read_until = now + self.timing.giver(self.timing.lease());
        }
        (self.read_any, self.read_any_until) = (settings.read_any, settings.read_any_until);
    }

    /// Whether members other than heads may be read at this instant, by what anybody may know.
    pub fn reads_anywhere(&self, now: Instant) -> bool {
        self.read_any.is_some() || now < self.read_until
    }

    /// A node's name, for people.
    pub fn name_of(&self, node: NodeId) -> String {
        self.dictionary.as_ref().map_or_else(|| node.to_string(), |dictionary| dictionary.name_of(node))
    }
}

/// One step: the instant, what is around, and what comes of it.
pub struct Context<'a> {
    pub now: Now,
    pub around: &'a mut Around,
    pub effects: &'a mut Vec<Effect>,
    /// How many commands the batch in hand has still to be answered, this one included.
    pub expected: usize,
}

impl Context<'_> {
    /// What became of a command. Neighbours in a batch that are ready together leave together.
    pub fn answer(&mut self, ticket: u64, place: u32, outcome: Outcome) {
        if let Some(Effect::Outcomes { ticket: last, from, outcomes }) = self.effects.last_mut()
            && *last == ticket
            && *from as usize + outcomes.len() == place as usize
        {
            outcomes.push(outcome);
            return;
        }
        let mut outcomes = Outcomes::with_capacity(self.expected);
        outcomes.push(outcome);
        self.effects.push(Effect::Outcomes { ticket, from: place, outcomes });
    }

    pub fn instant(&self) -> Instant {
        self.now.instant
    }
}
