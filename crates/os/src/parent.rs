//! Makes the kernel kill this process when its parent exits (`PR_SET_PDEATHSIG`), so that no node outlives `keyval local`.
//!
//! The kernel watches the thread that started the child, so children must be started from the main thread.

use rustix::process::{Signal, getppid, set_parent_process_death_signal};

/// Makes this process exit with its parent, whose pid must be `parent`.
///
/// # Errors
/// If the parent has already exited, or the system does not support this.
pub fn exit_with_parent(parent: i32) -> Result<(), String> {
    set_parent_process_death_signal(Some(Signal::KILL))
        .map_err(|error| format!("cannot be tied to process {parent}: {error}"))?;
    // The parent may have exited before the signal was set.
    match getppid() {
        Some(now) if now.as_raw_nonzero().get() == parent => Ok(()),
        _ => Err(format!("process {parent}, which started this node, has ended")),
    }
}
