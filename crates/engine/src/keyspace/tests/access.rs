//! Tests of access tracking and sampling.

use super::*;

fn with_keys(count: u64) -> Keyspace {
    let mut keyspace = Keyspace::new();
    keyspace.tick(1_000);
    for number in 0..count {
        let value =
            Value { data: Bytes::from_static(b"value"), expires_ms: number.is_multiple_of(4).then_some(number) };
        keyspace.apply(&Change::Put(Bytes::from(format!("k{number}")), value));
    }
    keyspace
}

fn of<'a>(keyspace: &'a Keyspace, key: &str) -> Sample<'a> {
    let all = keyspace.sample(0, keyspace.len());
    all.into_iter().find(|sample| sample.entry.key() == key.as_bytes()).expect("it is there")
}

#[test]
fn reads_and_writes_update_the_access_data() {
    let mut keyspace = with_keys(200);
    keyspace.tick(1_130);
    let digest = keyspace.digest();
    for _ in 0..500 {
        keyspace.touch(b"k7");
    }
    keyspace.touch(b"nobody");
    assert_eq!(keyspace.digest(), digest, "a read does not change the digest");
    keyspace.apply(&Change::Put(Bytes::from("k8"), Value { data: Bytes::from_static(b"other"), expires_ms: None }));
    keyspace.apply(&Change::Expire(Bytes::from("k9"), Some(3)));
    assert_eq!(["k7", "k8", "k9", "k10"].map(|key| of(&keyspace, key).idle), [0, 0, 0, 130]);
    assert!(of(&keyspace, "k7").frequency > 8 && of(&keyspace, "k10").frequency < 5);
    // A key keeps its idle time and LFU counter when further inserts make its page grow or split.
    for number in 200..2_000 {
        keyspace.apply(&Change::Put(Bytes::from(format!("k{number}")), Value { data: Bytes::new(), expires_ms: None }));
    }
    assert!(of(&keyspace, "k7").frequency > 8);
    assert_eq!(of(&keyspace, "k10").idle, 130);
}

#[test]
fn access_counters_are_deterministic() {
    let counts = || {
        let mut keyspace = with_keys(50);
        for number in 0..5_000u64 {
            keyspace.touch(format!("k{}", number * number % 50).as_bytes());
        }
        keyspace.sample(0, 50).iter().map(|sample| sample.frequency).collect::<Vec<u8>>()
    };
    assert_eq!(counts(), counts());
}

#[test]
fn samples_wrap_around_without_repeating_a_key() {
    let keyspace = with_keys(300);
    let last = (1 << CURSOR_BITS) - 1;
    for (from, count) in [(0, 5), (last / 2, 16), (last, 16), (u64::MAX, 3), (last / 3, 1_000)] {
        let sample = keyspace.sample(from, count);
        let mut keys: Vec<&[u8]> = sample.iter().map(|one| one.entry.key()).collect();
        keys.sort();
        keys.dedup();
        assert_eq!(keys.len(), count.min(300));
        assert!(sample.iter().all(|one| (16..64).contains(&one.bytes) && one.idle == 0 && one.frequency == 5));
    }
    assert_eq!(keyspace.sample(last / 2, 1)[0].entry, keyspace.scan(last / 2, 1).entries[0]);
    assert_eq!(Keyspace::new().sample(0, 5), vec![]);
}

#[test]
fn samples_of_expiring_keys_include_no_other_keys() {
    let keyspace = with_keys(2_000);
    let last = (1 << CURSOR_BITS) - 1;
    for (from, count) in [(0, 5), (last / 2, 16), (last, 16), (last / 3, 3_000)] {
        let sample = keyspace.sample_expiring(from, count);
        let mut keys: Vec<&[u8]> = sample.iter().map(|one| one.entry.key()).collect();
        keys.sort();
        keys.dedup();
        assert_eq!(keys.len(), count.min(500));
        assert!(sample.iter().all(|one| one.entry.expires_ms.is_some()));
    }
    assert_eq!(Keyspace::new().sample_expiring(0, 5), vec![]);
}

#[test]
fn read_resets_the_idle_time() {
    let mut keyspace = with_keys(200);
    assert_eq!(
        keyspace.read(keyspace.hint(b"k7"), b"k7", 1_200, true).map(|entry| entry.to_data()),
        Some(Bytes::from_static(b"value"))
    );
    assert_eq!(keyspace.read(keyspace.hint(b"nobody"), b"nobody", 1_200, true), None);
    let idle = |key: &[u8]| keyspace.usage(key).map(|usage| usage.idle);
    assert_eq!([idle(b"k7"), idle(b"k8"), idle(b"nobody")], [Some(0), Some(200), None]);
}
