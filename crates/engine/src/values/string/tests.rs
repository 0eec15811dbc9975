//! Strings in both forms against a `Vec`, and the bit operations on them.

use keyval_types::Now;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::commands::{ChangeLog, Options};
use crate::keyspace::Keyspace;
use crate::values::bitmap::{self, Operation};

const EXPIRY: Option<u64> = Some(1_000);

/// Bytes to write, and where.
type Write = (usize, Vec<u8>);

fn any_write() -> impl Strategy<Value = Write> {
    let offset = prop_oneof![0..40_usize, 880..910_usize, 0..8_000_usize];
    let run = (prop::sample::select(vec![0, 0xff, 0x10]), 0..2_000_usize).prop_map(|(byte, len)| vec![byte; len]);
    (offset, prop_oneof![3 => vec(any::<u8>(), 0..20), 1 => run])
}

fn any_options() -> impl Strategy<Value = Options> {
    prop::sample::select(vec![24, 24, 960, 960, usize::MAX])
        .prop_map(|packed_bytes| Options { packed_bytes, ..Options::default() })
}

fn with_txn<T>(options: Options, work: impl FnOnce(&mut Txn<'_>) -> T) -> T {
    let (mut keyspace, mut log) = (Keyspace::new(), ChangeLog::default());
    let mut txn = Txn::new(&mut keyspace, &mut log, Now::default());
    txn.configure(options);
    work(&mut txn)
}

/// Makes the writes in one edit, and in the model.
fn write_all(txn: &mut Txn<'_>, key: &[u8], model: &mut Vec<u8>, writes: &[Write]) {
    let edit = |string: &mut StrMut<'_>| {
        for (offset, bytes) in writes {
            string.write(*offset, bytes);
            overwrite(model, *offset, bytes);
        }
        let mut padded = vec![1; string.len() + 2];
        string.copy_to(0, &mut padded);
        assert_eq!(padded, [model, &[0, 0][..]].concat());
    };
    StrMut::edit(txn, key, edit).expect("a short string");
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 96, ..ProptestConfig::default() })]

    #[test]
    fn a_string_changed_in_part_equals_a_vec(
        options in any_options(),
        (_, mut model) in any_write(),
        edits in vec((vec(any_write(), 0..4), 0..9_000_usize, 0..3_000_usize), 1..8),
    ) {
        with_txn(options, |txn| {
            txn.put(b"k", &model, EXPIRY);
            for (writes, start, len) in edits {
                write_all(txn, b"k", &mut model, &writes);
                let string = Str::read(txn, b"k").expect("a string").expect("the key exists");
                assert_eq!((string.len(), string.expires_ms()), (model.len(), EXPIRY));
                assert_eq!(string.to_bytes(), model);
                assert_eq!(*string.slice(start..start + len), model[clamp(start..start + len, model.len())]);
                assert!(options.packed_bytes < usize::MAX || !string.has_blocks());
            }
        });
    }

    #[test]
    fn bits_are_counted_and_found_as_in_a_vec(
        options in any_options(),
        writes in vec(any_write(), 1..5),
        ranges in vec((0..70_000_u64, prop_oneof![0..20_u64, 0..20_000_u64]), 8),
    ) {
        with_txn(options, |txn| {
            let mut model = vec![0];
            txn.put(b"k", &model, None);
            write_all(txn, b"k", &mut model, &writes);
            let string = Str::read(txn, b"k").expect("a string").expect("the key exists");
            let is_set = |position: u64| model[position as usize / 8] & (0x80 >> (position % 8)) != 0;
            let total = model.len() as u64 * 8;
            for bits in ranges.into_iter().map(|(start, len)| start % total..total.min(start % total + len)) {
                assert_eq!(bitmap::count_ones(string, bits.clone()), bits.clone().filter(|at| is_set(*at)).count() as u64);
                for bit in [false, true] {
                    assert_eq!(bitmap::find(string, bit, bits.clone()), bits.clone().find(|at| is_set(*at) == bit));
                }
            }
        });
    }

    #[test]
    fn strings_are_combined_as_vecs(options in any_options(), first in vec(any_write(), 0..3), second in vec(any_write(), 0..3)) {
        with_txn(options, |txn| {
            let (mut a, mut b) = (Vec::new(), Vec::new());
            write_all(txn, b"a", &mut a, &first);
            write_all(txn, b"b", &mut b, &second);
            let len = a.len().max(b.len());
            a.resize(len, 0);
            b.resize(len, 0);
            let newer = [Operation::Diff, Operation::Diff1, Operation::AndOr, Operation::One];
            for operation in [Operation::And, Operation::Or, Operation::Xor, Operation::Not].into_iter().chain(newer) {
                let combine = |(a, b): (&u8, &u8)| match operation {
                    Operation::And | Operation::AndOr => a & b,
                    Operation::Or => a | b,
                    Operation::Xor | Operation::One => a ^ b,
                    Operation::Diff => a & !b,
                    Operation::Diff1 => !a & b,
                    Operation::Not => !a,
                };
                let keys: &[&[u8]] = if operation == Operation::Not { &[b"a"] } else { &[b"a", b"b"] };
                let sources = Str::read_all(txn, keys).expect("strings");
                let blocks = operation.apply(&sources, len, u64::MAX).expect("no limit");
                let blocks = blocks.filter(|(_, block)| block.iter().any(|byte| *byte != 0)).collect();
                store(txn, b"result", len, blocks).expect("a short string");
                let result = Str::read(txn, b"result").expect("a string").expect("the key exists");
                assert_eq!(result.to_bytes(), a.iter().zip(&b).map(combine).collect::<Vec<u8>>(), "{operation:?}");
            }
        });
    }
}
