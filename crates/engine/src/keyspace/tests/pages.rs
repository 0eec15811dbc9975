//! Tests with enough entries, of enough sizes, that pages and branches split, merge and disappear.

use super::*;

/// A hash whose upper half collides often, and which sometimes collides entirely.
fn close_hash(key: &[u8]) -> u64 {
    ((order::hash(key) >> 32) % 700) | (u64::from(key[0] % 5) << 32)
}

fn one_hash(_: &[u8]) -> u64 {
    7 << 40
}

const HASHES: [Hash; 4] = [order::hash, weak_hash, close_hash, one_hash];

impl Keyspace {
    /// Asserts that the keys are sorted, and that the keyspace's counters and hash bounds agree with its entries.
    fn check(&self) {
        assert_eq!(self.lows.len(), self.branches.len());
        let (mut memory, mut count, mut last) = (0, 0, None);
        for (branch, low) in self.branches.iter().zip(&self.lows) {
            branch.check(*low);
            memory += branch.pages.iter().map(Page::memory).sum::<usize>();
        }
        for entry in self.keys() {
            let here = ((self.hash)(entry.key()), entry.key());
            assert!(last.is_none_or(|last| last < here), "{last:?} before {here:?}");
            (last, count) = (Some(here), count + 1);
        }
        assert_eq!((self.memory, self.count), (memory, count));
        // Cloning a keyspace drops its vectors' spare capacity but copies `list_memory`, so that may exceed the actual size.
        assert!(self.list_memory >= self.list_bytes(), "{} for {}", self.list_memory, self.list_bytes());
        assert_eq!(self.expiring, self.keys().filter(|entry| entry.expires_ms.is_some()).count());
        assert_eq!(self.next_expiry(), self.keys().filter_map(|entry| entry.expires_ms).min());
        assert_eq!(self.data, self.keys().map(|entry| entry.key().len() + entry.data().len()).sum::<usize>());
    }
}

fn key(number: u16) -> Bytes {
    // Make some keys about as long as the limit above which a key is stored outside its page.
    let length = if number.is_multiple_of(97) {
        record::MAX_INLINE_BYTES - 4 + usize::from(number % 10)
    } else {
        2 + usize::from(number % 40)
    };
    let mut key = number.to_le_bytes().to_vec();
    key.resize(length, b'k');
    key.into()
}

fn any_change() -> impl Strategy<Value = Change> {
    let data = prop_oneof![
        6 => (0usize..60).boxed(),
        2 => (0usize..1_100).boxed(),
        1 => (1_000usize..3_000).boxed(),
    ];
    let data = (data, any::<u8>()).prop_map(|(length, byte)| Bytes::from(vec![byte; length]));
    let expiry =
        prop_oneof![2 => Just(None), 2 => (0u64..100).prop_map(Some), 1 => (1u64 << 47..1 << 50).prop_map(Some)];
    let key = || (0u16..400).prop_map(key);
    prop_oneof![
        12 => (key(), data, expiry.clone()).prop_map(|(key, data, expires_ms)| Change::Put(key, Value { data, expires_ms })),
        4 => key().prop_map(Change::Delete),
        3 => (key(), expiry).prop_map(|(key, expiry)| Change::Expire(key, expiry)),
    ]
}

fn all(keyspace: &Keyspace) -> Vec<(Bytes, Value)> {
    keyspace.keys().map(|entry| (entry.to_key(), entry.to_value())).collect()
}

