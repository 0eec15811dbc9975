//! Works on all registers at once, in loops that compile to vector instructions. Eight registers
//! are six bytes when *packed*, and one word otherwise.

use fearless_simd::prelude::*;
use fearless_simd::{Level, dispatch, u8x16, u8x32, u32x8};

const PACKED_BYTES: usize = 6;
const WORD_BYTES: usize = size_of::<u64>();

/// Packing closes the gaps in a word in three steps. In each, the bits under a mask stay, and the others move down.
const JOINS: [(u64, u32); 3] = [(0x003f_003f_003f_003f, 2), (0x0000_0fff_0000_0fff, 4), (0x0000_0000_00ff_ffff, 8)];

/// Raises each register to at least its packed counterpart.
pub(super) fn unpack_into(registers: &mut [u8], packed: &[u8]) {
    dispatch!(Level::new(), simd => unpack_vectors(simd, registers, packed));
}

#[inline(always)]
fn unpack_vectors<S: Simd>(simd: S, registers: &mut [u8], packed: &[u8]) {
    // Each lane of 32 bits gets three bytes. The upper half of the vector is loaded four bytes early,
    // so that it ends with the 24 packed bytes.
    const SPREAD: [u8; 32] =
        [0, 1, 2, 2, 3, 4, 5, 5, 6, 7, 8, 8, 9, 10, 11, 11, 4, 5, 6, 6, 7, 8, 9, 9, 10, 11, 12, 12, 13, 14, 15, 15];
    let spread = u8x32::from_slice(simd, &SPREAD);
    for (registers, packed) in registers.as_chunks_mut::<32>().0.iter_mut().zip(packed.as_chunks::<24>().0) {
        let bytes = simd.combine_u8x16(u8x16::from_slice(simd, &packed[..16]), u8x16::from_slice(simd, &packed[8..]));
        let bits: u32x8<S> = simd.swizzle_dyn_within_blocks_u8x32(bytes, spread).bitcast();
        let ranks = (bits & 0x3f) | ((bits << 2) & 0x3f00) | ((bits << 4) & 0x3f_0000) | ((bits << 6) & 0x3f00_0000);
        simd.max_u8x32(u8x32::from_slice(simd, registers), ranks.bitcast()).store_slice(registers);
    }
}

pub(super) fn pack(registers: &[u8], packed: &mut [u8]) {
    for (packed, word) in packed.as_chunks_mut::<PACKED_BYTES>().0.iter_mut().zip(registers.as_chunks().0) {
        let join = |word: u64, (mask, shift): &(u64, u32)| word & mask | (word & !mask) >> shift;
        let word = JOINS.iter().fold(u64::from_le_bytes(*word), join);
        packed.copy_from_slice(&word.to_le_bytes()[..PACKED_BYTES]);
    }
}

#[inline]
pub(super) fn raise_all(registers: &mut [u8], ranks: &[u8]) {
    registers.iter_mut().zip(ranks).for_each(|(register, rank)| *register = (*register).max(*rank));
}

/// How many registers have each rank.
pub(super) fn histogram(registers: &[u8]) -> [u32; 64] {
    // Neighbours often have the same rank, and each increment of one counter would wait for the last.
    let mut lanes = [[0_u32; 64]; WORD_BYTES];
    for word in registers.as_chunks::<WORD_BYTES>().0 {
        lanes.iter_mut().zip(word).for_each(|(lane, rank)| lane[usize::from(rank % 64)] += 1);
    }
    std::array::from_fn(|rank| lanes.iter().map(|lane| lane[rank]).sum())
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::super::{GROUP_BYTES, GROUP_REGISTERS, group_bits, rank_in_group};
    use super::*;

    proptest! {
        #[test]
        fn all_registers_at_once_equal_one_at_a_time(packed in vec(any::<u8>(), 768)) {
            let mut registers = vec![0; 1_024];
            unpack_into(&mut registers, &packed);
            for (index, rank) in registers.iter().enumerate() {
                let group = &packed[index / GROUP_REGISTERS * GROUP_BYTES..];
                prop_assert_eq!(*rank, rank_in_group(group_bits(group), index));
            }
            prop_assert_eq!(histogram(&registers)[7] as usize, registers.iter().filter(|rank| **rank == 7).count());
            let mut again = vec![0; packed.len()];
            pack(&registers, &mut again);
            prop_assert_eq!(again, packed);
        }
    }
}
