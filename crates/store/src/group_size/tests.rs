//! Size estimates, against a model of the sharded ranges.

use std::collections::BTreeMap;

use bytes::Bytes;
use keyval_dictionary::groups::KeySize;
use keyval_engine::commands::KeyMap;
use keyval_engine::commands::groups::Pattern;
use keyval_messages::client::Reply;
use keyval_messages::request::RangeRequest;
use keyval_messages::response::Rejection;

use super::{KEYS_PER_RANGE, SizeEstimate};

const MIB: u64 = 1 << 20;

fn prefix(text: &'static str) -> Pattern {
    Pattern::Prefix(text.into())
}

const MAP: KeyMap = KeyMap::Sharded(64);

/// The size of each key.
type Sizes = BTreeMap<Bytes, u64>;

fn answer(sizes: &Sizes, request: &RangeRequest) -> Reply {
    let keys = sizes.keys().filter(|key| MAP.range_of(key) == request.range());
    match &request.words[0][..] {
        b"DBSIZE" => Reply::Integer(keys.count() as i64),
        b"SCAN" => {
            let found = keys.take(KEYS_PER_RANGE as usize).cloned().map(Reply::Bulk);
            Reply::Array(vec![Reply::Bulk("0".into()), Reply::Array(found.collect())])
        }
        _ => sizes.get(&request.words[2]).map_or(Reply::Null, |bytes| Reply::Integer(*bytes as i64)),
    }
}

fn estimate(sizes: &Sizes, patterns: &[Pattern], examples: &[Bytes]) -> u64 {
    sample(sizes, patterns, examples).iter().map(|size| size.bytes).sum::<f64>() as u64
}

fn sample(sizes: &Sizes, patterns: &[Pattern], examples: &[Bytes]) -> Vec<KeySize> {
    let ask =
        |requests: Vec<RangeRequest>| -> Vec<Reply> { requests.iter().map(|request| answer(sizes, request)).collect() };
    let mut estimate = SizeEstimate::new(MAP.into(), patterns, examples);
    let pages = ask(estimate.scans(0));
    let measured = ask(estimate.measurements(&pages).unwrap());
    estimate.sizes(&measured).unwrap()
}

#[test]
fn a_prefix_counts_with_all_its_keys_although_the_evidence_has_none_of_them() {
    let keys = (0..4000).flat_map(|number| [format!("a[1]:{number}"), format!("other:{number}")]);
    let sizes: Sizes = keys.map(|key| (key.into(), 1000)).collect();
    assert!((3_000_000..5_000_000).contains(&estimate(&sizes, &[prefix("a[1]:")], &[])));
}

#[test]
fn one_sample_tells_the_keys_and_bytes_of_each_family_under_a_prefix() {
    let cache = (0..4000).map(|number| (format!("app:cache:{number}").into(), 10_000));
    let jobs = (0..1000).map(|number| (format!("app:job:{number}").into(), 100));
    let sample = sample(&cache.chain(jobs).collect(), &[prefix("app:")], &[]);
    let jobs = || sample.iter().filter(|size| size.key.starts_with(b"app:job:"));
    let keys: f64 = jobs().map(|size| size.keys).sum();
    let bytes: f64 = jobs().map(|size| size.bytes).sum();
    assert!((700.0..1300.0).contains(&keys), "{keys}");
    assert!((70_000.0..300_000.0).contains(&bytes), "{bytes}");
}

#[test]
fn a_large_key_that_is_known_by_name_counts_exactly_once() {
    let sizes = Sizes::from([("q:wait".into(), 100 * MIB), ("jobs".into(), 10 * MIB), ("other".into(), MIB)]);
    let patterns = [prefix("q:"), Pattern::Key("jobs".into())];
    assert_eq!(estimate(&sizes, &patterns, &["q:wait".into(), "q:gone".into(), "other".into()]), 110 * MIB);
}

#[test]
fn a_failed_request_gives_no_estimate() {
    let patterns = [prefix("q:")];
    let mut estimate = SizeEstimate::new(MAP.into(), &patterns, &[]);
    assert!(estimate.measurements(&[Reply::Integer(1), Rejection::Stale.error()]).is_none());
    assert!(estimate.sizes(&[Rejection::Stale.error()]).is_none());
}
