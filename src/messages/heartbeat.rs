//! Signs of life, leases, probes, and reports of silence.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use keyval_types::{Incarnation, NodeId, RangeId, Term, Version};

/// Names one asking for leases. Never used again, not even by a later life of the asker (G13).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AskId {
    /// The asker's life.
    pub life: Incarnation,
    /// Rises within it.
    pub number: u64,
}

/// Said between nodes on the control lane.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HeartbeatMessage {
    /// I live. One a beat for a pair of nodes, for all they share.
    Beacon(Beacon),
    /// The lease that a beacon asked for.
    Grant(Grant),
    /// Do you live? Asked by the commander before it decides that a node is lost.
    Probe(u64),
    /// Yes.
    Probed(u64),
    /// To the commander: I do not hear this node. It suspects, probes, and decides; a report decides nothing.
    Report {
        /// Who is not heard.
        about: NodeId,
        /// In which life.
        incarnation: Incarnation,
        /// What was missed.
        why: Silence,
    },
    /// The sender is making progress with a large value, so commands that depend on it must not time out. Needs feature level 3.
    Transferring {
        /// For how long, unless it is repeated.
        for_ms: u32,
    },
}

/// The code of the entry in [`Beacon::ailing`] with which a node asks the commander to move its ranges to other nodes.
pub const ARCHIVE_FAILED: &str = "ArchiveFailed";

/// A sign of life.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Beacon {
    /// The newest term the sender's own election machine knows: never hearsay, or a rumour would outlive its cause.
    pub term: Term,
    /// Who rules in it, if that machine knows.
    pub commander: Option<NodeId>,
    /// The dictionary version the sender has adopted.
    pub version: Version,
    /// Asks the receiver for its leases: for all ranges that the sender heads and in which the receiver is a member,
    /// and, if the receiver commands, for those that the sender holds as the only Serving member.
    pub ask: AskId,
    /// How many roster members the sender hears, itself included: of two candidates the better connected is preferred.
    pub hears: u16,
    /// What does not work in the sender, in words; empty when all its actors are well.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ailing: Vec<String>,
    /// Bytes of keys and values that the sender has streamed to joiners in this life.
    #[serde(default)]
    pub streamed: u64,
    /// How far the moves of ranges have come; from the commander, while there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<Progress>,
    /// How full the sender's fullest store is, in thousandths of what it may hold; 0 where nothing bounds it.
    #[serde(default)]
    pub filled: u16,
    /// What some others have said that does not work in them; from the commander.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others_ailing: Vec<(NodeId, Vec<String>)>,
    /// Which of the sender's stores are full, where it has several and one is. Else `filled` holds for all its ranges.
    #[serde(default, skip_serializing_if = "Levels::is_empty")]
    pub stores: Levels,
    /// The sender's wall clock, in milliseconds since the Unix epoch. Sent from feature level 7.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wall_ms: Option<u64>,
    /// From the commander: nodes whose wall clock is far from its own, and by how many milliseconds each is ahead.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skewed_clocks: Vec<(NodeId, i64)>,
}

/// How full the stores of a node are, by worker, in thousandths of what each may hold; 0 for one that has room.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Levels(pub Vec<u16>);

/// The nodes of which a store is full.
pub type Full = BTreeMap<NodeId, Levels>;

impl Levels {
    /// Whether nothing is said.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// That of the fullest store.
    pub fn most(&self) -> u16 {
        self.0.iter().copied().max().unwrap_or_default()
    }

    /// That of the store in which a range lies.
    pub fn of(&self, range: RangeId) -> u16 {
        if self.is_empty() { 0 } else { self.0[range.worker(self.0.len())] }
    }
}

impl From<u16> for Levels {
    /// Of a node with one store.
    fn from(level: u16) -> Self {
        Self(vec![level])
    }
}

/// How far the moves of ranges have come, since they began or since this commander took them over.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// Ranges that have come to lie as they should.
    pub done: u32,
    /// Ranges that do not yet.
    pub left: u32,
    /// Bytes of keys and values streamed meanwhile, by all nodes.
    pub bytes: u64,
    /// Bytes a second, lately.
    pub rate: u64,
    /// Seconds to the end, should it go on as so far; none before the first range is through.
    pub remaining_s: Option<u32>,
}

impl Progress {
    /// For people: what is done.
    pub fn moved(&self) -> String {
        let all = self.done.saturating_add(self.left);
        format!("{} of {all} ranges moved, {:.1} MB streamed", self.done, self.bytes as f64 / 1e6)
    }

    /// For people: what is done, how fast, and for how long yet.
    pub fn words(&self) -> String {
        format!("{} ({:.1} MB/s), {}", self.moved(), self.rate as f64 / 1e6, self.end())
    }

    /// For people: when the end is expected.
    pub fn end(&self) -> String {
        match self.remaining_s {
            Some(seconds) => format!("about {seconds}s to go"),
            None => "none has finished yet".into(),
        }
    }
}

/// A lease for all ranges that it covers: those whose chain has not changed after `version`, which the receiver heads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// Which asking this answers. The lease counts from the instant of asking.
    pub ask: AskId,
    /// The giver's dictionary version.
    pub version: Version,
    /// Set when the giver commands and a quorum confirmed it after the asking: the term.
    pub commanding: Option<Term>,
    /// True when the giver, as a member of chains that the receiver heads, promises not to lead them meanwhile.
    pub as_member: bool,
}

/// Why a node is thought to be silent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Silence {
    /// No beacon for a failure_timeout.
    NoBeacon,
    /// The link to it broke, and it could not be had again at once.
    LinkBroken,
    /// A client's command could not be brought to it.
    Unreachable,
    /// An order was not answered.
    Unanswered,
    /// It is heard, but says that it hears nobody.
    Deaf,
    /// It is heard, but has not come to what was agreed long ago.
    Stuck,
}

impl Silence {
    /// In words, for logs and `explain`.
    pub fn words(self) -> &'static str {
        match self {
            Self::NoBeacon => "no heartbeat",
            Self::LinkBroken => "link broken",
            Self::Unreachable => "unreachable for client commands",
            Self::Unanswered => "order unanswered",
            Self::Deaf => "it reports that it receives no messages",
            Self::Stuck => "it is reachable, but does not apply the Raft log; check its disk",
        }
    }
}
