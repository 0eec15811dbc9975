//! Tests with real processes and sockets, observed from outside as a user would.
//!
//! `make test` runs the short ones against the debug build. The others are ignored, and the reason says when they run: see
//! `tests/suites.sh`. For more rounds of one: `KEYVAL_ROUNDS=20 cargo test --profile long --test cluster NAME -- --ignored`.
//! `KEYVAL_BINARY` names another executable to test, and `KEYVAL_SPREAD=always` spreads the meshes that would be packed.
//! `KEYVAL_SECONDS` and `KEYVAL_SEED` set the length and the faults of `bad_days`. `KEYVAL_KEYS` and `KEYVAL_MEGABYTES` set how much
//! data is repaired or moved, and `KEYVAL_RATE` the writes per second meanwhile.

mod admin;
mod archive;
mod backup;
mod bad_days;
mod bench;
mod blocking;
mod broken_link;
mod chaos;
mod client;
mod client_control;
mod collections;
mod compatibility;
mod compression;
mod console;
mod container;
mod cross_range;
mod cut_link;
mod database;
mod disks;
mod events;
mod eviction;
mod exactly_once;
mod failover;
mod field_expiry;
mod fixture;
mod following;
mod forwarding;
mod founder;
mod front_door;
mod full_stop;
mod group_backups;
mod groups;
mod growth;
mod import;
mod ipv6;
mod kill_all_holders;
mod large_values;
#[path = "../../examples/leader.rs"]
#[allow(dead_code, reason = "the example has a main of its own")]
mod leader;
mod limits;
mod logs;
mod losses;
mod manners;
mod memory;
mod memory_cap;
mod mesh;
mod migrate;
mod monitoring;
mod objects;
mod operations;
mod ordering;
mod orders;
mod outage;
#[path = "../../crates/bench/src/compression/packages.rs"]
mod packages;
mod paused_holder;
mod pinned;
mod pipelines;
mod places;
mod plain_bytes;
#[path = "../../crates/storage/src/archive/postgres/server.rs"]
mod postgres;
mod preflight;
mod programs;
mod pubsub;
mod rdb;
mod recovery;
mod refusals;
mod rejoin;
mod releases;
mod repair;
mod reports;
mod resident;
mod returning_head;
mod roster;
mod ruler;
mod s3;
mod script_errors;
mod scripts;
mod search;
mod security;
mod sentinel;
mod shards;
mod shared;
mod shift;
mod sick;
mod siege;
mod statistics;
mod supervised;
mod topology;
mod transactions;
mod triangle;
mod typed_commands;
mod upgrade;
mod upgrade_transactions;
mod users;
mod values;
mod webhook;
mod whole_mesh;
mod workers;

use keyval::cli::chaos::proxy;

/// How often a story repeats its fault.
fn rounds(usual: usize) -> usize {
    number_from_environment("KEYVAL_ROUNDS", usual as u64) as usize
}

/// How much of something there is to be, unless it is as usual.
fn number_from_environment(name: &str, usual: u64) -> u64 {
    std::env::var(name).ok().and_then(|value| value.parse().ok()).unwrap_or(usual)
}
