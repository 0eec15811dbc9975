//! Sends signals to a node's process, after checking that it is that node.
//!
//! A process id may have been reused. So the process is opened as a pidfd first, then checked, then signalled through the pidfd.

use std::fs;
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use keyval_local::layout::NodeInfo;

/// A handle for signalling a process that was verified to be the expected keyval process, even if its id is reused later.
pub(super) struct Process {
    pid: u32,
    pidfd: OwnedFd,
}

impl Process {
    /// The process of a node, if it is still a keyval process with that node's directory.
    pub(super) fn of_node(node: &NodeInfo) -> Result<Self, String> {
        let folder = format!("--set=node.data_dir={}", node.data_dir.display());
        let matches_arguments = |arguments: &[String]| {
            arguments.get(1).is_some_and(|argument| argument == "node") && arguments.contains(&folder)
        };
        let why = format!("{}: process {} is not a keyval node in {}", node.name, node.pid, node.data_dir.display());
        Self::open_verified(node.pid, matches_arguments).ok_or(why)
    }

    /// The `keyval local` process that started a node, provided that it handles SIGUSR1, which asks it to restart exited nodes.
    pub(super) fn of_local(node: &NodeInfo) -> Result<Self, String> {
        let why = format!("{} was not started by `keyval local`, so it would not be restarted", node.name);
        let parent = status(node.pid, "PPid").and_then(|pid| pid.parse().ok()).ok_or_else(|| why.clone())?;
        let local =
            Self::open_verified(parent, |arguments| arguments.get(1).is_some_and(|argument| argument == "local"))
                .ok_or_else(|| why.clone())?;
        let caught = status(parent, "SigCgt").and_then(|mask| u64::from_str_radix(&mask, 16).ok()).unwrap_or_default();
        // SIGUSR1 would terminate a process that has no handler for it.
        let has_handler = caught & 1 << (Signal::USR1.as_raw() - 1) != 0;
        if has_handler { Ok(local) } else { Err(why) }
    }

    fn open_verified(pid: u32, matches_arguments: impl Fn(&[String]) -> bool) -> Option<Self> {
        let pidfd = pidfd_open(Pid::from_raw(i32::try_from(pid).ok()?)?, PidfdFlags::empty()).ok()?;
        let exe = fs::read_link(format!("/proc/{pid}/exe")).ok()?;
        // The kernel appends " (deleted)" if the binary was rebuilt after the process started.
        let name = exe.file_name()?.to_str()?.trim_end_matches(" (deleted)");
        let line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let arguments: Vec<String> =
            line.split(|byte| *byte == 0).map(|argument| String::from_utf8_lossy(argument).into()).collect();
        (name == "keyval" && matches_arguments(&arguments)).then_some(Self { pid, pidfd })
    }

    /// Sends a signal through the pidfd.
    pub(super) fn signal(&self, signal: Signal) -> Result<(), String> {
        pidfd_send_signal(&self.pidfd, signal).map_err(|error| format!("process {}: {error}", self.pid))
    }

    /// Whether the process has exited and closed its client port. The kernel releases its memory before its sockets.
    pub(super) fn is_gone(&self, node: &NodeInfo) -> bool {
        let exe = format!("/proc/{}/exe", self.pid);
        fs::read_link(Path::new(&exe)).is_err() && TcpStream::connect(&node.client).is_err()
    }
}

/// A field of /proc/PID/status.
fn status(pid: u32, field: &str) -> Option<String> {
    let text = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let value = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    value.map(|value| value.trim().to_owned())
}

/// The action that undoes the current fault, in case this process exits early.
static PENDING_UNDO: Mutex<Option<Box<dyn Fn() + Send>>> = Mutex::new(None);

/// A guard that undoes a fault when it is dropped, unless [`undo_faults`] already has.
pub(super) struct Undo;

impl Undo {
    /// Registers the undo action. There is only one at a time, since only one node has a fault at a time.
    pub(super) fn register(act: impl Fn() + Send + 'static) -> Self {
        *PENDING_UNDO.lock().unwrap_or_else(PoisonError::into_inner) = Some(Box::new(act));
        Self
    }
}

impl Drop for Undo {
    fn drop(&mut self) {
        undo_faults();
    }
}

/// Runs the pending undo action, if any. Call this before exiting the process.
pub(super) fn undo_faults() {
    let pending = PENDING_UNDO.lock().unwrap_or_else(PoisonError::into_inner).take();
    pending.into_iter().for_each(|act| act());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(pid: u32) -> NodeInfo {
        let address = || "127.0.0.1:1".to_owned();
        NodeInfo {
            name: "node-1".into(),
            id: String::new(),
            pid,
            client: address(),
            cluster: address(),
            console: address(),
            peer: address(),
            data_dir: "/nowhere".into(),
            log: "/nowhere.log".into(),
        }
    }

    #[test]
    fn an_unrelated_process_is_never_taken_for_a_node() {
        let me = std::process::id();
        for pid in [me, 0, u32::MAX] {
            let refused = Process::of_node(&node(pid)).err().expect("the process is not a node");
            assert!(refused.contains("is not a keyval node in /nowhere"), "{refused}");
            assert!(Process::of_local(&node(pid)).is_err());
        }
    }

    #[test]
    fn a_fault_is_undone_only_once() {
        use std::sync::Arc;
        use std::sync::atomic::{AtomicU32, Ordering};
        let runs = Arc::new(AtomicU32::new(0));
        let count = Arc::clone(&runs);
        let undo = Undo::register(move || {
            count.fetch_add(1, Ordering::Relaxed);
        });
        undo_faults();
        drop(undo);
        assert_eq!(runs.load(Ordering::Relaxed), 1);
    }
}
