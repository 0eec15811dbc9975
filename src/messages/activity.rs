//! What each node reports about its traffic. `MESH TOP`, `MESH SLOWLOG` and `MESH HOTKEYS` collect the reports of all nodes.

use serde::{Deserialize, Serialize};

/// One report from each node on the roster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Reports<T> {
    /// One entry per node, sorted by node name.
    pub nodes: Vec<NodeReport<T>>,
}

/// A node's report, or the reason why there is none.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodeReport<T> {
    /// The node's name.
    pub name: String,
    /// The node's id.
    pub id: String,
    /// The node's report. None if the node did not answer.
    pub report: Option<T>,
    /// Why the node did not answer.
    pub error: Option<String>,
}

/// A node's gauges, and its counters since the process started. The difference between two reports gives rates.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Activity {
    /// Time since the process started, on a monotonic clock. It falls only when the node restarts.
    pub uptime_ms: u64,
    /// Commands received from clients.
    pub commands: u64,
    /// Error replies sent to clients.
    pub errors: u64,
    /// Reads that found their key.
    pub hits: u64,
    /// Reads that did not find their key.
    pub misses: u64,
    /// Bytes received from clients.
    pub bytes_in: u64,
    /// Bytes sent to clients.
    pub bytes_out: u64,
    /// User and system CPU time.
    pub cpu_ms: u64,
    /// Connected clients.
    pub clients: u64,
    /// Clients in a blocking command.
    pub blocked_clients: u64,
    /// Keys in the ranges that the node heads.
    pub keys: u64,
    /// Estimated memory of keys, values and recent writes.
    pub memory_used_bytes: u64,
    /// `memory.max`; 0 means no limit.
    pub memory_max_bytes: u64,
    /// Resident set size.
    pub memory_resident_bytes: u64,
    /// The latency of all commands. Buckets ascend, are not cumulative, and are left out if empty.
    pub latency: Vec<LatencyBucket>,
    /// The commands that each range has run on this node. Ranges without any are left out.
    pub ranges: Vec<RangeActivity>,
}

/// One bucket of a latency histogram. All nodes use the same bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LatencyBucket {
    /// The bucket's inclusive upper bound.
    pub up_to_us: u64,
    /// The number of commands whose latency fell into this bucket.
    pub count: u64,
}

/// The load of one range on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeActivity {
    /// The range's id.
    pub range: u16,
    /// The commands that the range has run. May be estimated from samples.
    pub commands: u64,
}

/// An entry of a node's slow log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowCommand {
    /// The entry's id, unique within one node's slow log.
    pub id: u64,
    /// When the command ended, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// How long the command took.
    pub duration_us: u64,
    /// The command and its arguments, shortened, and escaped like [`KeyName::text`].
    pub arguments: Vec<String>,
    /// The client's address.
    pub client: String,
    /// The name from `CLIENT SETNAME`, or empty.
    pub client_name: String,
}

/// A node's most used and largest keys.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct KeyReport {
    /// The most frequently used keys, in descending order of use.
    pub hot: Vec<HotKey>,
    /// The keys that take the most memory, largest first.
    pub large: Vec<LargeKey>,
    /// Whether a scan for large keys is under way. `large` is then the result of the previous scan, or empty.
    #[serde(default)]
    pub scanning: bool,
}

/// A frequently used key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HotKey {
    /// The key's database.
    pub database: u8,
    /// The key's name, as display text and in hexadecimal.
    pub key: KeyName,
    /// The recent rate of commands on the key, estimated from samples.
    pub commands_per_second: f64,
}

/// A key that takes much memory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LargeKey {
    /// The key's database.
    pub database: u8,
    /// The key's name, as display text and in hexadecimal.
    pub key: KeyName,
    /// Whether `key` is only the beginning of a long key.
    #[serde(default)]
    pub truncated: bool,
    /// The key's data type, as `TYPE` names it.
    #[serde(rename = "type")]
    pub kind: String,
    /// The estimated memory of the key and its value.
    pub bytes: u64,
    /// The number of elements in a collection, or the length of a string.
    pub length: u64,
}

/// A key in a form that JSON and terminals can carry, whatever bytes it has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyName {
    /// The key for display. See [`escape`].
    pub text: String,
    /// The exact bytes, in hexadecimal.
    pub hex: String,
}

impl KeyName {
    /// Builds the escaped and the hexadecimal form of a key.
    pub fn new(key: &[u8]) -> Self {
        Self { text: escape(key), hex: hex::encode(key) }
    }
}

/// Makes bytes safe to display. A backslash is doubled. Invalid UTF-8, control characters and characters that reorder
/// text become `\xNN`.
pub fn escape(bytes: &[u8]) -> String {
    let is_unsafe = |c: char| {
        c.is_control()
            || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    };
    let mut text = String::with_capacity(bytes.len());
    let push_bytes = |text: &mut String, bytes: &[u8]| text.extend(bytes.iter().map(|byte| format!("\\x{byte:02x}")));
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\\' => text.push_str("\\\\"),
                c if is_unsafe(c) => push_bytes(&mut text, c.encode_utf8(&mut [0; 4]).as_bytes()),
                c => text.push(c),
            }
        }
        push_bytes(&mut text, chunk.invalid());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_name_shows_text_and_escapes_everything_else() {
        let name = KeyName::new(b"caf\xc3\xa9\\\x1b[0m\xff\xe2\x80\xae");
        assert_eq!(name.text, r"café\\\x1b[0m\xff\xe2\x80\xae");
        assert_eq!(name.hex, "636166c3a95c1b5b306dffe280ae");
    }
}
