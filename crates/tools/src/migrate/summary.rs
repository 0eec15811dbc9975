//! Reduces a key to digests that are equal on both sides if clients see the same, whatever the encodings.

use std::hash::{DefaultHasher, Hash, Hasher};

use keyval_engine::rdb::{DecodeError, Value};
use keyval_engine::values::stream::{GroupSnapshot, StreamId, StreamSnapshot};

use super::source::Dump;

const HYPERLOGLOG_HEADER_BYTES: usize = 16;
const HYPERLOGLOG_REGISTERS: usize = 16_384;

#[derive(Debug, PartialEq, Eq)]
pub struct Summary {
    type_name: &'static str,
    value: u64,
    expires_ms: Option<u64>,
    field_expiry: u64,
    groups: u64,
}

impl Summary {
    /// Computes the digests of a dumped key. `None` if the key does not exist, or has expired at `time_ms`.
    pub fn of(dump: &Dump, time_ms: u64) -> Result<Option<Self>, DecodeError> {
        let is_live = |expires_ms: Option<u64>| expires_ms.is_none_or(|expiry| expiry > time_ms);
        let Some(mut value) = dump.decode()?.filter(|_| is_live(dump.expires_ms)) else { return Ok(None) };
        let (mut field_expiry, mut groups) = (0, 0);
        let digest = match &mut value {
            Value::String(string) => hyperloglog_registers(string).map_or_else(|| hash(&string), hash),
            Value::List(elements) => hash(elements),
            Value::Set(members) => hash_unordered(members.iter()),
            // Adding zero turns -0 into 0, as keyval stores it.
            Value::SortedSet(members) => {
                hash_unordered(members.iter().map(|(name, score)| (name, (score + 0.0).to_bits())))
            }
            Value::Hash(fields) => {
                fields.retain(|field| is_live(field.expires_ms));
                field_expiry = hash_unordered(fields.iter().map(|field| (&field.name, field.expires_ms)));
                hash_unordered(fields.iter().map(|field| (&field.name, &field.value)))
            }
            Value::Stream(stream) => {
                groups = hash_unordered(stream.groups.iter().map(hash_group));
                hash_stream(stream)
            }
        };
        let (type_name, expires_ms) = (value.type_name(), dump.expires_ms);
        Ok((!value.is_empty()).then_some(Self { type_name, value: digest, expires_ms, field_expiry, groups }))
    }

    /// How the mesh's key differs from the source's.
    pub fn difference(source: Option<&Self>, mesh: Option<&Self>, tolerance_ms: u64) -> Option<&'static str> {
        let (source, mesh) = match (source, mesh) {
            (None, None) => return None,
            (Some(_), None) => return Some("missing in the mesh"),
            (None, Some(_)) => return Some("only in the mesh"),
            (Some(source), Some(mesh)) => (source, mesh),
        };
        let [source_expiry, mesh_expiry] = [source, mesh].map(|key| key.expires_ms.unwrap_or(u64::MAX));
        let checks = [
            (source.type_name != mesh.type_name, "the types differ"),
            (source.value != mesh.value, "the values differ"),
            (source_expiry.abs_diff(mesh_expiry) > tolerance_ms, "the expiry times differ"),
            (source.field_expiry != mesh.field_expiry, "the expiry times of fields differ"),
            (source.groups != mesh.groups, "the consumer groups differ"),
        ];
        checks.into_iter().find_map(|(differs, what)| differs.then_some(what))
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

fn hash_unordered(items: impl Iterator<Item = impl Hash>) -> u64 {
    items.map(hash).fold(0, u64::wrapping_add)
}

fn id(id: StreamId) -> (u64, u64) {
    (id.ms, id.seq)
}

fn hash_stream(stream: &StreamSnapshot) -> u64 {
    let entries = hash_unordered(stream.entries.iter().map(|entry| (id(entry.id), &entry.fields)));
    hash((entries, id(stream.last_id), id(stream.max_deleted_id), stream.entries_added))
}

/// Hashes a consumer group, without what Redis does not fully replicate: delivery counts and times, read counters, and consumers
/// without pending entries.
fn hash_group(group: &GroupSnapshot) -> u64 {
    let pending =
        group.consumers.iter().flat_map(|owner| owner.pending.iter().map(|entry| (&owner.name, id(entry.id))));
    hash((&group.name, id(group.last_id), hash_unordered(pending)))
}

/// The registers of a valid HyperLogLog. Only they are compared, because the cached estimate and the encoding depend on the
/// server.
fn hyperloglog_registers(string: &[u8]) -> Option<Vec<u8>> {
    let (header, body) = string.split_at_checked(HYPERLOGLOG_HEADER_BYTES)?;
    let registers = match header.strip_prefix(b"HYLL")?[0] {
        0 if body.len() == HYPERLOGLOG_REGISTERS * 6 / 8 => body.chunks(3).flat_map(dense_registers).collect(),
        1 => sparse_registers(body)?,
        _ => return None,
    };
    (registers.len() == HYPERLOGLOG_REGISTERS).then_some(registers)
}

/// Three bytes hold four registers of six bits.
fn dense_registers(bytes: &[u8]) -> [u8; 4] {
    let bits = u32::from_le_bytes([bytes[0], bytes[1], bytes[2], 0]);
    [0, 6, 12, 18].map(|shift| (bits >> shift) as u8 & 0x3f)
}

/// Decodes a sparse HyperLogLog. Its opcodes are `00xxxxxx` and `01xxxxxx yyyyyyyy` for runs of zeros, and `1vvvvvxx` for a run of
/// a value.
fn sparse_registers(body: &[u8]) -> Option<Vec<u8>> {
    let (mut registers, mut bytes) = (Vec::new(), body.iter().map(|byte| usize::from(*byte)));
    while let Some(opcode) = bytes.next() {
        let (value, run) = match opcode {
            ..0x40 => (0, opcode),
            0x40..0x80 => (0, ((opcode & 0x3f) << 8) | bytes.next()?),
            _ => (((opcode >> 2) & 0x1f) + 1, opcode & 3),
        };
        let end = Some(registers.len() + run + 1).filter(|end| *end <= HYPERLOGLOG_REGISTERS)?;
        registers.resize(end, value as u8);
    }
    Some(registers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_encodings_of_a_hyperloglog_have_the_same_registers() {
        let sparse = [&b"HYLL\x01\0\0\0cachedXX"[..], &[0x00, 0x88, 0x7f, 0xfd]].concat();
        let mut dense = [&b"HYLL\0\0\0\0otherabc"[..], &[0; 12_288]].concat();
        dense[HYPERLOGLOG_HEADER_BYTES] = 3 << 6;
        assert_eq!(hyperloglog_registers(&sparse).unwrap()[..3], [0, 3, 0]);
        assert_eq!(hyperloglog_registers(&sparse), hyperloglog_registers(&dense));
        assert_eq!(hyperloglog_registers(&sparse[..19]), None);
    }
}
