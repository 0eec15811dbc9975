//! Large lists and sorted sets against a sorted map, and their memory per element.

use std::collections::{BTreeMap, BTreeSet};

use super::tree::{Tombstone, Tree};
use super::*;

type Value = (Vec<u8>, Option<u64>);
type Model = BTreeMap<Vec<u8>, Value>;

/// Seeded numbers below a bound.
fn random(seed: u64) -> impl FnMut(usize) -> usize {
    let mut draws = 0_u64;
    move |bound| {
        draws += 1;
        XxHash3_64::oneshot_with_seed(seed, &draws.to_le_bytes()) as usize % bound
    }
}

fn element<'a>(subkey: &'a [u8], value: &'a [u8]) -> Element<'a> {
    Element { subkey, value: DataRef::Among(value), expires_ms: None }
}

fn value(element: Element<'_>) -> Value {
    (element.value.slice().to_vec(), element.expires_ms)
}

fn owned(element: Element<'_>) -> (Vec<u8>, Value) {
    (element.subkey.to_vec(), value(element))
}

fn assert_list_holds(list: &Large, model: &Model) {
    let all = || list.after(None).keyed().map(|it| owned(it.element()));
    assert!(all().eq(model.clone()) && all().rev().eq(model.clone().into_iter().rev()));
    assert!(list.range(0..usize::MAX).map(value).eq(model.values().cloned()));
    let elements = || model.iter().map(|(key, (value, expiry))| Element { expires_ms: *expiry, ..element(key, value) });
    assert_eq!(list.digest(), elements().fold(0, |sum: u64, it| sum.wrapping_add(it.digest())));
    assert_eq!((list.len(), list.data_bytes()), (model.len(), elements().map(|it| it.data_bytes()).sum()));
    for (rank, key) in model.keys().enumerate().step_by(41) {
        assert_eq!(list.partition_point(|subkey, _| subkey < &key[..]), rank);
        assert_eq!(list.after(Some(key)).len(), model.len() - rank - 1);
    }
    // The running total of the memory is that of the chunks.
    let mut freed = list.clone();
    let chunks: usize = std::iter::from_fn(|| freed.free_some()).map(|(_, memory)| memory).sum();
    assert!(model.is_empty() || chunks + size_of::<Large>() == list.memory());
}

/// Edits at a cursor that walks up, walks down or jumps, with keys and values of every form that a chunk tells apart.
#[test]
fn a_list_behaves_like_a_sorted_map() {
    let value_lengths: [&[usize]; 4] = [&[0, 1, 8], &[64], &[0, 8, 300, 950, 960, 961], &[5, 2_000]];
    for seed in 0..12 {
        let (mut list, mut model, mut random) = (Large::new(Kind::List), Model::new(), random(seed));
        // The highest keys check that counting up does not overflow.
        let (origin, width) = [(0, 2), (0xfa00_ff00, 4), (u64::MAX - 2_999, 8)][seed as usize % 3];
        let (lengths, mut cursor, mut stride, mut puts) = (value_lengths[seed as usize % 4], 0, 1, true);
        for step in 0..12_000 {
            if random(400) == 0 {
                (cursor, stride) = (random(3_000), [1, 1, 2_999, 2_999, 2, 1_237][random(6)]);
                puts = random(10) < if step < 7_000 { 8 } else { 2 };
            }
            cursor = (cursor + stride) % 3_000;
            let mut key = (origin + cursor as u64).to_be_bytes()[8 - width..].to_vec();
            match random(200) {
                0 => key.truncate(random(width)),
                1..=4 => key.extend(vec![random(2) as u8; [1, 4, 9, 1_000][random(4)]]),
                5..=9 => key = model.range(key.clone()..).nth(1).map_or(key, |(next, _)| next.clone()),
                _ => {}
            }
            if puts != (random(50) == 0) {
                let (value, expires_ms) =
                    (vec![step as u8; lengths[random(lengths.len())]], (random(300) == 0).then_some(7));
                list.put(Element { expires_ms, ..element(&key, &value) });
                model.insert(key.clone(), (value, expires_ms));
            } else {
                list.remove(&key);
                model.remove(&key);
            }
            assert_eq!(list.get(&key).map(value).as_ref(), model.get(&key), "seed {seed}, step {step}");
            if step % 1_500 == 0 {
                assert_list_holds(&list, &model);
            }
        }
        assert_list_holds(&list, &model);
        model.keys().for_each(|key| list.remove(key));
        assert_list_holds(&list, &Model::new());
        assert!(list.memory() < 1_000, "{}", list.memory());
    }
}

