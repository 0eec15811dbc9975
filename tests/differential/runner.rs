//! Sends the same commands to keyval and Valkey, and collects the differences.
//!
//! A run is a series of rounds. Each has its own seed, protocol and families, starts without keys, and ends at its first
//! difference. The environment variables `DIFFERENTIAL_COMMANDS`, `DIFFERENTIAL_SEED` and `DIFFERENTIAL_FAMILY` (a
//! comma-separated list of template files) select what runs. `DIFFERENTIAL_HISTORY` is the number of earlier commands
//! shown with a difference.

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::path::Path;
use std::time::{Instant, SystemTime};

use crate::compare::{FollowUp, is_sample, population_query, same_shape};
use crate::generator::{Random, expand, generate};
use crate::resp::{Command, Value, command, display, parse};
use crate::template::{Family, Template};
use crate::valkey::Valkey;

const MAX_BATCH_COMMANDS: usize = 32;
const COMMANDS_BETWEEN_CHECKS: usize = 150;
const MAX_REPORTED_DIFFERENCES: usize = 12;
const MAX_REPORTED_REPLY_CHARS: usize = 1500;
const MAX_SCAN_CALLS: usize = 100_000;

/// The keyval under test.
pub trait Subject {
    /// Deletes every key and selects the protocol. `variant` is random. Returns a description of the configuration.
    fn reset(&mut self, resp3: bool, variant: u64) -> String;

    /// Whether a command is within the scope of this driver.
    fn accepts(&self, _command: &Command) -> bool {
        true
    }

    /// Executes commands in order.
    fn pipeline(&mut self, commands: &[Command]) -> Vec<Value>;
}

/// Runs the test, and panics with a report if any replies differ.
pub fn run(subject: &mut dyn Subject, valkey: &mut Valkey, templates: &Path, default_commands: usize) {
    let families = Family::load_all(templates, env::var("DIFFERENTIAL_FAMILY").ok().as_deref());
    let (total, seed) = (setting("DIFFERENTIAL_COMMANDS", default_commands), setting("DIFFERENTIAL_SEED", 1));
    let (mut seeds, mut reports) = (Random(seed as u64), BTreeMap::new());
    let (mut compared, mut errors, mut rounds, mut failed_rounds) = (0, 0, 0, 0);
    while compared < total && reports.len() < MAX_REPORTED_DIFFERENCES {
        let mut random = Random(seeds.next());
        let resp3 = random.below(2) == 1;
        let configuration = subject.reset(resp3, random.next());
        valkey.connection.reset(resp3);
        let history = Vec::new();
        let mut round = Round { subject, valkey, families: &families, random, history, errors: 0, delay_ms: 1 };
        if let Err(difference) = round.run(rounds) {
            let context = format!("seed {seed}, round {rounds}, RESP{}, {configuration}", 2 + u8::from(resp3));
            reports.entry(difference.signature()).or_insert_with(|| difference.report(&context, &round.history));
            failed_rounds += 1;
        }
        compared += round.history.len().max(1);
        errors += round.errors;
        rounds += 1;
    }
    let summary = format!("{compared} commands, of which {errors} got errors, in {rounds} rounds");
    let reports: String = reports.into_values().collect();
    assert!(reports.is_empty(), "{reports}\n{summary}; {failed_rounds} rounds ended with a difference");
    eprintln!("keyval and Valkey agree on {summary}");
}

/// A numeric environment variable.
pub fn setting(name: &str, default: usize) -> usize {
    env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name} is not a number")))
}

/// The wall clock, in Unix milliseconds.
pub fn wall_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().expect("the clock is after 1970").as_millis() as u64
}

struct Difference {
    origin: String,
    command: Command,
    ours: Value,
    theirs: Value,
}

type Outcome<T = ()> = Result<T, Box<Difference>>;

fn require(agree: bool, origin: &str, command: &Command, ours: &Value, theirs: &Value) -> Outcome {
    if agree {
        return Ok(());
    }
    Err(Box::new(Difference {
        origin: origin.into(),
        command: command.clone(),
        ours: ours.clone(),
        theirs: theirs.clone(),
    }))
}

impl Difference {
    /// Equal for differences that probably have the same cause.
    fn signature(&self) -> (Vec<u8>, [Vec<u8>; 2]) {
        let error = |reply: &Value| reply.bytes().iter().take(if reply.is_error() { 22 } else { 0 }).copied().collect();
        (self.command[0].clone(), [error(&self.ours), error(&self.theirs)])
    }

