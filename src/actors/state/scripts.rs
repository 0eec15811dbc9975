//! What the sessions of a node share for scripts.

use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

use keyval_commands::scripting::EvalCache;
use keyval_engine::commands::cross_range::Confinement;
use keyval_engine::commands::scripting::Publishers;
use keyval_machines::scripts::LongScripts;
use tokio::sync::Semaphore;

/// The most client requests (script, user or config changes) on their way to the commander at once. The ownership state machine
/// sends only a limited number at a time, and this leaves room for operators' requests.
const MAX_ORDERS: usize = 32;

pub struct NodeScripts {
    pub uncommitted: Mutex<Uncommitted>,
    /// One permit for each client request (script, user or config change) on its way to the commander.
    pub orders: Semaphore,
    /// Which scripts have so far used the keys of only one range, so that they can be pipelined with later commands.
    pub confinement: Arc<Confinement>,
    /// Which scripts may publish, so that their messages must be ordered with the others of their connection.
    pub publishers: Publishers,
    /// The cross-range scripts that `SCRIPT KILL` stops.
    pub long_scripts: Arc<LongScripts>,
}

/// The scripts of `EVAL` that the commander has not committed yet.
#[derive(Default)]
pub struct Uncommitted {
    pub cache: EvalCache,
    /// Whether a background task is committing the scripts in `cache`.
    pub has_task: bool,
}

impl Default for NodeScripts {
    fn default() -> Self {
        Self {
            uncommitted: Mutex::default(),
            orders: Semaphore::new(MAX_ORDERS),
            confinement: Arc::default(),
            publishers: Publishers::default(),
            long_scripts: Arc::default(),
        }
    }
}

/// The clock for the time limits of scripts.
pub fn script_clock() -> Duration {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed()
}
