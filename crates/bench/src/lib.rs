//! `keyval-lab bench`: measures keyval's CPU use, throughput and memory next to other servers on the same machine.
//!
//! `run` starts every server itself, applies its own load (`load`) in alternating rounds (`contest`), and writes a results file
//! (`results`). `report` turns such files into tables and charts. docs/internals/benchmarks.md describes the method.
//!
//! Servers and client are pinned to different cores (`machine`), and every started process exits with this one (`servers`).

mod archive;
mod breadth;
mod cluster;
mod cluster_port;
mod compare;
mod compression;
mod contest;
mod cross_range;
mod data_types;
mod echo;
mod failover;
mod growth;
mod headline;
mod http;
mod instructions;
mod layouts;
mod load;
mod machine;
mod memory;
mod moves;
mod ordering;
mod plot;
mod queues;
mod relay;
mod replicated;
mod report;
mod resident;
mod results;
mod search;
mod servers;
mod setups;
mod sink;
mod stage;

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use clap::{Args, Subcommand, ValueEnum};

use keyval_os::output::{complain, say};
use keyval_os::parent;
use keyval_types::time_text;
use machine::{Cores, Machine};
use results::Results;
use servers::Peer;
use stage::Stage;

const ABOUT: &str = "\
redis-server, valkey-server and etcd are measured too if they are installed, and reported as missing if not. KEYVAL_VALKEY and \
KEYVAL_REDIS name servers that are not on the PATH. All servers listen on loopback only and exit with this process.";

/// The command line of `keyval-lab bench`.
#[derive(Debug, Args)]
pub struct Arguments {
    #[command(subcommand)]
    command: What,
}

#[derive(Debug, Subcommand)]
enum What {
    /// Run benchmarks, print the results and write them to a file.
    #[command(after_long_help = ABOUT)]
    Run(RunArguments),
    /// Turn results files into tables and charts.
    Report(report::Arguments),
    /// A minimal echo server, which `run` measures as a baseline.
    #[command(hide = true)]
    Echo(echo::Arguments),
    /// A minimal replicating server, as a baseline for two replicas.
    #[command(hide = true)]
    Relay(relay::Arguments),
    /// A plain data copy, as a baseline for a join.
    #[command(hide = true)]
    Sink(sink::Arguments),
    /// Run another program that exits with its parent.
    #[command(hide = true)]
    Tied(Tied),
}

/// What to measure, and for how long.
#[derive(Debug, Args)]
struct RunArguments {
    /// Parts to run. Defaults to all.
    parts: Vec<RunPart>,
    /// Use three short rounds and less data. Skips the archive part unless it is named.
    #[arg(long)]
    quick: bool,
    /// Run only cases whose title contains one of these texts, such as "GET pipeline=16".
    #[arg(long, value_name = "TEXT,...")]
    filter: Option<String>,
    /// Rounds per server and case. Defaults to 5, or to 3 if breadth, cross-range, growth, layouts, ordering or queues is the only part.
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u16).range(1..=1_000))]
    rounds: Option<u16>,
    /// Length of a timed round. Defaults to 2, or to 1 if cross-range, growth, layouts, ordering or queues is the only part,
    /// and to 0.3 if breadth is.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    seconds: Option<f64>,
    /// Compare with this other keyval binary instead of Valkey and Redis, also by user-space instructions if perf can count them.
    #[arg(long, value_name = "FILE")]
    baseline: Option<PathBuf>,
    /// For the part breadth: grow the mesh to this many nodes, so that it spreads. By default it has three, and is packed.
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u16).range(4..=100))]
    nodes: Option<u16>,
    /// An uncompressed Packages file of Debian, for the part compression. Defaults to the output of `apt-cache dumpavail`.
    #[arg(long, value_name = "FILE")]
    packages: Option<PathBuf>,
    /// A folder with passages.txt and vectors.f32, for the part search. Defaults to generated passages.
    #[arg(long, value_name = "FOLDER")]
    corpus: Option<PathBuf>,
    /// The results file. Defaults to DATE-COMMIT.json in benches/results, or in target/bench/experiments with --filter or --baseline.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

/// A part of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum RunPart {
    /// One client port of three nodes with two copies and the archive, against Valkey and Redis with a replica and an append-only file.
    Headline,
    /// The cluster ports of the same three nodes, against clusters of Valkey and Redis with three primaries and three replicas.
    Cluster,
    /// The common commands of every data type, a transaction and a script, on one node.
    Types,
    /// Everyday work of many kinds on a packed or a grown mesh, against Valkey with a replica.
    Breadth,
    /// BullMQ, Sidekiq, Celery and RQ on database 0 of three nodes, against Valkey with a replica. Needs a checkout of keyval.
    Queues,
    /// One node against Redis and Valkey.
    Compare,
    /// One node against a minimal echo server on the same runtime.
    Echo,
    /// Three nodes against Redis Cluster with WAIT, and etcd.
    Replicated,
    /// The cost of persistence, against Redis with appendfsync always.
    Archive,
    /// Memory per key and per element of a large collection, and stalls while the keyspace grows.
    Memory,
    /// The resident memory of one copy in a mesh, 90 seconds after it was filled and after deletions, against a Valkey replica.
    Resident,
    /// Two compressed copies of records and jobs against one Valkey, the misses of a full cache, and the CPU of GET and SET.
    Compression,
    /// How fast a joining drone receives data, against Redis Cluster and a plain copy.
    Moves,
    /// Grows a mesh from 3 to 24 nodes under load, and reports its chains and its CPU beside a Valkey cluster of each size.
    Growth,
    /// How long writes pause after the commander or a drone is killed or frozen.
    Failover,
    /// Transactions, scripts and multi-key commands over several ranges of three nodes, against Valkey with a replica.
    CrossRange,
    /// Pipelines on six nodes and on one, in strict order against causal order.
    Ordering,
    /// Single and multi-key commands on a packed and a spread mesh with one and four workers, against Valkey with a replica.
    Layouts,
    /// Queries by tag, word and vector, and paging, on one node. Redis takes part if it has its search module.
    Search,
}

