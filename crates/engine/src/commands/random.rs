//! Picks random elements of a collection, for `SRANDMEMBER`, `HRANDFIELD`, `ZRANDMEMBER` and `SPOP`.

use std::collections::BTreeSet;

use keyval_meter as meter;

use super::{Args, CommandError, ReplyWriter, Txn};
use crate::keyspace::{Collection, Element, Kind};

/// The limit on a negative count, which the size of the collection does not bound.
const MAX_REPEATED_COUNT: u64 = 1 << 20;
/// Finding an element by its rank costs about as much as iterating over this many.
const LOOKUP_COST: usize = 8;

/// Parses the count at `index`, which may be negative.
pub(super) fn parse_count(args: Args<'_>, index: usize) -> Result<i64, CommandError> {
    match args.integer(index)? {
        i64::MIN => {
            Err(CommandError::other(format!("ERR value is out of range, value must between -{0} and {0}", i64::MAX)))
        }
        count => Ok(count),
    }
}

/// Parses `key count [option]`, where `option` is `WITHVALUES` or `WITHSCORES`. Returns the count and whether the option is given.
pub(super) fn parse_count_and_option(args: Args<'_>, option: &str) -> Result<(i64, bool), CommandError> {
    let count = parse_count(args, 2)?;
    match args.len() {
        3 => Ok((count, false)),
        4 if args.is(3, option) && count.abs() > i64::MAX / 2 => Err(CommandError::other("ERR value is out of range")),
        4 if args.is(3, option) => Ok((count, true)),
        _ => Err(CommandError::Syntax),
    }
}

/// Replies with the subkey of one random element, or with null if the key is missing.
pub(super) fn write_one(
    txn: &mut Txn<'_>,
    key: &[u8],
    kind: Kind,
    reply: &mut ReplyWriter<'_>,
) -> Result<(), CommandError> {
    let seed = txn.random();
    match txn.read(key, kind)?.and_then(|collection| collection.nth(rank(collection.len(), seed))) {
        Some(element) => reply.bulk(element.subkey),
        None => reply.null(),
    }
    Ok(())
}

/// One random rank below `len`.
pub(super) fn rank(len: usize, seed: u64) -> usize {
    Rng(seed).below(len)
}

/// Up to `count` distinct elements in the collection's order or, if `count` is negative, `-count` elements that may repeat.
///
/// Fails if a negative count asks for too many elements.
pub(super) fn sample(collection: Collection<'_>, count: i64, seed: u64) -> Result<Vec<Element<'_>>, CommandError> {
    match usize::try_from(count) {
        Ok(count) if count >= collection.len() => Ok(collection.iter().collect()),
        Ok(count) => Ok(elements_at(collection, &distinct_ranks(collection.len(), count, seed))),
        Err(_) => sample_with_repeats(collection, count.unsigned_abs(), seed),
    }
}

/// `count` distinct ranks below `len`, in ascending order (Floyd's algorithm). `count` must not exceed `len`.
pub(super) fn distinct_ranks(len: usize, count: usize, seed: u64) -> Vec<usize> {
    let (mut rng, mut ranks) = (Rng(seed), BTreeSet::new());
    for highest in (len - count..len).take_while(|_| !meter::is_exceeded()) {
        if !ranks.insert(rng.below(highest + 1)) {
            ranks.insert(highest);
        }
    }
    ranks.into_iter().collect()
}

/// The elements at distinct, ascending ranks.
pub(super) fn elements_at<'a>(collection: Collection<'a>, ranks: &[usize]) -> Vec<Element<'a>> {
    if prefers_lookups(collection, ranks.len()) {
        return look_up(collection, ranks.iter().copied());
    }
    let mut ranked = collection.iter().enumerate();
    ranks.iter().filter_map(|&wanted| ranked.find(|&(rank, _)| rank == wanted)).map(|(_, element)| element).collect()
}

fn sample_with_repeats(collection: Collection<'_>, count: u64, seed: u64) -> Result<Vec<Element<'_>>, CommandError> {
    if count > MAX_REPEATED_COUNT {
        let limit = MAX_REPEATED_COUNT;
        return Err(CommandError::other(format!(
            "ERR value is out of range, a negative count must be at least -{limit}"
        )));
    }
    let (count, mut rng) = (count as usize, Rng(seed));
    let ranks = (0..count).map(|_| rng.below(collection.len()));
    meter::reserve(count * size_of::<Element<'_>>())?;
    if prefers_lookups(collection, count) {
        return Ok(look_up(collection, ranks));
    }
    let all: Vec<_> = collection.iter().collect();
    Ok(ranks.filter_map(|rank| all.get(rank).copied()).collect())
}

fn look_up(collection: Collection<'_>, ranks: impl Iterator<Item = usize>) -> Vec<Element<'_>> {
    ranks.take_while(|_| !meter::is_exceeded()).filter_map(|rank| collection.nth(rank)).collect()
}

/// Whether `count` lookups by rank are cheaper than one pass. Each lookup in a packed collection is a pass of its own.
/// A pass over a compressed one would hold all of it.
fn prefers_lookups(collection: Collection<'_>, count: usize) -> bool {
    count <= 1
        || !collection.is_packed() && count < collection.len() / LOOKUP_COST
        || collection.is_compressed() && count < collection.len()
}

/// The SplitMix64 generator.
struct Rng(u64);

impl Rng {
    /// A number below `bound`, or 0 if `bound` is 0.
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((u128::from(mixed ^ (mixed >> 31)) * bound as u128) >> 64) as usize
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn every_subset_of_ranks_is_equally_likely() {
        let mut frequencies = BTreeMap::new();
        for seed in 0..10_000 {
            let ranks = distinct_ranks(5, 2, seed);
            assert!(matches!(ranks[..], [low, high] if low < high && high < 5), "{ranks:?}");
            *frequencies.entry(ranks).or_insert(0) += 1;
        }
        assert_eq!(frequencies.len(), 10);
        assert!(frequencies.values().all(|frequency| (850..1150).contains(frequency)), "{frequencies:?}");
    }
}
