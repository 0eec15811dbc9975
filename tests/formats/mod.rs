//! Golden-byte tests: every stored or transmitted format is pinned in both directions.
//!
//! The files in `golden/` hold one case a line: its name, then its bytes in hexadecimal. Released lines never change. A
//! test that fails on one means that old data or an old node would be misread. A new enum variant does not compile until it
//! has a case here (see `variants!`), and the failing test then prints the line to append.
//!
//! The backup manifest and the archive's private framing are pinned by unit tests beside their code. Whole data directories
//! are covered by `tests/cluster/upgrades/fixture.rs` and `tests/cluster/operations/stored.rs`.

#[macro_use]
mod golden;

mod collections;
mod cross_range;
mod groups;
mod handshake;
mod links;
mod operations;
mod peer;
mod raft;
mod requests;
mod samples;
mod search;
mod services;
mod shards;
mod storage;
