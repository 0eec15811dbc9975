//! The CPU of `GET` and `SET` on a packed mesh that compresses, beside one that does not.

use std::cell::Cell;

use bytes::Bytes;

use super::{
    PART, PLAIN, RANDOM, RECORDS, VALUE_BYTES, cache_mesh, check_full, random_values, say_sizes, scaled_for_cache,
    wait_for_compression,
};
use crate::contest::{case, contest_by};
use crate::load::protocol::{Codec, Verb};
use crate::load::sequence::Sequence;
use crate::load::{Load, Span};
use crate::results::{Case, Results};
use crate::servers::Folder;
use crate::setups::{CONNECTIONS, wait_until_idle};
use crate::stage::Stage;

/// They overfill the cache even when they are compressed.
const KEYS: u32 = 300_000;
const CACHE_LIMIT: u32 = 64 << 20;

/// Each round of writes has its own block of keys, so that every `SET` adds a key.
const BLOCKS: u32 = 64;
const BLOCK_KEYS: u32 = u32::MAX / BLOCKS;

/// With a higher ratio of stored to plain bytes, too many reads would have met plain values.
const MAX_READ_RATIO: f64 = 0.6;

pub(super) fn run(stage: &Stage, records: &[Bytes], folder: &Folder, results: &mut Results) -> Result<(), String> {
    let records: Vec<Bytes> =
        records.iter().filter(|it| it.len().abs_diff(VALUE_BYTES) <= VALUE_BYTES / 10).cloned().collect();
    let loads = [
        (Verb::Get, format!("GET of {RECORDS}"), &records),
        (Verb::Set, format!("SET of {RECORDS} at the limit"), &records),
        (Verb::Set, format!("SET of {RANDOM} at the limit"), &random_values()),
    ];
    for (verb, what, values) in loads {
        let mut cases = Vec::from([CONNECTIONS, 1].map(|connections| case(PART, &what, (1, connections, VALUE_BYTES))));
        cases.retain(|case| stage.wants(&case.title()));
        if !cases.is_empty() && !values.is_empty() {
            measure(stage, verb, &Codec::values(values), cases, folder, results)?;
        }
    }
    Ok(())
}

fn measure(
    stage: &Stage,
    verb: Verb,
    codec: &Codec,
    cases: Vec<Case>,
    folder: &Folder,
    results: &mut Results,
) -> Result<(), String> {
    let keys = scaled_for_cache(stage, KEYS);
    let (mode, limit) = if verb == Verb::Get { ("always", 0) } else { ("auto", scaled_for_cache(stage, CACHE_LIMIT)) };
    let peers = [cache_mesh(stage, mode, limit, folder, results)?, cache_mesh(stage, "off", limit, folder, results)?];
    let writes = |first, count| Sequence::Each { verb: Verb::Set, first, count, step: 1 };
    for peer in &peers {
        Load::at(peer, writes(0, keys), codec.clone(), 16, 1).run_through(&peer.cpu, &results.cores)?;
        if verb == Verb::Set {
            check_full(peer)?;
        }
    }
    wait_for_compression(stage, &peers[0])?;
    let span = Span { warm_up: stage.warm_up(), measured: stage.measured };
    let block = Cell::new(0);
    for case in cases {
        let connections = case.connections;
        let case = contest_by(stage, &["keyval", PLAIN], stage.rounds, case, |index, _| {
            wait_until_idle(&peers)?;
            block.set((block.get() + 1) % BLOCKS);
            let sequence = if verb == Verb::Get {
                Sequence::even(verb, keys)
            } else {
                writes(block.get() * BLOCK_KEYS, BLOCK_KEYS)
            };
            let peer = &peers[index];
            Load::at(peer, sequence, codec.clone(), 1, connections).run(span, &peer.cpu, &results.cores)
        })?;
        let ratio = say_sizes(stage, &peers[0])?;
        if verb == Verb::Get && ratio > MAX_READ_RATIO {
            return Err(format!("{}: the values are not compressed", case.title()));
        }
        results.cases.push(case);
    }
    Ok(())
}