/// The model's entries in keyspace order.
fn in_order(model: &Model, hash: Hash) -> Vec<(Bytes, Value)> {
    let mut all: Vec<(Bytes, Value)> = model.clone().into_iter().collect();
    all.sort_by_key(|(key, _)| (hash(key), key.clone()));
    all
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn many_pages_behave_like_a_map(changes in vec(any_change(), 0..900), hash in 0usize..4, gone in any::<u16>()) {
        let hash = HASHES[hash];
        let (keyspace, model) = built(hash, &changes);
        keyspace.check();
        let wanted = in_order(&model, hash);
        prop_assert_eq!(all(&keyspace), wanted.clone());
        for number in 0..400 {
            let key = key(number);
            prop_assert_eq!(keyspace.peek(&key).map(|entry| entry.to_value()), model.get(&key).cloned());
        }
        check_expired(&keyspace, &model, 70, 10)?;
        check_expired(&keyspace, &model, 70, 1_000)?;

        // `free` frees exactly as many keys as requested, and does not affect a clone of the keyspace.
        let before = keyspace.clone();
        let gone = usize::from(gone) % (model.len() + 2);
        let mut remains = DiscardedKeyspace::from(keyspace);
        let unused = remains.free(Amount { keys: gone, bytes: usize::MAX });
        prop_assert_eq!((remains.remaining().keys, unused.keys), (model.len().saturating_sub(gone), gone.saturating_sub(model.len())));
        before.check();
        prop_assert_eq!(all(&before), wanted);
    }

    #[test]
    fn bulk_loading_equals_putting_one_by_one(
        first in vec(any_change(), 0..60),
        copied in vec(any_change(), 0..900),
        chunk_size in 1usize..300,
        hash in 0usize..4,
    ) {
        let (mut keyspace, mut model) = built(HASHES[hash], &first);
        let (copied, copied_model) = built(HASHES[hash], &copied);
        for entries in all(&copied).chunks(chunk_size) {
            keyspace.put_all(entries.to_vec());
            keyspace.check();
        }
        model.extend(copied_model);
        keyspace.check();
        let wanted = in_order(&model, HASHES[hash]);
        prop_assert_eq!(all(&keyspace), wanted.clone());
        // Bulk-loaded pages take later writes like any others.
        for (at, (key, _)) in wanted.iter().enumerate() {
            if at % 3 == 0 { keyspace.apply(&Change::Delete(key.clone())) } else { keyspace.set(keyspace.hint(key), key, DataRef::Among(&[1; 70]), None) }
        }
        keyspace.check();
        prop_assert_eq!(keyspace.len(), wanted.len() - wanted.len().div_ceil(3));
    }

    #[test]
    fn a_stale_hint_still_finds_its_key(
        first in vec(any_change(), 200..600),
        meanwhile in vec(any_change(), 0..200),
        hash in 0usize..4,
    ) {
        let (mut keyspace, mut model) = built(HASHES[hash], &first);
        let near = |key: &Bytes| {
            let mut group = [Some(KeyPrefetch::new(&keyspace, keyspace.hint(key)))];
            KeyPrefetch::run(&mut group);
            let approach = group[0].expect("it was there");
            approach.hint()
        };
        let keys: Vec<Bytes> = (0..400).map(key).collect();
        let hints: Vec<Hint> = keys.iter().map(near).collect();
        // Prefetching finds the exact location of most keys. It can be off by one page for a key that was once first in its page.
        let held: Vec<(&Hint, &Bytes)> = hints.iter().zip(&keys).filter(|(_, key)| model.contains_key(*key)).collect();
        let there = held.iter().filter(|(hint, key)| keyspace.find(hint.hash, key) == Ok(hint.location())).count();
        prop_assert!(hash > 0 || there * 10 >= held.len() * 9, "{there} of {}", held.len());
        for one in &meanwhile {
            keyspace.apply(one);
            change(&mut model, one);
        }
        for (key, hint) in keys.iter().zip(hints) {
            prop_assert_eq!(keyspace.peek_at(hint, key).map(|entry| entry.to_value()), model.get(key).cloned());
            if key[0].is_multiple_of(3) {
                keyspace.set(hint, key, DataRef::Among(b"there"), None);
                model.insert(key.clone(), Value { data: Bytes::from_static(b"there"), expires_ms: None });
            }
        }
        keyspace.check();
    }

    #[test]
    fn scans_and_digests_continue_across_pages(
        first in vec(any_change(), 200..600),
        meanwhile in vec(any_change(), 1..300),
        hash in 0usize..4,
        count in 1usize..50,
    ) {
        let (mut keyspace, mut model) = built(HASHES[hash], &first);
        prop_assert_eq!(streamed(&keyspace, count * 40), all(&keyspace));
        let (mut from, mut sum) = (0, IntervalDigest::default());
        while let (contents, Some(to)) = keyspace.bounded_contents(from, count, 5_000) {
            prop_assert_eq!(keyspace.contents(from, Some(to)), contents);
            sum.add(contents);
            from = to;
        }
        sum.add(keyspace.contents(from, None));
        prop_assert_eq!(sum, keyspace.contents(0, None));
        prop_assert_eq!(sum.keys, model.len() as u64);

        // A key that exists throughout is found once, however pages split and merge during the scan.
        let mut stayed: Vec<Bytes> = model.keys().cloned().collect();
        let (mut found, mut cursor) = (Vec::new(), Some(0));
        let mut changes = meanwhile.chunks(5).cycle();
        while let Some(from) = cursor {
            let step = keyspace.scan(from, count);
            found.extend(step.entries.iter().map(|entry| entry.to_key()));
            cursor = step.next;
            for one in changes.next().expect("at least one") {
                keyspace.apply(one);
                change(&mut model, one);
                stayed.retain(|key| model.contains_key(key));
            }
        }
        keyspace.check();
        found.sort();
        prop_assert!(found.is_sorted_by(|one, next| one < next), "a key comes once");
        prop_assert!(stayed.iter().all(|key| found.binary_search(key).is_ok()));
    }
}

