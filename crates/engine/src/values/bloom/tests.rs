//! Filters against the formats of Redis and Valkey. For Valkey, the reference is the library that its module is built on.

use bloomfilter::Bloom;
use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_types::Now;

use super::header::Layer;
use super::{BloomItem, Chunk, Header, Refusal, items};
use crate::commands::execute;
use crate::keyspace::Keyspace;
use crate::rdb::{self, DecodeError, Encoder, Format, ModuleId, Unfit};
use crate::values::scalars::{Blob, parse_hex};
use crate::values::{StoredValue, Value};

/// What Redis's manual shows as the two chunks of `BF.SCANDUMP`, after `BF.RESERVE bf 0.1 10` and `BF.ADD bf item1`.
const REDIS_HEADER: &str = "0100000000000000010000000500000002000000080000000000000040000000000000000100000000000000\
    9a9999999999a93f4af7d49edef01840050000000a0000000000000000";
const REDIS_BITS: &str = "0108008000042000";

const SEED: [u8; 32] = *b"0123456789abcdefghijklmnopqrstuv";

fn hex(text: &str) -> Bytes {
    parse_hex(text).expect("hexadecimal")
}

/// Runs the words of `line`, followed by `last`.
fn run_with(keyspace: &mut Keyspace, line: &str, last: &[&[u8]]) -> Reply {
    let words = line.split(' ').map(str::as_bytes).chain(last.iter().copied());
    let executed = execute(keyspace, Now::default(), &words.map(Bytes::copy_from_slice).collect::<Vec<_>>());
    executed.changes.iter().for_each(|change| keyspace.apply(change));
    executed.reply
}

fn run(keyspace: &mut Keyspace, line: &str) -> Reply {
    run_with(keyspace, line, &[])
}

fn value(keyspace: &Keyspace) -> Value {
    StoredValue::of(keyspace, keyspace.peek(b"k").expect("the key exists")).to_value()
}

fn payload(id: ModuleId, write: impl FnOnce(&mut Encoder)) -> Vec<u8> {
    let mut encoder = Encoder::default();
    let version = encoder.module(id, write);
    rdb::add_footer(encoder.output, version.number())
}

/// A filter of Redis with one item in one layer of 64 bits. `start` has its options and, since version 4, its expansion.
fn redis_payload(version: u16, start: &[u64], exponent: u64, bytes: &[u8]) -> Vec<u8> {
    payload(ModuleId::new(b"MBbloom--", version), |encoder| {
        for &number in [1, 1].iter().chain(start).chain(&[10]) {
            encoder.module_number(number);
        }
        encoder.module_double(0.05);
        encoder.module_number(5);
        encoder.module_double(f64::from_bits(0x4018_f0de_9ed4_f74a));
        encoder.module_number(64);
        encoder.module_number(exponent);
        encoder.module_string(bytes);
        encoder.module_number(1);
    })
}

/// A filter of Valkey with a capacity of 50, an error rate of 0.1 and an expansion of 3.
struct Valkey {
    layers: Vec<(Bloom<[u8]>, u64)>,
    last_items: u64,
}

impl Valkey {
    const CREATION: &str = "BF.INSERT k CAPACITY 50 ERROR 0.1 TIGHTENING 0.75 EXPANSION 3 SEED";

    fn new() -> Self {
        let mut filter = Self { layers: Vec::new(), last_items: 0 };
        filter.grow(50);
        filter
    }

    fn grow(&mut self, capacity: u64) {
        let rate = 0.1 * 0.75f64.powi(self.layers.len() as i32);
        let layer = Bloom::new_for_fp_rate_with_seed(capacity as usize, rate, &SEED).expect("a valid size");
        self.layers.push((layer, capacity));
        self.last_items = 0;
    }

    fn insert(&mut self, item: &[u8]) -> bool {
        if self.layers.iter().any(|(layer, _)| layer.check(item)) {
            return false;
        }
        if self.last_items == self.layers[self.layers.len() - 1].1 {
            self.grow(3 * self.last_items);
        }
        self.layers.last_mut().expect("a layer").0.set(item);
        self.last_items += 1;
        true
    }

