//! Bugs that can be planted, one at a time, to check that the simulator detects them.
//!
//! Each bug disables one guard, at the place in the code that implements it. Production builds lack the feature `planted`, so
//! [`is`] is the constant `false` and these branches are compiled out. Tests plant a bug per thread. With the feature, `keyval
//! sim run --plant NAME` enables one bug for the whole process, and `make teeth` runs them all. docs/internals/proof.md lists which check
//! detects which bug.

macro_rules! bugs {
    ($($bug:ident $name:literal $wrong:literal,)*) => {
        /// A bug that can be planted.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Bug {
            $(#[doc = $wrong] $bug,)*
        }

        impl Bug {
            /// All bugs, in the order of the table in docs/internals/proof.md.
            pub const ALL: &[Self] = &[$(Self::$bug),*];

            /// The bug's name for `--plant`.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$bug => $name,)* }
            }

            /// Describes the faulty behaviour, and the guard that the bug disables.
            pub const fn description(self) -> &'static str {
                match self { $(Self::$bug => $wrong,)* }
            }
        }
    };
}

bugs! {
    VoteUnsynced "vote-unsynced" "a vote is sent before it is durable",
    RecordsUnsynced "records-unsynced" "a voter acknowledges records before they are durable",
    CommanderUnsynced "commander-unsynced" "the commander counts its own records before they are durable",
    ConfirmedAlone "confirmed-alone" "sole replica: the commander grants a lease without confirming that it has a majority",
    OrderChanged "order-changed" "G5: dropping a member reorders the remaining members",
    SilentDeath "silent-death" "G22: a silent node is treated as dead, and its range gets a new generation",
    PromotedUnasked "promoted-unasked" "G15: a joiner starts serving before its source reports that it has caught up",
    CaughtUpOnce "caught-up-once" "G17: a caught-up report is accepted in a later epoch than its own",
    OtherLife "other-life" "G1: a node counts as a member regardless of its incarnation",
    LoadingServes "loading-serves" "a Loading member acts as if it were Serving",
    OldEpoch "old-epoch" "G4: a frame of an older epoch is accepted from the node that had the sender's position",
    GapApplied "gap-applied" "G6: a forwarded write is applied despite a gap before it",
    StampBySequence "stamp-by-sequence" "G6: stamps are compared by their sequence alone",
    DroppedCopyCounts "dropped-copy-counts" "G7: a joiner's acknowledgements of a discarded copy count for the next copy",
    ChunksMissWrites "chunks-miss-writes" "G8: a copy is streamed without the concurrent writes",
    HalfCopyKept "half-copy-kept" "G18: a partly streamed copy is kept, and the next transfer adds to it",
    NeverRewound "never-rewound" "G35: a joiner with a write that its source lacks always gets a full copy",
    PatchIgnored "patch-ignored" "G35: a rewound joiner keeps the records that only it has changed",
    UncommittedTrimmed "uncommitted-trimmed" "G6: a backlog under memory pressure drops a write that is not committed",
    WrongCodebook "wrong-dictionary" "a compressed value names another codebook than the one that compressed it",
    OldCopyDropped "old-copy-dropped" "G36: a joiner drops its old copy when a full copy begins",
    RecipesToJoiner "recipes-to-joiner" "G9: a joiner that is receiving its copy is sent commands instead of values",
    ExpiryEverywhere "expiry-everywhere" "G9: each member deletes expired keys by its own clock",
    EarlyAck "early-ack" "G10: a member acknowledges before its successor has",
    HeadIsClean "head-is-clean" "G10: a new head treats all its writes as clean",
    DirtyRead "dirty-read" "G11: a read is answered though the key is dirty",
    LeaseSeenBefore "lease-seen-before" "G11: the lease is checked before the value is read, not after",
    WaitingUnleased "waiting-unleased" "G11: a delayed reply is sent without checking the leases again",
    LoadingGivesNone "loading-gives-none" "G12: the head needs no lease from a Loading or Leaving member",
    DriftIgnored "drift-ignored" "G13: leases ignore clock drift",
    LeaseFromArrival "lease-from-arrival" "G13: a lease is timed from its arrival, not from its request",
    PromiseForgotten "promise-forgotten" "G13: the lease granted to the previous head is not waited out",
    PromotedFreely "promoted-freely" "G14: a member that becomes Serving skips the quiet period",
    SoleUnleased "sole-unleased" "sole replica, G24: a head without Serving peers needs no lease from the commander",
    GateUnbound "gate-unbound" "G15: the source reports that a joiner has caught up, but does not wait for it afterwards",
    GateBreaks "gate-breaks" "G16: the source stops waiting for the joiner when their link breaks",
    ParkedNumbers "parked-numbers" "G20: a parked head keeps ordering writes",
    ReleasedAnswers "released-answers" "G21: a head keeps serving a range that it has released",
    OldCopyKept "old-copy-kept" "G23: a copy of an older generation is kept",
    ReaderForgotten "reader-forgotten" "G26: a write is acknowledged while a former member that lacks it can still serve reads",
    Resent "resent" "G25: a write whose link broke is sent again as a new write",
    ReplyNotReplicated "reply-not-replicated" "G28: a write is forwarded without its reply, so a new head runs it again",
    RepliesNotCopied "replies-not-copied" "G28: a new replica does not receive the replies of earlier writes",
    LowWaterEarly "low-water-early" "G29: a session lets the replicas forget a write that it may still send again",
    ReadNotNumbered "read-not-numbered" "G28: a read is repeated behind a later write of its pipeline",
    StageSkipped "stage-skipped" "G31: a reference starts before the values ahead of it are acknowledged",
    ShardOvertakes "shard-overtakes" "G31: in strict order, a command starts beside an earlier one for another shard",
    ShardsApart "shards-apart" "G31: KEYS, DBSIZE and the flushes go shard by shard",
    MessagesNotRepeated "messages-not-repeated" "G39: a new head does not repeat the messages of the earlier one",
    FramesNotResent "frames-not-resent" "G40: messages are not sent again on a new connection",
    ReadBeforeResend "read-before-resend" "G31: a read keeps its reply although an earlier write of its pipeline runs again",
    FailureForgotten "failure-forgotten" "G31: a reference runs although a value ahead of it has failed",
    TermsAtOnce "terms-at-once" "G32: a new failure timeout or replication factor applies at once, without a transition",
    WindowSlides "window-slides" "write-behind: the flush window restarts with each range that changes",
    RingSkipped "ring-skipped" "D1: a write is acknowledged that the ring does not get",
    GapReplayed "gap-replayed" "D1: a restart replays the writes behind a gap in the ring",
    LastCopyUnsynced "last-copy-unsynced" "D2: the last replica of a shard acknowledges a write before it is synced",
    IntentUnsynced "intent-unsynced" "D3: an intent is applied before all intents of its transaction are durable",
    PowerCutIgnored "power-cut-ignored" "D6: a copy counts as intact although its host has lost power",
    ThroughUnsynced "through-unsynced" "write-through: a write is acknowledged before the archive has it",
    ElementsNotCopied "elements-not-copied" "G8: a copy ends after the keys, without the elements of large collections",
    OrphanIdReused "orphan-id-reused" "a new collection takes the id of a deleted one whose elements are not swept yet",
    StaleIndex "stale-index" "replacing an element does not update the index of scores or expiries",
    LocksRegained "locks-regained" "T3: an attempt that has lost its locks in a range goes on with new ones",
    ReadUnvalidated "read-unvalidated" "T4: a transaction that only reads replies before its locks are confirmed",
    IntentIgnored "intent-ignored" "T5: a read passes an intent",
    LockIgnored "lock-ignored" "T5: a write outside a transaction passes a lock",
    PrepareUnconfirmed "prepare-unconfirmed" "T7: a transaction commits although a prepare has timed out",
    DoubtAborts "doubt-aborts" "T8: a commit with an unknown outcome counts as aborted",
    CommitUnfenced "commit-unfenced" "T9: a range reports an abort, but keeps the locks and accepts a late prepare",
    DecisionForgotten "decision-forgotten" "T14: a decision is deleted before all its intents are applied",
    GuessKept "guess-kept" "T15: a head keeps the steps that the coordinator has guessed wrongly",
    SnapshotUnchecked "snapshot-unchecked" "T16: a read without locks accepts keys that have changed during it",
    StagedSwept "staged-swept" "T17: the sweep deletes elements that a transaction has staged",
    PrepareOverLock "prepare-over-lock" "T18: a prepare runs its commands on keys that another transaction has",
    RecoveryAborts "recovery-aborts" "T19: recovery aborts a transaction without asking its anchors",
    RecoveryCommits "recovery-commits" "T19: recovery commits a transaction although an anchor has no intent",
    AnchorUnmarked "anchor-unmarked" "T20: an anchor applies its intent and keeps no decision",
    ReplyUnchecked "reply-unchecked" "T21: a head prepares the commands of a script although their replies differ from those that it has seen",
    IntentUndivided "intent-undivided" "T22: a head seals its log while an intent covers several ranges",
    SourceServes "source-serves" "K1: the source of a moving key still runs commands on it",
    AbsentTrusted "absent-trusted" "K2: the destination of a moving key takes it for absent without a look at the source",
    GroupsUnchecked "groups-unchecked" "K3: a head takes part in a transaction under another version of the groups",
    SettledEarly "settled-early" "K4: a rule is settled although one source was not swept",
    ScanNotRestarted "scan-not-restarted" "K6: a SCAN goes on although keys have moved behind its cursor",
    EvictsProtected "evicts-protected" "memory rules: the noeviction policy of a database or group is ignored",
    ScopeUnlimited "scope-unlimited" "memory rules: the limit of a database or group is ignored",
    SealNotClean "seal-not-clean" "S1: a head reports its seal before the other replicas have it",
    SealNotDurable "seal-not-durable" "S2: a replica acknowledges a seal before its archive has it",
    OldCopyAtBase "old-copy-at-base" "S5: a copy from before a split or merge is taken for one at the new shard's base",
    WriteTorn "write-torn" "S7: a message ends between the entries of a write to several ranges",
    RepliesNotInherited "replies-not-inherited" "S9: a new shard starts with an empty reply log",
    SearchSkipsIntents "search-skips-intents" "Q2: a search does not wait for transactions that have prepared",
    DeletionNotIndexed "deletion-not-indexed" "Q1: a deleted key stays in the index",
    CopyNotIndexed "copy-not-indexed" "Q1: a replica does not index the keys of a full copy",
    CutUnheld "cut-unheld" "L2: the heads go on writing during the cut of a continuous backup",
    SearchSkipsBackfill "search-skips-backfill" "Q1: a search runs before the existing keys are indexed",
    LinksUnjudged "links-unjudged" "H1: any message from a peer counts as proof that its link works",
    CommanderStays "commander-stays" "H3: a commander keeps its role although another voter reaches more nodes",
    HealthByCauses "health-by-causes" "H5: a node passes its health check although its commands fail",
    GivesUpEarly "gives-up-early" "G37: a router gives a command up when its head has returned it",
    StreamRestarted "stream-restarted" "G38: a new epoch discards the writes that are on their way to a replica",
    AppliesAfterSync "applies-after-sync" "H8: a node applies a committed change only once its own journal has it",
    ReturnedIgnored "returned-ignored" "H6: a replica that has failed twice is replaced by a full copy instead of catching up",
    CopiesFromSick "copies-from-sick" "H7: a joiner takes its full copy from a slow predecessor",
    HeartbeatsAwaitDisk "heartbeats-await-disk" "H8: a follower's heartbeat responses wait for its journal",
    HealthByFaults "health-by-faults" "H5: a node that serves its clients fails its health check for a slow disk",
    SearchRepeatsMoved "search-repeats-moved" "Q4: a search visits a moving key at both of its ranges",
}

