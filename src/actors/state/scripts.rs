//! What the sessions of a node share for scripts.

mod server;

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

use keyval_dispatch::scripting::EvalCache;
use keyval_engine::commands::cross_range::Confinement;
use keyval_engine::commands::scripting::Publishers;
use keyval_store::scripts::LongScripts;
use tokio::sync::{Notify, Semaphore};

pub use self::server::ScriptServer;

/// The most client requests (script, user or config changes) on their way to the commander at once. The ownership state machine
/// sends only a limited number at a time, and this leaves room for operators' requests.
const MAX_ORDERS: usize = 32;

/// How many of those may be `SCRIPT LOAD`. The commander commits them one at a time, so more would only wait there.
const MAX_LOADS: usize = 4;

pub struct NodeScripts {
    /// The scripts that have run here, and that the commander has not committed yet.
    pub uncommitted: Mutex<EvalCache>,
    /// Wakes the task that commits them.
    pub has_uncommitted: Notify,
    /// One permit for each `SCRIPT LOAD` on its way to the commander.
    pub loads: Semaphore,
    /// The last `TIME` that a cross-range script of this node has got, in Unix microseconds.
    last_coordinated_us: Arc<AtomicU64>,
    /// One permit for each client request (script, user or config change) on its way to the commander.
    pub orders: Semaphore,
    /// Which scripts have so far used the keys of only one range, so that they can be pipelined with later commands.
    pub confinement: Arc<Confinement>,
    /// Which scripts may publish, so that their messages must be ordered with the others of their connection.
    pub publishers: Publishers,
    /// The cross-range scripts that `SCRIPT KILL` stops.
    pub long_scripts: Arc<LongScripts>,
}

impl Default for NodeScripts {
    fn default() -> Self {
        Self {
            uncommitted: Mutex::default(),
            has_uncommitted: Notify::new(),
            loads: Semaphore::new(MAX_LOADS),
            last_coordinated_us: Arc::default(),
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
