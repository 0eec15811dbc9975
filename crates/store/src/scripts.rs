//! Connects the scripts of a store to their node.

use std::sync::Arc;

use keyval_engine::commands::scripting::{ScriptLimits, Server};
pub use keyval_routing::scripts::LongScripts;

use crate::store::Store;

/// Gives a store its node's own limits for scripts, and the cross-range scripts that `SCRIPT KILL` stops.
pub fn configure_store(store: &mut Store, limits: ScriptLimits, long_scripts: Arc<LongScripts>) {
    let state = store.script_state();
    state.limits = limits;
    state.coordinated = long_scripts;
}

/// Gives the scripts of a store access to their node.
pub fn set_server(store: &mut Store, server: Arc<dyn Server>) {
    store.script_state().server = Some(server);
}
