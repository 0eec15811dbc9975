//! The sparse encoding of a HyperLogLog: after the header, runs of registers with the same rank.
//!
//! | Bits | Run |
//! |---|---|
//! | `00llllll` | `l + 1` zeros |
//! | `01llllll llllllll` | `l + 1` zeros |
//! | `1rrrrrll` | `l + 1` registers of rank `r + 1` |
//!
//! The same registers have several encodings. Runs are split and joined exactly where Redis does it, so that the bytes are equal.

use smallvec::SmallVec;

use super::{HEADER_BYTES, Invalid, REGISTERS};

/// One run of zeros over all registers.
pub(super) const EMPTY: [u8; 2] = [0x7f, 0xff];

/// The length with a two-byte run for every register.
pub(super) const MAX_VALID_BYTES: usize = HEADER_BYTES + 2 * REGISTERS;

/// A string that would grow beyond this becomes dense. It is the default of `hll-sparse-max-bytes`.
const MAX_BYTES: usize = 3000;

const MAX_RANK: u8 = 32;
const MAX_RANKED_RUN: usize = 4;
const MAX_SHORT_ZERO_RUN: usize = 64;

/// After a change, this many runs are compared with their successors, beginning with the run before the change.
const JOIN_STEPS: usize = 5;

#[derive(Clone, Copy)]
struct Run {
    rank: u8,
    len: usize,
}

impl Run {
    /// The run at `offset`, and the offset of the next. None at the end, or if the run is cut off.
    fn decode(bytes: &[u8], offset: usize) -> Option<(Self, usize)> {
        let first = *bytes.get(offset)?;
        let (rank, len, size) = match first {
            0x00..0x40 => (0, first.into(), 1),
            0x40..0x80 => (0, u16::from_be_bytes([first & 0x3f, *bytes.get(offset + 1)?]), 2),
            0x80.. => (((first >> 2) & 0x1f) + 1, (first & 3).into(), 1),
        };
        Some((Self { rank, len: usize::from(len) + 1 }, offset + size))
    }

    fn encode(self) -> SmallVec<[u8; 2]> {
        match self {
            Self { len: 0, .. } => SmallVec::new(),
            Self { rank: 0, len: len @ ..=MAX_SHORT_ZERO_RUN } => SmallVec::from_slice(&[len as u8 - 1]),
            Self { rank: 0, len } => (0x4000 | (len as u16 - 1)).to_be_bytes().into(),
            Self { rank, len } => SmallVec::from_slice(&[0x80 | ((rank - 1) << 2) | (len as u8 - 1)]),
        }
    }
}

/// Visits the index and rank of each register that is not zero.
pub(super) fn for_each_register(bytes: &[u8], mut visit: impl FnMut(usize, u8)) -> Result<(), Invalid> {
    let (mut offset, mut first) = (HEADER_BYTES, 0);
    while let Some((run, next)) = Run::decode(bytes, offset).filter(|(run, _)| first + run.len <= REGISTERS) {
        if run.rank > 0 {
            (first..first + run.len).for_each(|index| visit(index, run.rank));
        }
        (offset, first) = (next, first + run.len);
    }
    if (offset, first) == (bytes.len(), REGISTERS) { Ok(()) } else { Err(Invalid::Runs) }
}

/// The outcome of [`raise`].
pub(super) enum Raised {
    Unchanged,
    Changed,
    /// Nothing has changed, because the rank or the string would be too large for this encoding.
    NeedsDense,
}

/// Raises a register to at least `rank`. Only the runs up to that register are validated.
pub(super) fn raise(bytes: &mut Vec<u8>, index: usize, rank: u8) -> Result<Raised, Invalid> {
    if rank > MAX_RANK {
        return Ok(Raised::NeedsDense);
    }
    let (mut previous, mut offset, mut before) = (HEADER_BYTES, HEADER_BYTES, index);
    let (run, next) = loop {
        let (run, next) = Run::decode(bytes, offset).ok_or(Invalid::Runs)?;
        if before < run.len {
            break (run, next);
        }
        (previous, offset, before) = (offset, next, before - run.len);
    };
    if run.rank >= rank {
        return Ok(Raised::Unchanged);
    }
    let parts = [Run { len: before, ..run }, Run { rank, len: 1 }, Run { len: run.len - before - 1, ..run }];
    let encoded: SmallVec<[u8; 5]> = parts.into_iter().flat_map(Run::encode).collect();
    let growth = encoded.len().saturating_sub(next - offset);
    if growth > 0 && bytes.len() + growth > MAX_BYTES {
        return Ok(Raised::NeedsDense);
    }
    bytes.splice(offset..next, encoded);
    join_runs(bytes, previous);
    Ok(Raised::Changed)
}

fn join_runs(bytes: &mut Vec<u8>, mut offset: usize) {
    for _ in 0..JOIN_STEPS {
        let Some((run, next)) = Run::decode(bytes, offset) else { return };
        let Some((following, end)) = Run::decode(bytes, next) else { return };
        let joined = Run { len: run.len + following.len, ..run };
        if run.rank > 0 && run.rank == following.rank && joined.len <= MAX_RANKED_RUN {
            bytes.splice(offset..end, joined.encode());
        } else {
            offset = next;
        }
    }
}
