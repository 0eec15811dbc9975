//! A node's own settings, with the defaults of the release that its mesh keeps.

use std::borrow::Cow;
use std::ops::Deref;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use keyval_control::compatibility::Compatibility;
use keyval_control::dictionary::Dictionary;
use keyval_control::operations::DEFAULT;
use keyval_control::redis_version::RedisVersion;
use keyval_dispatch::view::Identity;
use keyval_engine::commands::scripting::ScriptLimits;
use keyval_messages::ownership::NodeDescriptor;
use keyval_settings::{AllSettings, Container, ScriptSettings};
use keyval_store::own_limits::OwnLimits;
use keyval_types::CompressionMode;

/// A container's limit that changes is rounded down to this many leading bits, which bounds the
/// number of settings that a node keeps.
const LIMIT_BITS: u32 = 7;

/// Indexes into `NodeSettings::by_container`. The rounded limits follow.
const AT_START: usize = 0;
const UNLIMITED: usize = 1;
const CONTAINERS: usize = 2 + ((u64::BITS as usize) << (LIMIT_BITS - 1));

/// In the order of [`Compatibility::ALL`].
type Variants = Box<[Variant; Compatibility::ALL.len()]>;

/// Dereferences to the settings in effect. A node learns its mesh's `compatibility` after it has started, and an operator can
/// change it, so the settings for every value are prepared at the start and reading one takes no lock. The same is done for
/// each memory limit that the node's container gets.
pub struct NodeSettings {
    by_container: Box<[OnceLock<Variants>; CONTAINERS]>,
    /// The index of the container's present limit.
    container: AtomicUsize,
    /// The index of the variant in effect. It is the newest until the node has a dictionary.
    current: AtomicUsize,
    me: NodeDescriptor,
    park_us: AtomicU64,
    keep_flushed_ms: AtomicU64,
    /// An index into [`CompressionMode::ALL`].
    compression: AtomicUsize,
    redis_version: AtomicU32,
    workers: usize,
}

struct Variant {
    settings: AllSettings,
    identity: Arc<Identity>,
}

impl NodeSettings {
    pub fn new(own: &AllSettings, me: &NodeDescriptor, workers: usize) -> Self {
        let by_container = Box::new([const { OnceLock::new() }; CONTAINERS]);
        by_container[AT_START].get_or_init(|| variants(own, me));
        Self {
            by_container,
            container: AtomicUsize::new(AT_START),
            me: me.clone(),
            current: AtomicUsize::new(Compatibility::NEWEST as usize),
            park_us: AtomicU64::new(own.park(own.times.failure_timeout).as_micros() as u64),
            keep_flushed_ms: AtomicU64::new(0),
            compression: AtomicUsize::new(own.memory_compress as usize),
            redis_version: AtomicU32::new(RedisVersion::default().to_number()),
            workers,
        }
    }

    /// Takes the defaults and the failure timeout of a new dictionary. Returns whether the defaults have changed.
    pub(super) fn follow(&self, dictionary: &Dictionary) -> bool {
        self.park_us.store(self.limits_in(dictionary).park.as_micros() as u64, Ordering::Relaxed);
        let index = Compatibility::of(dictionary) as usize;
        let has_changed = self.current.swap(index, Ordering::Relaxed) != index;
        let overridden = self.with_overrides_of(dictionary);
        self.compression.store(overridden.memory_compress as usize, Ordering::Relaxed);
        self.keep_flushed_ms.store(overridden.recovery.keep_flushed.as_millis() as u64, Ordering::Relaxed);
        self.redis_version.store(RedisVersion::of(dictionary).to_number(), Ordering::Relaxed);
        has_changed
    }

    /// Derives the limits from that of a container which so many nodes share. Returns whether it has changed.
    pub fn follow_container(&self, limit: Option<u64>, nodes: usize) -> bool {
        let first = self.by_container[AT_START].get().expect("set at the start");
        let own = &first[Compatibility::NEWEST as usize].settings;
        let (index, rounded) = match limit {
            _ if limit.map(|limit| limit as usize / nodes.max(1)) == own.container_share() => (AT_START, None),
            None => (UNLIMITED, None),
            Some(limit) => {
                let shift = (limit.ilog2() + 1).saturating_sub(LIMIT_BITS);
                (2 + ((shift as usize) << (LIMIT_BITS - 1)) + (limit >> shift) as usize, Some(limit >> shift << shift))
            }
        };
        let container = rounded.map(|limit| Container::new(limit, nodes));
        self.by_container[index].get_or_init(|| variants(&own.in_container(container), &self.me));
        self.container.swap(index, Ordering::AcqRel) != index
    }

    /// The settings with the values that an operator has set for all nodes.
    pub fn with_overrides_of(&self, dictionary: &Dictionary) -> Cow<'_, AllSettings> {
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
    pub fn compression_after(&self, dictionary: &Dictionary, key: &str, value: &str) -> Option<CompressionMode> {
        match key {
            CompressionMode::KEY if value == DEFAULT => Some(self.memory_compress),
            CompressionMode::KEY => {
                let mut changed = AllSettings::default();
                changed.set(key, value).ok()?;
                Some(changed.memory_compress)
            }
            Compatibility::KEY if !dictionary.operations().overrides().contains_key(CompressionMode::KEY) => {
                let compatibility: Compatibility = value.parse().ok()?;
                let mode = self.variants()[compatibility as usize].settings.memory_compress;
                (mode != self.memory_compress).then_some(mode)
            }
            _ => None,
        }
    }

    /// The reported Redis version as a number, which every script gets.
    pub fn redis_version(&self) -> u32 {
        self.redis_version.load(Ordering::Relaxed)
    }

    /// The settings as a new mesh would use them.
    pub(super) fn with_newest_defaults(&self) -> &AllSettings {
        &self.variants()[Compatibility::NEWEST as usize].settings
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
        let settings = &self.variants()[Compatibility::of(dictionary) as usize].settings;
        self.limits_of(settings, settings.park(dictionary.settings.timing.failure_timeout))
    }

    fn limits_of(&self, settings: &AllSettings, park: Duration) -> OwnLimits {
        let ScriptSettings { time_limit: time, memory_limit: memory } = settings.scripts;
        let node_memory = Some(settings.memory.max).filter(|bytes| *bytes > 0);
        OwnLimits {
            park,
            worker_memory: node_memory.map_or(usize::MAX, |bytes| bytes / self.workers),
            client_memory: settings.client.memory_limit,
            scripts: ScriptLimits { time, memory, node_memory },
        }
    }

    #[inline]
    fn variants(&self) -> &Variants {
        self.by_container[self.container.load(Ordering::Acquire)].get().expect("set before its index")
    }

    #[inline]
    fn variant(&self) -> &Variant {
        &self.variants()[self.current.load(Ordering::Relaxed)]
    }
}

impl Deref for NodeSettings {
    type Target = AllSettings;

    #[inline]
    fn deref(&self) -> &AllSettings {
        &self.variant().settings
    }
}

fn variants(own: &AllSettings, me: &NodeDescriptor) -> Variants {
    Box::new(Compatibility::ALL.map(|compatibility| {
        let settings = own.with_defaults_of(compatibility);
        Variant { identity: Arc::new(identity(&settings, me)), settings }
    }))
}

fn identity(settings: &AllSettings, me: &NodeDescriptor) -> Identity {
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
