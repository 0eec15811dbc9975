//! Why a mirror, or one of its rounds, ends.

use bytes::Bytes;
use keyval_types::RangeId;

use super::server::Side;
use crate::transfer::cut_over::CutOverError;
use crate::transfer::losses::Losses;

pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Follows any advice to write to the target.
pub const WRITE_ADVICE: &str = "(in a mesh, after `keyval ctl config set read_only false`)";

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Input(String),
    /// A side cannot be used at the moment.
    #[error("the {0} is unavailable: {1}")]
    Unavailable(Side, String),
    /// A side refused a command for good, or sent something that the mirror cannot process.
    #[error("the {0}: {1}")]
    Refused(Side, String),
    /// The target refuses even the checkpoint, and so the deletions that would make room.
    #[error("the target is unavailable: {0}")]
    Full(String),
    /// The target's checkpoint is not the one that this process wrote last, so the mirror must continue from there.
    #[error("the target's checkpoint has changed")]
    Rewound,
    #[error(
        "the target evicted {0} keys, and the mirror's checkpoint is gone too; give it more memory, empty it with \
         FLUSHALL {WRITE_ADVICE} and run the mirror again"
    )]
    CheckpointEvicted(u64),
    #[error("another `keyval mirror` has taken over this target")]
    TakenOver,
    #[error("the target keeps refusing the key `{}` of database {database}: {why}", .key.escape_ascii())]
    Key { database: u64, key: Bytes, why: String },
    #[error(
        "the target cannot hold the key `{}` of database {database} ({why}); JSON documents, Bloom filters, and streams with \
         released entries or idempotent producers need a mesh at feature level 9, or Redis 8.8 with its modules. \
         --skip-types leaves a type out",
        .key.escape_ascii()
    )]
    Unfit { database: u64, key: Bytes, why: String },
    #[error(
        "range {0} of the source has lost its data, which the target still has; to use the target run with --promote, \
         and to delete those keys there too run with --accept-loss"
    )]
    Loss(RangeId),
    #[error("the cut-over failed: {0}")]
    CutOver(String),
    #[error("the cut-over failed: {}", .0.explain(&format!("empty it with FLUSHALL {WRITE_ADVICE}, so that the mirror copies everything again")))]
    Incomplete(Losses),
}

impl CutOverError for Error {
    fn cut_over(why: String) -> Self {
        Self::CutOver(why)
    }

    fn incomplete(losses: Losses) -> Self {
        Self::Incomplete(losses)
    }

    fn is_cut_over(&self) -> bool {
        matches!(self, Self::CutOver(_))
    }

    fn is_unavailable(&self) -> bool {
        matches!(self, Self::Unavailable(..))
    }
}
