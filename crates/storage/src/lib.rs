//! What a node keeps on disk: its ranges in the [`archive`], their latest writes in each [`ring`], and its identity and Raft state in the [`journal`].
//!
//! Every call blocks. The actors make them from threads of their own.

pub mod archive;
pub mod corruption;
#[cfg(any(test, feature = "test-util"))]
pub mod disk;
pub mod journal;
mod preallocated;
pub mod ring;
