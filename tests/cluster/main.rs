//! Tests with real processes and sockets, observed from outside as a user would.
//!
//! `make test` runs the short ones against the debug build. The others are ignored, and the reason says when they run: see
//! `tests/suites.sh`. For more rounds of one: `KEYVAL_ROUNDS=20 cargo test --profile long --test cluster NAME -- --ignored`.
//! `KEYVAL_BINARY` names another executable to test, and `KEYVAL_SPREAD=always` spreads the meshes that would be packed.
//! `KEYVAL_SECONDS` and `KEYVAL_SEED` set the length and the faults of `continuous_faults`. `KEYVAL_KEYS` and `KEYVAL_MEGABYTES` set how much
//! data is repaired or moved, and `KEYVAL_RATE` the writes per second meanwhile.

mod clients;
mod commands;
mod connections;
mod copying;
mod failover;
mod membership;
mod memory;
mod observing;
mod operations;
mod persistence;
mod placement;
mod security;
mod support;
mod test_tools;
mod upgrades;
#[path = "../wide/mod.rs"]
mod wide;

#[path = "../../examples/leader.rs"]
#[allow(dead_code, reason = "the example has a main of its own")]
mod leader;
#[path = "../../crates/bench/src/compression/packages.rs"]
mod packages;
#[path = "../../crates/storage/src/archive/postgres/server.rs"]
mod postgres;

use keyval_chaos::proxy;
use support::{client, mesh, values};

/// How often a story repeats its fault.
fn rounds(usual: usize) -> usize {
    number_from_environment("KEYVAL_ROUNDS", usual as u64) as usize
}

/// How much of something there is to be, unless it is as usual.
fn number_from_environment(name: &str, usual: u64) -> u64 {
    std::env::var(name).ok().and_then(|value| value.parse().ok()).unwrap_or(usual)
}
