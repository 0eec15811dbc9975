//! How long a client of other keys waits while one command copies a large sorted set.

use std::sync::OnceLock;
use std::thread;
use std::time::{Duration, Instant};

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::workloads::KEYS;
use super::{PART, wait_until_all_idle};
use crate::machine::{self, Cores};
use crate::results::{LargeCopy, Results, Spread};
use crate::servers::Peer;
use crate::stage::Stage;
use keyval_client::{Client, ClientError};
use keyval_messages::client::Reply;

const COPY: &str = "COPY within a range";
const RENAME: &str = "RENAME across ranges";

/// `SOURCE` shares its range with `SAME_RANGE`, and not with `OTHER_RANGE`.
const SOURCE: &str = "{board}";
const SAME_RANGE: &str = "{board}:copy";
const OTHER_RANGE: &str = "renamed";

/// A copy takes far longer than a timed round, so it has at most this many.
const MAX_ROUNDS: usize = 3;

const MEMBERS_PER_COMMAND: u32 = 1_000;

/// The other client's pause between its commands.
const PAUSE: Duration = Duration::from_millis(1);

/// The other client goes on for this long after the reply, to meet the work that a server has deferred.
const AFTERMATH: Duration = Duration::from_millis(250);

const TIMEOUT: Duration = Duration::from_secs(300);

/// What one command took, and what the other client saw meanwhile.
#[derive(Clone, Copy, Default)]
struct Round {
    elapsed: Duration,
    longest_wait: Duration,
    errors: u64,
}

pub(super) fn is_wanted(stage: &Stage) -> bool {
    stage.wants(COPY) || stage.wants(RENAME)
}

pub(super) fn run(stage: &Stage, peers: &[&Peer], results: &mut Results) -> Result<(), String> {
    if !is_wanted(stage) {
        return Ok(());
    }
    let elements = if stage.quick { 50_000 } else { 1_000_000 };
    for peer in peers {
        stage.progress(format_args!("{}: loading a sorted set of {elements} members", peer.name))?;
        fill(peer, elements).map_err(|error| format!("loading a sorted set into {}: {error}", peer.name))?;
    }
    for what in [COPY, RENAME].into_iter().filter(|what| stage.wants(what)) {
        let mut rounds = vec![Vec::new(); peers.len()];
        for round in 0..stage.rounds.min(MAX_ROUNDS) {
            for (peer, rounds) in peers.iter().zip(&mut rounds) {
                stage.progress(format_args!("{PART}: {what}, round {}, {}", round + 1, peer.name))?;
                wait_until_all_idle(peers)?;
                let measured = measure(peer, what, round, elements, &results.cores);
                rounds.push(measured.map_err(|why| format!("{what}, {}: {why}", peer.name))?);
            }
        }
        stage.say(format_args!("{what}, {elements} members"));
        for (peer, rounds) in peers.iter().zip(&rounds) {
            let copy = summary(what, peer, elements, rounds);
            stage.say(line(&copy));
            results.large_copies.push(copy);
        }
    }
    Ok(())
}

fn connect(peer: &Peer) -> Result<Client, ClientError> {
    Client::connect(&peer.addresses[0], None, TIMEOUT)
}

fn fill(peer: &Peer, elements: u32) -> Result<(), ClientError> {
    let mut client = connect(peer)?;
    client.call(&["FLUSHALL"])?;
    for first in (0..elements).step_by(MEMBERS_PER_COMMAND as usize) {
        let numbers = first..elements.min(first + MEMBERS_PER_COMMAND);
        let pairs: Vec<String> = numbers.flat_map(|number| [number.to_string(), format!("member:{number}")]).collect();
        client.call(&["ZADD", SOURCE].into_iter().chain(pairs.iter().map(String::as_str)).collect::<Vec<_>>())?;
    }
    Ok(())
}

/// Runs the command once and checks its result. Renames go back and forth, and a copy is deleted again.
fn measure(peer: &Peer, what: &str, round: usize, elements: u32, cores: &Cores) -> Result<Round, String> {
    let command = match what {
        COPY => ["COPY", SOURCE, SAME_RANGE],
        _ if round.is_multiple_of(2) => ["RENAME", SOURCE, OTHER_RANGE],
        _ => ["RENAME", OTHER_RANGE, SOURCE],
    };
    let mut client = connect(peer).map_err(|error| error.to_string())?;
    let mut call = |arguments: &[&str]| client.call(arguments).map_err(|error| error.to_string());
    let (began, replied_at) = (Instant::now(), OnceLock::new());
    let (reply, other_client) = thread::scope(|scope| {
        let other_client = scope.spawn(|| {
            machine::pin(&cores.client)?;
            write_other_keys(peer, &replied_at).map_err(|error| format!("the other client: {error}"))
        });
        let reply = call(&command);
        replied_at.get_or_init(Instant::now);
        (reply, other_client.join())
    });
    reply?;
    let seen = other_client.map_err(|_| "the other client panicked".to_owned())??;
    match call(&["ZCARD", command[2]])? {
        Reply::Integer(count) if count == i64::from(elements) => {}
        other => return Err(format!("ZCARD of the result is {other:?} instead of {elements}")),
    }
    call(&["UNLINK", SAME_RANGE])?;
    Ok(Round { elapsed: *replied_at.wait() - began, ..seen })
}

fn write_other_keys(peer: &Peer, replied_at: &OnceLock<Instant>) -> Result<Round, ClientError> {
    let (mut client, mut random, mut seen) = (connect(peer)?, ChaCha8Rng::seed_from_u64(1), Round::default());
    while replied_at.get().is_none_or(|at| at.elapsed() < AFTERMATH) {
        let (key, sent_at) = (format!("other:{}", random.gen_range(0..KEYS)), Instant::now());
        client.send(&keyval_client::command(&["SET", &key, "value"]))?;
        seen.errors += u64::from(matches!(client.receive()?, Reply::Error(_)));
        seen.longest_wait = seen.longest_wait.max(sent_at.elapsed());
        thread::sleep(PAUSE); // deliberate delay: the client samples latency, and is not a load
    }
    Ok(seen)
}

fn summary(what: &str, peer: &Peer, elements: u32, rounds: &[Round]) -> LargeCopy {
    LargeCopy {
        what: what.to_owned(),
        peer: peer.name.clone(),
        elements,
        seconds: Spread::of(rounds.iter().map(|round| round.elapsed.as_secs_f64()).collect()),
        longest_wait_ms: Spread::of(rounds.iter().map(|round| round.longest_wait.as_secs_f64() * 1e3).collect()),
        errors: rounds.iter().map(|round| round.errors).sum(),
    }
}

fn line(LargeCopy { peer, seconds, longest_wait_ms: wait, errors, .. }: &LargeCopy) -> String {
    format!(
        "    {peer:<16} {:>7.2} s  longest wait of another client {:.0} ms ({:.0} to {:.0})  {errors} errors",
        seconds.median, wait.median, wait.least, wait.most
    )
}
