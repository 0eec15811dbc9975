//! A round that tests the order within a pipeline: a producer of jobs, with a consumer that polls.

use std::time::Duration;

use keyval_messages::client::Reply;
use keyval_pipeline::Ordering;
use rand::Rng;
use rand_chacha::ChaCha8Rng;

use super::{Exchange, ORDERINGS, Pipeline, Round, Route, TAGS, classify, has_code, is_success, key_name, untag_key};
use crate::checker::CallOutcome;
use crate::checker::ordering::{Fate, Level, OrderedWrite, check_order};
use crate::clock::Time;
use crate::network::between;
use crate::world::RequestOutcome;

/// The clients of a round. The first creates the keys that the producer deletes.
const PREPARER: usize = 0;
const PRODUCER: usize = 1;
const CONSUMER: usize = 2;

/// The consumer polls this often after the producer has finished: once to see a reference, and once more to miss its data.
const FINAL_POLLS: u32 = 2;

const MIN_POLL_PAUSE: Duration = Duration::from_micros(1);

const SET_SCRIPT: &str = "return(redis.call('SET',KEYS[1],'1'))";

/// A producer pipelines a value, a reference and sometimes a signal for each of a few jobs. Meanwhile a consumer asks other nodes
/// for the writes that it has not seen yet.
#[derive(Debug)]
pub(crate) struct Jobs {
    ordering: Ordering,
    /// Whether a write may be refused although its range has a head, as for lack of memory.
    may_reject: bool,
    /// The key of each write.
    keys: Vec<String>,
    writes: Vec<OrderedWrite>,
    /// The writes that the poll in flight asks for.
    polled: Vec<usize>,
    first_poll: Option<Time>,
    /// When the producer's pipeline ended.
    produced: Option<Time>,
    final_polls: u32,
}

impl Jobs {
    /// With `target`, the first value has that hash tag, and the producer starts at once.
    pub fn draw(round: u64, target: Option<u32>, may_reject: bool, random: &mut ChaCha8Rng) -> Self {
        let tags = [(); 3].map(|()| random.gen_range(0..TAGS));
        let (mut keys, mut writes) = (Vec::new(), Vec::new());
        for _ in 0..random.gen_range(1..=3) {
            for level in [Level::Value, Level::Reference, Level::Signal].into_iter().take(random.gen_range(2..=3)) {
                let tag = target.filter(|_| keys.is_empty()).unwrap_or(tags[random.gen_range(0..tags.len())]);
                let key = key_name(tag, round, keys.len());
                let command = match (level, random.gen_range(0..3)) {
                    (Level::Value, 0) => format!("HSET {key} job 1"),
                    (Level::Value, _) => format!("SET {key} 1"),
                    (Level::Reference, 0) => format!("LPUSH {key} job"),
                    (Level::Reference, 1) => format!("SADD {key} job"),
                    (Level::Reference, _) => format!("ZADD {key} 1 job"),
                    (Level::Signal, 0 | 1) if target.is_none() => format!("DEL {key}"),
                    (Level::Signal, _) => format!("EVAL {SET_SCRIPT} 1 {key}"),
                };
                keys.push(key);
                writes.push(OrderedWrite { command, level, tag, fate: Fate::Unknown, seen: None, missed: None });
            }
        }
        // Only the causal order has stages that can be skipped, so most aimed rounds use it.
        let is_causal = target.is_some() && random.gen_ratio(1, 2);
        let ordering = if is_causal { Ordering::Causal } else { ORDERINGS[random.gen_range(0..ORDERINGS.len())] };
        Self {
            ordering,
            may_reject,
            keys,
            writes,
            polled: Vec::new(),
            first_poll: None,
            produced: None,
            final_polls: 0,
        }
    }

    fn produce(&mut self) -> Vec<Pipeline> {
        let commands = self.writes.iter().map(|write| write.command.clone()).collect();
        self.polled = (0..self.writes.len()).collect();
        vec![Pipeline::new(PRODUCER, commands, Route::Home(self.ordering)), self.poll(MIN_POLL_PAUSE)]
    }

