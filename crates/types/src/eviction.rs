//! What gives way when memory is full.

use serde::{Deserialize, Serialize};

/// Which keys heads delete when a holder of their ranges has no room (`memory.policy`). The names are those that clients of Redis
/// know.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Eviction {
    /// None: what may need more memory is refused.
    #[default]
    No,
    /// What was not used for longest.
    Idlest,
    /// What is used least often.
    Rarest,
    /// Any.
    Random,
    /// Of keys that have an end, what ends first.
    EndingFirst,
    /// Of keys that have an end, what was not used for longest.
    EndingIdlest,
    /// Of keys that have an end, what is used least often.
    EndingRarest,
    /// Of keys that have an end, any.
    EndingRandom,
}

impl Eviction {
    /// Each, with its name.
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

    /// The name by which it is set and told.
    pub fn name(self) -> &'static str {
        Self::ALL.into_iter().find(|(_, policy)| *policy == self).map_or("noeviction", |(name, _)| name)
    }

    /// Whether anything gives way.
    pub fn evicts(self) -> bool {
        self != Self::No
    }

    /// Whether keys without an end stay.
    pub fn spares_lasting(self) -> bool {
        matches!(self, Self::EndingFirst | Self::EndingIdlest | Self::EndingRarest | Self::EndingRandom)
    }
}
