//! A node's own settings, fitted into its container's present memory limit.

use std::borrow::Cow;
use std::ops::Deref;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use keyval_dictionary::Dictionary;
use keyval_dictionary::operations::DEFAULT;
use keyval_dictionary::redis_version::RedisVersion;
use keyval_dispatch::view::Identity;
use keyval_engine::commands::scripting::ScriptLimits;
use keyval_messages::ownership::NodeDescriptor;
use keyval_settings::{Container, ScriptSettings, Settings};
use keyval_store::own_limits::OwnLimits;
use keyval_types::CompressionMode;

/// A container's limit that changes is rounded down to this many leading bits, which bounds the
/// number of settings that a node keeps.
const LIMIT_BITS: u32 = 7;

/// Indexes into `NodeSettings::by_container`. The rounded limits follow.
const AT_START: usize = 0;
const UNLIMITED: usize = 1;
const HOST: usize = 2;
const CONTAINERS: usize = 3 + ((u64::BITS as usize) << (LIMIT_BITS - 1));

/// Dereferences to the settings in effect. Those for each memory limit that the node's container gets are kept, so that reading
/// them takes no lock.
pub struct NodeSettings {
    by_container: Box<[OnceLock<Box<Variant>>; CONTAINERS]>,
    /// The index of the container's present limit.
    container: AtomicUsize,
    me: NodeDescriptor,
    park_us: AtomicU64,
    keep_flushed_ms: AtomicU64,
    /// An index into [`CompressionMode::ALL`].
    compression: AtomicUsize,
    redis_version: AtomicU32,
    workers: usize,
}

struct Variant {
    settings: Settings,
    identity: Arc<Identity>,
}

impl NodeSettings {
    pub fn new(own: &Settings, me: &NodeDescriptor, workers: usize) -> Self {
        let by_container = Box::new([const { OnceLock::new() }; CONTAINERS]);
        by_container[AT_START].get_or_init(|| variant(own.clone(), me));
        Self {
            by_container,
            container: AtomicUsize::new(AT_START),
            me: me.clone(),
            park_us: AtomicU64::new(own.park(own.times.failure_timeout).as_micros() as u64),
            keep_flushed_ms: AtomicU64::new(0),
            compression: AtomicUsize::new(own.memory.compress as usize),
            redis_version: AtomicU32::new(RedisVersion::default().to_number()),
            workers,
        }
    }

    /// Takes the failure timeout and the overrides of a new dictionary.
    pub(super) fn follow(&self, dictionary: &Dictionary) {
        self.park_us.store(self.limits_in(dictionary).park.as_micros() as u64, Ordering::Relaxed);
        let overridden = self.with_overrides_of(dictionary);
        self.compression.store(overridden.memory.compress as usize, Ordering::Relaxed);
        self.keep_flushed_ms.store(overridden.recovery.keep_flushed.as_millis() as u64, Ordering::Relaxed);
        self.redis_version.store(RedisVersion::of(dictionary).to_number(), Ordering::Relaxed);
    }

    /// Derives the limits from that of a container which so many nodes share, or else from the host. Returns whether they have changed.
    pub fn follow_container(&self, limit: Option<u64>, nodes: usize, host: Option<Container>) -> bool {
        let own = &self.by_container[AT_START].get().expect("set at the start").settings;
        let exact = limit.map(|limit| Container::new(limit, nodes)).or(host);
        let (index, container) = match limit {
            _ if exact.as_ref().map(Container::share) == own.container_share() => (AT_START, None),
            None => (if exact.is_some() { HOST } else { UNLIMITED }, exact),
            Some(limit) => {
                let shift = (limit.ilog2() + 1).saturating_sub(LIMIT_BITS);
                let index = 3 + ((shift as usize) << (LIMIT_BITS - 1)) + (limit >> shift) as usize;
                (index, Some(Container::new(limit >> shift << shift, nodes)))
            }
        };
        self.by_container[index].get_or_init(|| variant(own.in_container(container), &self.me));
        self.container.swap(index, Ordering::AcqRel) != index
    }

