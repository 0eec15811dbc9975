//! Serializes a `Duration` as whole nanoseconds, for `#[serde(with = "span")]`. Serde's own form has named fields, and packed
//! CBOR has no field names.

use std::time::Duration;

use serde::{Deserialize, Deserializer, Serializer};

/// Serializes a duration as nanoseconds, saturating at 584 years.
///
/// # Errors
/// If the serializer fails.
pub fn serialize<S: Serializer>(span: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u64(u64::try_from(span.as_nanos()).unwrap_or(u64::MAX))
}

/// Deserializes a duration from nanoseconds.
///
/// # Errors
/// If the input is not an unsigned integer.
pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    u64::deserialize(deserializer).map(Duration::from_nanos)
}
