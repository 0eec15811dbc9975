//! The signals that ask a command-line tool to stop, and SIGHUP for a server.

use std::{fs, io, thread};

use tokio::signal::unix::{Signal, SignalKind, signal};

/// A listener for SIGINT, SIGTERM and SIGHUP. Under `nohup`, SIGHUP stays ignored.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
    /// Present until the first signal. A closing terminal can send SIGHUP twice, and tools take a
    /// second signal as the order to stop without cleaning up.
    hang_up: Option<Signal>,
}

impl Signals {
    /// Installs the signal handlers. Must be called inside a Tokio runtime.
    ///
    /// # Errors
    /// When a handler cannot be installed.
    pub fn new() -> io::Result<Self> {
        let hang_up = if is_ignored(SignalKind::hangup()) { None } else { Some(signal(SignalKind::hangup())?) };
        Ok(Self { interrupt: signal(SignalKind::interrupt())?, terminate: signal(SignalKind::terminate())?, hang_up })
    }

    /// Waits for the next signal, and returns its name.
    pub async fn recv(&mut self) -> &'static str {
        let hang_up = async { self.hang_up.as_mut()?.recv().await };
        let name = tokio::select! {
            _ = self.interrupt.recv() => "SIGINT",
            _ = self.terminate.recv() => "SIGTERM",
            Some(()) = hang_up => "SIGHUP",
        };
        // The handler stays installed, so a later SIGHUP has no effect.
        self.hang_up = None;
        name
    }
}

/// Makes SIGHUP call `report`, on a thread of its own, instead of ending the process.
///
/// # Errors
/// When the handler cannot be installed.
pub fn survive_hang_ups(report: fn()) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let mut hang_up = runtime.block_on(async { signal(SignalKind::hangup()) })?;
    let listen = move || {
        while runtime.block_on(hang_up.recv()).is_some() {
            report();
        }
    };
    thread::Builder::new().name("hang-up".into()).spawn(listen).map(drop)
}

/// Whether this process ignores a signal. `SigIgn` is a hexadecimal mask, whose lowest bit is
/// signal 1.
fn is_ignored(kind: SignalKind) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let Some(mask) = status.lines().find_map(|line| line.strip_prefix("SigIgn:")) else { return false };
    u128::from_str_radix(mask.trim(), 16).is_ok_and(|mask| (mask >> (kind.as_raw_value() - 1)) & 1 == 1)
}
