//! The replicated set-ups that several parts share, and the load of `GET` and `SET` on them.
//!
//! keyval has three nodes with two copies and the default archive. Each primary of Valkey or Redis has one asynchronous replica, and
//! all their processes write an append-only file.

use std::time::{Duration, Instant};

use super::compare::{KEYS, Shape};
use super::contest::Entry;
use super::load::protocol::{Codec, Verb, Wait};
use super::load::{Load, Target};
use super::machine::Cores;
use super::servers::{self, Folder, Mesh, Peer};
use super::stage::Stage;
use keyval_client::Client;
use keyval_messages::client::Reply;

/// The name of Valkey when its client waits for the replica, which comes closest to keyval's guarantee.
pub(super) const WAITING: &str = "valkey, WAIT 1";

/// The options of a replicated Valkey or Redis.
pub(super) const APPEND_ONLY: [&str; 4] = ["--appendonly", "yes", "--repl-diskless-sync-delay", "0"];

pub(super) const CONNECTIONS: usize = 50;
pub(super) const VALUE: usize = 64;

/// The name, command and shape of the cases that both ports are measured with.
pub(super) const GET_AND_SET: [(&str, Verb, Shape); 4] = [
    ("SET", Verb::Set, (1, CONNECTIONS, VALUE)),
    ("GET", Verb::Get, (1, CONNECTIONS, VALUE)),
    ("SET", Verb::Set, (16, CONNECTIONS, VALUE)),
    ("GET", Verb::Get, (16, CONNECTIONS, VALUE)),
];

/// The settings of a mesh that grows until it spreads by itself. They are the defaults, except that nodes which share
/// one core get one worker each, and a long timeout.
pub(super) const GROWN: [(&str, &str); 5] = [
    ("placement.spread", "auto"),
    ("memory.compress", "auto"),
    ("archive.mode", "behind"),
    ("node.workers", "1"),
    ("failure_timeout", "5s"),
];

const TIMEOUT: Duration = Duration::from_secs(30);

/// Starts three nodes of each keyval binary, with these further settings.
pub(super) fn meshes(
    stage: &Stage,
    folder: &Folder,
    settings: &[(&str, &str)],
    cores: &Cores,
) -> Result<Vec<Mesh>, String> {
    let settings = [&[("node.workers", "1"), ("archive.mode", "behind")], settings].concat();
    stage.programs().into_iter().map(|program| Mesh::of_program(program, folder, (3, 2), &settings, cores)).collect()
}

/// A primary and its replica, or `None` if the server is not installed.
pub(super) fn with_replica(name: &str, folder: &Folder, cores: &Cores) -> Result<Option<Peer>, String> {
    let Some(primary) = servers::redis(name, folder, &APPEND_ONLY, cores)? else { return Ok(None) };
    let (host, port) = primary.addresses[0].rsplit_once(':').expect("an address has a port");
    let options = [&APPEND_ONLY[..], &["--replicaof", host, port]].concat();
    let Some(replica) = servers::redis(name, folder, &options, cores)? else { return Ok(None) };
    let mut client = Client::connect(&primary.addresses[0], None, TIMEOUT).map_err(|error| error.to_string())?;
    servers::until(TIMEOUT, || match client.call(&["FLUSHALL"]).and_then(|_| client.call(&["WAIT", "1", "1000"])) {
        Ok(Reply::Integer(1)) => Ok(()),
        other => Err(format!("the replica of {name} does not acknowledge writes: {other:?}")),
    })?;
    Ok(Some(servers::together(name, vec![primary, replica])))
}

/// The load of one case for each peer. For writes, Valkey takes part a second time, as [`WAITING`].
pub(super) fn entries<'a>(
    peers: &'a [Peer],
    verb: Verb,
    (pipeline, connections, value): Shape,
    targets: impl Fn(&Peer) -> Result<Vec<Target>, String>,
) -> Result<Vec<Entry<'a>>, String> {
    let mut entries = Vec::new();
    for peer in peers {
        let targets = targets(peer)?;
        let load = |codec| Load { targets: targets.clone(), codec, connections, pipeline, probe: None };
        entries.push(Entry::of(peer, load(Codec::resp(value, KEYS))));
        if verb == Verb::Set && peer.name == "valkey" {
            let codec = Codec::resp(value, KEYS).waiting(Wait::after_each_batch(pipeline));
            entries.push(Entry { name: WAITING, peer, load: load(codec) });
        }
    }
    Ok(entries)
}

/// Waits until each peer uses less than a tenth of a core, or for [`TIMEOUT`] at most.
pub(super) fn wait_until_idle(peers: &[Peer]) -> Result<(), String> {
    const INTERVAL: Duration = Duration::from_millis(300);
    let spent = || peers.iter().map(|peer| peer.cpu.spent()).collect::<Result<Vec<Duration>, String>>();
    let began = Instant::now();
    loop {
        let before = spent()?;
        std::thread::sleep(INTERVAL); // polling interval
        let is_idle = spent()?.into_iter().zip(before).all(|(now, then)| now.saturating_sub(then) < INTERVAL / 10);
        if is_idle || began.elapsed() > TIMEOUT {
            return Ok(());
        }
    }
}
