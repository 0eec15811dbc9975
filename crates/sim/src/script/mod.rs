//! Scenarios: scripted simulation runs with recorded output.
//!
//! A scenario is a goldenscript file: blocks of commands, each followed by `---` and its output. The author reviews the recorded
//! output once, and from then on any other output fails the test. A command also prints how the mesh changed while it ran
//! (`summary`), so a scenario shows what an operator would see. The checkers run throughout, and a violation fails the scenario
//! whatever its output. [`help`] lists the language, and [`InteractiveScenario`] runs it one line at a time.

mod actions;
mod cast;
mod conditions;
#[cfg(test)]
mod fairness_tests;
pub mod help;
mod interactive;
#[cfg(test)]
mod outage_tests;
mod shows;
mod summary;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt::Write as _;
use std::time::Duration;

use bytes::Bytes;
use goldenscript::{Argument, Command, Context};

use super::clock::Time;
use super::network::Host;
use super::trace::TraceLevel;
use super::world::{RequestOutcome, Requester, World, format_reply};
use cast::Cast;
use conditions::Condition;
use keyval_messages::client::Reply;
use keyval_types::time_text;
use summary::Summary;

/// How long a scenario waits, in simulated time, unless the command gives a timeout.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

const NO_MESH: &str = "no mesh yet: a scenario begins with `mesh`";

pub use interactive::InteractiveScenario;

type CommandResult = Result<String, Box<dyn Error>>;

/// The state of a running scenario.
#[derive(Debug, Default)]
pub struct Scenario {
    /// The simulation. None until the `mesh` command.
    world: Option<World>,
    /// The state of the mesh when its changes were last printed.
    seen: Summary,
    /// The state of the mesh when the scenario last ran the command `remember`.
    remembered: Summary,
    /// When the scenario last ran the command `remember`.
    remembered_at: Time,
    /// The text of each client command that is tagged `[later]` (do not wait) and whose reply is not printed yet, by request id.
    pending: BTreeMap<u64, String>,
    /// The alias letters (A, B, C and so on) that the scenario's last `cast` command assigned to nodes.
    cast: Cast,
    /// The level of detail of the trace.
    keep: TraceLevel,
}

/// Runs a scenario and returns its text with freshly recorded output.
///
/// # Errors
/// Fails if a line is invalid, an expectation fails, or an invariant is violated.
pub fn generate(text: &str) -> std::io::Result<String> {
    goldenscript::generate(&mut Scenario::default(), &with_separator(text))
}

/// Appends the `---` separator to a scenario that has no recorded output yet.
fn with_separator(text: &str) -> Cow<'_, str> {
    match text.lines().any(|line| line == "---") {
        true => text.into(),
        false => format!("{}\n---\n", text.trim_end()).into(),
    }
}

/// Runs the scenario in a file and compares its output with the recorded one.
///
/// # Errors
/// Fails like [`generate`], and if the file cannot be read.
///
/// # Panics
/// Panics if the output differs from the recorded one.
pub fn run(path: &std::path::Path) -> std::io::Result<()> {
    goldenscript::run(&mut Scenario::default(), path)
}

impl goldenscript::Runner for Scenario {
    type Command = Command;

    fn run(&mut self, command: &Command, context: &Context) -> CommandResult {
        let mut output = match &context.prefix {
            Some(node) => {
                let node = self.cast.node(node)?;
                self.on_client(&node, command, context.tags.contains("later"))?
            }
            None => self.act(&self.cast.resolve(command)?)?,
        };
        if let Some(world) = &self.world {
            if let Some(violation) = world.checkers.violation() {
                return Err(violation.to_string().into());
            }
            let now = Summary::of(world);
            let outcome = now.changes_since(&self.seen);
            // Client commands and silenced commands print no changes of the mesh. The next other command prints them.
            if context.prefix.is_none() && !context.silent {
                self.seen = now;
                output.push_str(&outcome);
            }
        }
        Ok(output)
    }

    fn end_script(&mut self) -> Result<(), Box<dyn Error>> {
        let Some(world) = &mut self.world else { return Ok(()) };
        let now = world.now();
        world.checkers.finish(now);
        world.checkers.violation().map_or(Ok(()), |violation| Err(violation.to_string().into()))
    }
}

impl Scenario {
    fn act(&mut self, command: &Command) -> CommandResult {
        let arguments = &mut Arguments::of(command);
        let output = match command.name.as_str() {
            "mesh" => self.mesh(arguments)?,
            "advance" => {
                let span = arguments.parse_duration()?;
                self.world()?.advance(span);
                String::new()
            }
            "until" => self.until(arguments)?,
            "expect" => self.expect(arguments)?,
            "remember" => {
                self.remembered = Summary::of(self.world()?);
                self.remembered_at = self.world()?.now();
                String::new()
            }
            "answers" => self.answers()?,
            "cast" => self.cast.bind(self.world.as_ref().ok_or(NO_MESH)?, arguments)?,
            "lines" => {
                self.world()?.trace.raise_level(TraceLevel::All);
                self.world()?.trace.take().iter().map(|line| format!("{line}\n")).collect()
            }
            "hello" => self.hello(arguments)?,
            "help" => help::help(arguments.word().as_deref()),
            name => match shows::show(self, name, arguments)? {
                Some(output) => output,
                None => actions::act(self.world()?, name, arguments)?,
            },
        };
        arguments.end()?;
        Ok(output)
    }

