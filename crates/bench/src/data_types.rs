//! The common commands of every data type, a transaction and a script, on one node without persistence.
//!
//! A round is a fixed number of commands, so that a growing collection has the same size on every server.

use keyval_messages::client::Reply;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::compare;
use super::contest::{case, contest_by};
use super::load::protocol::{Codec, Op, Verb};
use super::load::sequence::Sequence;
use super::load::template::{Exchange, Template};
use super::load::{Load, Measurement};
use super::machine::Cores;
use super::results::{Case, Results};
use super::servers::{self, Folder, Peer};
use super::stage::Stage;

/// The name of this part in results files.
pub(super) const PART: &str = "types";

/// The names of the two cases that are not single commands.
pub(super) const TRANSACTION: &str = "MULTI, INCR, EXPIRE, EXEC";
pub(super) const SCRIPT: &str = "EVALSHA with INCR and EXPIRE";

const SCRIPT_SOURCE: &str =
    "local count = redis.call('INCR', KEYS[1]) redis.call('EXPIRE', KEYS[1], 3600) return count";

/// Pipeline, connections, and the length of [`VALUE`].
const SHAPE: compare::Shape = (16, 50, 5);

const OK: &str = "+OK\r\n";
const QUEUED: &str = "+QUEUED\r\n";
const INTEGER: &str = ":";
const VALUE: &str = "$5\r\nvalue\r\n";
const TEN: &str = "*10\r\n";

const SET: Exchange<'_> = ("SET key:<n> value", OK);
const HSET_SMALL: Exchange<'_> = ("HSET user:<n> name value", INTEGER);
const HSET_LARGE: Exchange<'_> = ("HSET hash field:<n> value", INTEGER);
const LPUSH: Exchange<'_> = ("LPUSH list value", INTEGER);
const SADD: Exchange<'_> = ("SADD set member:<n>", INTEGER);
const ZADD: Exchange<'_> = ("ZADD zset <m> member:<n>", INTEGER);
const XADD: Exchange<'_> = ("XADD stream * field value", "$");

/// Each command, and what it needs to exist.
const COMMANDS: [(Exchange<'_>, Setup<'_>); 20] = [
    (SET, Setup::Itself),
    (("GET key:<n>", VALUE), Setup::PerKey(SET)),
    (("INCR counter:<n>", INTEGER), Setup::Itself),
    (HSET_SMALL, Setup::Itself),
    (("HGET user:<n> name", VALUE), Setup::PerKey(HSET_SMALL)),
    (HSET_LARGE, Setup::Itself),
    (("HGET hash field:<n>", VALUE), Setup::PerKey(HSET_LARGE)),
    (LPUSH, Setup::Itself),
    (("LRANGE list 0 9", TEN), Setup::PerKey(LPUSH)),
    (("RPOP list", VALUE), Setup::PerCommand(LPUSH)),
    (SADD, Setup::Itself),
    (("SISMEMBER set member:<n>", ":1\r\n"), Setup::PerKey(SADD)),
    (ZADD, Setup::Itself),
    (("ZSCORE zset member:<n>", "$"), Setup::PerKey(ZADD)),
    (("ZRANGE zset 0 9", TEN), Setup::PerKey(ZADD)),
    (XADD, Setup::Itself),
    (("XRANGE stream - + COUNT 10", TEN), Setup::PerKey(XADD)),
    (("SETBIT bits:<n> 7 1", INTEGER), Setup::Itself),
    (("PFADD visitors <n>", INTEGER), Setup::Itself),
    (("GEOADD places 13.3 38.1 place:<n>", INTEGER), Setup::Itself),
];