#[test]
fn memory_follows_the_number_of_keys() {
    for hash in [order::hash, close_hash] {
        let mut keyspace = Keyspace::with_hash(hash);
        let key = |number: u32| Bytes::from(format!("{number:08}"));
        let value = |number: u32| Value {
            data: Bytes::from(vec![b'v'; 120]),
            expires_ms: number.is_multiple_of(3).then_some(5),
        };
        for number in 0..40_000 {
            keyspace.apply(&Change::Put(key(number), value(number)));
        }
        keyspace.check();
        assert!(keyspace.branches.len() > 2, "{} branches", keyspace.branches.len());
        assert_eq!(keyspace.list_memory, keyspace.list_bytes());
        let full = keyspace.bytes();
        let data = keyspace.data_bytes();
        assert!(full < data + 40_000 * 40, "{full} for {data}");
        for number in 0..40_000u32 {
            if !number.is_multiple_of(16) {
                keyspace.apply(&Change::Delete(key(number)));
            }
        }
        keyspace.check();
        assert_eq!(keyspace.len(), 2_500);
        assert!(keyspace.bytes() < full / 10, "{} of {full}", keyspace.bytes());
        for number in 0..40_000 {
            assert_eq!(keyspace.peek(&key(number)).is_some(), number.is_multiple_of(16));
            keyspace.apply(&Change::Delete(key(number)));
        }
        keyspace.check();
        assert_eq!(keyspace.list_memory, keyspace.list_bytes());
        assert!(keyspace.bytes() < 4_096, "{} for nothing", keyspace.bytes());
    }
}

#[test]
fn a_long_value_is_shared_and_a_short_one_copied() {
    let mut keyspace = Keyspace::new();
    let (long, short) = (Bytes::from(vec![b'x'; 5_000]), Bytes::from(vec![b'x'; record::MAX_INLINE_BYTES]));
    for (key, data) in [("long", &long), ("short", &short)] {
        keyspace.apply(&Change::Put(Bytes::from(key), Value { data: data.clone(), expires_ms: None }));
    }
    let held = |key: &str| keyspace.peek(key.as_bytes()).map(|entry| entry.to_data()).expect("it was put");
    assert_eq!((held("long").as_ptr(), held("short")), (long.as_ptr(), short.clone()));
    assert_ne!(held("short").as_ptr(), short.as_ptr());
    let still = |key: &str, data: &Bytes| keyspace.peek(key.as_bytes()).is_some_and(|entry| entry.still_holds(data));
    assert!(still("long", &long) && still("short", &held("short")) && !still("short", &long));
    assert!(keyspace.bytes() > 6_000 && keyspace.bytes() < 6_800, "{}", keyspace.bytes());
}

