//! Stops a long-running tool on SIGINT, SIGTERM or SIGHUP. The first signal asks it to finish its current step and report. The second
//! runs its clean-up function and exits.

use std::process;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use keyval_os::signals::Signals;

/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Whether a stop has been requested.
#[derive(Clone, Debug, Default)]
pub struct Stop {
    asked: Arc<AtomicBool>,
}

impl Stop {
    /// Installs the signal handlers. `clean_up` runs on the second signal and on a panic.
    pub fn listen(clean_up: fn()) -> Result<Self, String> {
        let usual = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            clean_up();
            usual(panic);
        }));
        let stop = Self::default();
        let asked = Arc::clone(&stop.asked);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| format!("cannot start: {error}"))?;
        let mut signals = {
            let _inside = runtime.enter();
            Signals::new().map_err(|error| format!("cannot wait for signals: {error}"))?
        };
        thread::spawn(move || {
            runtime.block_on(async {
                signals.recv().await;
                asked.store(true, Ordering::Relaxed);
                signals.recv().await;
            });
            clean_up();
            process::exit(1);
        });
        Ok(stop)
    }

    /// Whether a signal has arrived.
    pub fn is_requested(&self) -> bool {
        self.asked.load(Ordering::Relaxed)
    }

    /// Sleeps for `span`, or until a stop is requested.
    pub fn wait(&self, span: Duration) {
        let start = Instant::now();
        while !self.is_requested() && start.elapsed() < span {
            thread::sleep(POLL_INTERVAL.min(span.saturating_sub(start.elapsed()))); // polling interval
        }
    }
}