    fn dump(&self) -> Vec<u8> {
        payload(ModuleId::new(b"bloomfltr", 1), |encoder| {
            encoder.module_number(self.layers.len() as u64);
            encoder.module_number(3);
            encoder.module_double(0.1);
            encoder.module_double(0.75);
            encoder.module_number(1);
            for (index, (layer, capacity)) in self.layers.iter().enumerate() {
                encoder.module_number(*capacity);
                if index + 1 == self.layers.len() {
                    encoder.module_number(self.last_items);
                }
                encoder.module_string(layer.as_slice());
            }
        })
    }
}

#[test]
fn a_new_filter_has_the_bytes_that_it_has_in_redis() {
    let keyspace = &mut Keyspace::new();
    run(keyspace, "BF.RESERVE k 0.1 10");
    run(keyspace, "BF.ADD k item1");
    for (iterator, next, bytes) in [(0, 1, REDIS_HEADER), (1, 9, REDIS_BITS), (9, 0, "")] {
        let expected = Reply::Array(vec![Reply::Integer(next), Reply::Bulk(hex(bytes))]);
        assert_eq!(run(keyspace, &format!("BF.SCANDUMP k {iterator}")), expected);
    }
    assert_eq!(run(keyspace, "DUMP k"), Reply::bulk(redis_payload(4, &[5, 2], 0, &hex(REDIS_BITS))));
}

#[test]
fn the_chunks_and_the_payload_of_redis_give_the_same_filter() {
    let (mut loaded, mut restored) = (Keyspace::new(), Keyspace::new());
    run_with(&mut loaded, "BF.LOADCHUNK k 1", &[&hex(REDIS_HEADER)[..]]);
    run_with(&mut loaded, "BF.LOADCHUNK k 9", &[&hex(REDIS_BITS)[..]]);
    run_with(&mut restored, "RESTORE k 0", &[&redis_payload(4, &[5, 2], 0, &hex(REDIS_BITS))[..]]);
    assert_eq!(loaded.digest(), restored.digest());
    let expected = Reply::Array(vec![Reply::Boolean(true), Reply::Boolean(false)]);
    assert_eq!(run(&mut restored, "BF.MEXISTS k item1 item2"), expected);
}

#[test]
fn an_early_filter_of_redis_keeps_its_narrow_hashes_and_grows_in_powers_of_two() {
    let keyspace = &mut Keyspace::new();
    assert_eq!(
        run_with(keyspace, "RESTORE k 0", &[&redis_payload(2, &[0], 6, &hex("0100101000000101"))[..]]),
        Reply::ok()
    );
    assert_eq!(run(keyspace, "BF.EXISTS k old"), Reply::Boolean(true));
    (0..20).for_each(|number| drop(run(keyspace, &format!("BF.ADD k {number}"))));
    let Value::Bloom(content) = value(keyspace) else { panic!("not a filter") };
    let layer = items::header(&content).expect("a header").layers[1];
    assert_eq!((layer.exponent, layer.bytes, layer.capacity), (8, 32, 33));
}

#[test]
fn a_filter_of_valkey_answers_and_grows_as_it_does_there() {
    let (mut valkey, mut replayed, mut restored) = (Valkey::new(), Keyspace::new(), Keyspace::new());
    assert_eq!(run_with(&mut replayed, Valkey::CREATION, &[&SEED[..]]), Reply::Array(Vec::new()));
    let mut duplicates = 0;
    for number in 0..1_000 {
        let item = format!("{}{number}", "x".repeat(number % 20));
        let is_new = valkey.insert(item.as_bytes());
        assert_eq!(run(&mut replayed, &format!("BF.ADD k {item}")), Reply::Boolean(is_new), "{item}");
        duplicates += usize::from(!is_new);
    }
    assert!(duplicates > 0 && valkey.layers.len() == 4, "the items include false positives, and fill several layers");
    assert_eq!(run(&mut replayed, "DUMP k"), Reply::bulk(valkey.dump()));
    run_with(&mut restored, "RESTORE k 0", &[&valkey.dump()[..]]);
    assert_eq!(value(&restored), value(&replayed));
}

