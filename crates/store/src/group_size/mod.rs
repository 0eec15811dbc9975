//! Estimates the number and memory of some keys of database 0 from a bounded sample, in two rounds
//! of ordinary read requests.
//!
//! The first round counts and scans a few sharded ranges. Keys are spread by their hash, so these stand for all. The second round
//! measures some of the keys that were found, and all that are known by name.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use keyval_dictionary::groups::KeySize;
use keyval_engine::commands::groups::{Locator, Pattern};
use keyval_messages::client::{CommandArgs, Reply};
use keyval_messages::request::RangeRequest;
use keyval_types::RangeId;

const SAMPLED_RANGES: usize = 16;
const KEYS_PER_RANGE: u64 = 512;
const MAX_MEASURED: usize = 256;

/// A sampled key stands for others of its own size up to this size, and above it only if a second one is as large.
const ORDINARY_KEY_BYTES: u64 = 64 << 10;

/// One estimate of the keys that match some patterns and are in no group.
#[derive(Debug)]
pub struct SizeEstimate<'a> {
    locator: Locator<'a>,
    patterns: &'a [Pattern],
    /// The keys that count with their exact size.
    known: BTreeSet<Bytes>,
    /// The other keys that were found, in order, each with the number of keys for which it stands.
    sampled: Vec<(Bytes, f64)>,
}

impl<'a> SizeEstimate<'a> {
    /// An estimate in the database of this locator. `examples` may have keys that match no pattern.
    pub fn new(locator: Locator<'a>, patterns: &'a [Pattern], examples: &[Bytes]) -> Self {
        let mut estimate = Self { locator, patterns, known: BTreeSet::new(), sampled: Vec::new() };
        let exact = patterns.iter().filter_map(|it| if let Pattern::Key(key) = it { Some(key) } else { None });
        estimate.known = exact.chain(examples).filter(|key| estimate.counts(key)).cloned().collect();
        estimate
    }

    /// The first round, under this version of the table: a `DBSIZE` and a `SCAN` for each sampled
    /// range.
    pub fn scans(&self, version: u64) -> Vec<RangeRequest> {
        let scan: Vec<Bytes> = vec!["SCAN".into(), "0".into(), "COUNT".into(), KEYS_PER_RANGE.to_string().into()];
        let commands = [vec![Bytes::from_static(b"DBSIZE")], scan].map(CommandArgs::from);
        let has_prefix = self.patterns.iter().any(|pattern| !matches!(pattern, Pattern::Key(_)));
        let ranges = self.locator.map().ranges().take(if has_prefix { SAMPLED_RANGES } else { 0 });
        ranges.flat_map(|range| commands.clone().map(|command| read(range, command).planned_by(version))).collect()
    }

    /// Takes the replies of the first round, and returns the second. None if a request has failed.
    pub fn measurements(&mut self, replies: &[Reply]) -> Option<Vec<RangeRequest>> {
        let ranges_per_page = self.locator.map().ids().len() as f64 / (replies.len() / 2) as f64;
        let mut found = BTreeMap::new();
        for of_range in replies.chunks(2) {
            let [Reply::Integer(keys), page] = of_range else { return None };
            let page: Vec<&Bytes> = keys_in(page)?.collect();
            let weight = ranges_per_page * (*keys as f64 / page.len() as f64).max(1.0);
            let matching = page.into_iter().filter(|key| self.counts(key) && !self.known.contains(*key));
            found.extend(matching.map(|key| (key.clone(), weight)));
        }
        self.sampled = found.into_iter().collect();
        let measured = self.known.iter().chain(self.runs().map(|run| &run[0].0));
        Some(measured.map(|key| measurement(self.locator, key)).collect())
    }

    /// The sample, from the replies of the second round. None if a request has failed.
    pub fn sizes(&self, replies: &[Reply]) -> Option<Vec<KeySize>> {
        let sizes = replies.iter().map(measured_bytes).collect::<Option<Vec<u64>>>()?;
        let (known, measured) = sizes.split_at_checked(self.known.len())?;
        let mut sorted = measured.to_vec();
        sorted.sort_unstable();
        let cap = sorted.iter().rev().nth(1).copied().unwrap_or(0).max(ORDINARY_KEY_BYTES);
        let existing = self.known.iter().zip(known).filter(|(_, bytes)| **bytes > 0);
        let mut all: Vec<KeySize> =
            existing.map(|(key, bytes)| KeySize { key: key.clone(), keys: 1.0, bytes: *bytes as f64 }).collect();
        for (run, bytes) in self.runs().zip(measured) {
            let ordinary = cap.min(*bytes);
            let first = all.len();
            all.extend(run.iter().cloned().map(|(key, keys)| KeySize { key, keys, bytes: keys * ordinary as f64 }));
            all[first].bytes += (bytes - ordinary) as f64;
        }
        Some(all)
    }

    /// Runs of neighbours among the sampled keys. The first of each is measured for all.
    fn runs(&self) -> impl Iterator<Item = &[(Bytes, f64)]> {
        self.sampled.chunks(self.sampled.len().div_ceil(MAX_MEASURED).max(1))
    }

    fn counts(&self, key: &[u8]) -> bool {
        self.patterns.iter().any(|pattern| pattern.matches(key))
            && self.locator.groups().is_none_or(|table| table.find(key).is_none())
    }
}

fn read(range: RangeId, words: CommandArgs) -> RangeRequest {
    RangeRequest::command(range, words, false)
}

/// The request for the memory of one key.
pub fn measurement(locator: Locator<'_>, key: &Bytes) -> RangeRequest {
    let command: Vec<Bytes> = vec!["MEMORY".into(), "USAGE".into(), key.clone()];
    read(locator.range_of(key), command.into())
}

/// The bytes in the reply to a [`measurement`]. None if the request has failed.
pub fn measured_bytes(reply: &Reply) -> Option<u64> {
    match reply {
        Reply::Integer(bytes) => u64::try_from(*bytes).ok(),
        Reply::Null => Some(0),
        _ => None,
    }
}

/// The keys in a reply to `SCAN`.
fn keys_in(page: &Reply) -> Option<impl Iterator<Item = &Bytes>> {
    let Reply::Array(parts) = page else { return None };
    let Reply::Array(keys) = parts.get(1)? else { return None };
    Some(keys.iter().filter_map(|key| if let Reply::Bulk(key) = key { Some(key) } else { None }))
}

#[cfg(test)]
mod tests;