impl std::str::FromStr for Bug {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found = Self::ALL.iter().copied().find(|bug| bug.name() == name);
        found.ok_or_else(|| format!("no bug is named {name:?}; `keyval-lab sim plants` lists them"))
    }
}

/// Whether this bug is planted.
#[cfg(not(any(feature = "planted", feature = "planted-per-thread")))]
#[inline(always)]
pub const fn is(_: Bug) -> bool {
    false
}

#[cfg(any(feature = "planted", feature = "planted-per-thread"))]
pub use switches::{is, plant, plant_in_thread};

#[cfg(any(feature = "planted", feature = "planted-per-thread"))]
mod switches {
    use std::cell::Cell;
    use std::sync::atomic::{AtomicU8, Ordering};

    use super::Bug;

    static IN_PROCESS: AtomicU8 = AtomicU8::new(u8::MAX);

    thread_local! {
        static IN_THREAD: Cell<Option<Bug>> = const { Cell::new(None) };
    }

    /// Whether this bug is planted.
    pub fn is(bug: Bug) -> bool {
        IN_PROCESS.load(Ordering::Relaxed) == bug as u8
            || cfg!(feature = "planted-per-thread") && IN_THREAD.get() == Some(bug)
    }

    /// Plants a bug for the whole process, replacing the previous one.
    pub fn plant(bug: Option<Bug>) {
        IN_PROCESS.store(bug.map_or(u8::MAX, |bug| bug as u8), Ordering::Relaxed);
    }

    /// Plants a bug for the calling thread, so that other tests can run meanwhile.
    pub fn plant_in_thread(bug: Option<Bug>) {
        IN_THREAD.set(bug);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn bug_names_are_unique_and_no_bug_is_planted_by_default() {
        let names: BTreeSet<&str> = Bug::ALL.iter().map(|bug| bug.name()).collect();
        assert_eq!(names.len(), Bug::ALL.len());
        assert!(names.iter().all(|name| name.chars().all(|it| it.is_ascii_lowercase() || it == '-')));
        assert!(Bug::ALL.iter().all(|bug| !is(*bug) && bug.name().parse() == Ok(*bug)));
        assert!("no-such".parse::<Bug>().unwrap_err().contains("sim plants"));
    }
}
