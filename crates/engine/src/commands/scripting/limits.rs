//! The limits of scripts that an operator can set.

use std::collections::BTreeMap;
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
    /// The `CONFIG` parameter of [`Self::time`], in milliseconds. Zero is no limit.
    pub const TIME_PARAMETER: &str = "busy-reply-threshold";

    /// The `CONFIG` parameter of [`Self::memory`], in bytes.
    pub const MEMORY_PARAMETER: &str = "lua-memory-limit";

    /// The lowest limit on memory. A script on a worker may always use this much.
    pub const MIN_MEMORY: usize = 16 << 20;

    /// These limits with the changes that `CONFIG SET` has made.
    pub fn overridden_by(self, config: &RuntimeConfig) -> Self {
        let node_memory = config.max_memory.map_or(self.node_memory, |bytes| (bytes > 0).then_some(bytes as usize));
        Self { node_memory, ..self }.with_parameters(&config.remembered)
    }

    /// These limits with the values of the two parameters. One that is missing or `default` changes nothing.
    pub fn with_parameters(self, parameters: &BTreeMap<String, String>) -> Self {
        let number = |name: &str| parameters.get(name)?.parse::<u64>().ok();
        let time = number(Self::TIME_PARAMETER).map_or(self.time, |ms| (ms > 0).then(|| Duration::from_millis(ms)));
        let memory = number(Self::MEMORY_PARAMETER).map_or(self.memory, |bytes| bytes as usize);
        Self { time, memory, ..self }
    }

    /// The name and value of each parameter.
    pub fn parameters(self) -> [(&'static str, String); 2] {
        let milliseconds = self.time.unwrap_or_default().as_millis();
        [(Self::TIME_PARAMETER, milliseconds.to_string()), (Self::MEMORY_PARAMETER, self.memory.to_string())]
    }

    /// The most bytes that a script may write. Its changes are held outside `memory.max` until it commits, so they get half of that.
    pub fn write_bytes(self) -> usize {
        self.node_memory.map_or(self.memory, |bytes| (bytes / 2).max(MIN_WRITE_BYTES).min(self.memory))
    }
}
