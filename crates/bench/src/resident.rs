//! The resident memory of one copy in a mesh that has been idle for a while, beside a Valkey replica.

use std::time::{Duration, Instant};

use keyval_client::{Client, command};
use keyval_messages::client::Reply;
use rand::{Rng, RngCore, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::machine;
use super::results::{ResidentCopy, Results};
use super::servers::{self, Folder, Peer};
use super::setups;
use super::stage::Stage;

const VALUE_BYTES: std::ops::RangeInclusive<usize> = 100..=2_050;
const PIPELINE: usize = 100;
const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn run(stage: &Stage, results: &mut Results) -> Result<(), String> {
    let keys = if stage.quick { 5_000 } else { 200_000 };
    let folder = Folder::new()?;
    let settings = [("placement.spread", "auto"), ("memory.max", "1GiB")];
    let meshes = setups::meshes(stage, &folder, &settings, &results.cores)?;
    let mut peers: Vec<Peer> = meshes.into_iter().map(servers::by_client_port).collect();
    match setups::with_replica("valkey", &folder, &results.cores)? {
        Some(valkey) => peers.push(valkey),
        None => results.lacks("valkey-server"),
    }

    for (moment, commands) in [("filled", fill as fn(u32) -> Commands), ("80 % deleted at random", delete_most)] {
        let mut last_writes = Vec::new();
        for peer in &peers {
            stage.progress(format_args!("{}: {moment}", peer.name))?;
            send(peer, commands(keys), |reply| matches!(reply, Reply::Simple(_) | Reply::Integer(1)))?;
            last_writes.push(Instant::now());
        }
        for (peer, last_write) in peers.iter().zip(last_writes) {
            wait_after(stage, peer, last_write)?;
            let bytes = resident_copy(peer)?;
            stage.say(format_args!("{}: {moment}: {:.0} MB resident for one copy", peer.name, bytes as f64 / 1e6));
            results.met(peer);
            results.resident.push(ResidentCopy { peer: peer.name.clone(), moment: moment.into(), keys, bytes });
        }
    }
    Ok(())
}

/// Waits until the last write has left the replication backlog.
pub(super) fn wait_after(stage: &Stage, peer: &Peer, last_write: Instant) -> Result<(), String> {
    let idle = Duration::from_secs(if stage.quick { 1 } else { 90 });
    while last_write.elapsed() < idle {
        stage.progress(format_args!("{}: idle", peer.name))?;
        std::thread::sleep(Duration::from_millis(200)); // polling interval
    }
    Ok(())
}

pub(super) fn resident_of_each(peer: &Peer) -> Result<Vec<u64>, String> {
    peer.cpu.0.iter().map(|pid| machine::memory_of(*pid)).collect()
}

/// The largest node of a mesh, or Valkey's replica, which is its last process.
fn resident_copy(peer: &Peer) -> Result<u64, String> {
    let each = resident_of_each(peer)?;
    let bytes = if peer.name == "valkey" { each.last() } else { each.iter().max() };
    bytes.copied().ok_or_else(|| format!("{} has no process", peer.name))
}

type Commands = Box<dyn Iterator<Item = Vec<u8>>>;

fn key(number: u32) -> Vec<u8> {
    format!("key:{number:012}").into_bytes()
}

fn fill(keys: u32) -> Commands {
    let mut random = ChaCha8Rng::seed_from_u64(1);
    Box::new((0..keys).map(move |number| {
        let mut value = vec![0; random.gen_range(VALUE_BYTES)];
        random.fill_bytes(&mut value);
        command(&[b"SET".to_vec(), key(number), value])
    }))
}

fn delete_most(keys: u32) -> Commands {
    let mut random = ChaCha8Rng::seed_from_u64(2);
    Box::new((0..keys).filter(move |_| random.gen_bool(0.8)).map(|number| command(&[b"DEL".to_vec(), key(number)])))
}

pub(super) fn connect(peer: &Peer) -> Result<Client, String> {
    Client::connect(&peer.addresses[0], None, TIMEOUT).map_err(|error| error.to_string())
}

pub(super) fn send(
    peer: &Peer,
    mut commands: impl Iterator<Item = Vec<u8>>,
    is_expected: fn(&Reply) -> bool,
) -> Result<(), String> {
    let mut client = connect(peer)?;
    loop {
        let batch: Vec<Vec<u8>> = commands.by_ref().take(PIPELINE).collect();
        if batch.is_empty() {
            return Ok(());
        }
        client.send(&batch.concat()).map_err(|error| error.to_string())?;
        for _ in &batch {
            match client.receive().map_err(|error| error.to_string())? {
                reply if is_expected(&reply) => {}
                other => return Err(format!("{} replied {other:?}", peer.name)),
            }
        }
    }
}
