//! Size estimates, against a model of the sharded ranges.

use std::collections::BTreeMap;

use bytes::Bytes;
use keyval_engine::commands::groups::Pattern;
use keyval_engine::commands::{KeyMap, glob};
use keyval_messages::client::Reply;
use keyval_messages::request::RangeRequest;
use keyval_messages::response::Rejection;

use super::SizeEstimate;

const MIB: u64 = 1 << 20;

fn prefix(text: &'static str) -> Pattern {
    Pattern::Prefix(text.into())
}

const MAP: KeyMap = KeyMap::Sharded(64);

/// The size of each key.
type Sizes = BTreeMap<Bytes, u64>;

fn answer(sizes: &Sizes, request: &RangeRequest) -> Reply {
    let keys = sizes.keys().filter(|key| MAP.range_of(key) == request.range);
    match &request.words[0][..] {
        b"DBSIZE" => Reply::Integer(keys.count() as i64),
        b"SCAN" => {
            let found = keys.filter(|key| glob::matches(&request.words[5], key)).cloned().map(Reply::Bulk);
            Reply::Array(vec![Reply::Bulk("0".into()), Reply::Array(found.collect())])
        }
        _ => sizes.get(&request.words[2]).map_or(Reply::Null, |bytes| Reply::Integer(*bytes as i64)),
    }
}

fn estimate(sizes: &Sizes, patterns: &[Pattern], examples: &[Bytes]) -> u64 {
    let ask =
        |requests: Vec<RangeRequest>| -> Vec<Reply> { requests.iter().map(|request| answer(sizes, request)).collect() };
    let mut estimate = SizeEstimate::new(MAP.into(), patterns, examples);
    let pages = ask(estimate.scans(0));
    let measured = ask(estimate.measurements(&pages).unwrap());
    estimate.total(&measured).unwrap()
}

#[test]
fn a_prefix_counts_with_all_its_keys_although_the_evidence_has_none_of_them() {
    let keys = (0..4000).flat_map(|number| [format!("a[1]:{number}"), format!("other:{number}")]);
    let sizes: Sizes = keys.map(|key| (key.into(), 1000)).collect();
    assert!((3_000_000..5_000_000).contains(&estimate(&sizes, &[prefix("a[1]:")], &[])));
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
    assert_eq!(estimate.total(&[Rejection::Stale.error()]), None);
}