    fn world(&mut self) -> Result<&mut World, Box<dyn Error>> {
        self.world.as_mut().ok_or_else(|| NO_MESH.into())
    }

    fn mesh(&mut self, arguments: &mut Arguments) -> CommandResult {
        let bare = match arguments.key("commander").as_deref() {
            None => false,
            Some("bare") => true,
            Some(other) => return Err(format!("commander={other}: expected bare").into()),
        };
        let mut world = actions::mesh(arguments)?;
        world.trace.raise_level(self.keep);
        let waits = actions::start_mesh(&mut world, arguments, usize::from(bare))?;
        match (waits, bare) {
            (None, false) => {}
            (None, true) => return Err("commander=bare requires waiting for the mesh".into()),
            (Some(nodes), false) => settle(&mut world, nodes)?,
            (Some(nodes), true) => {
                settle(&mut world, nodes)?;
                let last = actions::add_bare(&mut world);
                settle(&mut world, nodes + 1)?;
                actions::make_commander(&mut world, last)?;
                settle(&mut world, nodes + 1)?;
            }
        }
        self.world = Some(world);
        Ok(String::new())
    }

    fn until(&mut self, arguments: &mut Arguments) -> CommandResult {
        let within = arguments.key("within").map_or(Ok(DEFAULT_TIMEOUT), |text| parse_duration(&text))?;
        let condition = conditions::parse(&arguments.rest())?;
        let remembered = self.remembered.clone();
        let world = self.world()?;
        let watch = condition.watch(world);
        world.watch(watch);
        let holds = |world: &World| world.checkers.violation().is_some() || condition.holds(world, &remembered);
        let has_held = match condition.is_transient() {
            true => world.until_event(within, holds),
            false => world.until(within, |world| holds(world)),
        };
        world.watch(None);
        if let Some(violation) = world.checkers.violation() {
            return Err(violation.to_string().into());
        }
        if !has_held {
            let state = Summary::of(world).describe();
            return Err(format!("not within {}: {condition}; {state}", time_text::format_duration(within)).into());
        }
        Ok(String::new())
    }

    fn expect(&mut self, arguments: &mut Arguments) -> CommandResult {
        let condition: Condition = conditions::parse(&arguments.rest())?;
        if condition.is_event() {
            return Err(format!("{condition}: this can be waited for, with `until`, but not be seen afterwards").into());
        }
        let remembered = self.remembered.clone();
        let world = self.world()?;
        match condition.holds(world, &remembered) {
            true => Ok(String::new()),
            false => Err(format!("expectation failed: {condition}; {}", Summary::of(world).describe()).into()),
        }
    }

    fn on_client(&mut self, node: &str, command: &Command, later: bool) -> CommandResult {
        let world = self.world.as_mut().ok_or(NO_MESH)?;
        let host = find_host(world, node)?;
        let arguments: Vec<String> = std::iter::once(command.name.clone())
            .chain(command.args.iter().map(|argument| match argument {
                Argument::KeyValue(key, value) => format!("{key}={value}"),
                Argument::Positional(word) => word.clone(),
                _ => String::new(),
            }))
            .collect();
        if let ("pipeline", commands @ [_, ..]) = (command.name.as_str(), &arguments[1..]) {
            let first = world.send_scenario_pipeline(host, commands, DEFAULT_TIMEOUT);
            self.pending.extend((first..).zip(commands.iter().map(|line| format!("{node}: {line}"))));
            return Ok(String::new());
        }
        let line = arguments.join(" ");
        let request = world.send_command(
            host,
            arguments.into_iter().map(Bytes::from).collect(),
            Requester::Story,
            DEFAULT_TIMEOUT,
        );
        if later {
            self.pending.insert(request, format!("{node}: {line}"));
            return Ok(String::new());
        }
        let mut outcome = None;
        world.until(DEFAULT_TIMEOUT * 2, |world| {
            outcome = outcome.take().or_else(|| world.take_outcome(request));
            outcome.is_some()
        });
        let (_, outcome) = outcome.ok_or("the request has no outcome")?;
        Ok(world.with_node_names(&describe_outcome(&outcome)))
    }

