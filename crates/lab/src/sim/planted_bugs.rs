//! `keyval-lab sim plants` and `keyval-lab sim teeth`: lists the bugs that can be planted, and checks that the simulator finds each.
//!
//! A bug counts as found when a seed with the default options breaks a rule with it, does so again with the same digest, and breaks
//! none without it. The seeds whose kind of run is likely to expose the bug go first, and each is run briefly before any is run in full.

use std::collections::BTreeSet;
use std::io::Write;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use keyval_faults::planted::{Bug, plant};
use keyval_sim::checker::Violation;
use keyval_sim::swarm::{Options, Outcome, is_likely_to_expose};

use super::RunOptions;
use super::run::{run_seeds, seeds};

/// Short runs of many seeds find most bugs sooner than a long run of one.
const SHORT_RUN: Duration = Duration::from_secs(60);

/// Arguments of `keyval-lab sim teeth`.
#[derive(Debug, Args)]
pub struct TeethArgs {
    /// The bugs to plant; defaults to all
    pub bugs: Vec<Bug>,
    /// The seeds to try, as a range that excludes its end
    #[arg(long, value_parser = seeds, default_value = "1..201")]
    pub seeds: (u64, u64),
    /// Simulated minutes of fault injection per seed; by default one, and then those of `keyval-lab sim run`
    #[arg(long)]
    pub minutes: Option<f64>,
    /// Number of seeds to run in parallel; defaults to one per core
    #[arg(long)]
    pub threads: Option<usize>,
}

impl TeethArgs {
    /// The options of each pass over the seeds, the shortest first.
    fn runs(&self) -> Vec<RunOptions> {
        let lasting = |harm| RunOptions { options: Options { harm, ..Options::default() }, memory_pressure: false };
        match self.minutes {
            Some(minutes) => vec![lasting(Duration::from_secs_f64(minutes * 60.0))],
            None => vec![lasting(SHORT_RUN), lasting(Options::default().harm)],
        }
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
    match check_all(args, &mut std::io::stdout()) {
        Ok(true) => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    }
}

/// Prints a row for each bug. Returns whether all were found.
fn check_all(args: &TeethArgs, out: &mut impl Write) -> std::io::Result<bool> {
    let bugs = if args.bugs.is_empty() { Bug::ALL } else { &args.bugs };
    let runs = args.runs();
    let mut clean_runs = BTreeSet::new();
    let mut are_all_found = true;
    writeln!(out, "| bug | what is wrong | seed | checker | time |\n|---|---|---|---|---|")?;
    for bug in bugs {
        let began = Instant::now();
        let cells = match find_bug(*bug, &runs, args, &mut clean_runs) {
            Ok((seed, violation)) => format!("{seed} | {}", violation.checker),
            Err(why) => {
                are_all_found = false;
                format!("{why} |")
            }
        };
        let took = began.elapsed().as_secs_f64();
        writeln!(out, "| {} | {} | {cells} | {took:.0} s |", bug.name(), bug.description())?;
        out.flush()?;
    }
    Ok(are_all_found)
}

/// Runs seeds until one breaks a rule. Returns that seed, or the reason why the bug does not count as found.
/// `clean_runs` has the seeds and fault times that are known to break no rule without a bug.
fn find_bug(
    bug: Bug,
    runs: &[RunOptions],
    args: &TeethArgs,
    clean_runs: &mut BTreeSet<(u64, Duration)>,
) -> Result<(u64, Violation), String> {
    plant(Some(bug));
    let (first, end) = args.seeds;
    let search = |run: &RunOptions, is_likely: bool| {
        let seeds = (first..end).filter(|seed| is_likely_to_expose(bug, *seed, &run.options) == is_likely);
        run_seeds(seeds, args.threads, run).broken
    };
    let likely = runs.iter().map(|run| (run, true));
    let others = runs.last().map(|run| (run, false));
    let found = likely.chain(others).find_map(|(run, is_likely)| Some((run, search(run, is_likely)?)));
    let Some((run, Outcome { seed, digest, violation: Some(violation), .. })) = found else {
        return Err(format!("not found by {first}..{end}"));
    };
    let again = run.run(seed);
    if again.digest != digest || again.violation.as_ref() != Some(&violation) {
        return Err(format!("seed {seed} is not deterministic"));
    }
    plant(None);
    if !clean_runs.contains(&(seed, run.options.harm)) {
        if let Some(violation) = run.run(seed).violation {
            return Err(format!("seed {seed} breaks a rule without any bug: {violation}"));
        }
        clean_runs.insert((seed, run.options.harm));
    }
    Ok((seed, violation))
}
