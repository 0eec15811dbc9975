//! Former names that releases 0.1.0 and 0.2.0 exported. Each forwards to the current name, and keyval itself uses none of them.
//!
//! Each submodule is named after the module that exported its items.

#![allow(deprecated, missing_docs)]

pub mod archive {
    use crate::archive::ArchivedCopy;

    #[deprecated(note = "use `ArchivedCopy`")]
    pub type Archived = ArchivedCopy;
}

pub mod chain {
    use crate::chain::{IntervalDigest, MAX_COPIED_BYTES, ReplicaDigest, ReplicatedCommand};

    #[deprecated(note = "use `MAX_COPIED_BYTES`")]
    pub const COPIED: usize = MAX_COPIED_BYTES;

    #[deprecated(note = "use `IntervalDigest`")]
    pub type Contents = IntervalDigest;

    #[deprecated(note = "use `ReplicaDigest`")]
    pub type Counted = ReplicaDigest;

    #[deprecated(note = "use `ReplicatedCommand`")]
    pub type Recipe = ReplicatedCommand;
}

pub mod changes {
    use std::borrow::Cow;

    use crate::chain::ChangeRef;
    use crate::changes::{ChangeSegment, Changes, LARGE_CHANGE_BYTES, Reader, max_encoded_len, prefix_within};
    use crate::pool::Pool;

    #[deprecated(note = "use `LARGE_CHANGE_BYTES`")]
    pub const LARGE: usize = LARGE_CHANGE_BYTES;

    #[deprecated(note = "use `ChangeSegment`")]
    pub use crate::changes::ChangeSegment as Text;

    #[deprecated(note = "use `max_encoded_len`")]
    pub fn most_bytes(change: ChangeRef<'_>) -> usize {
        max_encoded_len(change)
    }

    #[deprecated(note = "use `prefix_within`")]
    pub fn whole_within(buffer: &[u8], room: usize) -> usize {
        prefix_within(buffer, room)
    }

    impl<'a> ChangeSegment<'a> {
        #[deprecated(note = "use `max_encoded_len`")]
        pub fn most_bytes(self) -> usize {
            self.max_encoded_len()
        }

        #[deprecated(note = "use `encoded`")]
        pub fn written(self) -> Cow<'a, [u8]> {
            self.encoded()
        }
    }

    impl Changes {
        #[deprecated(note = "use `build_in`")]
        pub fn among(pool: &mut Pool, push: impl FnOnce(&mut Self)) -> Self {
            Self::build_in(pool, push)
        }

        #[deprecated(note = "use `push_encoded`")]
        pub fn push_written(&mut self, encoded: &[u8]) {
            self.push_encoded(encoded)
        }

        #[deprecated(note = "use `starts_with_clear`")]
        pub fn is_anew(&self) -> bool {
            self.starts_with_clear()
        }

        #[deprecated(note = "use `segments`")]
        pub fn texts(&self) -> impl Iterator<Item = ChangeSegment<'_>> {
            self.segments()
        }

        #[deprecated(note = "use `encoded_segments`")]
        pub fn written(&self) -> impl Iterator<Item = Cow<'_, [u8]>> {
            self.encoded_segments()
        }
    }

    impl<'a> Reader<&'a [u8]> {
        #[deprecated(note = "use `change_ref`")]
        pub fn change_here(&mut self) -> Option<ChangeRef<'a>> {
            self.change_ref()
        }
    }

    impl<T: AsRef<[u8]>> Reader<T> {
        #[deprecated(note = "use `offset`")]
        pub fn place(&self) -> usize {
            self.offset()
        }
    }
}

pub mod client {
    use crate::client::{CommandArgsVec, Reply};

    #[deprecated(note = "use `CommandArgs`")]
    pub use crate::client::CommandArgs as Words;

    #[deprecated(note = "use `CommandArgsVec`")]
    pub type WordList = CommandArgsVec;

    impl Reply {
        #[deprecated(note = "use `bulk_bytes`")]
        pub fn weight(&self) -> usize {
            self.bulk_bytes()
        }
    }
}

/// The requests and replies of cross-range transactions as feature level 8 has them.
pub mod cross_range {
    use std::time::Duration;

    use bytes::Bytes;
    use keyval_types::RangeId;
    use serde::{Deserialize, Serialize};

    use crate::chain::Change;
    use crate::client::Reply;
    use crate::cross_range::{AttemptId, LockToken};
    use crate::pubsub::Publication;

