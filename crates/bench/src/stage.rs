//! The shared state of a run: round count and length, the case filter, and progress output.

use std::cell::Cell;
use std::fmt::Display;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

use super::load::Measurement;
use super::servers::Cpu;
use super::{RunArguments, RunPart, instructions};
use keyval_local::stop::Stop;
use keyval_os::output::say;

/// The options and the progress output that all parts share.
pub(super) struct Stage {
    pub(super) quick: bool,
    pub(super) rounds: usize,
    pub(super) measured: Duration,
    /// The size to which the mesh of `breadth` grows.
    pub(super) nodes: Option<u16>,
    /// The file with Debian's package records.
    pub(super) packages: Option<PathBuf>,
    /// The folder with passages and their embeddings.
    pub(super) corpus: Option<PathBuf>,
    /// Another keyval binary, which takes the place of Valkey and Redis.
    baseline: Option<PathBuf>,
    counts_instructions: bool,
    filter: Option<String>,
    stop: Stop,
    bar: ProgressBar,
    steps: Cell<u64>,
}

impl Stage {
    pub(super) fn new(arguments: &RunArguments) -> Result<Self, String> {
        let (rounds, seconds) = match arguments.parts[..] {
            _ if arguments.quick => (3, 0.1),
            [RunPart::CrossRange | RunPart::Growth | RunPart::Layouts | RunPart::Ordering | RunPart::Queues] => {
                (3, 1.0)
            }
            [RunPart::Breadth] => (3, 0.3),
            _ => (5, 2.0),
        };
        let baseline = arguments.baseline.as_deref().map(|path| check_baseline(path, &arguments.parts)).transpose()?;
        // Counting costs the servers time, so it is left out of the comparisons with other servers.
        let counts_instructions = baseline.is_some() && instructions::can_count();
        if baseline.is_some() && !counts_instructions {
            say("Instructions are not counted, because `perf stat -e instructions:u true` gives no count here.");
        }
        let bar = if std::io::stderr().is_terminal() { ProgressBar::new_spinner() } else { ProgressBar::hidden() };
        let style = ProgressStyle::with_template("{spinner} {elapsed}  step {pos}  {msg}");
        bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_spinner()));
        Ok(Self {
            quick: arguments.quick,
            rounds: arguments.rounds.map_or(rounds, usize::from),
            measured: Duration::from_secs_f64(arguments.seconds.unwrap_or(seconds)),
            nodes: arguments.nodes,
            packages: arguments.packages.clone(),
            corpus: arguments.corpus.clone(),
            baseline,
            counts_instructions,
            filter: arguments.filter.clone(),
            stop: Stop::listen(|| ())?,
            bar,
            steps: Cell::new(0),
        })
    }

    /// The keyval binaries to measure: this one, as `None`, and then the baseline.
    pub(super) fn programs(&self) -> Vec<Option<&Path>> {
        std::iter::once(None).chain(self.baseline.as_deref().map(Some)).collect()
    }

    /// Those of the other servers that take part: all, or none beside a baseline.
    pub(super) fn others<'a>(&self, names: &[&'a str]) -> Vec<&'a str> {
        if self.baseline.is_some() { Vec::new() } else { names.to_vec() }
    }

    /// Runs a round on `servers`, and counts their instructions if this run does.
    pub(super) fn counted(
        &self,
        servers: &Cpu,
        round: impl FnOnce() -> Result<Measurement, String>,
    ) -> Result<Measurement, String> {
        if self.counts_instructions { instructions::count(servers, round) } else { round() }
    }

    /// The unmeasured time before each round.
    pub(super) fn warm_up(&self) -> Duration {
        self.measured / 4
    }

    /// Whether the filter selects a case.
    pub(super) fn wants(&self, title: &str) -> bool {
        self.filter.as_ref().is_none_or(|filter| filter.split(',').any(|part| title.contains(part)))
    }

    /// Like `wants`, for a slow case that a quick run skips unless the filter names it.
    pub(super) fn has_time_for(&self, title: &str) -> bool {
        self.wants(title) && (!self.quick || self.filter.is_some())
    }

    /// Shows the current activity. Fails if a stop has been requested.
    pub(super) fn progress(&self, doing: impl Display) -> Result<(), String> {
        self.steps.set(self.steps.get() + 1);
        self.bar.set_position(self.steps.get());
        self.bar.set_message(doing.to_string());
        self.bar.tick();
        if self.is_over() { Err("interrupted".to_owned()) } else { Ok(()) }
    }

    /// Whether a stop has been requested.
    pub(super) fn is_over(&self) -> bool {
        self.stop.is_requested()
    }

    /// Prints a line of results.
    pub(super) fn say(&self, line: impl Display) {
        self.bar.suspend(|| say(line));
    }

    /// Ends the progress output.
    pub(super) fn finish(&self) {
        self.bar.finish_and_clear();
    }
}

/// The absolute path of the baseline, if it exists and all `parts` can use it.
fn check_baseline(path: &Path, parts: &[RunPart]) -> Result<PathBuf, String> {
    let is_supported = |part: &RunPart| {
        matches!(
            part,
            RunPart::Headline
                | RunPart::Cluster
                | RunPart::Types
                | RunPart::Breadth
                | RunPart::Queues
                | RunPart::Compare
                | RunPart::Search
        )
    };
    if parts.is_empty() || !parts.iter().all(is_supported) {
        return Err(
            "--baseline works with the parts headline, cluster, types, breadth, queues, compare and search; name some of them"
                .to_owned(),
        );
    }
    std::fs::canonicalize(path).map_err(|error| format!("--baseline {}: {error}", path.display()))
}
