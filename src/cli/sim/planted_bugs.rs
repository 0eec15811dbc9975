//! `keyval sim plants` and `keyval sim teeth`: lists the bugs that can be planted, and checks that the simulator finds each.
//!
//! A bug counts as found when a seed breaks a rule with it, does so again with the same digest, and breaks none without it.

use std::io::Write;
use std::process::ExitCode;
use std::time::Instant;

use clap::{Args, Parser};
use keyval_faults::planted::{Bug, plant};
use keyval_sim::swarm::Outcome;
use keyval_sim::trace::TraceLevel;

use super::MeshArgs;
use super::run::{run_seeds, seeds};

/// Arguments of `keyval sim teeth`.
#[derive(Debug, Args)]
pub struct TeethArgs {
    /// The bugs to plant; defaults to all
    pub bugs: Vec<Bug>,
    /// The seeds to try, in order, if a bug's known seed misses it, as a range that excludes its end
    #[arg(long, value_parser = seeds, default_value = "1..301")]
    pub seeds: (u64, u64),
    /// Simulated minutes of fault injection per seed; defaults to those of each bug's known run
    #[arg(long)]
    pub minutes: Option<f64>,
    /// Number of seeds to run in parallel; defaults to one per core
    #[arg(long)]
    pub threads: Option<usize>,
}

/// A line of `planted_bugs.txt`: a run that has found a bug.
#[derive(Parser)]
#[command(no_binary_name = true)]
struct KnownRun {
    bug: Bug,
    seed: u64,
    #[command(flatten)]
    mesh: MeshArgs,
}

impl KnownRun {
    fn of(bug: Bug) -> Result<Self, String> {
        let mut lines = include_str!("planted_bugs.txt").lines().map(str::split_whitespace);
        let line = lines.find(|line| line.clone().next() == Some(bug.name())).ok_or("it has no known run")?;
        Self::try_parse_from(line).map_err(|error| format!("its known run is invalid: {}", error.kind()))
    }
}

/// Lists the bugs.
pub fn list() -> ExitCode {
    let mut out = std::io::stdout().lock();
    let result = Bug::ALL.iter().try_for_each(|bug| writeln!(out, "{:20} {}", bug.name(), bug.description()));
    result.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

/// Plants each bug in turn, and runs seeds until it is found.
pub fn run(args: &TeethArgs) -> ExitCode {
    if cfg!(panic = "abort") {
        eprintln!(
            "a failed assertion aborts this build; use `make teeth`, whose build reports it like any other violation"
        );
        return ExitCode::FAILURE;
    }
    // Silence panics, because failed assertions are reported as violations in the table.
    std::panic::set_hook(Box::new(|_| {}));
    let bugs = if args.bugs.is_empty() { Bug::ALL } else { &args.bugs };
    let found = table(bugs, args, &mut std::io::stdout());
    match found {
        Ok(true) => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    }
}

/// Prints a row for each bug. Returns whether all were found.
fn table(bugs: &[Bug], args: &TeethArgs, out: &mut impl Write) -> std::io::Result<bool> {
    let mut all = true;
    writeln!(out, "| bug | what is wrong | seed | checker | time |\n|---|---|---|---|---|")?;
    for bug in bugs {
        let began = Instant::now();
        let row = find_bug(*bug, args);
        all &= row.is_ok();
        let row = row.unwrap_or_else(|why| format!("{why} |"));
        let took = began.elapsed().as_secs_f64();
        writeln!(out, "| {} | {} | {row} | {took:.0} s |", bug.name(), bug.description())?;
        out.flush()?;
    }
    Ok(all)
}

/// Runs the bug's known seed, and if need be others until one breaks a rule. Returns the table cells for the seed and the checker, or
/// the reason why the bug does not count as found.
fn find_bug(bug: Bug, args: &TeethArgs) -> Result<String, String> {
    let KnownRun { seed, mut mesh, .. } = KnownRun::of(bug)?;
    mesh.minutes = args.minutes.unwrap_or(mesh.minutes);
    let options = mesh.options(TraceLevel::Nothing);
    plant(Some(bug));
    let known = Some(options.run(seed)).filter(|outcome| outcome.violation.is_some());
    let broken = known.or_else(|| run_seeds(args.seeds, args.threads, &options).broken);
    let Some(Outcome { seed, digest, violation: Some(violation), .. }) = broken else {
        return Err(format!("not found by seed {seed}, nor by {}..{}", args.seeds.0, args.seeds.1));
    };
    eprintln!("{}: seed {seed} breaks a rule: {violation}", bug.name());
    let replay = options.run(seed);
    if replay.violation.as_ref() != Some(&violation) || replay.digest != digest {
        return Err(format!("seed {seed} is not deterministic"));
    }
    plant(None);
    match options.run(seed).violation {
        Some(violation) => Err(format!("seed {seed} breaks {} without the bug", violation.checker)),
        None => Ok(format!("{seed} | {}", violation.checker)),
    }
}
