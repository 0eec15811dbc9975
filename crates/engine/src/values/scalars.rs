//! Byte strings, scores and times, and their form in export files.
//!
//! CBOR has a native form for each. JSON has none for binary data or an infinite score, and an import also accepts what other
//! programs commonly write, so JSON values are parsed from their raw text.

use bytes::Bytes;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;

/// A byte string. In JSON it is a string, or `{"hex":"00ff"}` if it is not UTF-8.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blob(pub Bytes);

/// The score of a sorted set's member, never NaN. In JSON it is a number, `"inf"` or `"-inf"`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Score(pub f64);

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Hex {
    hex: String,
}

impl Blob {
    /// Copies the bytes.
    pub fn copy_of(bytes: &[u8]) -> Self {
        Self(Bytes::copy_from_slice(bytes))
    }
}

impl From<&'static str> for Blob {
    fn from(text: &'static str) -> Self {
        Self(text.into())
    }
}

impl AsRef<[u8]> for Blob {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl std::ops::Deref for Blob {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

/// Quotes the start of the bytes, for an error message.
impl std::fmt::Display for Blob {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "`{}`", self[..self.len().min(100)].escape_ascii())
    }
}

impl Serialize for Blob {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if !serializer.is_human_readable() {
            return serializer.serialize_bytes(self);
        }
        match str::from_utf8(self) {
            Ok(text) => serializer.serialize_str(text),
            Err(_) => Hex { hex: hex::encode(self) }.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Blob {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match deserializer.is_human_readable() {
            true => parse_bytes(<&RawValue>::deserialize(deserializer)?).map(Self).map_err(D::Error::custom),
            false => Bytes::deserialize(deserializer).map(Self),
        }
    }
}

impl Serialize for Score {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match serializer.is_human_readable() && self.0.is_infinite() {
            true => serializer.collect_str(&self.0),
            false => serializer.serialize_f64(self.0),
        }
    }
}

impl<'de> Deserialize<'de> for Score {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let score = match deserializer.is_human_readable() {
            // The standard library rounds correctly; serde_json may be off by one bit.
            true => <&RawValue>::deserialize(deserializer)?.get().trim_matches('"').parse().ok(),
            false => Some(f64::deserialize(deserializer)?),
        };
        let score = score.filter(|score| !score.is_nan()).map(Self);
        score.ok_or_else(|| D::Error::custom(r#"a score must be a number, "inf" or "-inf""#))
    }
}

/// Deserializes an optional `expires_ms`.
pub fn deserialize_expiry<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    let time = match deserializer.is_human_readable() {
        true => Option::<&RawValue>::deserialize(deserializer)?.map(parse_expiry),
        false => Option::<i64>::deserialize(deserializer)?.map(expiry),
    };
    time.unwrap_or(Ok(None)).map_err(D::Error::custom)
}

/// Parses a JSON value as a byte string. A number or a boolean stands for its text, exactly as written.
pub fn parse_bytes(json: &RawValue) -> Result<Bytes, String> {
    const EXPECTED: &str = r#"expected a string, a number or {"hex":"..."}; to store JSON, put it in a string"#;
    let json = json.get();
    match json.as_bytes()[0] {
        b'"' => serde_json::from_str::<String>(json).map(Bytes::from).map_err(|error| message(&error)),
        b'{' => match serde_json::from_str::<Hex>(json) {
            Ok(Hex { hex }) => parse_hex(&hex).ok_or_else(|| "hex must be pairs of hexadecimal digits".into()),
            Err(error) => Err(format!("{}; {EXPECTED}", message(&error).trim_end_matches(", expected `hex`"))),
        },
        b'[' | b'n' => Err(EXPECTED.into()),
        _ => Ok(Bytes::copy_from_slice(json.as_bytes())),
    }
}

/// Parses pairs of hexadecimal digits.
pub fn parse_hex(hex: &str) -> Option<Bytes> {
    hex::decode(hex).ok().map(Bytes::from)
}

/// Parses `expires_ms`. Also accepts a quoted number or a float, which is how some JSON writers emit 64-bit integers.
pub fn parse_expiry(json: &RawValue) -> Result<Option<u64>, String> {
    let text = json.get().trim_matches('"');
    let float = || text.parse::<f64>().ok().filter(|time| time.abs() < i64::MAX as f64).map(|time| time as i64);
    let time = text.parse().ok().or_else(float);
    expiry(time.ok_or("field `expires_ms`: expected Unix time in milliseconds, null or -1")?)
}

/// Interprets the `expires_ms` number of a file. As in the reply of PTTL, -1 means no expiry.
pub fn expiry(number: i64) -> Result<Option<u64>, String> {
    match number {
        -1 => Ok(None),
        ..-1 => Err(format!("expires_ms {number} is negative; for no expiry, use null or -1")),
        _ => Ok(Some(number.unsigned_abs())),
    }
}

/// The parser's message without its position, which counts lines from the start of the parsed text. It can quote input of any
/// length, so it is shortened.
pub fn message(error: &serde_json::Error) -> String {
    let text = error.to_string();
    text.rsplit_once(" at line ").map_or(&*text, |(message, _)| message).chars().take(200).collect()
}
