//! The timed loads: their commands, scripts and keys.

use crate::load::protocol::Verb;
use crate::load::sequence::Sequence;
use crate::load::template::{Exchange, Template};

/// How many values each number in a key takes.
pub(crate) const KEYS: u32 = 10_000;

pub(crate) const VALUE_BYTES: usize = 64;

const CLIENTS: usize = 50;

const OK: &str = "+OK\r\n";
const QUEUED: &str = "+QUEUED\r\n";
const INTEGER: &str = ":";

/// The second call depends on the result of the first.
const THREE_KEYS: &str = "redis.call('SET', KEYS[2], redis.call('GET', KEYS[1])) return redis.call('INCR', KEYS[3])";

/// Adds a job as a queue library does: every call depends on the new id.
const FOUR_KEYS: &str = "local id = redis.call('INCR', KEYS[1]) redis.call('HSET', KEYS[2], id, ARGV[1]) \
redis.call('LPUSH', KEYS[3], id) redis.call('XADD', KEYS[4], '*', 'job', id) return id";

/// An operation that all clients repeat.
///
/// Besides the numbers of a [`Template`], its commands may contain `<value>`, `<sha>` for its script, and `<round>`.
#[derive(Clone)]
pub(crate) struct Workload {
    pub(crate) name: &'static str,
    pub(crate) clients: usize,
    pub(crate) pipeline: usize,
    pub(crate) script: Option<&'static str>,
    /// Each command, and the beginning of its reply.
    steps: Vec<(String, &'static str)>,
    /// A command that runs beforehand, once for each number, and replies `OK`.
    setup: Option<String>,
    /// Whether each operation of a round gets a number of its own, instead of a random one.
    needs_new_keys: bool,
}

impl Workload {
    fn new(name: &'static str, steps: &[Exchange<'static>]) -> Self {
        let steps = steps.iter().map(|(line, reply)| ((*line).to_owned(), *reply)).collect();
        Self { name, clients: CLIENTS, pipeline: 1, script: None, steps, setup: None, needs_new_keys: false }
    }

    pub(crate) fn template(&self, sha: &str, round: usize) -> Template {
        let fill = |line: &str| with_values(line).replace("<sha>", sha).replace("<round>", &round.to_string());
        let lines: Vec<(String, &str)> = self.steps.iter().map(|(line, reply)| (fill(line), *reply)).collect();
        let steps: Vec<Exchange<'_>> = lines.iter().map(|(line, reply)| (line.as_str(), *reply)).collect();
        Template::new(&steps, if self.needs_new_keys { u32::MAX } else { KEYS })
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.steps.iter().all(|(line, _)| line.starts_with("GET ") || line.starts_with("MGET "))
    }

    pub(crate) fn sequence(&self) -> Sequence {
        match self.needs_new_keys {
            true => Sequence::Each { verb: Verb::Set, first: 0, count: u32::MAX, step: 1 },
            false => Sequence::even(Verb::Set, KEYS * KEYS),
        }
    }

    pub(crate) fn setup(&self) -> Option<Template> {
        self.setup.as_ref().map(|line| Template::new(&[(&with_values(line), OK)], KEYS))
    }
}

fn with_values(line: &str) -> String {
    line.replace("<value>", &"x".repeat(VALUE_BYTES))
}

pub(crate) fn msetnx() -> Workload {
    let step = ("MSETNX first:<round>:<n> <value> second:<round>:<n> <value>", ":1\r\n");
    Workload { needs_new_keys: true, ..Workload::new("MSETNX of two keys", &[step]) }
}

fn three_keys(name: &'static str, call: &'static str) -> Workload {
    let setup = Some("SET source:<n> <value>".to_owned());
    Workload { script: Some(THREE_KEYS), setup, ..Workload::new(name, &[(call, INTEGER)]) }
}

fn on_three_random_keys() -> Workload {
    three_keys("script on three keys", "EVALSHA <sha> 3 source:<n> target:<m> count:<n>")
}

pub(crate) fn scripts_and_transactions() -> Vec<Workload> {
    let add_job = ("EVALSHA <sha> 4 jobs:id jobs:data jobs:wait jobs:events <value>", INTEGER);
    let enqueue = [("MULTI", OK), ("SADD queues a", QUEUED), ("LPUSH queue:a x", QUEUED), ("EXEC", "*2\r\n:")];
    let hot_queue = |clients| Workload { clients, ..Workload::new("MULTI on a hot queue", &enqueue) };
    vec![
        on_three_random_keys(),
        three_keys("script with a hot key", "EVALSHA <sha> 3 source:<n> target:<m> count"),
        Workload { script: Some(FOUR_KEYS), ..Workload::new("script on four shared keys", &[add_job]) },
        hot_queue(10),
        hot_queue(500),
    ]
}

/// A command on ten keys that exist at first, each followed by `suffix`.
fn on_ten_keys(name: &'static str, command: &str, suffix: &str, reply: &'static str) -> Workload {
    let keys = |suffix: &str| (0..10).map(|place| format!(" key{place}:<n>{suffix}")).collect::<String>();
    let steps = vec![(format!("{command}{}", keys(suffix)), reply)];
    Workload { steps, setup: Some(format!("MSET{}", keys(" <value>"))), ..Workload::new(name, &[]) }
}

pub(crate) fn mget() -> Workload {
    on_ten_keys("MGET of ten keys", "MGET", "", "*10\r\n")
}

pub(crate) fn mset() -> Workload {
    on_ten_keys("MSET of ten keys", "MSET", " <value>", OK)
}

/// The loads that compare a packed with a spread mesh.
pub(crate) fn for_layouts() -> Vec<Workload> {
    const SET: &str = "SET key:<n> <value>";
    let plain =
        |name, step, pipeline| Workload { pipeline, setup: Some(SET.to_owned()), ..Workload::new(name, &[step]) };
    let get = ("GET key:<n>", "$64\r\n");
    let mut workloads: Vec<Workload> = [1, 16]
        .into_iter()
        .flat_map(|pipeline| [plain("SET", (SET, OK), pipeline), plain("GET", get, pipeline)])
        .collect();
    workloads.extend([mget(), mset(), on_ten_keys("DEL of ten keys", "DEL", "", INTEGER), on_three_random_keys()]);
    workloads
}