/// A program and the process it ends with.
#[derive(Debug, Args)]
struct Tied {
    parent: i32,
    #[arg(last = true, required = true)]
    line: Vec<String>,
}

/// Runs `keyval-lab bench`.
pub fn run(arguments: &Arguments) -> ExitCode {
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

/// Executes another program, which inherits the parent-death signal.
fn tie(tied: &Tied) -> Result<(), String> {
    parent::exit_with_parent(tied.parent)?;
    let error = Command::new(&tied.line[0]).args(&tied.line[1..]).exec();
    Err(format!("{} cannot be started: {error}", tied.line[0]))
}

fn measure(arguments: &RunArguments) -> Result<(), String> {
    let stage = Stage::new(arguments)?;
    keyval_os::limits::raise_open_file_limit();
    let mut results = Results::begin(&stage)?;
    let all = RunPart::value_variants();
    let wanted = |part: &&RunPart| match arguments.parts.is_empty() {
        true => !(stage.quick && **part == RunPart::Archive),
        false => arguments.parts.contains(part),
    };
    let path = arguments.out.clone().unwrap_or_else(|| results.usual_path(arguments));
    for part in all.iter().filter(wanted) {
        let began = Instant::now();
        let done = part.play(&stage, &mut results);
        stage.say(format_args!("{part:?}: {:.0} s", began.elapsed().as_secs_f64()));
        if let Err(why) = done {
            results.failures.push(format!("{part:?}: {why}"));
        }
        // Save after each part, so that a later failure loses no results.
        results.write(&path)?;
        if stage.is_over() {
            break;
        }
    }
    stage.finish();
    for name in &results.missing {
        let hint = match name.as_str() {
            compression::PACKAGE_LIST => "Run `apt-get update`, or name a Packages file with --packages".to_owned(),
            _ => queues::install_hint(name).unwrap_or_else(|| servers::install_hint(name)),
        };
        say(format_args!("{name} is not installed, and was not measured. {hint}."));
    }
    say(format_args!("results: {}", path.display()));
    if results.failures.is_empty() { Ok(()) } else { Err(results.failures.join("; ")) }
}

impl RunPart {
    fn play(self, stage: &Stage, results: &mut Results) -> Result<(), String> {
        match self {
            Self::Headline => headline::run(stage, results),
            Self::Cluster => cluster_port::run(stage, results),
            Self::Types => data_types::run(stage, results),
            Self::Breadth => breadth::run(stage, results),
            Self::Queues => queues::run(stage, results),
            Self::Compare => compare::run(stage, results),
            Self::Echo => compare::echo(stage, results),
            Self::Replicated => replicated::run(stage, results),
            Self::Archive => archive::run(stage, results),
            Self::Memory => memory::run(stage, results),
            Self::Resident => resident::run(stage, results),
            Self::Compression => compression::run(stage, results),
            Self::Moves => moves::run(stage, results),
            Self::Growth => growth::run(stage, results),
            Self::Failover => failover::run(stage, results),
            Self::CrossRange => cross_range::run(stage, results),
            Self::Ordering => ordering::run(stage, results),
            Self::Layouts => layouts::run(stage, results),
            Self::Search => search::run(stage, results),
        }
    }
}

impl Results {
    fn begin(stage: &Stage) -> Result<Self, String> {
        let at = SystemTime::now();
        let date = time_text::format_time(at);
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
            collections: Vec::new(),
            resident: Vec::new(),
            compressed: Vec::new(),
            cache_misses: None,
            stalls: Vec::new(),
            moves: Vec::new(),
            failovers: Vec::new(),
            large_copies: Vec::new(),
            recalls: Vec::new(),
            growth: Vec::new(),
            failures: Vec::new(),
        })
    }

    /// Records the version of a server that took part.
    fn met(&mut self, peer: &Peer) {
        self.versions.insert(peer.name.clone(), peer.version.clone());
    }

    /// Records that a program is not installed.
    fn lacks(&mut self, name: &str) {
        if !self.missing.iter().any(|missing| missing == name) {
            self.missing.push(name.to_owned());
        }
    }

    fn usual_path(&self, arguments: &RunArguments) -> PathBuf {
        // The docs show the newest run in benches/results, so an experiment must not end up there.
        let is_experiment = arguments.filter.is_some() || arguments.baseline.is_some();
        let folder = if is_experiment { "target/bench/experiments" } else { "benches/results" };
        let quick = if self.quick { "-quick" } else { "" };
        PathBuf::from(format!("{folder}/{}-{}{quick}.json", self.date, self.commit))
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

/// The commit of the current directory, because the binary does not record its own.
fn commit() -> String {
    let said = Command::new("git").args(["describe", "--always", "--dirty", "--abbrev=12", "--exclude=*"]).output();
    let name = said
        .ok()
        .filter(|said| said.status.success())
        .map(|said| String::from_utf8_lossy(&said.stdout).trim().to_owned());
    name.filter(|name| !name.is_empty()).unwrap_or_else(|| "unknown".to_owned())
}

fn seconds(text: &str) -> Result<f64, String> {
    let seconds: f64 = text.parse().map_err(|_| "expected a number of seconds".to_owned())?;
    if (0.05..=600.0).contains(&seconds) { Ok(seconds) } else { Err("must be between 0.05 and 600".to_owned()) }
}
