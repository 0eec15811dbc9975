//! `keyval bench`: what keyval costs and how fast it is, beside other servers on the same machine.
//!
//! `run` starts everything itself, measures in alternating rounds (`contest`) with a load of its own (`load`), and writes what it
//! has seen to a file (`results`); `report` makes pages of such files. docs/performance.md says how to read them.
//!
//! Servers and client are held to different cores (`machine`), and every process that is started ends with this one (`peers`).

mod archive;
mod cluster;
mod compare;
mod contest;
mod echo;
mod failover;
mod goals;
mod http;
mod load;
mod machine;
mod memory;
mod moves;
mod peers;
mod plot;
mod relay;
mod replicated;
mod report;
mod results;
mod sink;
mod stage;

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use clap::{Args, Subcommand, ValueEnum};

use super::output::{complain, say};
use super::parent;
use machine::{Cores, Machine};
use peers::Peer;
use results::Results;
use stage::Stage;

const ABOUT: &str = "\
redis-server, valkey-server and etcd are measured beside keyval where they are installed; what is missing is named, and keyval \
is measured alone. All listen on this machine alone, and end with this process.";

/// What to do.
#[derive(Debug, Args)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: What,
}

#[derive(Debug, Subcommand)]
enum What {
    /// Measure, print, and write a file of results.
    #[command(after_long_help = ABOUT)]
    Run(RunArguments),
    /// Make tables and bars of results.
    Report(report::Arguments),
    /// A bare echo, which `run` measures as a limit.
    #[command(hide = true)]
    Echo(echo::Arguments),
    /// The same for two copies.
    #[command(hide = true)]
    Relay(relay::Arguments),
    /// The same for a join.
    #[command(hide = true)]
    Sink(sink::Arguments),
    /// Another program, which ends with the process that started it.
    #[command(hide = true)]
    Tied(Tied),
}

/// What to measure, and for how long.
#[derive(Debug, Args)]
struct RunArguments {
    /// Which parts; all unless given.
    parts: Vec<Part>,
    /// Three short rounds and smaller tables: less than three minutes for all parts but archive, which is left out unless named.
    #[arg(long)]
    quick: bool,
    /// Only cases whose title has one of these, as in "GET pipeline=16".
    #[arg(long, value_name = "TEXT,...")]
    filter: Option<String>,
    /// How often each peer has its turn in a case; five times unless given.
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u16).range(1..=1_000))]
    rounds: Option<u16>,
    /// How long a round is; 2 s unless given.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    seconds: Option<f64>,
    /// Where the results go; benches/results/DATE-COMMIT.json unless given.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

/// A part of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// One node beside Redis and Valkey.
    Compare,
    /// One node beside a bare echo on the same runtime.
    Echo,
    /// Three nodes beside Redis Cluster with WAIT, and etcd.
    Replicated,
    /// What it costs to write to a disk, beside Redis with appendfsync always.
    Archive,
    /// Bytes for each key, and waits while the table grows.
    Memory,
    /// A drone joins, beside Redis Cluster and a bare copy.
    Moves,
    /// A node is killed.
    Failover,
}

/// A program and the process it ends with.
#[derive(Debug, Args)]
struct Tied {
    parent: i32,
    #[arg(last = true, required = true)]
    line: Vec<String>,
}

pub(super) fn run(arguments: &Arguments) -> ExitCode {
    let done = match &arguments.command {
        What::Run(arguments) => measure(arguments),
        What::Report(arguments) => report::run(arguments),
        What::Echo(arguments) => echo::run(arguments),
        What::Relay(arguments) => relay::run(arguments),
        What::Sink(arguments) => sink::run(arguments),
        What::Tied(tied) => tie(tied),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            complain(why);
            ExitCode::FAILURE
        }
    }
}

/// Becomes another program. The tie outlasts that.
fn tie(tied: &Tied) -> Result<(), String> {
    parent::end_with(tied.parent)?;
    let error = Command::new(&tied.line[0]).args(&tied.line[1..]).exec();
    Err(format!("{} cannot be started: {error}", tied.line[0]))
}