    #[deprecated(note = "internal to keyval")]
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    pub enum ParticipantRequest {
        Run { id: AttemptId, priority: u64, token: Option<LockToken>, steps: Vec<Step> },
        Renew(AttemptId),
        Validate(AttemptId, LockToken),
        Prepare { id: AttemptId, token: LockToken, primary: RangeId },
        Commit { id: AttemptId, token: LockToken, others: Vec<RangeId> },
        Status { id: AttemptId, is_final: bool },
        Apply(AttemptId),
        Abort(AttemptId),
        Forget(Vec<AttemptId>),
    }
    #[deprecated(note = "internal to keyval")]
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    pub enum Step {
        Command { arguments: Vec<Bytes>, needs_memory: bool, is_scripted: bool },
        Probe(Vec<Bytes>),
        Unchanged(Bytes, LockToken),
        Export { key: Bytes, with_value: bool },
        ExportAll,
        Write { changes: Vec<Change>, messages: Vec<Publication>, needs_memory: bool },
    }
    #[deprecated(note = "internal to keyval")]
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    pub enum StepResult {
        Reply(Reply),
        Records(Vec<Change>),
    }
    #[deprecated(note = "internal to keyval")]
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    pub enum ParticipantReply {
        Ran {
            token: LockToken,
            results: Vec<StepResult>,
            writes: bool,
            clock: u64,
            #[serde(with = "optional_span")]
            waited: Option<Duration>,
        },
        Done,
        Lost,
        Pending,
        Paused,
        Refused(Reply),
    }
    mod optional_span {
        use std::time::Duration;

        use serde::{Deserialize, Deserializer, Serialize, Serializer};

        #[derive(Serialize, Deserialize)]
        #[serde(transparent)]
        struct Span(#[serde(with = "keyval_types::span")] Duration);

        pub fn serialize<S: Serializer>(span: &Option<Duration>, serializer: S) -> Result<S::Ok, S::Error> {
            span.map(Span).serialize(serializer)
        }

        pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Duration>, D::Error> {
            Ok(Option::<Span>::deserialize(deserializer)?.map(|span| span.0))
        }
    }
}

pub mod election {
    use keyval_types::NodeId;

    use crate::election::{JournalWrite, Membership, MembershipChange, Recovered};

    #[deprecated(note = "use `MembershipChange`")]
    pub type SeatsChange = MembershipChange;

    #[deprecated(note = "use `Membership`")]
    pub type Seats = Membership;

    #[deprecated(note = "use `JournalWrite`")]
    pub type Save = JournalWrite;

    impl MembershipChange {
        #[deprecated(note = "use `leaves_joint`")]
        pub fn completes(&self) -> bool {
            self.leaves_joint()
        }
    }

    impl Membership {
        #[deprecated(note = "use `is_voter`")]
        pub fn votes(&self, node: NodeId) -> bool {
            self.is_voter(node)
        }
    }

    impl Recovered {
        #[deprecated(note = "use `last_index`")]
        pub fn last(&self) -> u64 {
            self.last_index()
        }

        #[deprecated(note = "use `apply`")]
        pub fn absorb(&mut self, save: &JournalWrite) {
            self.apply(save)
        }
    }
}

pub mod follow {
    use bytes::Bytes;
    use keyval_types::{Sequence, Slot};

    use crate::follow::{FollowPosition, FollowReply, HeadPosition, follow_command};

    #[deprecated(note = "use `FollowPosition`")]
    pub type Place = FollowPosition;

    #[deprecated(note = "use `FollowReply`")]
    pub type Followed = FollowReply;

    #[deprecated(note = "use `HeadPosition`")]
    pub type Headed = HeadPosition;

    #[deprecated(note = "use `follow_command`")]
    pub fn question(slot: Slot, place: Option<&FollowPosition>, last: Option<Sequence>) -> Vec<Bytes> {
        follow_command(slot, place, last)
    }
}

pub mod heartbeat {
    use crate::heartbeat::{FailureReason, FullNodes, HeartbeatPayload, LeaseRequestId, MemoryLevels, Progress};

    #[deprecated(note = "use `LeaseRequestId`")]
    pub type AskId = LeaseRequestId;

    #[deprecated(note = "use `HeartbeatPayload`")]
    pub type Beacon = HeartbeatPayload;

    #[deprecated(note = "use `MemoryLevels`")]
    pub use crate::heartbeat::MemoryLevels as Levels;

    #[deprecated(note = "use `FullNodes`")]
    pub type Full = FullNodes;

    #[deprecated(note = "use `FailureReason`")]
    pub use crate::heartbeat::FailureReason as Silence;

    impl MemoryLevels {
        #[deprecated(note = "use `highest`")]
        pub fn most(&self) -> u16 {
            self.highest()
        }
    }

    impl Progress {
        #[deprecated(note = "use `describe_moved`")]
        pub fn moved(&self) -> String {
            self.describe_moved()
        }

        #[deprecated(note = "use `describe`")]
        pub fn words(&self) -> String {
            self.describe()
        }

        #[deprecated(note = "use `describe_remaining`")]
        pub fn end(&self) -> String {
            self.describe_remaining()
        }
    }

    impl FailureReason {
        #[deprecated(note = "use `description`")]
        pub fn words(self) -> &'static str {
            self.description()
        }
    }
}

pub mod ownership {
    use keyval_types::{Incarnation, NodeId, Stamp};

    use crate::ownership::{Chain, FormerReplica, Member, NodeDescriptor, PlacementOverrides, Replica};

