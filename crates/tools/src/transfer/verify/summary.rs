//! What is compared of a key: digests that are equal on both sides if clients see the same.

use keyval_engine::values::{Digest, Kind};

pub enum KeyState {
    /// The key does not exist, or is about to expire.
    Absent,
    Present(Summary),
    /// Why the value cannot be compared.
    Unreadable(String),
}

pub struct Summary {
    pub kind: Kind,
    pub expires_ms: Option<u64>,
    pub value: Fingerprint,
}

/// The digests of a value. They are never stored.
#[derive(Clone, Copy)]
pub struct Fingerprint {
    pub data: Digest,
    /// Covers the counters of a stream. Redis reports them only from 7.0 on.
    pub counters: Option<Digest>,
    /// Covers the expiry times of a hash's fields, or the consumer groups of a stream.
    pub details: Digest,
}

impl Fingerprint {
    pub fn of(data: Digest) -> Self {
        Self { data, counters: None, details: Digest(0) }
    }
}

impl Summary {
    /// How the target's key differs from this one of the source.
    pub fn difference(&self, target: &Self, tolerance_ms: u64) -> Option<&'static str> {
        let [source_expiry, target_expiry] = [self, target].map(|key| key.expires_ms.unwrap_or(u64::MAX));
        let counters = self.value.counters.zip(target.value.counters);
        let details_differ = match self.kind {
            Kind::Stream => "the consumer groups differ",
            _ => "the expiry times of fields differ",
        };
        let checks = [
            (self.kind != target.kind, "the types differ"),
            (self.value.data != target.value.data, "the values differ"),
            (counters.is_some_and(|(source, target)| source != target), "the values differ"),
            (source_expiry.abs_diff(target_expiry) > tolerance_ms, "the expiry times differ"),
            (self.value.details != target.value.details, details_differ),
        ];
        checks.into_iter().find_map(|(differs, what)| differs.then_some(what))
    }
}