fn measure(arguments: &RunArguments) -> Result<(), String> {
    let stage = Stage::new(arguments)?;
    crate::io::sockets::allow_many();
    let mut results = Results::begin(&stage)?;
    let all = Part::value_variants();
    let wanted = |part: &&Part| match arguments.parts.is_empty() {
        true => !(stage.quick && **part == Part::Archive),
        false => arguments.parts.contains(part),
    };
    let path = arguments.out.clone().unwrap_or_else(|| results.usual_path());
    for part in all.iter().filter(wanted) {
        let began = Instant::now();
        let done = part.play(&stage, &mut results);
        stage.say(format_args!("{part:?}: {:.0} s", began.elapsed().as_secs_f64()));
        if let Err(why) = done {
            results.failures.push(format!("{part:?}: {why}"));
        }
        // What was measured is not lost with what comes after it.
        results.write(&path)?;
        if stage.is_over() {
            break;
        }
    }
    stage.finish();
    results.missing.iter().for_each(|name| say(format_args!("{name} is not installed, and was not measured")));
    say(format_args!("results: {}", path.display()));
    if results.failures.is_empty() { Ok(()) } else { Err(results.failures.join("; ")) }
}

impl Part {
    fn play(self, stage: &Stage, results: &mut Results) -> Result<(), String> {
        match self {
            Self::Compare => compare::run(stage, results),
            Self::Echo => compare::echo(stage, results),
            Self::Replicated => replicated::run(stage, results),
            Self::Archive => archive::run(stage, results),
            Self::Memory => memory::run(stage, results),
            Self::Moves => moves::run(stage, results),
            Self::Failover => failover::run(stage, results),
        }
    }
}

impl Results {
    fn begin(stage: &Stage) -> Result<Self, String> {
        let at = SystemTime::now();
        let date = humantime::format_rfc3339_seconds(at).to_string();
        Ok(Self {
            at: at.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs()),
            date: date.split('T').next().unwrap_or_default().to_owned(),
            commit: commit(),
            quick: stage.quick,
            rounds: stage.rounds,
            seconds: stage.measured.as_secs_f64(),
            machine: Machine::look()?,
            cores: Cores::split(1)?,
            versions: Default::default(),
            missing: Vec::new(),
            cases: Vec::new(),
            idle: Vec::new(),
            memory: Vec::new(),
            stalls: Vec::new(),
            moves: Vec::new(),
            failovers: Vec::new(),
            failures: Vec::new(),
        })
    }

    /// A peer took part.
    fn met(&mut self, peer: &Peer) {
        self.versions.insert(peer.name.clone(), peer.version.clone());
    }

    /// A program is not installed.
    fn lacks(&mut self, name: &str) {
        if !self.missing.iter().any(|missing| missing == name) {
            self.missing.push(name.to_owned());
        }
    }

    fn usual_path(&self) -> PathBuf {
        let quick = if self.quick { "-quick" } else { "" };
        PathBuf::from(format!("benches/results/{}-{}{quick}.json", self.date, self.commit))
    }

    fn write(&self, path: &PathBuf) -> Result<(), String> {
        let failed = |error| format!("{}: {error}", path.display());
        if let Some(folder) = path.parent() {
            std::fs::create_dir_all(folder).map_err(failed)?;
        }
        let text = serde_json::to_string_pretty(self).expect("plain data always has an encoding") + "\n";
        std::fs::write(path, text).map_err(failed)
    }
}

/// Which source this folder holds; the program itself does not know its own.
fn commit() -> String {
    let said = Command::new("git").args(["describe", "--always", "--dirty", "--abbrev=12", "--exclude=*"]).output();
    let name = said
        .ok()
        .filter(|said| said.status.success())
        .map(|said| String::from_utf8_lossy(&said.stdout).trim().to_owned());
    name.filter(|name| !name.is_empty()).unwrap_or_else(|| "unknown".to_owned())
}

fn seconds(text: &str) -> Result<f64, String> {
    let seconds: f64 = text.parse().map_err(|_| "a number of seconds is wanted".to_owned())?;
    if (0.05..=600.0).contains(&seconds) { Ok(seconds) } else { Err("from 0.05 to 600".to_owned()) }
}