#[test]
fn an_rdb_file_takes_only_the_filters_that_its_server_loads() {
    let (mut redis, mut valkey) = (Keyspace::new(), Keyspace::new());
    run(&mut redis, "BF.ADD k a");
    run_with(&mut valkey, Valkey::CREATION, &[&SEED[..]]);
    let fits =
        |keyspace: &Keyspace| [Format::Portable, Format::Redis, Format::Valkey].map(|it| value(keyspace).fit(it));
    assert!(matches!(fits(&redis), [Err(Unfit::OnlyRedis(_)), Ok(0), Err(Unfit::OnlyRedis(_))]));
    assert!(matches!(fits(&valkey), [Err(Unfit::OnlyValkey(_)), Err(Unfit::OnlyValkey(_)), Ok(0)]));
}

#[test]
fn a_large_filter_has_the_same_items_in_the_keyspace_and_in_its_payload() {
    let keyspace = &mut Keyspace::new();
    run(keyspace, "BF.RESERVE k 0.000000001 1001 EXPANSION 50");
    run(keyspace, &format!("BF.MADD k{}", (0..1_010).map(|number| format!(" {number}")).collect::<String>()));
    let value = value(keyspace);
    assert!(value.len() > 10 && value.check_whole().is_ok());
    assert_eq!(run(keyspace, "DUMP k"), Reply::bulk(rdb::encode_payload(&value)));
    assert_eq!(rdb::decode_payload(&rdb::encode_payload(&value), usize::MAX), Ok(value));
}

#[test]
fn a_header_that_would_select_bits_outside_its_layer_is_refused() {
    let valid = Header::decode(&hex(REDIS_HEADER)).expect("a valid header");
    let layer = valid.layers[0];
    for (layer, error) in [
        (Layer { bits: 0, ..layer }, DecodeError::Corrupt),
        (Layer { bits: 65, ..layer }, DecodeError::Corrupt),
        (Layer { exponent: 7, ..layer }, DecodeError::Corrupt),
        (Layer { exponent: 200, ..layer }, DecodeError::Corrupt),
        (Layer { hashes: u32::MAX, ..layer }, DecodeError::Corrupt),
        (Layer { capacity: 0, ..layer }, DecodeError::Corrupt),
        (Layer { error_rate: f64::NAN, ..layer }, DecodeError::Corrupt),
        (Layer { bytes: u64::MAX, ..layer }, DecodeError::TooLarge),
    ] {
        assert_eq!(Header::decode(&Header { layers: vec![layer], ..valid.clone() }.encode()), Err(error), "{layer:?}");
    }
    let bytes = valid.encode();
    assert!((0..bytes.len()).all(|length| Header::decode(&bytes[..length]).is_err()));
}

#[test]
fn a_filter_stops_growing_when_its_error_rate_runs_out() {
    let mut header = Header::redis(0.01, 1, 1, true).expect("a small filter");
    while header.grow().is_ok() {}
    assert_eq!((header.grow(), header.check()), (Err(Refusal::TooLarge), Ok(())));
    assert!(header.layers.len() > 1_000);
}

#[test]
fn imported_items_that_no_export_writes_are_refused() {
    let header = || BloomItem::Header(Blob(hex(REDIS_HEADER)));
    let chunk = |offset: u32, bytes: &str| BloomItem::Chunk(Chunk { offset, bytes: Blob(hex(bytes)) });
    assert_eq!(items::check(&[header(), chunk(0, "0001")]), Ok(()));
    for (content, why) in [
        (vec![chunk(0, "01")], "must begin with its header"),
        (vec![BloomItem::Header(Blob(hex("00")))], "header of the Bloom filter is invalid"),
        (vec![header(), header()], "only one header"),
        (vec![header(), chunk(1, "01")], "offset 1 is invalid"),
        (vec![header(), chunk(8, "01")], "offset 8 is invalid"),
        (vec![header(), chunk(0, "0100")], "offset 0 is invalid"),
        (vec![header(), chunk(0, "010101010101010101")], "offset 0 is invalid"),
        (vec![header(), chunk(0, "01"), chunk(0, "01")], "offset 0 is invalid"),
    ] {
        assert!(items::check(&content).is_err_and(|error| error.contains(why)), "{content:?}");
    }
}
