//! Encodes a change of replicated state as the value of an internal setting, which is CBOR in hexadecimal.

use keyval_wire::codec;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(crate) fn encode(change: &impl Serialize) -> String {
    codec::encode(change)
        .iter()
        .flat_map(|byte| [byte >> 4, byte & 15])
        .filter_map(|digit| char::from_digit(digit.into(), 16))
        .collect()
}

/// None if the value is malformed.
pub(crate) fn decode<T: DeserializeOwned>(value: &str) -> Option<T> {
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
    codec::decode(&value.as_bytes().chunks(2).map(byte).collect::<Option<Vec<u8>>>()?).ok()
}