/// Covers scores with few and many ties, and a hash function under which most members collide, also with the empty member.
#[test]
fn a_sorted_set_behaves_like_a_sorted_map() {
    let hashes: [fn(&[u8]) -> u64; 2] = [XxHash3_64::oneshot, |member| XxHash3_64::oneshot(member) % 700];
    for (seed, scores) in (0..).zip([3, 3, 60, 60, 100_000, 100_000]) {
        let hash = hashes[seed as usize % 2];
        let (mut set, mut model, mut random) = (Members::with_hash(hash), Model::new(), random(seed));
        for step in 0..8_000 {
            let name = random(1_500);
            let member =
                name.to_string().repeat(if name == 7 { 0 } else { [1, 6, 6, 6, 6, 6, 400][name % 7] }).into_bytes();
            let mut old = None;
            let expected = if random(10) < if step < 5_000 { 8 } else { 2 } {
                let score = &(random(scores) as u64).to_be_bytes()[usize::from(random(100) == 0)..];
                set.put(element(&member, score), |it| old = Some(owned(it)));
                model.insert(member.clone(), (score.to_vec(), None))
            } else {
                set.remove(&member, |it| old = Some(owned(it)));
                model.remove(&member)
            };
            assert_eq!(old, expected.map(|value| (member.clone(), value)), "seed {seed}, step {step}");
            assert_eq!(set.get(&member).map(value).as_ref(), model.get(&member));
            ElementPrefetch::run(&mut [set.prefetch(&member)]);
            if step % 500 == 499 {
                assert_set_holds(&set, &model, hash);
            }
        }
    }
}

fn assert_set_holds(set: &Members, model: &Model, hash: fn(&[u8]) -> u64) {
    fn all(tree: &Tree) -> Records<'_> {
        tree.range(0..usize::MAX)
    }
    let mut expected: Vec<_> = model.clone().into_iter().collect();
    expected.sort_by_cached_key(|(member, _)| hash(member));
    assert!(all(&set.by_hash).map(|record| owned(set.element(record))).eq(expected.iter().cloned()));
    for cursor in (0..300).map(|name| name.to_string().repeat(6).into_bytes()) {
        let count = expected.partition_point(|(member, _)| (hash(member), member) <= (hash(&cursor), &cursor));
        assert_eq!(set.count_up_to(&cursor), count);
    }
    let mut by_score: Vec<_> = model.iter().map(|(member, (score, _))| (tree::prefix(score), &member[..])).collect();
    by_score.sort();
    assert!(all(&set.by_score).map(|record| (record.position().order, record.key)).eq(by_score));
}

/// A replica that loads its records can have tombstones that overlap, and gets them in any order.
#[test]
fn tombstones_hide_the_same_elements_whenever_they_arrive() {
    for (seed, kind) in (0..).zip([Kind::List, Kind::Stream]) {
        let mut large = Large::new(kind);
        let mut random = random(seed);
        let mut stored = BTreeSet::new();
        let mut tombstones = BTreeSet::new();
        let subkey = |number: usize| (number as u16).to_be_bytes();
        for step in 0..6_000 {
            let number = random(3_000);
            if random(40) == 0 {
                let removed = tombstones.range((number, 0)..).next().copied().filter(|_| random(2) == 0);
                let (first, last) = removed.unwrap_or_else(|| (number, number + random(200)));
                let bounds = [subkey(first), subkey(last)];
                let tombstone =
                    Tombstone { first: large.storage_position(&bounds[0]), last: large.storage_position(&bounds[1]) };
                large.set_tombstone(&tombstone.encode(), removed.is_none());
                if removed.is_some() {
                    tombstones.remove(&(first, last))
                } else {
                    tombstones.insert((first, last))
                };
            } else if random(5) == 0 {
                large.remove(&subkey(number));
                stored.remove(&number);
            } else {
                large.put(element(&subkey(number), &[7; 20]));
                stored.insert(number);
            }
            if step % 200 == 199 {
                let nearest = |number: usize| tombstones.range(..=(number, usize::MAX)).next_back();
                let is_visible = |number: &usize| nearest(*number).is_none_or(|(_, last)| last < number);
                let visible: Vec<_> = stored.iter().copied().filter(is_visible).map(subkey).collect();
                let from = |rank| large.range(rank..usize::MAX).keyed().map(|element| element.subkey.to_vec());
                let rank = visible.partition_point(|other| *other < subkey(number));
                assert_eq!(
                    (large.len(), large.partition_point(|other, _| other < &subkey(number)[..])),
                    (visible.len(), rank)
                );
                assert!(from(0).rev().eq(visible.iter().rev()) && from(rank).eq(&visible[rank..]));
                assert_eq!(large.get(&subkey(number)).is_some(), visible.contains(&subkey(number)));
            }
        }
    }
}

