//! A client that pipelines non-idempotent commands on its own counter, string and list, with reads between them, and then reads all
//! three. It stops writing at the first failure, which bounds the writes with an unknown outcome.

use std::ops::RangeInclusive;
use std::time::Duration;

use keyval_messages::client::Reply;
use keyval_pipeline::Ordering;
use rand::Rng;
use rand_chacha::ChaCha8Rng;

use super::{Exchange, ORDERINGS, Pipeline, Round, Route, TAGS, classify, is_success, key_name, untag_key};
use crate::checker::CallOutcome;
use crate::checker::exactly_once::{OwnedCommand, check_history};
use crate::world::RequestOutcome;

const COUNTER: usize = 0;
const STRING: usize = 1;
const LIST: usize = 2;

/// The number of commands and transactions in a pipeline, besides the two that begin it.
const STEPS: RangeInclusive<usize> = 2..=5;

const LARGE_VALUE_BYTES: usize = 1_000;

/// How often the final read is tried, and the pause before it is repeated.
const AUDITS: u32 = 3;
const AUDIT_PAUSE: Duration = Duration::from_secs(1);

const INCR_SCRIPT: &str = "return(redis.call('INCR',KEYS[1]))";

#[derive(Debug)]
pub(crate) struct OwnedKeys {
    keys: [String; 3],
    is_one_slot: bool,
    /// Whether the next pipeline must use the client port of the round's own node, at which a fault is aimed.
    stays_home: bool,
    histories: [Vec<(OwnedCommand, CallOutcome)>; 3],
    /// The lines of the pipeline in flight.
    lines: Vec<Line>,
    pipelines_left: u32,
    audits: u32,
    /// The number of values so far, which makes each unique.
    values: usize,
    /// Which of the values is large, if the round gets that far.
    large_value: usize,
}

/// One command as it is sent. The numbers are indexes into [`OwnedKeys::keys`].
#[derive(Debug)]
enum Line {
    Command(usize, OwnedCommand),
    IncrByScript,
    Multi,
    Exec,
}

impl OwnedKeys {
    /// With `target`, all keys have that hash tag, and the first pipeline goes to the round's own node.
    pub fn draw(round: u64, target: Option<u32>, random: &mut ChaCha8Rng) -> Self {
        let shared = target.or_else(|| random.gen_ratio(1, 2).then(|| random.gen_range(0..TAGS)));
        let keys = [COUNTER, STRING, LIST]
            .map(|number| key_name(shared.unwrap_or_else(|| random.gen_range(0..TAGS)), round, number));
        Self {
            keys,
            is_one_slot: shared.is_some(),
            stays_home: target.is_some(),
            histories: Default::default(),
            lines: Vec::new(),
            pipelines_left: if target.is_some() { 1 } else { random.gen_range(1..=3) },
            audits: 0,
            values: 0,
            large_value: random.gen_range(1..=16),
        }
    }

    fn write(&mut self, random: &mut ChaCha8Rng) -> Pipeline {
        self.pipelines_left -= 1;
        let ordering = ORDERINGS[random.gen_range(0..ORDERINGS.len())];
        let route = match random.gen_range(0..3) {
            _ if std::mem::take(&mut self.stays_home) => Route::Home(ordering),
            0 if self.is_one_slot => Route::Head,
            1 => Route::Home(ordering),
            _ => Route::Elsewhere(ordering),
        };
        // If this read is repeated after a loss, it must not see the write behind it.
        let mut lines = vec![Line::Command(COUNTER, OwnedCommand::Get), Line::Command(COUNTER, OwnedCommand::Incr)];
        for _ in 0..random.gen_range(STEPS) {
            let key = random.gen_range(0..self.keys.len());
            match random.gen_range(0..10) {
                0 => lines.push(Line::IncrByScript),
                1 => {
                    let other = (key + 1) % self.keys.len();
                    lines.extend([Line::Multi, self.command(key, random), self.command(other, random), Line::Exec]);
                }
                _ => lines.push(self.command(key, random)),
            }
        }
        self.send(lines, route)
    }

    fn command(&mut self, key: usize, random: &mut ChaCha8Rng) -> Line {
        let command = match (key, random.gen_range(0..6)) {
            (LIST, 0) => OwnedCommand::Range,
            (LIST, 1 | 2) => OwnedCommand::Pop,
            (LIST, _) => OwnedCommand::Push(self.value()),
            (_, 0 | 1) => OwnedCommand::Get,
            (STRING, 2) => OwnedCommand::Del,
            (STRING, 3) => OwnedCommand::SetNx(self.value()),
            (STRING, _) => OwnedCommand::Append(self.value()),
            _ => OwnedCommand::Incr,
        };
        Line::Command(key, command)
    }

