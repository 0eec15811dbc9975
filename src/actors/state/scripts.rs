//! What the sessions of a node share for scripts.

use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

use keyval_commands::scripting::EvalCache;
use keyval_engine::commands::cross_range::Confinement;
use tokio::sync::Semaphore;

/// Leaves room for the orders of operators among those that the ownership machine sends at a time.
const MAX_ORDERS: usize = 32;

pub struct NodeScripts {
    pub uncommitted: Mutex<Uncommitted>,
    /// One permit for each order on its way to the commander.
    pub orders: Semaphore,
    /// Which scripts have stayed within one range.
    pub confinement: Arc<Confinement>,
}

/// The scripts of `EVAL` that the commander has not committed yet.
#[derive(Default)]
pub struct Uncommitted {
    pub cache: EvalCache,
    /// A task is having them committed.
    pub has_task: bool,
}

impl Default for NodeScripts {
    fn default() -> Self {
        Self { uncommitted: Mutex::default(), orders: Semaphore::new(MAX_ORDERS), confinement: Arc::default() }
    }
}

/// The clock for the time limits of scripts.
pub fn script_clock() -> Duration {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed()
}