const LEN: u32 = 40_000;

/// A list with an element of `size` bytes at each of these positions, put in this order.
fn list_of(size: usize, positions: impl IntoIterator<Item = u32>) -> Large {
    let (mut list, value) = (Large::new(Kind::List), vec![7; size]);
    positions.into_iter().for_each(|position| list.put(element(&position.to_be_bytes(), &value)));
    list
}

/// Compares with a listpack, which takes two bytes beside each short string.
#[track_caller]
fn assert_within(percent: usize, list: &Large, size: usize) {
    let actual = list.memory() * 100 / (list.len() * (size + 2));
    assert!(actual <= percent, "{actual} % with elements of {size} bytes");
}

#[test]
fn pushes_at_either_end_leave_full_chunks() {
    for size in [8, 13, 36, 64] {
        assert_within(105, &list_of(size, 0..LEN), size);
        assert_within(105, &list_of(size, (0..LEN).rev()), size);
        assert_within(105, &list_of(size, (0..LEN / 2).flat_map(|step| [LEN + step, LEN - 1 - step])), size);
    }
}

#[test]
fn a_list_of_a_million_elements_takes_about_two_bytes_beside_each() {
    for size in [8, 64] {
        assert_within(103, &list_of(size, (0..1_000_000).rev()), size);
    }
}

#[test]
fn a_queue_stays_compact_while_it_is_used() {
    for size in [8, 64] {
        let (mut list, value) = (list_of(size, 0..LEN), vec![7; size]);
        for position in 0..LEN * 3 / 2 {
            list.put(element(&(LEN + position).to_be_bytes(), &value));
            list.remove(&position.to_be_bytes());
            assert_within(106, &list, size);
        }
    }
}

#[test]
fn a_list_that_is_copied_during_pushes_is_as_compact_as_its_source() {
    for size in [8, 64] {
        let pushed = |copied: u32| copied.is_multiple_of(50).then_some(LEN + copied / 50);
        assert_within(
            106,
            &list_of(size, (0..LEN).flat_map(|copied| pushed(copied).into_iter().chain([copied]))),
            size,
        );
    }
}

/// The embedded archive returns records in the order of a hash.
#[test]
fn a_list_that_is_loaded_in_random_order_is_compact() {
    let mut positions: Vec<u32> = (0..LEN).collect();
    positions.sort_by_cached_key(|position| XxHash3_64::oneshot(&position.to_be_bytes()));
    for size in [8, 64] {
        assert_within(118, &list_of(size, positions.iter().copied()), size);
    }
}

#[test]
fn edits_in_the_middle_of_a_list_cost_memory_only_for_what_they_change() {
    let (mut list, mut random) = (list_of(32, 0..LEN), random(1));
    for _ in 0..LEN / 50 {
        let position = (random(LEN as usize) as u32).to_be_bytes();
        list.put(element(&[&position[..], &[0x80]].concat(), &[7; 32]));
        list.remove(&(random(LEN as usize) as u32).to_be_bytes());
    }
    assert_within(125, &list, 32);
    (0..LEN).filter(|position| !position.is_multiple_of(10)).for_each(|position| list.remove(&position.to_be_bytes()));
    assert_within(180, &list, 32);
}

#[test]
fn a_list_stays_compact_when_its_elements_are_overwritten_by_longer_ones() {
    let len = LEN / 8;
    for mut list in [list_of(8, 0..len), list_of(8, (0..len).rev())] {
        (0..len).for_each(|position| list.put(element(&position.to_be_bytes(), &[7; 16])));
        assert_within(130, &list, 16);
    }
}

/// Valkey 9.1 takes about 54 bytes beside each member.
#[test]
fn a_sorted_set_stores_a_long_member_once() {
    for size in [8, 19, 36, 64] {
        let mut random = random(1);
        let orders: [&mut dyn FnMut(usize) -> usize; 2] = [&mut |number| number, &mut |_| random(LEN as usize)];
        for score in orders {
            let mut set = Large::new(Kind::SortedSet);
            for number in 0..LEN as usize / 2 {
                set.put(element(format!("{number:0size$}").as_bytes(), &(score(number) as u64).to_be_bytes()));
            }
            let overhead = set.memory() / set.len() - size;
            assert!(overhead <= 48, "{overhead} bytes beside a member of {size}");
        }
    }
}
