//! Reports progress and lag from a thread of its own, so that the lag keeps growing on screen while the mesh stalls.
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

use super::live::Feed;

const INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    #[default]
    Receiving,
    Loading,
    Following,
    Reconnecting,
    CuttingOver,
    Scanning,
    Done,
}

#[derive(Default)]
pub struct Status {
    phase: Phase,
    /// Keys that were written from snapshots or scans.
    pub keys: u64,
    pub loaded_bytes: u64,
    /// The number of writes read from the replication streams.
    pub commands: u64,
    /// How often a key was copied again instead of replayed.
    pub recopied: u64,
    /// Since when some key has been waiting to be copied again.
    pub stale_since: Option<Instant>,
    pub feeds: Vec<Feed>,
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
    live: Option<bool>,
}

impl Status {
    fn report(&self) -> Report {
        let &Self { mut phase, keys, loaded_bytes, commands, recopied, .. } = self;
        let (mut snapshot_bytes, mut lag_bytes, mut behind_since) = (0, 0, self.stale_since);
        for feed in self.feeds.iter().map(Feed::state) {
            snapshot_bytes += feed.snapshot_bytes;
            lag_bytes += feed.lag_bytes();
            behind_since = behind_since.into_iter().chain(feed.behind_since()).min();
            if feed.disconnected_since.is_some() && phase == Phase::Following {
                phase = Phase::Reconnecting;
            }
        }
        let lag_ms = behind_since.map_or(0, |since| since.elapsed().as_millis() as u64);
        Report { phase, keys, snapshot_bytes, loaded_bytes, commands, recopied, lag_bytes, lag_ms, live: None }
    }
}

impl Display for Report {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { keys, commands, recopied, lag_ms, .. } = self;
        let [snapshot, loaded, lag] = [self.snapshot_bytes, self.loaded_bytes, self.lag_bytes].map(HumanBytes);
        let counts = format!("{keys} keys loaded, {commands} writes followed, {recopied} keys copied again");
        match self.phase {
            Phase::Receiving => write!(f, "receiving the snapshot: {snapshot}"),
            Phase::Loading => write!(f, "loading the snapshot: {loaded} of {snapshot}, {keys} keys"),
            Phase::Following => write!(f, "following: lag {lag_ms} ms, {lag}; {counts}"),
            Phase::Reconnecting => write!(f, "reconnecting to the source: lag {lag_ms} ms; {counts}"),
            Phase::CuttingOver => write!(f, "cutting over: lag {lag_ms} ms, {lag}; {counts}"),
            Phase::Scanning => write!(f, "scanning: {keys} keys"),
            Phase::Done if self.live == Some(true) => write!(f, "cut-over complete: {counts}. Switch the clients now."),
            Phase::Done => write!(f, "copied {keys} keys. This copy is not live: check it with --verify."),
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

    /// Shows the current status, or returns false once the migration has ended. Holding the lock keeps the lines in order.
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

pub struct Progress(Arc<Shared>);

impl Progress {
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

    /// Prints the result of a migration that succeeded.
    pub fn finish(&self, is_live: bool) {
        self.stop();
        let report = Report { live: Some(is_live), lag_bytes: 0, lag_ms: 0, ..self.0.status().report() };
        self.0.print(&report);
    }

    fn stop(&self) {
        self.update(|status| status.phase = Phase::Done);
        self.0.bar.iter().for_each(ProgressBar::finish_and_clear);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.stop();
    }
}