    fn value(&mut self) -> String {
        self.values += 1;
        let padding = if self.values == self.large_value { LARGE_VALUE_BYTES } else { 1 };
        format!("{}{}", self.values, ".".repeat(padding))
    }

    fn audit(&mut self) -> Pipeline {
        let pause = if self.audits == 0 { Duration::ZERO } else { AUDIT_PAUSE };
        self.audits += 1;
        let reads = [(COUNTER, OwnedCommand::Get), (STRING, OwnedCommand::Get), (LIST, OwnedCommand::Range)];
        let lines = reads.into_iter().map(|(key, read)| Line::Command(key, read)).collect();
        Pipeline { pause, ..self.send(lines, Route::Elsewhere(Ordering::Slot)) }
    }

    fn send(&mut self, lines: Vec<Line>, route: Route) -> Pipeline {
        let text = |line: &Line| match line {
            Line::Command(key, command) => command.line(&self.keys[*key]),
            Line::IncrByScript => format!("EVAL {INCR_SCRIPT} 1 {}", self.keys[COUNTER]),
            Line::Multi => "MULTI".to_owned(),
            Line::Exec => "EXEC".to_owned(),
        };
        let commands = lines.iter().map(text).collect();
        self.lines = lines;
        Pipeline::new(0, commands, route)
    }

    /// Adds the pipeline in flight to the histories. A queued command gets its outcome from the `EXEC`.
    fn record(&mut self, outcomes: &[RequestOutcome]) {
        let mut queued: Option<Vec<(usize, OwnedCommand)>> = None;
        for (line, outcome) in std::mem::take(&mut self.lines).into_iter().zip(outcomes) {
            let outcome = classify(outcome);
            match line {
                Line::Multi => queued = Some(Vec::new()),
                Line::IncrByScript => self.histories[COUNTER].push((OwnedCommand::Incr, outcome)),
                Line::Command(key, command) => match queued.as_mut().filter(|_| may_be_queued(&outcome)) {
                    Some(queued) => queued.push((key, command)),
                    None => self.histories[key].push((command, outcome)),
                },
                Line::Exec => {
                    for (position, (key, command)) in queued.take().into_iter().flatten().enumerate() {
                        self.histories[key].push((command, outcome_within(&outcome, position)));
                    }
                }
            }
        }
    }
}

fn may_be_queued(outcome: &CallOutcome) -> bool {
    matches!(outcome, CallOutcome::Unknown | CallOutcome::Answer(Reply::Simple(_)))
}

/// The outcome of one command of a transaction, given that of its `EXEC`.
fn outcome_within(exec: &CallOutcome, position: usize) -> CallOutcome {
    match exec {
        CallOutcome::Answer(Reply::Array(replies)) if position < replies.len() => {
            classify(&RequestOutcome::Reply(replies[position].clone()))
        }
        other => other.clone(),
    }
}

impl Round for OwnedKeys {
    fn name(&self) -> &'static str {
        "pipeline_exactly_once"
    }

    fn keys(&self) -> Vec<String> {
        self.keys.to_vec()
    }

    fn untag(&mut self, random: &mut ChaCha8Rng) {
        for key in &mut self.keys {
            self.is_one_slot &= !untag_key(key, random);
        }
    }

    fn start(&mut self, random: &mut ChaCha8Rng) -> Vec<Pipeline> {
        vec![self.write(random)]
    }

    fn receive(&mut self, exchange: &Exchange, random: &mut ChaCha8Rng) -> Vec<Pipeline> {
        self.record(&exchange.outcomes);
        let has_succeeded = exchange.outcomes.iter().all(is_success);
        match self.audits {
            0 if has_succeeded && self.pipelines_left > 0 => vec![self.write(random)],
            0 => vec![self.audit()],
            audits if audits < AUDITS && !has_succeeded => vec![self.audit()],
            _ => Vec::new(),
        }
    }

    fn judge(&self) -> Result<(), String> {
        let mut histories = self.keys.iter().zip(&self.histories);
        histories.try_for_each(|(key, history)| check_history(history).map_err(|why| format!("{key}: {why}")))
    }
}
