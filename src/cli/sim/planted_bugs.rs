//! `keyval sim plants` and `keyval sim teeth`: lists the bugs that can be planted, and checks that the simulator finds each.
//!
//! A bug counts as found when a seed with the default options breaks a rule with it, does so again with the same digest, and breaks
//! none without it.

use std::collections::BTreeSet;
use std::io::Write;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use keyval_faults::planted::{Bug, plant};
use keyval_sim::checker::Violation;
use keyval_sim::swarm::{Options, Outcome};

use super::RunOptions;
use super::run::{run_seeds, seeds};

/// Arguments of `keyval sim teeth`.
#[derive(Debug, Args)]
pub struct TeethArgs {
    /// The bugs to plant; defaults to all
    pub bugs: Vec<Bug>,
    /// The seeds to try, in order, if a bug's known seed misses it, as a range that excludes its end
    #[arg(long, value_parser = seeds, default_value = "1..201")]
    pub seeds: (u64, u64),
    /// Simulated minutes of fault injection per seed; defaults to those of `keyval sim run`
    #[arg(long)]
    pub minutes: Option<f64>,
    /// Number of seeds to run in parallel; defaults to one per core
    #[arg(long)]
    pub threads: Option<usize>,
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
    let mut options = RunOptions { options: Options::default(), memory_pressure: false };
    if let Some(minutes) = args.minutes {
        options.options.harm = Duration::from_secs_f64(minutes * 60.0);
    }
    let bugs = if args.bugs.is_empty() { Bug::ALL } else { &args.bugs };
    let mut used_seeds = BTreeSet::new();
    let mut are_all_found = true;
    writeln!(out, "| bug | what is wrong | seed | checker | time |\n|---|---|---|---|---|")?;
    for bug in bugs {
        let began = Instant::now();
        let cells = match find_bug(*bug, args, &options) {
            Ok((seed, violation)) => {
                used_seeds.insert(seed);
                format!("{seed} | {}", violation.checker)
            }
            Err(why) => {
                are_all_found = false;
                format!("{why} |")
            }
        };
        let took = began.elapsed().as_secs_f64();
        writeln!(out, "| {} | {} | {cells} | {took:.0} s |", bug.name(), bug.description())?;
        out.flush()?;
    }
    plant(None);
    let broken = run_seeds(used_seeds.into_iter(), args.threads, &options).broken;
    if let Some(Outcome { seed, violation: Some(violation), .. }) = &broken {
        writeln!(out, "seed {seed} breaks a rule without any bug: {violation}")?;
    }
    Ok(are_all_found && broken.is_none())
}

/// Runs the bug's known seed, and if need be others until one breaks a rule. Returns that seed, or the reason why the bug does not
/// count as found.
fn find_bug(bug: Bug, args: &TeethArgs, options: &RunOptions) -> Result<(u64, Violation), String> {
    plant(Some(bug));
    let known = known_seed(bug).ok_or("planted_bugs.txt has no seed for it")?;
    if let Some(violation) = run_twice(known, options)? {
        return Ok((known, violation));
    }
    let (first, end) = args.seeds;
    let broken = run_seeds(first..end, args.threads, options).broken;
    let seed = broken.ok_or_else(|| format!("not found by seed {known}, nor by {first}..{end}"))?.seed;
    let violation = run_twice(seed, options)?.ok_or_else(|| not_deterministic(seed))?;
    Ok((seed, violation))
}

/// Runs a seed on two threads at once, and returns its violation if both agree.
fn run_twice(seed: u64, options: &RunOptions) -> Result<Option<Violation>, String> {
    std::thread::scope(|scope| {
        let other = scope.spawn(|| options.run(seed));
        let outcome = options.run(seed);
        match other.join() {
            Ok(other) if other.digest == outcome.digest && other.violation == outcome.violation => {
                Ok(outcome.violation)
            }
            _ => Err(not_deterministic(seed)),
        }
    })
}

fn not_deterministic(seed: u64) -> String {
    format!("seed {seed} is not deterministic")
}

fn known_seed(bug: Bug) -> Option<u64> {
    let mut entries = include_str!("planted_bugs.txt").lines().filter_map(|line| line.split_once(' '));
    entries.find(|(name, _)| *name == bug.name())?.1.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_bug_has_a_known_seed_among_the_first_200() {
        for bug in Bug::ALL {
            assert!(known_seed(*bug).is_some_and(|seed| (1..=200).contains(&seed)), "{}", bug.name());
        }
    }
}
