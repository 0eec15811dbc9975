//! The time series behind the console's charts, and the calls by which a node fetches what it lacks.
//!
//! A [`PointBatch`] is also saved to disk, as JSON.

mod point;

use keyval_types::NodeId;
use serde::{Deserialize, Serialize};

pub use self::point::{Gauge, Point, Rate};

/// How often a node samples itself.
pub const SAMPLE_INTERVAL_MS: u64 = 2_000;

/// How long the coarsest points are kept.
pub const DAY_MS: u64 = 24 * 60 * 60_000;

/// A resolution, and how long it is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Tier {
    /// Every sample, for a quarter of an hour.
    Fine,
    /// A point every ten seconds, for an hour.
    Medium,
    /// A point every minute, for a day.
    Coarse,
}

impl Tier {
    /// All tiers, the finest first.
    pub const ALL: [Self; 3] = [Self::Fine, Self::Medium, Self::Coarse];

    /// The length of a slot.
    pub fn step_ms(self) -> u64 {
        match self {
            Self::Fine => SAMPLE_INTERVAL_MS,
            Self::Medium => 10_000,
            Self::Coarse => 60_000,
        }
    }

    /// How long a point is kept.
    pub fn span_ms(self) -> u64 {
        match self {
            Self::Fine => 15 * 60_000,
            Self::Medium => 60 * 60_000,
            Self::Coarse => DAY_MS,
        }
    }
}

/// Identifies consecutive slots of one series. A slot is the Unix time divided by the tier's step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BlockKey {
    /// The resolution.
    pub tier: Tier,
    /// The first slot, divided by the number of slots in a block.
    pub index: u64,
    /// The node that was sampled.
    pub series: NodeId,
}

/// A point with its series, tier and slot.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Entry(pub NodeId, pub Tier, pub u64, pub Point);

/// Points on their way to another node or to the disk.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PointBatch {
    /// The names of the nodes that were sampled.
    pub names: Vec<(NodeId, String)>,
    /// The points.
    pub entries: Vec<Entry>,
}

impl PointBatch {
    /// Whether the batch has no points.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

/// A request about the receiver's time series.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TimeseriesRequest {
    /// Which blocks the receiver has.
    Digests(GetDigests),
    /// What some blocks hold.
    Blocks(GetBlocks),
    /// See [`GetDetails`].
    Details,
}

/// Asks for the next keys and digests of a node's blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetDigests {
    /// The last key of the previous response.
    pub after: Option<BlockKey>,
}

/// Asks for the points of these blocks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetBlocks(pub Vec<BlockKey>);

/// Asks for a node's current figures, for its page in the console.
#[derive(Clone, Copy, Debug)]
pub struct GetDetails;