/// Compression moves a value without changing it.
#[test]
fn only_a_value_that_is_too_long_to_compress_is_recognised_by_its_address() {
    let longest = compression::MAX_VALUE_BYTES;
    for (length, is_compared_by_content) in [(5_000, true), (longest, true), (longest + 1, false)] {
        let mut keyspace = Keyspace::new();
        let value = Value { data: Bytes::from(vec![b'x'; length]), expires_ms: None };
        keyspace.apply(&Change::Put(Bytes::from("key"), value));
        let entry = keyspace.peek(b"key").expect("it was put");
        assert!(entry.still_holds(&entry.to_data()), "{length}");
        assert!(!entry.still_holds(&Bytes::from(vec![b'y'; length])), "{length}");
        assert_eq!(entry.still_holds(&Bytes::from(vec![b'x'; length])), is_compared_by_content, "{length}");
    }
}

#[test]
fn a_long_value_is_overwritten_in_place_unless_it_is_shared() {
    let mut keyspace = Keyspace::new();
    let mut put = |byte, length, expiry| {
        keyspace.apply(ChangeRef::Put(b"k", DataRef::Among(&vec![byte; length]), expiry));
        keyspace.check();
        let entry = keyspace.peek(b"k").expect("it was put");
        assert_eq!((entry.data(), entry.expires_ms), (&vec![byte; length][..], expiry));
        entry.to_data()
    };
    let first = put(1, 2_000, None).as_ptr();
    let reply = put(2, 2_000, None);
    assert_eq!(reply.as_ptr(), first);
    assert_ne!(put(3, 2_000, None).as_ptr(), first);
    assert_eq!(reply, vec![2; 2_000]);
    put(4, 2_000, Some(7));
    put(5, 1_999, Some(7));
    put(6, 9, Some(7));
}

#[test]
fn kilobyte_values_have_little_overhead() {
    for length in [1_000, 1_024] {
        let (mut keyspace, data) = (Keyspace::new(), vec![7; length]);
        (0..2_000)
            .for_each(|n| keyspace.apply(ChangeRef::Put(format!("{n:016}").as_bytes(), DataRef::Among(&data), None)));
        let over = (keyspace.bytes() - keyspace.data_bytes()) / 2_000;
        assert!(over < 150, "{over} B a key over {length}");
    }
}

#[test]
fn bulk_loading_fills_pages_and_does_not_copy_long_values() {
    let (mut source, mut copy) = (Keyspace::new(), Keyspace::new());
    let length = |number: u16| if number.is_multiple_of(50) { 2_000 } else { 9 };
    (0..640)
        .for_each(|n: u16| source.apply(ChangeRef::Put(&n.to_be_bytes(), DataRef::Among(&vec![7; length(n)]), None)));
    let mut entries = all(&source);
    entries.iter_mut().for_each(|(_, value)| value.data = Bytes::copy_from_slice(&value.data));
    let long = |data: &[u8]| (data.len() > record::MAX_INLINE_BYTES).then_some(data.as_ptr());
    let places: Vec<_> = entries.iter().map(|(_, value)| long(&value.data)).collect();
    let later = entries.split_off(320);
    [entries, later].into_iter().for_each(|chunk| copy.put_all(chunk));
    assert_eq!(copy.branches[0].pages.iter().map(Page::count).collect::<Vec<_>>(), [64; 10]);
    assert_eq!(copy.keys().map(|entry| long(entry.data())).collect::<Vec<_>>(), places);
}

