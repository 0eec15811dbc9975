//! The types of single settings, and the small sections that carry their own bounds.

use std::time::Duration;

/// The part of a core from which a worker counts as saturated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkerThreshold {
    /// In parts per million.
    pub ppm: u32,
}

impl WorkerThreshold {
    /// All workers are active, whatever the load.
    pub const NONE: Self = Self { ppm: 0 };

    /// The part of a core. None if all workers are always active.
    pub fn fraction(self) -> Option<f64> {
        (self != Self::NONE).then(|| f64::from(self.ppm) / 1e6)
    }
}

impl Default for WorkerThreshold {
    fn default() -> Self {
        Self { ppm: 750_000 }
    }
}

/// The receiver for which the posts to `alerts.webhook` are made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WebhookFormat {
    /// Any program: the whole incident.
    #[default]
    Keyval,
    /// An incoming webhook of Slack, or of a service that imitates it.
    Slack,
    /// `/api/v2/alerts` of Prometheus's Alertmanager.
    Alertmanager,
}

/// Which nodes a command such as `CLIENT LIST` or `INFO` covers on the client port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReportScope {
    /// Every node.
    #[default]
    Mesh,
    /// The asked node.
    Node,
}

/// The order in which the client port runs the pipelined commands of one connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Ordering {
    /// Values are written before the references to them, and both before the signals.
    Causal,
    /// The commands take effect in their order.
    #[default]
    Strict,
    /// Only the commands for one range keep their order.
    Slot,
}

/// `[groups]`. Only the commander's values count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupSettings {
    /// Whether key groups are learned.
    pub auto: bool,
    /// The most learned groups.
    pub max_learned: usize,
    /// The size at which a learned group is dissolved. Zero: the memory limits decide.
    pub max_bytes: usize,
}

impl GroupSettings {
    /// The highest `max_learned`, which leaves room for operators' groups.
    pub const MAX_LEARNED: usize = 48;
}

impl Default for GroupSettings {
    fn default() -> Self {
        Self { auto: true, max_learned: 32, max_bytes: 0 }
    }
}

/// `[recovery]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecoverySettings {
    /// How long flushed keys are kept. Zero: not at all.
    pub keep_flushed: Duration,
}

impl Default for RecoverySettings {
    fn default() -> Self {
        Self { keep_flushed: Duration::from_secs(600) }
    }
}

/// `[scripts]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScriptSettings {
    /// None: no limit. Never zero.
    pub time_limit: Option<Duration>,
    /// In bytes.
    pub memory_limit: usize,
}

impl ScriptSettings {
    /// The lowest `memory_limit`, which is what a script may use on a worker.
    pub const MIN_MEMORY: usize = 16 << 20;
}

impl Default for ScriptSettings {
    fn default() -> Self {
        Self { time_limit: Some(Duration::from_secs(5)), memory_limit: 256 << 20 }
    }
}
