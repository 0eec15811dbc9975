//! Reduces a key to digests that are equal on both sides if clients see the same, whatever the encodings.

use keyval_engine::rdb::DecodeError;
use keyval_engine::values::Fingerprint;

use super::Dump;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    type_name: &'static str,
    value: Fingerprint,
    expires_ms: Option<u64>,
}

impl Summary {
    /// Computes the digests of a dumped key. `None` if the key does not exist, or has expired at `time_ms`.
    pub fn of(dump: &Dump, time_ms: u64) -> Result<Option<Self>, DecodeError> {
        let is_live = |expires_ms: Option<u64>| expires_ms.is_none_or(|expiry| expiry > time_ms);
        let Some(mut value) = dump.decode()?.filter(|_| is_live(dump.expires_ms)) else { return Ok(None) };
        value.remove_expired(time_ms);
        let (type_name, expires_ms) = (value.type_name(), dump.expires_ms);
        Ok((!value.is_empty()).then(|| Self { type_name, value: value.fingerprint(), expires_ms }))
    }

    /// How the target's key differs from this one of the source.
    pub fn difference(&self, target: &Self, tolerance_ms: u64) -> Option<&'static str> {
        let [source_expiry, target_expiry] = [self, target].map(|key| key.expires_ms.unwrap_or(u64::MAX));
        let checks = [
            (self.type_name != target.type_name, "the types differ"),
            (self.value.data != target.value.data, "the values differ"),
            (source_expiry.abs_diff(target_expiry) > tolerance_ms, "the expiry times differ"),
            (self.value.details != target.value.details, self.value.details_differ),
        ];
        checks.into_iter().find_map(|(differs, what)| differs.then_some(what))
    }
}
