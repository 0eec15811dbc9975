//! `keyval sim plants` and `keyval sim teeth`: lists the bugs that can be planted, and measures how many seeds it takes to find each.
//!
//! A bug counts as found when a seed breaks a rule with it, and a replay of that seed gives the same violation and digest.

use std::io::Write;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use keyval_faults::planted::{Bug, plant};
use keyval_sim::swarm::Options;

use super::RunOptions;
use super::run::{run_seeds, seeds};

/// Arguments of `keyval sim teeth`.
#[derive(Debug, Args)]
pub struct TeethArgs {
    /// The bugs to plant; defaults to all
    pub bugs: Vec<Bug>,
    /// The seeds to try, in order, as a range that excludes its end
    #[arg(long, value_parser = seeds, default_value = "1..301")]
    pub seeds: (u64, u64),
    /// Simulated minutes of fault injection per seed
    #[arg(long, default_value_t = 10.0)]
    pub minutes: f64,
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
    writeln!(out, "| bug | what is wrong | seeds until found | checker | time |\n|---|---|---|---|---|")?;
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

/// Runs seeds with a bug until one breaks a rule, then replays that seed. Returns the table cells for the number of seeds and the
/// checker, or the reason why the bug does not count as found.
fn find_bug(bug: Bug, args: &TeethArgs) -> Result<String, String> {
    let options = Options { harm: Duration::from_secs_f64(args.minutes * 60.0), ..Options::default() };
    let options = RunOptions { options, memory_pressure: matches!(bug, Bug::EvictsProtected | Bug::ScopeUnlimited) };
    plant(Some(bug));
    let total = run_seeds(args.seeds, args.threads, &options);
    let broken = total.broken.ok_or_else(|| format!("not found in {} seeds", total.counts.seeds))?;
    let replay = options.run(broken.seed);
    let violation = broken.violation.ok_or("a seed breaks no rule")?;
    eprintln!("{}: seed {} breaks a rule: {violation}", bug.name(), broken.seed);
    if replay.violation.as_ref() != Some(&violation) || replay.digest != broken.digest {
        return Err(format!("seed {} is not deterministic", broken.seed));
    }
    Ok(format!("{} | {}", total.counts.seeds, violation.checker))
}