    #[deprecated(note = "use `NodeDescriptor`")]
    pub type Candidate = NodeDescriptor;

    #[deprecated(note = "use `PlacementOverrides`")]
    pub type Part = PlacementOverrides;

    #[deprecated(note = "use `VoterPreference`")]
    pub use crate::ownership::VoterPreference as Franchise;

    #[deprecated(note = "use `MemberState`")]
    pub use crate::ownership::MemberState as Standing;

    #[deprecated(note = "use `ReplicaState`")]
    pub use crate::ownership::ReplicaState as HolderState;

    #[deprecated(note = "use `Replica`")]
    pub type Holder = Replica;

    #[deprecated(note = "use `FormerReplica`")]
    pub type Former = FormerReplica;

    impl Member {
        #[deprecated(note = "use `is_dead`")]
        pub fn is_over(&self) -> bool {
            self.is_dead()
        }
    }

    impl Chain {
        #[deprecated(note = "use `replica`")]
        pub fn holder(&self, node: NodeId, incarnation: Incarnation) -> Option<&Replica> {
            self.replica(node, incarnation)
        }

        #[deprecated(note = "use `predates_reset`")]
        pub fn has_lost(&self, until: Stamp) -> bool {
            self.predates_reset(until)
        }
    }
}

pub mod peer {
    #[deprecated(note = "use `HandshakeReply`")]
    pub use crate::peer::HandshakeReply as Answer;
}

mod pool {
    use bytes::BytesMut;

    use crate::pool::Pool;

    impl Pool {
        #[deprecated(note = "use `reserve`")]
        pub fn make_room(&mut self, bytes: usize) {
            self.reserve(bytes)
        }

        #[deprecated(note = "use `write_buffer`")]
        pub fn text(&mut self, write: impl FnOnce(&mut BytesMut)) -> BytesMut {
            self.write_buffer(write)
        }
    }
}

/// The arguments of a blocking command's requests, as feature level 9 has them.
mod request {
    use std::fmt;
    use std::time::Duration;

    use bytes::Bytes;

    use crate::client::CommandArgs;
    use crate::request::WaiterId;

    fn arguments<const N: usize>(header: [Bytes; N], command: &[Bytes]) -> CommandArgs {
        header.into_iter().chain(command.iter().cloned()).collect()
    }

    fn text(value: impl ToString) -> Bytes {
        value.to_string().into()
    }

    impl WaiterId {
        pub fn attempt(self, routing_key: Bytes, number: u64, command: &[Bytes]) -> CommandArgs {
            arguments(["ATTEMPT".into(), routing_key, text(self), text(number)], command)
        }

        pub fn join(self, command: &[Bytes]) -> CommandArgs {
            arguments(["JOIN".into(), text(self)], command)
        }

        pub fn wait(self, hold: Duration) -> CommandArgs {
            arguments(["AWAIT".into(), text(self), text(hold.as_millis())], &[])
        }

        pub fn leave(self) -> CommandArgs {
            arguments(["LEAVE".into(), text(self)], &[])
        }

        pub fn recall(self, number: u64) -> CommandArgs {
            arguments(["RECALL".into(), text(self), text(number)], &[])
        }
    }

    impl fmt::Display for WaiterId {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "{}-{}-{}", self.incarnation, self.client, self.first_attempt)
        }
    }
}

pub mod status {
    use crate::status::{ArchiveCheck, RangeComparison, ReplicaComparison, ReplicaStatus, WatchReply};

    #[deprecated(note = "use `ReplicaStatus`")]
    pub type HolderStatus = ReplicaStatus;

    #[deprecated(note = "use `WatchReply`")]
    pub type Watched = WatchReply;

    #[deprecated(note = "use `RangeComparison`")]
    pub type RangeCompared = RangeComparison;

    #[deprecated(note = "use `ReplicaComparison`")]
    pub type HolderCompared = ReplicaComparison;

    #[deprecated(note = "use `ArchiveCheck`")]
    pub type ArchiveChecked = ArchiveCheck;

    #[deprecated(note = "use `ComparisonResult`")]
    pub use crate::status::ComparisonResult as Compared;
}

mod writes {
    use bytes::Bytes;
    use keyval_types::Stamp;

    use crate::writes::{WriteRef, Writes};

    impl Writes {
        #[deprecated(note = "use `inline_bytes`")]
        pub fn text_alone(&self) -> Option<&Bytes> {
            self.inline_bytes()
        }

        #[deprecated(note = "use `iter_after`")]
        pub fn behind(&self, previous: Stamp) -> impl Iterator<Item = (Stamp, WriteRef<'_>)> {
            self.iter_after(previous)
        }
    }

    impl<'a> WriteRef<'a> {
        #[deprecated(note = "use `is_out_of_line`")]
        pub fn is_apart(self) -> bool {
            self.is_out_of_line()
        }

        #[deprecated(note = "use `max_encoded_len`")]
        pub fn most_bytes(self) -> usize {
            self.max_encoded_len()
        }
    }
}
