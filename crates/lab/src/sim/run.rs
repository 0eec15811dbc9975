//! `keyval-lab sim run`: runs many seeds in parallel.
//!
//! Results are collected in seed order, so that standard output does not depend on the machine. The elapsed time goes to
//! standard error.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use keyval_os::output;
use keyval_sim::swarm::Outcome;
use keyval_sim::trace::TraceLevel;
use sha2::{Digest, Sha256};

use super::shrink::shrink_and_print;
use super::tally::{Counts, Tally};
use super::{MeshArgs, RunOptions};

/// Arguments of `keyval-lab sim run`.
#[derive(Debug, Args)]
pub struct RunArgs {
    /// One seed, or a range that excludes its end, as in 1..1001
    #[arg(long, value_parser = seeds)]
    seeds: (u64, u64),
    #[command(flatten)]
    mesh: MeshArgs,
    /// Number of seeds to run in parallel; defaults to one per core
    #[arg(long)]
    threads: Option<usize>,
    /// Do not shrink a seed that breaks a rule
    #[arg(long)]
    no_shrink: bool,
    /// Add the results to this file, which accumulates the runs of one commit, and print the totals
    #[arg(long, value_name = "FILE")]
    tally: Option<PathBuf>,
}

pub(super) fn seeds(text: &str) -> Result<(u64, u64), String> {
    let number = |text: &str| text.trim().parse::<u64>().map_err(|_| format!("{text:?} is not a valid seed"));
    match text.split_once("..") {
        Some((first, end)) => Some((number(first)?, number(end)?))
            .filter(|(first, end)| first < end)
            .ok_or_else(|| format!("{text:?} has no seed, because a range excludes its end")),
        None => number(text).map(|seed| (seed, seed + 1)),
    }
}

thread_local! {
    /// The seed that this thread is running, so that the panic hook can name it when an assertion fails.
    static CURRENT_SEED: Cell<Option<u64>> = const { Cell::new(None) };
}

pub(super) fn run(args: &RunArgs) -> ExitCode {
    report_seed_on_panic(&args.mesh, !args.no_shrink);
    let options = args.mesh.options(TraceLevel::Nothing);
    let opened =
        args.tally.as_deref().map(|path| Ok((path, Tally::open(path, &args.mesh.to_args().join(" "), args.seeds)?)));
    let tally = match opened.transpose() {
        Ok(tally) => tally,
        Err::<_, String>(why) => {
            output::complain(format_args!("cannot add to the tally: {why}"));
            return ExitCode::FAILURE;
        }
    };
    let began = Instant::now();
    let total = run_seeds(args.seeds.0..args.seeds.1, args.threads, &options);
    total.report(began.elapsed(), args, tally)
}

/// Runs seeds until one breaks a rule. Uses one thread per core unless `threads` is set.
pub(super) fn run_seeds(
    seeds: impl Iterator<Item = u64> + Send,
    threads: Option<usize>,
    options: &RunOptions,
) -> Total {
    let threads = threads.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from)).max(1);
    let count = seeds.size_hint().0;
    let seeds = Mutex::new(seeds.enumerate());
    let (sender, receiver) = channel();
    std::thread::scope(|scope| {
        for _ in 0..threads {
            let sender = sender.clone();
            scope.spawn(|| run_worker(&seeds, options, sender));
        }
        drop(sender);
        in_order(receiver, count)
    })
}

/// Runs one seed. In a build that aborts on panic, a failed assertion is reported with the seed.
pub(super) fn run_single_seed(seed: u64, options: &RunOptions, mesh: &MeshArgs) -> Outcome {
    report_seed_on_panic(mesh, false);
    CURRENT_SEED.set(Some(seed));
    let outcome = options.run(seed);
    CURRENT_SEED.set(None);
    outcome
}

/// Runs seeds, and sends each outcome with the seed's position, until none is left or the receiver is gone.
fn run_worker(
    seeds: &Mutex<impl Iterator<Item = (usize, u64)>>,
    options: &RunOptions,
    sender: Sender<(usize, Outcome)>,
) {
    let next = || seeds.lock().unwrap_or_else(PoisonError::into_inner).next();
    while let Some((position, seed)) = next() {
        CURRENT_SEED.set(Some(seed));
        let outcome = options.run(seed);
        CURRENT_SEED.set(None);
        let is_broken = outcome.violation.is_some();
        if sender.send((position, outcome)).is_err() || is_broken {
            return;
        }
    }
}

/// The combined results of the seeds that have run.
#[derive(Default)]
pub(super) struct Total {
    pub counts: Counts,
    pub digest: Sha256,
    pub broken: Option<Outcome>,
}

/// Adds up outcomes in seed order, whatever the order in which they finish. Stops at the first violation.
fn in_order(receiver: Receiver<(usize, Outcome)>, count: usize) -> Total {
    let bar = if std::io::stderr().is_terminal() { ProgressBar::new(count as u64) } else { ProgressBar::hidden() };
    let style = ProgressStyle::with_template("{bar:40} {pos}/{len} seeds, {eta} left");
    bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
    let mut total = Total::default();
    let mut ready: BTreeMap<usize, Outcome> = BTreeMap::new();
    let mut next = 0;
    while total.broken.is_none()
        && let Ok((position, outcome)) = receiver.recv()
    {
        ready.insert(position, outcome);
        while total.broken.is_none()
            && let Some(outcome) = ready.remove(&next)
        {
            next += 1;
            bar.inc(1);
            total.add(outcome);
        }
    }
    bar.finish_and_clear();
    total
}

