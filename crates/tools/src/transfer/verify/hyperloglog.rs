//! Reads the registers of a string that is a HyperLogLog, to compare it between servers.

const HYPERLOGLOG_HEADER_BYTES: usize = 16;
const HYPERLOGLOG_REGISTERS: usize = 16_384;

/// The registers of a valid HyperLogLog. Only they are compared, because the cached estimate and the encoding depend on the
/// server.
pub(super) fn hyperloglog_registers(string: &[u8]) -> Option<Vec<u8>> {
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