    /// Prints the fields about the mesh in each named node's reply to `HELLO`.
    fn hello(&mut self, arguments: &mut Arguments) -> CommandResult {
        let mut output = String::new();
        for name in arguments.rest() {
            let world = self.world()?;
            let host = find_host(world, &name)?;
            let request = world.send_command(
                host,
                vec![Bytes::from_static(b"HELLO"), Bytes::from_static(b"3")],
                Requester::Story,
                DEFAULT_TIMEOUT,
            );
            let mut outcome = None;
            world.until(DEFAULT_TIMEOUT * 2, |world| {
                outcome = outcome.take().or_else(|| world.take_outcome(request));
                outcome.is_some()
            });
            let Some((_, RequestOutcome::Reply(Reply::Map(pairs)))) = outcome else {
                writeln!(output, "{name}: no answer")?;
                continue;
            };
            let field = |wanted: &str| {
                pairs.iter().find(|(key, _)| format_reply(key) == wanted).map(|(_, value)| format_reply(value))
            };
            let fields = ["state", "term", "commander", "drones"];
            let fields: Vec<String> =
                fields.iter().map(|name| format!("{name} {}", field(name).unwrap_or_default())).collect();
            writeln!(output, "{name}: {}", fields.join(", "))?;
        }
        Ok(output)
    }

    fn answers(&mut self) -> CommandResult {
        let mut output = String::new();
        let world = self.world.as_mut().ok_or(NO_MESH)?;
        self.pending.retain(|request, line| match world.take_outcome(*request) {
            Some((_, outcome)) => {
                let _ = writeln!(output, "{line} -> {}", world.with_node_names(&describe_outcome(&outcome)));
                false
            }
            None => true,
        });
        for line in self.pending.values() {
            writeln!(output, "{line} -> no answer yet")?;
        }
        Ok(output)
    }
}

fn settle(world: &mut World, nodes: usize) -> Result<(), Box<dyn Error>> {
    let settled = conditions::parse(&["settled".into(), nodes.to_string()])?;
    match world.until(DEFAULT_TIMEOUT, |world| settled.holds(world, &Summary::default())) {
        true => Ok(()),
        false => Err(format!("the mesh does not settle: {}", Summary::of(world).describe()).into()),
    }
}

fn describe_outcome(outcome: &RequestOutcome) -> String {
    match outcome {
        RequestOutcome::Reply(reply) => format_reply(reply),
        RequestOutcome::Ordered(Ok(lines)) => lines.join("\n"),
        RequestOutcome::Ordered(Err(reason)) => format!("refused: {reason}"),
        RequestOutcome::Verified(Ok(verification)) => shows::verification(verification),
        RequestOutcome::Verified(Err(reason)) => format!("refused: {reason}"),
        RequestOutcome::Lost => "connection lost".into(),
        RequestOutcome::Nothing => "no answer".into(),
    }
}

fn find_host(world: &World, name: &str) -> Result<Host, Box<dyn Error>> {
    world.host(name).ok_or_else(|| format!("there is no {name}").into())
}

fn parse_duration(text: &str) -> Result<Duration, Box<dyn Error>> {
    time_text::parse_duration(text).map_err(|error| format!("{text} is not a duration: {error}").into())
}

/// The arguments of a scenario command that have not been consumed yet.
#[derive(Debug)]
struct Arguments {
    words: std::collections::VecDeque<String>,
    keys: BTreeMap<String, String>,
    /// The option names that the command has looked up, to list in the error for an unknown one.
    known: BTreeSet<String>,
}

impl Arguments {
    fn of(command: &Command) -> Self {
        let (mut words, mut keys) = (std::collections::VecDeque::new(), BTreeMap::new());
        for argument in &command.args {
            match argument {
                Argument::KeyValue(key, value) => drop(keys.insert(key.clone(), value.clone())),
                Argument::Positional(word) => words.push_back(word.clone()),
                _ => {}
            }
        }
        Self { words, keys, known: BTreeSet::new() }
    }

    fn word(&mut self) -> Option<String> {
        self.words.pop_front()
    }

    fn key(&mut self, key: &str) -> Option<String> {
        self.known.insert(key.to_owned());
        self.keys.remove(key)
    }

    fn number<N: std::str::FromStr>(&mut self, key: &str, otherwise: N) -> Result<N, Box<dyn Error>> {
        match self.key(key) {
            None => Ok(otherwise),
            Some(text) => text.parse().map_err(|_| format!("{key}={text}: expected a number").into()),
        }
    }

    fn parse_duration(&mut self) -> Result<Duration, Box<dyn Error>> {
        parse_duration(&self.word().ok_or("expected a duration")?)
    }

    fn key_duration(&mut self, key: &str) -> Result<Option<Duration>, Box<dyn Error>> {
        self.key(key).map(|text| parse_duration(&text)).transpose()
    }

    fn rest(&mut self) -> Vec<String> {
        self.words.drain(..).collect()
    }

    fn end(&self) -> Result<(), Box<dyn Error>> {
        match (self.words.front(), self.keys.keys().next()) {
            (None, None) => Ok(()),
            (Some(word), _) => Err(format!("{word} is not understood here").into()),
            (_, Some(key)) => {
                let known: String = self.known.iter().map(|known| format!(" {known}=")).collect();
                let known = if known.is_empty() { " nothing".into() } else { known };
                Err(format!("{key}= is not understood here; known:{known}").into())
            }
        }
    }
}
