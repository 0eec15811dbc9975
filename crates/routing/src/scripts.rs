//! What the stores and the coordinators of a node share for scripts.
//!
//! `SCRIPT KILL` goes to the head of every range. A store that receives it also stops the long cross-range scripts of its node.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use keyval_engine::commands::scripting::{ScriptLimits, Server};

use crate::store::Store;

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

/// Gives a store its node's own limits for scripts, and the cross-range scripts that `SCRIPT KILL` stops.
pub fn configure_store(store: &mut Store, limits: ScriptLimits, long_scripts: Arc<LongScripts>) {
    let state = store.script_state();
    (state.limits, state.coordinated) = (limits, long_scripts);
}

/// Gives the scripts of a store access to their node.
#[doc(hidden)]
pub fn set_server(store: &mut Store, server: Arc<dyn Server>) {
    store.script_state().server = Some(server);
}
