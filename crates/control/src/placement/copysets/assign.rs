//! Decides which ranges each chain gets, with as few copies as possible.

use std::collections::BTreeMap;

use crate::placement::Range;

/// Each range's replicas, head first. `chains` have their numbers of ranges, and are sorted.
pub(super) fn ranges_to_chains(ranges: &[Range], chains: &[(Vec<usize>, usize)]) -> Vec<Vec<usize>> {
    assert_eq!(chains.iter().map(|(_, count)| count).sum::<usize>(), ranges.len(), "the chains have all ranges");
    let mut room: Vec<usize> = chains.iter().map(|(_, count)| *count).collect();
    let mut targets = vec![Vec::new(); ranges.len()];
    let mut give = |chain: usize, alike: &mut Vec<usize>, room: &mut [usize]| {
        let count = room[chain].min(alike.len());
        room[chain] -= count;
        alike.drain(..count).for_each(|range| targets[range] = in_present_order(&chains[chain].0, &ranges[range]));
    };
    let mut classes = alike_ranges(ranges);
    for alike in &mut classes {
        let present = normalized(&ranges[alike[0]]);
        if let Ok(chain) = chains.binary_search_by(|(chain, _)| chain.cmp(&present)) {
            give(chain, alike, &mut room);
        }
    }
    classes.retain(|alike| !alike.is_empty());
    let mut pairs = Vec::new();
    for chain in (0..chains.len()).filter(|chain| room[*chain] > 0) {
        let costs = classes.iter().map(|alike| cost(&ranges[alike[0]], &chains[chain].0));
        pairs.extend(costs.enumerate().map(|(class, cost)| (cost, chain, class)));
    }
    pairs.sort_unstable();
    pairs.into_iter().for_each(|(_, chain, class)| give(chain, &mut classes[class], &mut room));
    targets
}

/// How many replicas would have to join for these chains.
pub(super) fn copies(ranges: &[Range], chains: &[(Vec<usize>, usize)]) -> usize {
    ranges.iter().zip(ranges_to_chains(ranges, chains)).map(|(range, chain)| cost(range, &chain).1).sum()
}

/// Groups the ranges that have the same replicas. Within a group, long runs of adjacent ranges come
/// first. So the short ones move, which keeps the clients' slot maps short.
fn alike_ranges(ranges: &[Range]) -> Vec<Vec<usize>> {
    let mut classes: BTreeMap<(Vec<usize>, &[usize]), Vec<usize>> = BTreeMap::new();
    for (index, range) in ranges.iter().enumerate() {
        classes.entry((normalized(range), &range.traces)).or_default().push(index);
    }
    let longest_first = |alike: Vec<usize>| {
        let mut runs: Vec<&[usize]> = alike.chunk_by(|one, next| one + 1 == *next).collect();
        runs.sort_by_key(|run| std::cmp::Reverse(run.len()));
        runs.concat()
    };
    classes.into_values().map(longest_first).collect()
}

/// The head, and then the other replicas in ascending order.
fn normalized(range: &Range) -> Vec<usize> {
    let mut replicas = range.holders.clone();
    replicas.sort_by_key(|drone| (Some(*drone) != range.head, *drone));
    replicas
}

/// The full copies, the replicas that must join, and whether the head changes.
fn cost(range: &Range, chain: &[usize]) -> (usize, usize, bool) {
    let joiners = chain.iter().filter(|drone| !range.holders.contains(drone));
    let copies = joiners.clone().filter(|drone| !range.traces.contains(drone));
    (copies.count(), joiners.count(), range.head != Some(chain[0]))
}

/// The chain as the range's moves will order it: its head, the replicas that stay, and then the new ones.
fn in_present_order(chain: &[usize], range: &Range) -> Vec<usize> {
    let mut replicas = chain.to_vec();
    replicas[1..].sort_by_key(|drone| range.holders.iter().position(|it| it == drone).unwrap_or(usize::MAX));
    replicas
}
