//! Keeps a panic in a backup from ending the node. Otherwise the next node would repeat the backup, and end in the same way.
//!
//! Release builds do not unwind, so the panic cannot be caught. The panic hook reports it and suspends the thread for good. That is
//! safe because the thread reaches the node's state only through a socket.

use std::cell::Cell;
use std::fmt::Display;
use std::thread;

type Reporter = Box<dyn FnOnce(String)>;

thread_local! {
    static REPORTER: Cell<Option<Reporter>> = const { Cell::new(None) };
}

/// Marks the current thread as a backup's.
pub(super) fn report_to(reporter: impl FnOnce(String) + 'static) {
    REPORTER.set(Some(Box::new(reporter)));
}

/// For the panic hook. It does not return on the thread of a backup.
pub(crate) fn contain_panic(panic: &dyn Display) {
    if let Ok(Some(report)) = REPORTER.try_with(Cell::take) {
        report(panic.to_string());
        loop {
            thread::park();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn only_the_panic_of_a_backup_thread_is_contained() {
        contain_panic(&"on another thread");
        let (sender, reports) = mpsc::channel();
        let backup = thread::spawn(move || {
            report_to(move |panic| sender.send(panic).unwrap());
            contain_panic(&"a bug");
        });
        assert_eq!(reports.recv().unwrap(), "a bug");
        assert!(!backup.is_finished());
    }
}
