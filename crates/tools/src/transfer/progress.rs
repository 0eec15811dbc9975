//! Reports progress and lag from a thread of its own, so that the lag keeps growing on screen while the target stalls.
//!
//! A terminal gets one line that is redrawn. Otherwise a line goes to standard output every second, and for each new phase.

use std::fmt::Display;
use std::io::{self, IsTerminal};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use indicatif::{HumanBytes, ProgressBar, ProgressStyle};
use keyval_os::output::{complain, say};
use serde::Serialize;

use super::losses::Losses;

const INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    #[default]
    Receiving,
    Loading,
    Copying,
    Following,
    Reconnecting,
    CuttingOver,
    Scanning,
    Done,
}

/// How far the target is behind one stream of the source.
pub struct Lag {
    pub snapshot_bytes: u64,
    pub bytes: u64,
    /// Since when the source has had, or may have had, a write that is not applied.
    pub since: Option<Instant>,
    pub is_disconnected: bool,
}

/// A stream of the source that another thread receives.
pub trait Inflow: Send {
    fn lag(&self) -> Lag;
}

#[derive(Default)]
pub struct Status {
    phase: Phase,
    /// Keys that were written from snapshots or scans.
    pub keys: u64,
    pub loaded_bytes: u64,
    /// The number of writes read from the source.
    pub commands: u64,
    /// How often a key was copied again instead of replayed.
    pub recopied: u64,
    /// Since when some key may have been out of date, apart from the lag of `feeds`.
    pub stale_since: Option<Instant>,
    pub feeds: Vec<Box<dyn Inflow>>,
    /// How many ranges a mirror has not copied completely. None in a migration.
    pub ranges_left: Option<usize>,
    /// Whether a mirror cannot read its source.
    pub is_disconnected: bool,
}

/// One line of `--json`.
#[derive(Serialize)]
struct Report {
    phase: Phase,
    keys: u64,
    snapshot_bytes: u64,
    loaded_bytes: u64,
    commands: u64,
    recopied: u64,
    lag_bytes: u64,
    lag_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    ranges_left: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    live: Option<bool>,
    #[serde(flatten)]
    losses: Losses,
    /// What the source's clients will miss in the target, although nothing was lost.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    not_copied: Vec<String>,
}

impl Status {
    fn report(&self) -> Report {
        let &Self { mut phase, keys, loaded_bytes, commands, recopied, ranges_left, mut is_disconnected, .. } = self;
        let (mut snapshot_bytes, mut lag_bytes, mut behind_since) = (0, 0, self.stale_since);
        for lag in self.feeds.iter().map(|feed| feed.lag()) {
            snapshot_bytes += lag.snapshot_bytes;
            lag_bytes += lag.bytes;
            behind_since = behind_since.into_iter().chain(lag.since).min();
            is_disconnected |= lag.is_disconnected;
        }
        if phase == Phase::Following && is_disconnected {
            phase = Phase::Reconnecting;
        } else if phase == Phase::Following && ranges_left > Some(0) {
            phase = Phase::Copying;
        }
        let lag_ms = behind_since.map_or(0, |since| since.elapsed().as_millis() as u64);
        Report {
            phase,
            keys,
            snapshot_bytes,
            loaded_bytes,
            commands,
            recopied,
            lag_bytes,
            lag_ms,
            ranges_left,
            live: None,
            losses: Losses::default(),
            not_copied: Vec::new(),
        }
    }
}

impl Display for Report {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { keys, commands, recopied, lag_ms, .. } = self;
        let [snapshot, loaded, lag] = [self.snapshot_bytes, self.loaded_bytes, self.lag_bytes].map(HumanBytes);
        let counts = format!("{keys} keys loaded, {commands} writes followed, {recopied} keys copied again");
        // A mirror reads the present state of keys, so no bytes queue up for it.
        let lag = if self.ranges_left.is_some() { format!("{lag_ms} ms") } else { format!("{lag_ms} ms, {lag}") };
        match self.phase {
            Phase::Copying => write!(f, "copying: {} ranges left, lag {lag}; {counts}", self.ranges_left.unwrap_or(0)),
            Phase::Receiving => write!(f, "receiving the snapshot: {snapshot}"),
            Phase::Loading => write!(f, "loading the snapshot: {loaded} of {snapshot}, {keys} keys"),
            Phase::Following => write!(f, "following: lag {lag}; {counts}"),
            Phase::Reconnecting => write!(f, "reconnecting to the source: lag {lag_ms} ms; {counts}"),
            Phase::CuttingOver => write!(f, "cutting over: lag {lag}; {counts}"),
            Phase::Scanning => write!(f, "scanning: {keys} keys"),
            Phase::Done => {
                let is_live = self.live == Some(true);
                match is_live {
                    true => write!(f, "cut-over complete: {counts}.")?,
                    false => write!(f, "copied {keys} keys. This copy is not live: check it with --verify.")?,
                }
                match &self.not_copied[..] {
                    [] if is_live => write!(f, " Switch the clients now."),
                    [] => Ok(()),
                    missing => write!(f, " Switch only the clients that do not need {}.", missing.join(" or ")),
                }
            }
        }
    }
}

struct Shared {
    status: Mutex<Status>,
    /// The status line that is redrawn in place. `None` unless progress goes to a terminal.
    bar: Option<ProgressBar>,
    json: bool,
}

impl Shared {
    fn status(&self) -> MutexGuard<'_, Status> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Shows the current status, or returns false once the run has ended. Holding the lock keeps the lines in order.
    fn show(&self) -> bool {
        let status = self.status();
        match &self.bar {
            _ if status.phase == Phase::Done => return false,
            Some(bar) => bar.set_message(status.report().to_string()),
            None => self.print(&status.report()),
        }
        true
    }

    fn print(&self, report: &Report) {
        if self.json { say(serde_json::json!(report)) } else { say(report) }
    }
}

pub struct ProgressDisplay(Arc<Shared>);

impl ProgressDisplay {
    pub fn start(json: bool) -> Self {
        let style = ProgressStyle::with_template("{wide_msg}").expect("a valid template");
        let is_terminal = !json && io::stdout().is_terminal() && io::stderr().is_terminal();
        let bar = is_terminal.then(|| ProgressBar::no_length().with_style(style)).filter(|bar| !bar.is_hidden());
        let shared = Arc::new(Shared { status: Mutex::default(), bar, json });
        let reporter = Arc::clone(&shared);
        thread::spawn(move || {
            thread::sleep(INTERVAL); // polling interval
            while reporter.show() {
                thread::sleep(INTERVAL); // polling interval
            }
        });
        Self(shared)
    }

    pub fn update(&self, change: impl FnOnce(&mut Status)) {
        change(&mut self.0.status());
    }

    pub fn enter(&self, phase: Phase) {
        self.update(|status| status.phase = phase);
        self.0.show();
    }

    pub fn notice(&self, message: impl Display) {
        match &self.0.bar {
            Some(bar) => bar.suspend(|| complain(message)),
            None => complain(message),
        }
    }

    /// Prints the result of a run that succeeded.
    pub fn finish(&self, is_live: bool, losses: Losses, not_copied: Vec<String>) {
        self.stop();
        let report =
            Report { live: Some(is_live), lag_bytes: 0, lag_ms: 0, losses, not_copied, ..self.0.status().report() };
        self.0.print(&report);
    }

    fn stop(&self) {
        self.update(|status| status.phase = Phase::Done);
        self.0.bar.iter().for_each(ProgressBar::finish_and_clear);
    }
}

impl Drop for ProgressDisplay {
    fn drop(&mut self) {
        self.stop();
    }
}
