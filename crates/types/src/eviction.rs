//! The eviction policies.

use serde::{Deserialize, Serialize};

/// Which keys a head evicts when a replica of its range is out of memory (`memory.policy`). The policies have the names that
/// Redis uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Eviction {
    /// `noeviction`: evicts nothing, and refuses commands that may need more memory.
    #[default]
    No,
    /// `allkeys-lru`: the least recently used keys.
    Idlest,
    /// `allkeys-lfu`: the least frequently used keys.
    Rarest,
    /// `allkeys-random`: random keys.
    Random,
    /// `volatile-ttl`: the keys that expire soonest.
    EndingFirst,
    /// `volatile-lru`: the least recently used keys that have an expiry.
    EndingIdlest,
    /// `volatile-lfu`: the least frequently used keys that have an expiry.
    EndingRarest,
    /// `volatile-random`: random keys that have an expiry.
    EndingRandom,
}

impl Eviction {
    /// Every policy, with its name.
    pub const ALL: [(&str, Self); 8] = [
        ("noeviction", Self::No),
        ("allkeys-lru", Self::Idlest),
        ("allkeys-lfu", Self::Rarest),
        ("allkeys-random", Self::Random),
        ("volatile-ttl", Self::EndingFirst),
        ("volatile-lru", Self::EndingIdlest),
        ("volatile-lfu", Self::EndingRarest),
        ("volatile-random", Self::EndingRandom),
    ];

    /// The policy's name in settings and replies.
    pub fn name(self) -> &'static str {
        Self::ALL.into_iter().find(|(_, policy)| *policy == self).map_or("noeviction", |(name, _)| name)
    }

    /// Whether the policy evicts any keys.
    pub fn evicts(self) -> bool {
        self != Self::No
    }

    /// Whether the policy evicts only keys that have an expiry.
    pub fn is_volatile(self) -> bool {
        matches!(self, Self::EndingFirst | Self::EndingIdlest | Self::EndingRarest | Self::EndingRandom)
    }
}
