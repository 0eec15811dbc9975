//! What the user can do to a running migration or mirror: ask for the cut-over, or interrupt it.

use std::io::{self, IsTerminal};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, process, thread};

use tokio::signal::unix::{SignalKind, signal};

use super::report_failure;

/// Who asked for the cut-over.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Requester {
    /// SIGUSR1 or `--cut-over`. A script learns of a failed cut-over from the exit code.
    Script,
    /// `cutover` typed on the terminal. After a failed cut-over, the person can try again.
    Terminal,
}

#[derive(Clone, Default)]
pub struct Triggers {
    by_script: Arc<AtomicBool>,
    by_terminal: Arc<AtomicBool>,
    is_service: Arc<AtomicBool>,
}

impl Triggers {
    /// From now on SIGUSR1 requests the cut-over, and SIGINT and SIGTERM end the process with the failure `interrupted`.
    pub fn install(json: bool, interrupted: &'static str) -> Result<Self, String> {
        let triggers = Self::default();
        triggers.clone().listen(json, interrupted).map_err(|error| format!("cannot handle signals: {error}"))?;
        Ok(triggers)
    }

    fn listen(self, json: bool, interrupted: &'static str) -> io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
        let install = |kind| runtime.block_on(async { signal(kind) });
        let mut cut_over = install(SignalKind::user_defined1())?;
        let (mut interrupt, mut terminate) = (install(SignalKind::interrupt())?, install(SignalKind::terminate())?);
        let listen = async move {
            loop {
                tokio::select! {
                    _ = cut_over.recv() => self.request_cut_over(),
                    _ = interrupt.recv() => break,
                    _ = terminate.recv() => {
                        if self.is_service.load(Ordering::Relaxed) && !self.by_script.load(Ordering::Relaxed) {
                            process::exit(0);
                        }
                        break;
                    }
                }
            }
        };
        thread::spawn(move || {
            runtime.block_on(listen);
            report_failure(interrupted, json);
            process::exit(1);
        });
        Ok(())
    }

    /// Makes the line `cutover` request the cut-over, if the process is in the foreground of a terminal. Returns whether it is.
    pub fn watch_terminal(&self) -> bool {
        let is_ours = io::stdin().is_terminal() && !is_background_job();
        if is_ours {
            let requested = Arc::clone(&self.by_terminal);
            thread::spawn(move || {
                for line in io::stdin().lines().map_while(io::Result::ok) {
                    // A stray Enter must not end the copy of a source that happens to be quiet.
                    requested.fetch_or(line.trim().eq_ignore_ascii_case("cutover"), Ordering::Relaxed);
                }
            });
        }
        is_ours
    }

    /// Makes SIGTERM an ordinary way to stop, as a service manager expects, unless a script waits for the cut-over.
    pub fn run_as_service(&self) {
        self.is_service.store(true, Ordering::Relaxed);
    }

    pub fn request_cut_over(&self) {
        self.by_script.store(true, Ordering::Relaxed);
    }

    /// Who has asked for the cut-over, if anyone. A terminal's request is consumed; a script's stays, so that it outlasts a
    /// restart of the copy.
    pub fn cut_over_request(&self) -> Option<Requester> {
        match self.by_script.load(Ordering::Relaxed) {
            true => Some(Requester::Script),
            false => self.by_terminal.swap(false, Ordering::Relaxed).then_some(Requester::Terminal),
        }
    }
}

/// Whether this process is a background job, which reading the terminal would stop. In `/proc/self/stat`, the third field after
/// the name is the process group, and the sixth the terminal's foreground group.
fn is_background_job() -> bool {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
    fields.get(2) != fields.get(5)
}