    fn report(&self, context: &str, history: &[Command]) -> String {
        let is_key = |argument: &&Vec<u8>| argument.starts_with(b"{t}") || argument.starts_with(b"t:");
        let keys: Vec<_> = self.command.iter().filter(is_key).collect();
        let related = history.iter().filter(|earlier| keys.is_empty() || keys.iter().any(|key| earlier.contains(key)));
        let mut recent: Vec<_> = related.rev().take(setting("DIFFERENTIAL_HISTORY", 8)).collect();
        recent.reverse();
        let recent: String = recent.iter().map(|command| format!("    {:.400}\n", display(command))).collect();
        let [ours, theirs] = [&self.ours, &self.theirs].map(|reply| format!("{reply:?}"));
        let (origin, command, width) = (&self.origin, display(&self.command), MAX_REPORTED_REPLY_CHARS);
        format!("\n{origin} ({context})\n{recent}  > {command}\n  keyval: {ours:.width$}\n  valkey: {theirs:.width$}\n")
    }
}

struct Round<'a> {
    subject: &'a mut dyn Subject,
    valkey: &'a mut Valkey,
    /// The common templates come first.
    families: &'a [Family],
    random: Random,
    /// The commands whose replies agreed.
    history: Vec<Command>,
    errors: usize,
    /// The longest time that a batch has taken on both servers together.
    delay_ms: u64,
}

type Step<'a> = (Command, &'a Template);

impl<'a> Round<'a> {
    /// The families take turns, alone or with two others. Then all share a round.
    fn choose_families(&mut self, number: usize) -> Vec<&'a Family> {
        let families = &self.families[1..];
        let Some(first) = families.get(number % self.families.len()) else { return families.iter().collect() };
        let others = (0..2 * self.random.below(2)).map(|_| &families[self.random.below(families.len())]);
        others.chain([first]).collect()
    }

    fn run(&mut self, number: usize) -> Outcome {
        let families = self.choose_families(number);
        for _ in 0..=self.random.below(6) {
            let mut batch = Vec::new();
            for _ in 0..COMMANDS_BETWEEN_CHECKS {
                let is_common = self.random.below(40) == 0;
                let family = if is_common { &self.families[0] } else { families[self.random.below(families.len())] };
                let step = generate(family, &mut self.random);
                self.add(step, &mut batch)?;
            }
            self.flush(&mut batch, true)?;
            self.check_contents()?;
        }
        Ok(())
    }

    /// Adds a command to the batch, or runs it alone if it takes several exchanges.
    fn add(&mut self, (command, template): Step<'a>, batch: &mut Vec<Step<'a>>) -> Outcome {
        let rules = &template.rules;
        if !self.subject.accepts(&command) {
            return Ok(());
        }
        let runs_alone = rules.is_random || rules.is_scan || !rules.follow_ups.is_empty();
        if runs_alone || batch.len() == MAX_BATCH_COMMANDS {
            self.flush(batch, true)?;
        }
        if runs_alone {
            return self.run_alone(command, template);
        }
        batch.push((command, template));
        Ok(())
    }

    fn flush(&mut self, batch: &mut Vec<Step<'a>>, is_recorded: bool) -> Outcome {
        let replies = self.exchange(batch);
        for ((command, template), replies) in batch.drain(..).zip(replies) {
            let Some((ours, theirs)) = replies else { continue };
            require(template.rules.agree(&ours, &theirs, self.delay_ms), &template.origin, &command, &ours, &theirs)?;
            if is_recorded {
                self.record(command, &ours);
            }
        }
        Ok(())
    }

    fn record(&mut self, command: Command, reply: &Value) {
        self.history.push(command);
        self.errors += usize::from(reply.is_error());
    }

    /// Returns keyval's and Valkey's reply to each command, or None where keyval returned an allowed error.
    fn exchange(&mut self, batch: &[Step<'_>]) -> Vec<Option<(Value, Value)>> {
        let (started, started_ms) = (Instant::now(), wall_ms());
        let commands: Vec<_> = batch.iter().map(|(command, _)| command.clone()).collect();
        let ours = self.subject.pipeline(&commands);
        let ours: Vec<_> = ours.into_iter().map(|reply| (!self.is_allowed(&reply)).then_some(reply)).collect();
        let mut forwarded = Vec::new();
        for ((mut command, (_, template)), reply) in commands.into_iter().zip(batch).zip(&ours) {
            let Some(reply) = reply else { continue };
            if template.rules.has_auto_id {
                substitute_id(&mut command, reply, started_ms);
            }
            forwarded.push(command);
        }
        let mut theirs = self.valkey.connection.pipeline(&forwarded).into_iter();
        self.delay_ms = self.delay_ms.max(started.elapsed().as_millis() as u64 + 1);
        ours.into_iter().map(|ours| Some((ours?, theirs.next()?))).collect()
    }

    fn is_allowed(&self, reply: &Value) -> bool {
        let mut allowed = self.families.iter().flat_map(|family| &family.allowed_errors);
        reply.is_error() && allowed.any(|text| String::from_utf8_lossy(reply.bytes()).contains(text))
    }

    fn run_alone(&mut self, command: Command, template: &Template) -> Outcome {
        let Template { origin, rules, .. } = template;
        let population = rules.is_random.then(|| self.ask_valkey(&population_query(&command)));
        let Some((mut ours, mut theirs)) = self.exchange(&[(command.clone(), template)]).remove(0) else {
            return Ok(());
        };
        if rules.is_scan && !ours.is_error() && !theirs.is_error() {
            (ours, theirs) = self.scan_both(&command);
        }
        let agree = match population {
            Some(population) => same_shape(&ours, &theirs) && is_sample(&command, &ours, &population),
            None => rules.agree(&ours, &theirs, self.delay_ms),
        };
        require(agree, origin, &command, &ours, &theirs)?;
        self.record(command.clone(), &ours);
        for follow_up in rules.follow_ups.iter().filter(|_| !ours.is_error()) {
            let started = Instant::now();
            let their_reply = self.ask_valkey(&fill(follow_up, &command, [&ours, &theirs, &ours]));
            if !follow_up.is_valkey_only {
                let our_command = fill(follow_up, &command, [&ours, &theirs, &theirs]);
                let our_reply = self.ask_subject(&our_command);
                require(same_shape(&our_reply, &their_reply), origin, &our_command, &our_reply, &their_reply)?;
            }
            self.delay_ms = self.delay_ms.max(started.elapsed().as_millis() as u64 + 1);
        }
        Ok(())
    }

    fn ask_subject(&mut self, command: &Command) -> Value {
        self.subject.pipeline(std::slice::from_ref(command)).remove(0)
    }

    fn ask_valkey(&mut self, command: &Command) -> Value {
        self.valkey.connection.pipeline(std::slice::from_ref(command)).remove(0)
    }

    fn scan_both(&mut self, command: &Command) -> (Value, Value) {
        (scan(command, |call| self.ask_subject(call)), scan(command, |call| self.ask_valkey(call)))
    }

    /// Compares the names of all keys, and runs the `check` lines on each.
    fn check_contents(&mut self) -> Outcome {
        let listing = command("SCAN 0 COUNT 1000");
        let (ours, theirs) = self.scan_both(&listing);
        require(ours == theirs, "the list of keys", &listing, &ours, &theirs)?;
        let queries: Vec<_> = theirs.leaves().into_iter().map(|key| vec!["TYPE".into(), key]).collect();
        let mut batch = Vec::new();
        for (query, kind) in queries.iter().zip(self.valkey.connection.pipeline(&queries)) {
            for family in self.families {
                let checks = family.checks.iter().filter(|(name, _)| name == "any" || name.as_bytes() == kind.bytes());
                batch.extend(checks.map(|(_, check)| (expand(&check.pattern, family, query, &mut self.random), check)));
            }
        }
        self.flush(&mut batch, false)
    }
}

