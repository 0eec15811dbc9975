//! Stops a test's background threads when the test ends, even by a panic. Otherwise the test would wait for them forever, or they
//! would write to the next mesh that uses the same ports.

use std::sync::{Arc, Weak};

/// A guard whose drop stops the threads. With scoped threads, it must be dropped inside the scope.
pub struct BackgroundThreads(#[expect(dead_code, reason = "only its drop matters")] Arc<()>);

/// Lets a background thread check whether its [`BackgroundThreads`] has been dropped.
#[derive(Clone)]
pub struct StopSignal(Weak<()>);

impl BackgroundThreads {
    pub fn start() -> (Self, StopSignal) {
        let background = Arc::new(());
        let stop_signal = StopSignal(Arc::downgrade(&background));
        (Self(background), stop_signal)
    }
}

impl StopSignal {
    pub fn is_set(&self) -> bool {
        self.0.strong_count() == 0
    }
}
