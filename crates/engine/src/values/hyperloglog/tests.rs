//! HyperLogLogs against values that Valkey 9.1 produced, and against an array of registers.

use crc::{CRC_32_ISO_HDLC, Crc};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

fn union_of(sketch: &HyperLogLog) -> Result<Union, Invalid> {
    let mut union = Union::default();
    union.include(sketch).map(|()| union)
}

#[test]
fn the_bytes_and_the_estimate_are_those_of_valkey() {
    for (count, len, checksum, estimate) in [(1_000, 1_923, 0xa3e9_ea3a, 1_001), (100_000, 12_304, 0xa7e2_2058, 99_565)]
    {
        let mut sketch = HyperLogLog::default();
        for number in 0..count {
            sketch.add(&[format!("{number}").as_bytes()]).expect("a valid encoding");
        }
        let bytes = sketch.as_bytes();
        assert_eq!((bytes.len(), Crc::<u32>::new(&CRC_32_ISO_HDLC).checksum(bytes)), (len, checksum));
        assert_eq!(union_of(&sketch).map(|union| union.estimate()), Ok(estimate));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn both_encodings_keep_the_highest_ranks(
        raises in vec((prop_oneof![0..30_usize, 0..REGISTERS], prop_oneof![200 => 1..3_u8, 1 => 30..52_u8]), 0..300),
    ) {
        let (mut sketch, mut model) = (HyperLogLog::default(), vec![0; REGISTERS]);
        for (index, rank) in raises {
            prop_assert_eq!(sketch.raise(index, rank), Ok(rank > model[index]));
            model[index] = rank.max(model[index]);
        }
        prop_assert_eq!(union_of(&sketch).map(|union| union.registers), Ok(model));
    }

    #[test]
    fn runs_that_miss_the_last_register_stay_invalid(runs in vec(prop_oneof![0..0x40_u8, 0x80..=0xff_u8], 0..200), index in 0..REGISTERS, rank in 1..52_u8) {
        let mut sketch = HyperLogLog::default();
        sketch.0.splice(HEADER_BYTES.., runs);
        let before = sketch.clone();
        prop_assert!(sketch.raise(index, rank).is_ok() || sketch == before);
        prop_assert_eq!(union_of(&sketch).err(), Some(Invalid::Runs));
        prop_assert_eq!(sketch.make_dense(), Err(Invalid::Runs));
    }
}

#[test]
fn dense_registers_of_any_rank_have_an_estimate() {
    let mut sketch = HyperLogLog::default();
    sketch.make_dense().expect("a valid encoding");
    for byte in 0..=u8::MAX {
        sketch.0[HEADER_BYTES..].fill(byte);
        assert_eq!(union_of(&sketch).map(|union| union.estimate() == 0), Ok(byte == 0), "{byte}");
    }
}
