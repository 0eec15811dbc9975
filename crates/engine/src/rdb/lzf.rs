//! Decompresses LZF, which Redis applies to strings of more than 20 bytes.
//!
//! The top three bits of a control byte are zero for a run of literal bytes. Otherwise they give the length of a copy of earlier
//! output, which may overlap the bytes that it produces.

use super::source::{Source, take};
use super::{DecodeError, ensure};

/// The densest instruction makes 264 bytes of three.
pub(super) const MAX_RATIO: usize = 88;

/// Decompresses `input`, which must yield exactly `len` bytes.
pub(super) fn decompress(mut input: &[u8], len: usize) -> Result<Vec<u8>, DecodeError> {
    let mut output = Vec::new();
    while let Ok(control) = input.byte() {
        let (high, low) = (usize::from(control >> 5), usize::from(control & 0x1f));
        if high == 0 {
            output.extend_from_slice(take(&mut input, low + 1)?);
        } else {
            let copied = high + 2 + if high == 7 { usize::from(input.byte()?) } else { 0 };
            let distance = (low << 8 | usize::from(input.byte()?)) + 1;
            repeat(&mut output, distance, copied)?;
        }
        ensure(output.len() <= len)?;
    }
    ensure(output.len() == len)?;
    Ok(output)
}

fn repeat(output: &mut Vec<u8>, distance: usize, copied: usize) -> Result<(), DecodeError> {
    let start = output.len().checked_sub(distance).ok_or(DecodeError::Corrupt)?;
    let end = output.len() + copied;
    while output.len() < end {
        output.extend_from_within(start..output.len().min(start + end - output.len()));
    }
    Ok(())
}
