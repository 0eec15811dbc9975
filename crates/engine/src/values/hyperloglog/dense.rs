//! Works on all registers at once, in loops that compile to vector instructions. Eight registers
//! are six bytes when *packed*, and one word otherwise.

/// The registers of one step, which stay in the fastest cache.
const STEP_REGISTERS: usize = 512;

const PACKED_BYTES: usize = 6;
const WORD_BYTES: usize = size_of::<u64>();

/// Unpacking splits a word three times. Each time, the bits under a mask stay, and the others move up.
const SPLITS: [(u64, u32); 3] = [(0x0000_0000_00ff_ffff, 8), (0x0000_0fff_0000_0fff, 4), (0x003f_003f_003f_003f, 2)];

/// Raises each register to at least its packed counterpart.
pub(super) fn unpack_into(registers: &mut [u8], packed: &[u8]) {
    const WORDS: usize = STEP_REGISTERS / WORD_BYTES;
    let steps = registers.as_chunks_mut::<STEP_REGISTERS>().0;
    for (registers, packed) in steps.iter_mut().zip(packed.as_chunks::<{ WORDS * PACKED_BYTES }>().0) {
        let mut words = [0; WORDS];
        for (word, [a, b, c, d, e, f]) in words.iter_mut().zip(packed.as_chunks::<PACKED_BYTES>().0) {
            *word = u64::from(u32::from_le_bytes([*a, *b, *c, *d])) | u64::from(u16::from_le_bytes([*e, *f])) << 32;
        }
        let unpack = |word| SPLITS.iter().fold(word, |word: u64, (mask, shift)| word & mask | (word & !mask) << shift);
        raise_all(registers, words.map(|word| unpack(word).to_le_bytes()).as_flattened());
    }
}

pub(super) fn pack(registers: &[u8], packed: &mut [u8]) {
    for (packed, word) in packed.as_chunks_mut::<PACKED_BYTES>().0.iter_mut().zip(registers.as_chunks().0) {
        let join = |word: u64, (mask, shift): &(u64, u32)| word & mask | (word & !mask) >> shift;
        let word = SPLITS.iter().rev().fold(u64::from_le_bytes(*word), join);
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
        fn all_registers_at_once_equal_one_at_a_time(packed in vec(any::<u8>(), STEP_REGISTERS * 3 / 2)) {
            let mut registers = vec![0; 2 * STEP_REGISTERS];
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
