//! Grows the read buffer of a client or peer connection.

use bytes::BytesMut;

/// The least free space for one read.
const MIN_READ_BYTES: usize = 4 << 10;

/// If a length header announces at most this many bytes, they are reserved at once.
pub const TRUSTED_BYTES: usize = 64 << 10;

/// A length header above `TRUSTED_BYTES` is trusted only once the missing bytes are at most this multiple of those received.
const MAX_GROWTH_FACTOR: usize = 16;

/// Reserves space for the next read. `missing` is how many bytes the current message still lacks, according to its length header.
///
/// Growing in small steps would copy a large value many times and stall the thread. Trusting the announced size would
/// let a sender exhaust memory with headers alone.
pub fn reserve_for_read(buffer: &mut BytesMut, missing: usize) {
    let spare = buffer.capacity() - buffer.len();
    let trusted = (buffer.len() * MAX_GROWTH_FACTOR).max(TRUSTED_BYTES);
    // Do not reallocate a large value just to round up its last read.
    let needed = if buffer.len() < TRUSTED_BYTES { missing.max(MIN_READ_BYTES) } else { missing };
    if missing > trusted {
        buffer.reserve(MIN_READ_BYTES);
    } else if spare < needed {
        buffer.reserve(needed + MIN_READ_BYTES);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_value_is_rarely_copied_and_an_announcement_reserves_little() {
        let (whole, mut buffer, mut copied) = ((60 << 20) + 17, BytesMut::new(), 0);
        reserve_for_read(&mut buffer, whole);
        assert!(buffer.capacity() < 2 * TRUSTED_BYTES, "{}", buffer.capacity());
        while buffer.len() < whole {
            // A reallocation copies the whole capacity.
            let (address, length, capacity) = (buffer.as_ptr(), buffer.len(), buffer.capacity());
            reserve_for_read(&mut buffer, whole - length);
            if buffer.as_ptr() != address {
                copied += capacity;
            }
            buffer.resize(whole.min(buffer.len() + MIN_READ_BYTES), 7);
        }
        assert!(copied <= whole / 4, "{copied} bytes were copied");
    }
}
