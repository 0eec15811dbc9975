//! What the stores and the coordinators of a node share for scripts.
//!
//! `SCRIPT KILL` goes to the head of every range. A store that receives it also stops the long cross-range scripts of its node.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// The kill flags of the cross-range scripts that have run for long on one node.
#[derive(Debug, Default)]
pub struct LongScripts(Mutex<Vec<Weak<AtomicBool>>>);

impl LongScripts {
    /// Lists a script for as long as the returned flag lives.
    pub(crate) fn enter(&self) -> Arc<AtomicBool> {
        let flag = Arc::default();
        self.running().push(Arc::downgrade(&flag));
        flag
    }

    /// Asks all these scripts to stop. Returns whether there was one.
    pub fn kill(&self) -> bool {
        let running = self.running();
        running.iter().filter_map(Weak::upgrade).for_each(|flag| flag.store(true, Ordering::Relaxed));
        !running.is_empty()
    }

    fn running(&self) -> MutexGuard<'_, Vec<Weak<AtomicBool>>> {
        let mut flags = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        flags.retain(|flag| flag.strong_count() > 0);
        flags
    }
}
