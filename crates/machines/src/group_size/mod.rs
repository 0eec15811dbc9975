//! Estimates the memory of some keys of database 0 from a bounded sample, in two rounds of ordinary read requests.
//!
//! The first round counts and scans a few sharded ranges. Keys are spread by their hash, so these stand for all. The second round
//! measures some of the keys that were found, and all that are known by name.

use std::collections::BTreeSet;

use bytes::Bytes;
use keyval_engine::commands::groups::{Locator, Pattern};
use keyval_messages::client::{CommandArgs, Reply};
use keyval_messages::request::RangeRequest;
use keyval_types::RangeId;

const SAMPLED_RANGES: usize = 16;
const KEYS_PER_RANGE: u64 = 512;
const MAX_MEASURED: usize = 256;

/// Only this much of a prefix is sent, to stay within the limit on a glob pattern.
const MAX_GLOB_BYTES: usize = 256;

/// A sampled key stands for others of its own size up to this size, and above it only if a second one is as large.
const ORDINARY_KEY_BYTES: u64 = 64 << 10;

/// One estimate of the keys that match some patterns and are in no group.
#[derive(Debug)]
pub struct SizeEstimate<'a> {
    locator: Locator<'a>,
    patterns: &'a [Pattern],
    /// The keys that count with their exact size.
    known: BTreeSet<Bytes>,
    /// The keys that stand for all others.
    sampled: Vec<Bytes>,
    /// The estimated number of keys besides the known ones.
    others: f64,
}

impl<'a> SizeEstimate<'a> {
    /// An estimate in the database of this locator. `examples` may have keys that match no pattern.
    pub fn new(locator: Locator<'a>, patterns: &'a [Pattern], examples: &[Bytes]) -> Self {
        let mut estimate = Self { locator, patterns, known: BTreeSet::new(), sampled: Vec::new(), others: 0.0 };
        let exact = patterns.iter().filter_map(|it| if let Pattern::Key(key) = it { Some(key) } else { None });
        estimate.known = exact.chain(examples).filter(|key| estimate.counts(key)).cloned().collect();
        estimate
    }

    /// The first round, under this version of the table: for each sampled range a `DBSIZE`, and a `SCAN` for each prefix.
    pub fn scans(&self, version: u64) -> Vec<RangeRequest> {
        let scan = |glob: Bytes| -> Vec<Bytes> {
            vec!["SCAN".into(), "0".into(), "COUNT".into(), KEYS_PER_RANGE.to_string().into(), "MATCH".into(), glob]
        };
        let commands = std::iter::once(vec![Bytes::from_static(b"DBSIZE")]).chain(self.prefixes().map(glob).map(scan));
        let commands: Vec<CommandArgs> = commands.map(CommandArgs::from).collect();
        let ranges = self.locator.map().ranges().take(SAMPLED_RANGES);
        ranges
            .flat_map(|range| commands.iter().map(move |command| read(range, command.clone()).planned_by(version)))
            .collect()
    }

    /// Takes the replies of the first round, and returns the second. None if a request has failed.
    pub fn measurements(&mut self, replies: &[Reply]) -> Option<Vec<RangeRequest>> {
        let (mut found, mut others, mut ranges) = (BTreeSet::<&Bytes>::new(), 0.0_f64, 0.0_f64);
        for of_range in replies.chunks(1 + self.prefixes().count()) {
            let (Reply::Integer(keys), pages) = of_range.split_first()? else { return None };
            let before = found.len();
            for page in pages {
                found.extend(keys_in(page)?.filter(|key| self.counts(key) && !self.known.contains(*key)));
            }
            others += (found.len() - before) as f64 * (*keys as f64 / KEYS_PER_RANGE as f64).max(1.0);
            ranges += 1.0;
        }
        self.others = others * self.locator.map().ids().len() as f64 / ranges.max(1.0);
        let stride = found.len().div_ceil(MAX_MEASURED).max(1);
        self.sampled = found.into_iter().step_by(stride).cloned().collect();
        let measure = |key: &Bytes| {
            let command: Vec<Bytes> = vec!["MEMORY".into(), "USAGE".into(), key.clone()];
            read(self.locator.range_of(key), command.into())
        };
        Some(self.known.iter().chain(&self.sampled).map(measure).collect())
    }

    /// The estimate in bytes, from the replies of the second round. None if a request has failed.
    pub fn total(&self, replies: &[Reply]) -> Option<u64> {
        let size = |reply: &Reply| match reply {
            Reply::Integer(bytes) => u64::try_from(*bytes).ok(),
            Reply::Null => Some(0),
            _ => None,
        };
        let mut sizes = replies.iter().map(size).collect::<Option<Vec<u64>>>()?;
        let (known, sampled) = sizes.split_at_mut_checked(self.known.len())?;
        sampled.sort_unstable();
        let cap = sampled.iter().rev().nth(1).copied().unwrap_or(0).max(ORDINARY_KEY_BYTES);
        let outlier = sampled.last().map_or(0, |largest| largest.saturating_sub(cap));
        let mean = sampled.iter().map(|bytes| (*bytes).min(cap) as f64).sum::<f64>() / sampled.len().max(1) as f64;
        Some(known.iter().copied().chain([outlier, (mean * self.others) as u64]).fold(0, u64::saturating_add))
    }

    fn prefixes(&self) -> impl Iterator<Item = &'a Pattern> + use<'a> {
        self.patterns.iter().filter(|pattern| !matches!(pattern, Pattern::Key(_)))
    }

    fn counts(&self, key: &[u8]) -> bool {
        self.patterns.iter().any(|pattern| pattern.matches(key))
            && self.locator.groups().is_none_or(|table| table.find(key).is_none())
    }
}

fn read(range: RangeId, words: CommandArgs) -> RangeRequest {
    RangeRequest::command(range, words, false)
}

fn glob(prefix: &Pattern) -> Bytes {
    let mut glob = Vec::new();
    for byte in prefix.start().iter().take(MAX_GLOB_BYTES) {
        if b"*?[]\\".contains(byte) {
            glob.push(b'\\');
        }
        glob.push(*byte);
    }
    glob.push(b'*');
    glob.into()
}

/// The keys in a reply to `SCAN`.
fn keys_in(page: &Reply) -> Option<impl Iterator<Item = &Bytes>> {
    let Reply::Array(parts) = page else { return None };
    let Reply::Array(keys) = parts.get(1)? else { return None };
    Some(keys.iter().filter_map(|key| if let Reply::Bulk(key) = key { Some(key) } else { None }))
}

#[cfg(test)]
mod tests;
