//! What the compression of values saves and costs: the resident memory of two copies beside one
//! Valkey, the misses of a full cache (`cache`), and the CPU of `GET` and `SET` (`cpu`).

mod cache;
mod cpu;
mod dataset;
mod packages;

use std::time::{Duration, Instant};

use bytes::Bytes;
use rand::{RngCore, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::breadth::by_head;
use super::resident::{resident_of_each, wait_after};
use super::results::{CompressedMemory, Results};
use super::servers::{self, Folder, Peer};
use super::setups;
use super::stage::Stage;
use dataset::Dataset;

/// The name of this part in results files.
pub(super) const PART: &str = "compression";

/// The name of the node that does not compress.
pub(super) const PLAIN: &str = "compression off";

/// The source of the records, as the list of what is missing names it.
pub(super) const PACKAGE_LIST: &str = "Debian's package list";

const RECORDS: &str = "package records";
const RANDOM: &str = "random values";
const BULLMQ: &str = "BullMQ jobs";
const CELERY: &str = "Celery messages";

const RECORD_BYTES: usize = 750_000_000;
const VALUE_BYTES: usize = 1_000;

/// How many jobs each library produces, and how many random values differ.
const SAMPLE: u32 = 20_000;

const TIMEOUT: Duration = Duration::from_secs(300);

/// With the long timeout, no failover comes of servers that share a core.
const PACKED: [(&str, &str); 3] = [("placement.spread", "never"), ("node.workers", "1"), ("failure_timeout", "5s")];

pub(super) fn run(stage: &Stage, results: &mut Results) -> Result<(), String> {
    let records: Vec<Bytes> = packages::records(stage.packages.as_deref())?.into_iter().map(Bytes::from).collect();
    if records.is_empty() {
        results.lacks(PACKAGE_LIST);
    }
    let folder = Folder::new()?;
    let mut filled = Vec::new();
    for what in [RECORDS, BULLMQ, CELERY, RANDOM].into_iter().filter(|what| stage.wants(&format!("memory of {what}"))) {
        stage.progress(format_args!("writing {what}"))?;
        if let Some((dataset, count)) = dataset(stage, what, &records, &folder, results)? {
            filled.push(Filled::new(stage, what, dataset, scaled(stage, count), &folder, results)?);
        }
    }
    // Misses do not depend on spare CPU, so they are counted while the backlogs age.
    if !records.is_empty() && stage.wants("cache misses") {
        cache::run(stage, &records, &folder, results)?;
    }
    filled.into_iter().try_for_each(|filled| filled.measure(stage, results))?;
    cpu::run(stage, &records, &folder, results)
}

/// A quick run has less data.
fn scaled(stage: &Stage, count: u32) -> u32 {
    if stage.quick { count / 40 } else { count }
}

/// Like [`scaled`], for a cache's limit and keys. A node accepts no `memory.max` below 4 MiB.
fn scaled_for_cache(stage: &Stage, count: u32) -> u32 {
    if stage.quick { count / 16 } else { count }
}

/// The sample of a case, and the number of its items. None if its source is not installed.
fn dataset(
    stage: &Stage,
    what: &str,
    records: &[Bytes],
    folder: &Folder,
    results: &mut Results,
) -> Result<Option<(Dataset, u32)>, String> {
    let jobs = scaled(stage, SAMPLE);
    let (library, produced, count) = match what {
        BULLMQ => ("BullMQ", Dataset::of_bullmq(jobs, folder, &results.cores)?, 1_000_000),
        CELERY => ("Celery", Dataset::of_celery(jobs, folder, &results.cores)?, 400_000),
        RANDOM => return Ok(Some((Dataset::Strings(random_values()), 200_000))),
        _ => {
            let count = (RECORD_BYTES * records.len()).checked_div(records.iter().map(Bytes::len).sum());
            return Ok(count.map(|count| (Dataset::Strings(records.to_vec()), count as u32)));
        }
    };
    if produced.is_none() {
        results.lacks(library);
    }
    Ok(produced.map(|dataset| (dataset, count)))
}

fn random_values() -> Vec<Bytes> {
    let mut bytes = vec![0; SAMPLE as usize * VALUE_BYTES];
    ChaCha8Rng::seed_from_u64(1).fill_bytes(&mut bytes);
    bytes.chunks(VALUE_BYTES).map(Bytes::copy_from_slice).collect()
}

/// A mesh and a Valkey that hold the same data.
struct Filled {
    what: &'static str,
    dataset: Dataset,
    count: u32,
    mesh: Peer,
    valkey: Option<Peer>,
    last_write: Instant,
}

impl Filled {
    fn new(
        stage: &Stage,
        what: &'static str,
        dataset: Dataset,
        count: u32,
        folder: &Folder,
        results: &mut Results,
    ) -> Result<Self, String> {
        let settings = [&PACKED[..], &[("memory.compress", "always")]].concat();
        let mesh = setups::meshes(stage, folder, &settings, &results.cores)?.remove(0);
        let addresses = mesh.described.iter().map(|node| node.client.clone()).collect();
        let mesh = servers::of_mesh(mesh, addresses);
        let valkey = valkey(&[], folder, results)?;
        results.met(&mesh);
        valkey.iter().chain([&mesh]).try_for_each(|peer| dataset.write(peer, count))?;
        Ok(Self { what, dataset, count, mesh, valkey, last_write: Instant::now() })
    }

    fn measure(self, stage: &Stage, results: &mut Results) -> Result<(), String> {
        let Self { what, dataset, count, mesh, valkey, last_write } = self;
        wait_after(stage, &mesh, last_write)?;
        wait_for_compression(stage, &mesh)?;
        let mut nodes = resident_of_each(&mesh)?;
        nodes.sort_unstable();
        let memory = CompressedMemory {
            what: what.into(),
            count,
            copies_bytes: nodes[1..].iter().sum(),
            spare_bytes: nodes[0],
            valkey_bytes: valkey.as_ref().map(|valkey| valkey.cpu.memory()).transpose()?,
        };
        valkey.iter().chain([&mesh]).try_for_each(|peer| dataset.check(peer, count))?;
        let theirs = memory.valkey_bytes.map(|bytes| format!(", and {} MB for one Valkey", bytes / 1_000_000));
        let ours = memory.copies_bytes / 1_000_000;
        stage.say(format_args!("memory of {what}: {ours} MB resident for both copies{}", theirs.unwrap_or_default()));
        say_sizes(stage, &mesh)?;
        results.compressed.push(memory);
        Ok(())
    }
}

fn valkey(options: &[&str], folder: &Folder, results: &mut Results) -> Result<Option<Peer>, String> {
    let valkey = servers::redis("valkey", folder, options, &results.cores)?;
    match &valkey {
        Some(valkey) => results.met(valkey),
        None => results.lacks("valkey-server"),
    }
    Ok(valkey)
}

/// Starts a packed mesh that evicts by LRU. A limit of zero is none.
fn cache_mesh(stage: &Stage, mode: &str, limit: u32, folder: &Folder, results: &mut Results) -> Result<Peer, String> {
    let limit = limit.to_string();
    let memory = [("memory.compress", mode), ("memory.max", &limit), ("memory.policy", "allkeys-lru")];
    let peer = by_head(setups::meshes(stage, folder, &[PACKED, memory].concat(), &results.cores)?.remove(0))?;
    results.met(&peer);
    Ok(peer)
}

/// A field of `INFO`, summed over the peer's nodes.
fn info(peer: &Peer, field: &str) -> Result<u64, String> {
    let of_node = |address: &String| {
        let text = servers::text(servers::ask(address, &["INFO", "memory", "stats", "node"])?);
        servers::field(&text, field).parse::<u64>().map_err(|_| format!("{} reports no {field}", peer.name))
    };
    peer.addresses.iter().map(of_node).sum()
}

/// Prints the sizes of the data, and returns the stored one over the plain one.
fn say_sizes(stage: &Stage, peer: &Peer) -> Result<f64, String> {
    let plain = info(peer, "used_memory_dataset_plain")? as f64;
    let stored = info(peer, "used_memory_dataset")? as f64;
    stage.say(format_args!("    {:.1} MB of data are stored in {:.1} MB", plain / 1e6, stored / 1e6));
    Ok(stored / plain)
}

fn check_full(peer: &Peer) -> Result<(), String> {
    if info(peer, "evicted_keys")? > 0 { Ok(()) } else { Err(format!("the cache of {} is not full", peer.name)) }
}

/// Waits until the stored data has stopped shrinking.
fn wait_for_compression(stage: &Stage, peer: &Peer) -> Result<(), String> {
    loop {
        let before = info(peer, "used_memory_dataset")?;
        stage.progress("waiting for compression")?;
        // Longer than a key must be idle to be compressed.
        std::thread::sleep(Duration::from_secs(4)); // polling interval
        if info(peer, "used_memory_dataset")? >= before - before / 1_000 {
            return Ok(());
        }
    }
}