#[test]
fn debug_output_and_digest_depend_only_on_the_contents() {
    let (mut one, mut other) = (Keyspace::new(), Keyspace::new());
    let put = |number: u16| Change::Put(key(number), Value { data: key(number + 1), expires_ms: None });
    (0..300).for_each(|number| one.apply(&put(number)));
    (0..300).rev().for_each(|number| other.apply(&put(number)));
    other.touch(&key(3));
    assert_eq!(format!("{one:?}"), format!("{other:?}"));
    assert_eq!(one.digest(), other.digest());
    other.apply(&Change::Expire(key(3), Some(1)));
    assert_ne!(format!("{one:?}"), format!("{other:?}"));
}

#[test]
fn discarded_large_values_are_freed_a_few_at_a_time() {
    let (mut keyspace, large) = (Keyspace::new(), Bytes::from(vec![7; 1 << 20]));
    (1..=20).for_each(|number| keyspace.apply(ChangeRef::Put(&key(number), DataRef::Alone(&large), None)));
    let mut remains = DiscardedKeyspace::from(keyspace);
    for left in (0..10).rev() {
        remains.free(Amount { keys: 1_000, bytes: 3 << 19 });
        assert_eq!((remains.remaining().keys, remains.remaining().bytes >> 20), (2 * left, 2 * left));
    }
    assert!(large.is_unique());
}

#[test]
fn short_lived_keys_leave_little_unused_memory() {
    let mut keyspace = Keyspace::new();
    let key = |name: &str, number: usize| Bytes::from(format!("{name}{number}"));
    let put = |key, length| Change::Put(key, Value { data: vec![7; length].into(), expires_ms: None });
    (0..1_000).for_each(|number| keyspace.apply(&put(key("k", number), record::MAX_INLINE_BYTES)));
    let before = keyspace.bytes();
    for number in 0..10_100 {
        if number < 10_000 {
            keyspace.apply(&put(key("t", number), 500));
        }
        keyspace.apply(&Change::Delete(key("t", number.saturating_sub(100))));
    }
    assert!(keyspace.len() == 1_000 && keyspace.bytes() < before * 104 / 100, "{before}, then {}", keyspace.bytes());
}

#[test]
fn an_insertion_moves_no_record_unless_the_page_grows() {
    let mut keyspace = Keyspace::new();
    let places = |keyspace: &Keyspace| keyspace.keys().map(|entry| entry.data().as_ptr()).collect::<Vec<_>>();
    let mut in_place = 0;
    for number in 0..60_u16 {
        let (before, memory) = (places(&keyspace), keyspace.bytes());
        keyspace.apply(ChangeRef::Put(&number.to_be_bytes(), DataRef::Among(b"value"), None));
        if keyspace.bytes() == memory {
            let after = places(&keyspace);
            assert!(before.iter().all(|place| after.contains(place)), "key {number}");
            in_place += 1;
        }
    }
    assert!(in_place > 30, "{in_place}");
}

/// As when the keys of a `SCAN` are deleted, and then written again.
#[test]
fn keys_that_return_after_the_first_branch_was_emptied_are_found() {
    let mut keyspace = Keyspace::new();
    let put = |keyspace: &mut Keyspace, key: &[u8]| keyspace.apply(ChangeRef::Put(key, DataRef::Among(b"v"), None));
    (0..20_000).for_each(|number| put(&mut keyspace, number.to_string().as_bytes()));
    let is_in_first_branch = |key: &Bytes| order::hash(key) < keyspace.lows[1];
    let keys: Vec<Bytes> = keyspace.keys().map(|entry| entry.to_key()).filter(is_in_first_branch).collect();
    keys.iter().for_each(|key| keyspace.apply(ChangeRef::Delete(key)));
    for key in &keys {
        put(&mut keyspace, key);
    }
    assert_eq!(keys.iter().filter(|key| keyspace.peek(key).is_none()).collect::<Vec<_>>(), [] as [&Bytes; 0]);
    keyspace.check();
}