/// Replaces the `*` of an `XADD` with the ID that keyval replied, if that came from the clock.
fn substitute_id(command: &mut Command, reply: &Value, started_ms: u64) {
    let id_ms = reply.bytes().split(|&byte| byte == b'-').next().and_then(parse::<u64>);
    if id_ms.is_some_and(|id_ms| (started_ms - 1000..wall_ms() + 1000).contains(&id_ms))
        && let Some(star) = command.iter_mut().skip(2).find(|argument| *argument == b"*")
    {
        *star = reply.bytes().to_vec();
    }
}

fn fill(follow_up: &FollowUp, command: &Command, [ours, theirs, other]: [&Value; 3]) -> Command {
    let expand = |word: &String| match word.strip_prefix('$') {
        Some("ours") => ours.leaves(),
        Some("theirs") => theirs.leaves(),
        Some("other") => other.leaves(),
        Some(index) => command.get(index.parse::<usize>().expect("an argument's index")).cloned().into_iter().collect(),
        None => vec![word.clone().into()],
    };
    follow_up.words.iter().flat_map(expand).collect()
}

/// Iterates from cursor 0, whatever cursor the command has, and returns the distinct results in order.
fn scan(command: &Command, mut call: impl FnMut(&Command) -> Value) -> Value {
    let name = command[0].to_ascii_uppercase();
    let cursor_index = if name == b"SCAN" { 1 } else { 2 };
    let mut width = if matches!(&name[..], b"HSCAN" | b"ZSCAN") { 2 } else { 1 };
    let mut options = command[cursor_index + 1..].iter();
    while let Some(option) = options.next() {
        match &option.to_ascii_uppercase()[..] {
            b"NOVALUES" | b"NOSCORES" => width = 1,
            _ => drop(options.next()),
        }
    }
    let (mut command, mut found) = (command.clone(), BTreeSet::new());
    command[cursor_index] = "0".into();
    for _ in 0..MAX_SCAN_CALLS {
        let reply = call(&command);
        let [Value::Scalar(b'$', cursor), Value::List(b'*', items)] = reply.items() else { return reply };
        found.extend(items.chunks(width).map(<[Value]>::to_vec));
        if cursor == b"0" {
            return Value::List(b'*', found.into_iter().flatten().collect());
        }
        command[cursor_index] = cursor.clone();
    }
    Value::error("the scan does not end")
}