impl Total {
    fn add(&mut self, outcome: Outcome) {
        self.counts.add(&Counts {
            seeds: 1,
            simulated: outcome.simulated,
            events: outcome.events,
            operations: outcome.operations,
            unfinished: outcome.unfinished,
            faults: outcome.faults.iter().map(|(kind, count)| ((*kind).to_string(), *count)).collect(),
        });
        self.digest.update(outcome.digest.to_be_bytes());
        if outcome.violation.is_some() {
            self.broken = Some(outcome);
        }
    }

    /// The digest of all events of all seeds.
    pub fn digest(&self) -> String {
        hex::encode(self.digest.clone().finalize())
    }

    fn report(self, took: Duration, args: &RunArgs, tally: Option<(&Path, Tally)>) -> ExitCode {
        let result = self.print(tally, &mut std::io::stdout().lock());
        let (simulated, took) = (self.counts.simulated.as_secs_f64(), took.as_secs_f64());
        eprintln!("took {took:.1} s: {:.0} times real time", simulated / took);
        if let Err(error) = &result {
            output::complain(format_args!("cannot print the results or add them to the tally: {error}"));
        }
        let Some(Outcome { seed, violation: Some(violation), .. }) = &self.broken else {
            return result.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS);
        };
        output::say(format_args!(
            "seed {seed} breaks a rule: {violation}\nreplay it with: {}",
            args.mesh.replay_command(*seed)
        ));
        if !args.no_shrink {
            shrink_and_print(*seed, &args.mesh);
        }
        ExitCode::FAILURE
    }

    fn print(&self, tally: Option<(&Path, Tally)>, out: &mut impl Write) -> std::io::Result<()> {
        // Save the tally first, because printing fails if standard output is closed.
        let tally = match tally {
            Some((path, mut tally)) => {
                tally.add(path, self)?;
                Some(tally)
            }
            None => None,
        };
        print_counts(&self.counts, out)?;
        writeln!(out, "digest {}", self.digest())?;
        tally.map_or(Ok(()), |tally| tally.print(out))
    }
}

/// Prints the totals of simulation runs.
pub(super) fn print_counts(counts: &Counts, out: &mut impl Write) -> std::io::Result<()> {
    let (answered, unanswered) = counts.operations;
    writeln!(out, "{} seeds, {:.1} simulated hours", counts.seeds, counts.simulated.as_secs_f64() / 3600.0)?;
    writeln!(out, "{} events; {answered} client operations answered, {unanswered} unanswered", counts.events)?;
    if counts.unfinished > 0 {
        writeln!(out, "{} key histories had too many concurrent operations to check", counts.unfinished)?;
    }
    let (mut pipelines, mut groups, mut memory, mut faults) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for (kind, count) in &counts.faults {
        match kind.split_once('_') {
            Some(("pipeline", kind)) => pipelines.push(format!("{} {count}", kind.replace('_', " "))),
            Some(("group", kind)) => groups.push(format!("{} {count}", kind.replace('_', " "))),
            Some(("memory", kind)) => memory.push(format!("{} {count}", kind.replace('_', " "))),
            _ => faults.push(format!("{kind} {count}")),
        }
    }
    for (title, counts) in [("pipelines", pipelines), ("groups", groups), ("memory", memory)] {
        if !counts.is_empty() {
            writeln!(out, "{title}: {}", counts.join(", "))?;
        }
    }
    writeln!(out, "faults: {}", faults.join(", "))
}

/// In a build that aborts on panic, installs a hook that first reports the failing seed, and optionally shrinks it.
fn report_seed_on_panic(mesh: &MeshArgs, shrink: bool) {
    static FIRST: Mutex<()> = Mutex::new(());
    if !cfg!(panic = "abort") {
        return;
    }
    let mesh = mesh.clone();
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let Some(seed) = CURRENT_SEED.get() else { return default_hook(panic) };
        // Other threads may panic meanwhile. Report only the first.
        let _first = FIRST.lock();
        default_hook(panic);
        let replay_command = mesh.replay_command(seed);
        eprintln!("seed {seed} breaks a rule: assertions: {panic}\nreplay it with: {replay_command}");
        eprintln!(
            "to see the preceding events, use a build that survives the panic: cargo run --profile long -- {}",
            replay_command.trim_start_matches("keyval ")
        );
        if shrink {
            shrink_and_print(seed, &mesh);
        }
        std::process::exit(1);
    }));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_without_a_seed_is_refused() {
        assert_eq!([seeds("5"), seeds("5..6")], [Ok((5, 6)), Ok((5, 6))]);
        assert!(seeds("5..5").is_err() && seeds("101..1").is_err());
    }
}