    /// The settings with the values that an operator has set for all nodes.
    pub fn with_overrides_of(&self, dictionary: &Dictionary) -> Cow<'_, Settings> {
        let mut settings = Cow::Borrowed(&**self);
        for (key, value) in dictionary.operations().overrides() {
            // The node that took the order has checked the value. Only a later release could store one that is invalid here.
            let _ = settings.to_mut().set(key, value);
        }
        settings
    }

    /// `recovery.keep_flushed` in effect.
    pub fn keep_flushed(&self) -> Duration {
        Duration::from_millis(self.keep_flushed_ms.load(Ordering::Relaxed))
    }

    /// `memory.compress` in effect. Until the node has a dictionary, that is its own value.
    pub fn compression(&self) -> CompressionMode {
        CompressionMode::ALL[self.compression.load(Ordering::Relaxed)]
    }

    /// This node's `memory.compress` after an operator's change of a mesh-wide setting. None if the
    /// change does not decide it, or is invalid.
    pub fn compression_after(&self, key: &str, value: &str) -> Option<CompressionMode> {
        match key {
            CompressionMode::KEY if value == DEFAULT => Some(self.memory.compress),
            CompressionMode::KEY => {
                let mut changed = Settings::default();
                changed.set(key, value).ok()?;
                Some(changed.memory.compress)
            }
            _ => None,
        }
    }

    /// The reported Redis version as a number, which every script gets.
    pub fn redis_version(&self) -> u32 {
        self.redis_version.load(Ordering::Relaxed)
    }

    /// This node as commands report it.
    pub fn identity(&self) -> &Arc<Identity> {
        &self.variant().identity
    }

    /// `client.park` in effect.
    #[inline]
    pub fn park(&self) -> Duration {
        Duration::from_micros(self.park_us.load(Ordering::Relaxed))
    }

    /// The limits in effect, without the changes of `CONFIG SET`.
    pub fn limits(&self) -> OwnLimits {
        self.limits_of(self, self.park())
    }

    /// The limits for a worker that adopts this dictionary, which may be older than the node's latest.
    pub fn limits_in(&self, dictionary: &Dictionary) -> OwnLimits {
        self.limits_of(self, Settings::park(self, dictionary.settings.timing.failure_timeout))
    }

    fn limits_of(&self, settings: &Settings, park: Duration) -> OwnLimits {
        let ScriptSettings { time_limit: time, memory_limit: memory } = settings.scripts;
        let node_memory = Some(settings.memory.max).filter(|bytes| *bytes > 0);
        OwnLimits {
            park,
            worker_memory: node_memory.map_or(usize::MAX, |bytes| bytes / self.workers),
            scripts: ScriptLimits { time, memory, node_memory },
        }
    }

    #[inline]
    fn variant(&self) -> &Variant {
        self.by_container[self.container.load(Ordering::Acquire)].get().expect("set before its index")
    }
}

impl Deref for NodeSettings {
    type Target = Settings;

    #[inline]
    fn deref(&self) -> &Settings {
        &self.variant().settings
    }
}

fn variant(settings: Settings, me: &NodeDescriptor) -> Box<Variant> {
    Box::new(Variant { identity: Arc::new(identity(&settings, me)), settings })
}

fn identity(settings: &Settings, me: &NodeDescriptor) -> Identity {
    Identity {
        node: me.id,
        incarnation: me.incarnation,
        name: me.name.clone(),
        role: me.role,
        addresses: me.addresses.clone(),
        process: std::process::id(),
        max_memory: settings.memory.max as u64,
        eviction: settings.memory.policy,
        password: settings.client.password.is_set().then(|| settings.client.password.0.clone()),
        settings: settings.entries().into_iter().map(|(key, value)| (key.to_string(), value)).collect(),
    }
}