/// One field in the middle of a document of 1 KB. Only the servers that have these commands take part.
const JSON_COMMANDS: [Exchange<'_>; 2] = [("JSON.SET doc:<n> $.id \"<m>\"", OK), ("JSON.GET doc:<n> $.id", "$16\r\n")];

/// What runs before a case is measured.
#[derive(Clone, Copy)]
enum Setup<'a> {
    /// The case itself, once for each key.
    Itself,
    /// This command, once for each key.
    PerKey(Exchange<'a>),
    /// This command, once for each measured command.
    PerCommand(Exchange<'a>),
}

/// The servers and the size of the cases.
struct Bench<'a> {
    stage: &'a Stage,
    peers: Vec<Peer>,
    cores: Cores,
    keys: u32,
    commands_per_round: u32,
}

pub(super) fn run(stage: &Stage, results: &mut Results) -> Result<(), String> {
    let (cores, folder) = (results.cores.clone(), Folder::new()?);
    let peers = compare::start(stage, &folder, 1, &cores, results)?;
    let (keys, commands_per_round) = if stage.quick { (5_000, 20_000) } else { (100_000, 100_000) };
    let mut bench = Bench { stage, peers, cores, keys, commands_per_round };
    for (step, setup) in COMMANDS {
        let name = step.0.replace("<n>", "N").replace("<m>", "M");
        results.cases.extend(bench.measure(&name, &[step], setup)?);
    }
    let transaction = [("MULTI", OK), ("INCR hits:<n>", QUEUED), ("EXPIRE hits:<n> 3600", QUEUED), ("EXEC", "*2\r\n:")];
    results.cases.extend(bench.measure(TRANSACTION, &transaction, Setup::Itself)?);
    let call = format!("EVALSHA {} 1 calls:<n>", bench.load_script()?);
    results.cases.extend(bench.measure(SCRIPT, &[(&call, INTEGER)], Setup::Itself)?);

    let has_json = |peer: &Peer| servers::ask(&peer.addresses[0], &["JSON.GET", "doc"]) == Ok(Reply::Null);
    if !bench.peers.first().is_some_and(has_json) {
        return Ok(());
    }
    bench.peers.retain(has_json);
    let create = format!("JSON.SET doc:<n> $ {}", document());
    for step in JSON_COMMANDS {
        let name = step.0.replace("<n>", "N").replace("<m>", "M");
        results.cases.extend(bench.measure(&name, &[step], Setup::PerKey((&create, OK)))?);
    }
    Ok(())
}

/// An object of 1 KB with 21 members, without spaces.
fn document() -> String {
    let mut members: Vec<String> =
        (0..20).map(|number| format!(r#""field{number:02}":"{}""#, "v".repeat(37))).collect();
    members.insert(10, r#""id":"000000000000""#.to_owned());
    format!("{{{}}}", members.join(","))
}

impl Bench<'_> {
    /// Loads the script into every server, and returns its SHA-1.
    fn load_script(&self) -> Result<String, String> {
        let mut sha = String::new();
        for peer in &self.peers {
            sha = servers::text(servers::ask(&peer.addresses[0], &["SCRIPT", "LOAD", SCRIPT_SOURCE])?);
        }
        Ok(sha)
    }

    fn measure(&self, name: &str, steps: &[Exchange<'_>], setup: Setup<'_>) -> Result<Option<Case>, String> {
        let case = Case { commands: Some(self.commands_per_round), ..case(PART, name, SHAPE) };
        if !self.stage.wants(&case.title()) {
            return Ok(None);
        }
        self.prepare(steps, setup).map_err(|why| format!("preparing {name}: {why}"))?;
        let names: Vec<&str> = self.peers.iter().map(|peer| peer.name.as_str()).collect();
        let measure = |index: usize, round: usize| self.send(&self.peers[index], steps, self.random_order(round));
        contest_by(self.stage, &names, self.stage.rounds, case, measure).map(Some)
    }

    fn prepare(&self, steps: &[Exchange<'_>], setup: Setup<'_>) -> Result<(), String> {
        let (steps, count) = match setup {
            Setup::Itself => (steps.to_vec(), self.keys),
            Setup::PerKey(step) => (vec![step], self.keys),
            Setup::PerCommand(step) => (vec![step], self.commands_per_round * self.stage.rounds as u32),
        };
        let sequence = Sequence::Each { verb: Verb::Set, first: 0, count, step: 1 };
        self.peers.iter().try_for_each(|peer| self.send(peer, &steps, sequence.clone()).map(drop))
    }

    fn random_order(&self, round: usize) -> Sequence {
        let mut random = ChaCha8Rng::seed_from_u64(round as u64);
        Sequence::Listed((0..self.commands_per_round).map(|_| Op { verb: Verb::Set, key: random.r#gen() }).collect())
    }

    fn send(&self, peer: &Peer, steps: &[Exchange<'_>], sequence: Sequence) -> Result<Measurement, String> {
        let codec = Codec::Template(Template::new(steps, self.keys));
        let load = Load::at(peer, sequence, codec, SHAPE.0, SHAPE.1);
        self.stage.counted(&peer.cpu, || load.run_through(&peer.cpu, &self.cores))
    }
}