    fn poll(&self, pause: Duration) -> Pipeline {
        let commands = self.polled.iter().map(|index| format!("EXISTS {}", self.keys[*index])).collect();
        Pipeline { pause, ..Pipeline::new(CONSUMER, commands, Route::Elsewhere(Ordering::Slot)) }
    }

    fn on_produced(&mut self, exchange: &Exchange) {
        self.produced = Some(exchange.end);
        for (write, outcome) in self.writes.iter_mut().zip(&exchange.outcomes) {
            write.fate = fate_of(outcome);
            if write.fate == Fate::Acknowledged {
                write.seen.get_or_insert(exchange.end);
            }
        }
    }

    fn on_polled(&mut self, exchange: &Exchange, random: &mut ChaCha8Rng) -> Option<Pipeline> {
        for (index, outcome) in std::mem::take(&mut self.polled).into_iter().zip(&exchange.outcomes) {
            let write = &mut self.writes[index];
            match exists(outcome).map(|is_there| is_there != deletes(write)) {
                Some(true) => {
                    write.seen.get_or_insert(exchange.end);
                    continue;
                }
                Some(false) => write.missed = Some(exchange.start),
                None => {}
            }
            self.polled.push(index);
        }
        self.final_polls += u32::from(self.produced.is_some_and(|produced| produced < exchange.start));
        // The pauses grow, so that a failover costs few polls.
        let waited = exchange.end.since(*self.first_poll.get_or_insert(exchange.start));
        let pause = MIN_POLL_PAUSE + between(random, (Duration::ZERO, waited));
        (!self.polled.is_empty() && self.final_polls < FINAL_POLLS).then(|| self.poll(pause))
    }
}

impl Round for Jobs {
    fn name(&self) -> &'static str {
        match self.ordering {
            Ordering::Causal => "pipeline_causal_order",
            Ordering::Strict => "pipeline_strict_order",
            Ordering::Slot => "pipeline_slot_order",
        }
    }

    fn keys(&self) -> Vec<String> {
        self.keys.clone()
    }

    fn untag(&mut self, random: &mut ChaCha8Rng) {
        for (index, (key, write)) in self.keys.iter_mut().zip(&mut self.writes).enumerate() {
            let tagged = key.clone();
            if untag_key(key, random) {
                write.command = write.command.replace(&tagged, key);
                // No other write is known to share the key's slot.
                write.tag = TAGS + index as u32;
            }
        }
    }

    fn start(&mut self, _: &mut ChaCha8Rng) -> Vec<Pipeline> {
        let deleted = self.keys.iter().zip(&self.writes).filter(|(_, write)| deletes(write));
        let commands: Vec<String> = deleted.map(|(key, _)| format!("SET {key} 1")).collect();
        match commands.is_empty() {
            true => self.produce(),
            false => vec![Pipeline::new(PREPARER, commands, Route::Home(Ordering::Slot))],
        }
    }

    fn receive(&mut self, exchange: &Exchange, random: &mut ChaCha8Rng) -> Vec<Pipeline> {
        match exchange.client {
            PREPARER if exchange.outcomes.iter().all(is_success) => self.produce(),
            PREPARER => Vec::new(),
            PRODUCER => {
                self.on_produced(exchange);
                Vec::new()
            }
            _ => self.on_polled(exchange, random).into_iter().collect(),
        }
    }

    fn judge(&self) -> Result<(), String> {
        check_order(&self.writes, self.ordering, self.may_reject)
    }
}

/// Whether a write shows as the absence of its key.
fn deletes(write: &OrderedWrite) -> bool {
    write.command.starts_with("DEL ")
}

/// The reply to `EXISTS`. None if the read failed.
fn exists(outcome: &RequestOutcome) -> Option<bool> {
    if let RequestOutcome::Reply(Reply::Integer(count)) = outcome { Some(*count > 0) } else { None }
}

fn fate_of(outcome: &RequestOutcome) -> Fate {
    match classify(outcome) {
        _ if is_success(outcome) => Fate::Acknowledged,
        _ if has_code(outcome, &["TRYAGAIN", "CLUSTERDOWN"]) => Fate::Unavailable,
        CallOutcome::Unknown => Fate::Unknown,
        _ => Fate::Rejected,
    }
}
