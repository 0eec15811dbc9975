//! Fits a node into its container, or else its host: derives the memory limits that no source has set, and reports settings that do not fit.

use keyval_messages::ownership::Role;

use crate::memory::{MIB, estimate_peak};
use crate::{MIN_MEMORY, ScriptSettings, Settings, show_size};

const MAX: &str = "memory.max";
const CLIENTS: &str = "client.memory_limit";
const SCRIPTS: &str = "scripts.memory_limit";

/// The keys that follow from the limit if they are `"auto"` or left out.
pub(super) const DERIVED_KEYS: [&str; 3] = [MAX, CLIENTS, SCRIPTS];

const MIN_CLIENT_BYTES: usize = 16 * MIB;

/// The memory limit of the control group that a node runs in. Without one, the host stands in for the container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Container {
    /// The limit for all nodes together, in bytes.
    limit: usize,
    /// The nodes that share the limit equally. At least 1.
    nodes: usize,
    is_host: bool,
    /// The keys whose values follow from the limit.
    derived: Vec<&'static str>,
}

impl Container {
    /// A limit of so many bytes, which `nodes` nodes share.
    pub fn new(limit: u64, nodes: usize) -> Self {
        Self {
            limit: usize::try_from(limit).unwrap_or(usize::MAX),
            nodes: nodes.max(1),
            is_host: false,
            derived: Vec::new(),
        }
    }

    /// The same for all memory of a host.
    pub fn of_host(bytes: u64, nodes: usize) -> Self {
        Self { is_host: true, ..Self::new(bytes, nodes) }
    }

    /// Sets the limits that are not among the `explicit` keys. No buffer gets more than its built-in default.
    pub(super) fn fit(mut self, settings: &mut Settings, explicit: &[&str]) {
        let has_keys = settings.node.role != Role::Witness;
        self.derived =
            DERIVED_KEYS.into_iter().filter(|key| !explicit.contains(key) && (has_keys || *key != MAX)).collect();
        let part = |divisor: usize| self.share() / divisor / MIB * MIB;
        if self.derived.contains(&CLIENTS) {
            let usual = settings.client.memory_limit;
            settings.client.memory_limit = part(8).clamp(MIN_CLIENT_BYTES, usual);
        }
        if self.derived.contains(&SCRIPTS) {
            let usual = settings.scripts.memory_limit;
            settings.scripts.memory_limit = part(16).clamp(ScriptSettings::MIN_MEMORY, usual);
        }
        if self.derived.contains(&MAX) {
            // If next to nothing fits, the node gets a usable limit and a warning.
            let max = self.room_for_keys(settings).max(part(8)).max(MIN_MEMORY);
            settings.memory.max = max;
        }
        settings.container = Some(self);
    }

    /// The bytes that this node may take.
    pub fn share(&self) -> usize {
        self.limit / self.nodes
    }

    fn fits(&self, settings: &Settings) -> bool {
        estimate_peak(settings).is_some_and(|peak| peak <= self.share())
    }

    /// The largest `memory.max` in whole MiB that fits with the other settings, or 0. It leaves at least a third of the node's share,
    /// because repairs copy ranges even to a full node.
    fn room_for_keys(&self, settings: &Settings) -> usize {
        let mut trial = settings.clone();
        // Counting the processors reads files.
        trial.node.workers = Some(settings.workers());
        let (mut low, mut high) = (0, self.share() / 3 * 2 / MIB);
        while low < high {
            let middle = (low + high).div_ceil(2);
            trial.memory.max = middle * MIB;
            if self.fits(&trial) {
                low = middle;
            } else {
                high = middle - 1;
            }
        }
        low * MIB
    }

    fn describe(&self) -> String {
        let limit = show_size(self.limit / MIB * MIB);
        let what = if self.is_host { "the host's memory" } else { "the container's memory limit" };
        match self.nodes {
            1 => format!("{what} of {limit}"),
            nodes => format!("this node's share (1/{nodes}) of {what} of {limit}"),
        }
    }
}

/// Settings with which a node may exceed its container's memory limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemoryWarning {
    /// What does not fit.
    pub what: String,
    /// What the operator can change.
    pub advice: String,
}

impl Settings {
    /// The bytes of its container's memory limit that this node may take. None without such a limit.
    pub fn container_share(&self) -> Option<usize> {
        self.container.as_ref().map(Container::share)
    }

    /// Whether `memory.max` follows from the host's memory.
    pub fn derives_memory_limit_from_host(&self) -> bool {
        self.container.as_ref().is_some_and(|it| it.is_host && it.derived.contains(&MAX))
    }

    /// How much of the container's free memory commands may use beyond `client.memory_limit`, unless that is set. The rest is
    /// for what a write leaves behind, and for replicas that are fuller.
    pub fn spare_for_commands(&self, free_bytes: usize) -> usize {
        let is_derived = self.container.as_ref().is_some_and(|it| it.derived.contains(&CLIENTS));
        if is_derived { (free_bytes / 3).min(3 * self.client.memory_limit) } else { 0 }
    }

    /// Whether `memory.max` follows from the container although no source says "auto".
    pub fn derives_memory_limit_unasked(&self) -> bool {
        self.container.as_ref().is_some_and(|it| it.derived.contains(&MAX)) && !self.given.auto.contains(&MAX)
    }

    /// These settings after the container's limit has changed, or has ended.
    pub fn in_container(&self, container: Option<Container>) -> Self {
        let mut settings = self.clone();
        let defaults = Self::default();
        for key in settings.container.take().into_iter().flat_map(|old| old.derived) {
            match key {
                MAX => settings.memory.max = defaults.memory.max,
                CLIENTS => settings.client.memory_limit = defaults.client.memory_limit,
                _ => settings.scripts.memory_limit = defaults.scripts.memory_limit,
            }
        }
        if let Some(container) = container {
            container.fit(&mut settings, &self.given.values);
        }
        settings
    }

    /// A line for the log with the values that were derived from the container's limit, if any were.
    pub fn derived_limits(&self) -> Option<String> {
        let container = self.container.as_ref().filter(|container| !container.derived.is_empty())?;
        let derived = self.entries().into_iter().filter(|(key, _)| container.derived.contains(key));
        let values: Vec<String> = derived.map(|(key, value)| format!("{key} = {value}")).collect();
        Some(format!("derived from {}: {}", container.describe(), values.join(", ")))
    }

    /// None if the node runs in no container, or fits into it.
    pub fn memory_warning(&self) -> Option<MemoryWarning> {
        let container = self.container.as_ref().filter(|container| !container.fits(self))?;
        let need = match estimate_peak(self) {
            None => "memory.max is 0, so this node may take".to_owned(),
            Some(peak) => format!("with its settings this node may take about {}MiB, which is", peak.div_ceil(MIB)),
        };
        let what = format!("{need} more than {}, and be killed", container.describe());
        let room = container.room_for_keys(self);
        let change = if room >= MIN_MEMORY.max(container.share() / 8) {
            format!("set memory.max to at most {}", show_size(room))
        } else {
            "lower client.memory_limit, scripts.memory_limit or node.workers".to_owned()
        };
        Some(MemoryWarning { what, advice: format!("raise that limit, or {change}") })
    }
}
