//! How often a full cache of records misses, when a client writes each key that it has missed.

use bytes::Bytes;
use keyval_client::{Client, command};
use keyval_messages::client::Reply;
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;

use super::dataset::repeated;
use super::{cache_mesh, check_full, scaled_for_cache, valkey};
use crate::load::protocol::key_name;
use crate::load::sequence::Zipf;
use crate::resident::connect;
use crate::results::{CacheMisses, Results};
use crate::servers::{Folder, Peer};
use crate::stage::Stage;

const KEYS: u32 = 1_000_000;
const LIMIT: u32 = 64 << 20;
const PIPELINE: u32 = 100;

/// So many batches fill the cache, and as many again are counted.
const BATCHES: u32 = 15_000;

pub(super) fn run(stage: &Stage, records: &[Bytes], folder: &Folder, results: &mut Results) -> Result<(), String> {
    let limit = scaled_for_cache(stage, LIMIT);
    let ours = cache_mesh(stage, "auto", limit, folder, results)?;
    let theirs = valkey(&["--maxmemory", &limit.to_string(), "--maxmemory-policy", "allkeys-lru"], folder, results)?;
    results.cache_misses = Some(CacheMisses {
        keyval: miss_ratio(stage, &ours, records)?,
        valkey: theirs.map(|peer| miss_ratio(stage, &peer, records)).transpose()?,
    });
    Ok(())
}

fn miss_ratio(stage: &Stage, peer: &Peer, records: &[Bytes]) -> Result<f64, String> {
    let batches = scaled_for_cache(stage, BATCHES);
    let zipf = Zipf::new(scaled_for_cache(stage, KEYS));
    let mut random = ChaCha8Rng::seed_from_u64(1);
    let mut client = connect(peer)?;
    let mut batch = |_| {
        stage.progress(format_args!("cache misses: {}", peer.name))?;
        let keys: Vec<u32> = (0..PIPELINE).map(|_| zipf.draw(&mut random)).collect();
        read_through(&mut client, &keys, records).map_err(|why| format!("{}: {why}", peer.name))
    };
    (0..batches).try_for_each(|number| batch(number).map(drop))?;
    check_full(peer)?;
    let misses = (0..batches).map(batch).sum::<Result<usize, String>>()?;
    let ratio = misses as f64 / f64::from(batches * PIPELINE);
    stage.say(format_args!("cache misses: {}: {:.1} %", peer.name, ratio * 100.0));
    Ok(ratio)
}

/// Returns the number of misses.
fn read_through(client: &mut Client, keys: &[u32], records: &[Bytes]) -> Result<usize, Box<dyn std::error::Error>> {
    let reads: Vec<u8> = keys.iter().flat_map(|key| command(&[&b"GET"[..], &key_name(*key)])).collect();
    client.send(&reads)?;
    let mut writes = Vec::new();
    for key in keys {
        let record = repeated(records, *key);
        match client.receive()? {
            Reply::Bulk(value) if value == record => {}
            Reply::Null => writes.push(command(&[&b"SET"[..], &key_name(*key), &record[..]])),
            other => return Err(format!("GET of key {key} returned {other:?}").into()),
        }
    }
    client.send(&writes.concat())?;
    for _ in &writes {
        match client.receive()? {
            Reply::Simple(_) => {}
            other => return Err(format!("SET returned {other:?}").into()),
        }
    }
    Ok(writes.len())
}
