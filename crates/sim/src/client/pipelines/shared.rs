//! A round in which several clients pipeline reads and writes of the same few keys, in strict order.

use std::time::Duration;

use keyval_messages::client::Reply;
use keyval_pipeline::Ordering;
use rand::Rng;
use rand_chacha::ChaCha8Rng;

use super::{Exchange, Pipeline, Round, Route, TAGS, classify, is_success, key_name, untag_key};
use crate::checker::CallOutcome;
use crate::checker::one_order::{KEYS, Step, Subject, check_one_order};
use crate::clock::Time;
use crate::network::between;
use crate::world::RequestOutcome;

const CLIENTS: usize = 3;
const PIPELINES_PER_CLIENT: usize = 3;
const MAX_COMMANDS: usize = 8;

/// The first pipelines race. Later ones pause for up to this long, so that some follow a failover.
const MAX_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct SharedKeys {
    keys: [String; KEYS],
    /// Matches the keys, and no others.
    pattern: String,
    /// Whether the database has no other keys, so that the clients may count and flush it.
    is_alone: bool,
    last_value: u32,
    /// The steps of each client's pipeline in flight, without their results.
    sent: [Vec<Step>; CLIENTS],
    started: [usize; CLIENTS],
    history: Vec<Vec<Step>>,
}

impl SharedKeys {
    /// With `target`, all keys have that hash tag.
    pub fn draw(round: u64, target: Option<u32>, random: &mut ChaCha8Rng) -> Self {
        let keys = std::array::from_fn(|key| key_name(target.unwrap_or_else(|| random.gen_range(0..TAGS)), round, key));
        let pattern = format!("*pipe*:{round}:?");
        let sent = Default::default();
        Self { keys, pattern, is_alone: false, last_value: 0, sent, started: [0; CLIENTS], history: Vec::new() }
    }

    pub fn alone(self) -> Self {
        Self { is_alone: true, ..self }
    }

    fn draw_command(&mut self, random: &mut ChaCha8Rng) -> (String, Step) {
        let key = random.gen_range(0..KEYS);
        let name = &self.keys[key];
        self.last_value += 1;
        let value = self.last_value;
        let read = Step {
            subject: Subject::Key(key),
            found: None,
            stores: None,
            needs_absence: false,
            start: Time(0),
            end: None,
        };
        let write = Step { stores: Some(value), ..read };
        match random.gen_range(0..if self.is_alone { 16 } else { 9 }) {
            0..4 => (format!("GET {name}"), read),
            4 | 5 | 9..12 => (format!("SET {name} {value} GET"), write),
            6 => (format!("SET {name} {value} NX GET"), Step { needs_absence: true, ..write }),
            7 => (format!("GETDEL {name}"), Step { stores: Some(0), ..read }),
            8 | 12 => (format!("KEYS {}", self.pattern), Step { subject: Subject::Names, ..read }),
            13 | 14 => ("DBSIZE".into(), Step { subject: Subject::Count, ..read }),
            _ => {
                let flush = if random.r#gen() { "FLUSHDB" } else { "FLUSHALL" };
                (flush.into(), Step { subject: Subject::All, stores: Some(0), ..read })
            }
        }
    }

    /// What a command has found. An unexpected reply becomes a value that no order explains.
    fn value_of(&self, reply: &Reply) -> u32 {
        match reply {
            Reply::Null | Reply::Simple(_) => 0,
            Reply::Bulk(text) => String::from_utf8_lossy(text).parse().unwrap_or(u32::MAX),
            Reply::Integer(count) => *count as u32,
            Reply::Array(names) => {
                let listed = (0..KEYS).filter(|key| names.contains(&Reply::Bulk(self.keys[*key].clone().into())));
                let bits: u32 = listed.map(|key| 1 << key).sum();
                if bits.count_ones() as usize == names.len() { bits } else { u32::MAX }
            }
            _ => u32::MAX,
        }
    }

    fn next_pipeline(&mut self, client: usize, random: &mut ChaCha8Rng) -> Pipeline {
        let (commands, steps) = (0..random.gen_range(1..=MAX_COMMANDS)).map(|_| self.draw_command(random)).unzip();
        let route = if client == 0 { Route::Home(Ordering::Strict) } else { Route::Elsewhere(Ordering::Strict) };
        let pauses = !self.is_alone && self.started[client] > 0 && random.gen_ratio(1, 3);
        let pause = if pauses { between(random, (Duration::ZERO, MAX_PAUSE)) } else { Duration::ZERO };
        self.sent[client] = steps;
        self.started[client] += 1;
        Pipeline { pause, ..Pipeline::new(client, commands, route) }
    }
}

impl Round for SharedKeys {
    fn name(&self) -> &'static str {
        if self.is_alone { "pipeline_whole_database" } else { "pipeline_one_order" }
    }

    fn keys(&self) -> Vec<String> {
        self.keys.to_vec()
    }

    fn untag(&mut self, random: &mut ChaCha8Rng) {
        for key in &mut self.keys {
            untag_key(key, random);
        }
    }

    fn start(&mut self, random: &mut ChaCha8Rng) -> Vec<Pipeline> {
        (0..CLIENTS).map(|client| self.next_pipeline(client, random)).collect()
    }

    fn receive(&mut self, exchange: &Exchange, random: &mut ChaCha8Rng) -> Vec<Pipeline> {
        let Exchange { client, start, end, .. } = *exchange;
        let complete = |(step, outcome): (&Step, &RequestOutcome)| match outcome {
            RequestOutcome::Reply(reply) if is_success(outcome) => {
                Some(Step { found: Some(self.value_of(reply)), start, end: Some(end), ..*step })
            }
            _ => {
                (step.stores.is_some() && classify(outcome) == CallOutcome::Unknown).then_some(Step { start, ..*step })
            }
        };
        self.history.push(self.sent[client].iter().zip(&exchange.outcomes).filter_map(complete).collect());
        (self.started[client] < PIPELINES_PER_CLIENT).then(|| self.next_pipeline(client, random)).into_iter().collect()
    }

    fn judge(&self) -> Result<(), String> {
        check_one_order(&self.history).map_err(|why| format!("{:?}: {why}", self.keys))
    }
}
