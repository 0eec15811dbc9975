//! The limits of scripts that an operator can set.

use std::time::Duration;

use keyval_messages::config::RuntimeConfig;

/// However little memory a node has, a script may write this much.
const MIN_WRITE_BYTES: usize = 16 << 20;

/// A script that exceeds one of these limits is stopped and rolled back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScriptLimits {
    /// The script's own running time, without its waits for other nodes. None for no limit.
    pub time: Option<Duration>,
    /// The bytes of its Lua heap, of its writes in all ranges together, and of its reply, each.
    pub memory: usize,
    /// The node's `memory.max`, if it has one.
    pub node_memory: Option<usize>,
}

impl Default for ScriptLimits {
    fn default() -> Self {
        Self { time: Some(Duration::from_secs(5)), memory: 256 << 20, node_memory: None }
    }
}

impl ScriptLimits {
    /// These limits with the changes that `CONFIG SET` has made.
    pub fn overridden_by(self, config: &RuntimeConfig) -> Self {
        let node_memory = config.max_memory.map_or(self.node_memory, |bytes| (bytes > 0).then_some(bytes as usize));
        Self { node_memory, ..self }
    }

    /// The most bytes that a script may write. Its changes are held outside `memory.max` until it commits, so they get half of that.
    pub fn write_bytes(self) -> usize {
        self.node_memory.map_or(self.memory, |bytes| (bytes / 2).max(MIN_WRITE_BYTES).min(self.memory))
    }
}
