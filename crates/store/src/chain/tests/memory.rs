//! Stores with a memory limit: which commands are refused, which keys are evicted, and how close that is to the exact policy.

use std::collections::BTreeSet;

use super::direct::call_directly;
use super::*;
use crate::direct::Execution;
use keyval_types::{Eviction, RangeId};
use rand::distributions::{Distribution, WeightedIndex};
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

const MAX: usize = 64 << 10;
const OOM: &str = "OOM command not allowed when used memory > 'maxmemory'. ";

fn limits(eviction: Eviction) -> Limits {
    Limits { memory: MAX, eviction, ..unthrottled() }
}

fn chain_of(members: &[NodeId], limits: Limits) -> TestMesh {
    TestMesh::with_limits(members.len() as u64, members.len() as u8, limits).chained(members)
}

fn refusal(outcome: Option<Outcome>) -> Option<String> {
    match outcome {
        Some(Outcome::Replied(Reply::Error(text))) => Some(text.into_owned()),
        _ => None,
    }
}

fn held(mesh: &TestMesh, node: NodeId) -> usize {
    mesh.nodes[&node].store.used_bytes()
}

/// Writes keys until one is refused. Returns how many were accepted, and the error.
fn fill(mesh: &mut TestMesh, rest: &str) -> (usize, String) {
    let value = "v".repeat(100);
    for number in 0..10_000 {
        if let Some(why) = refusal(mesh.execute(A, &format!("SET k{number} {value}{rest}"))) {
            return (number, why);
        }
    }
    panic!("{} bytes are held, and nothing was refused", held(mesh, A));
}

#[test]
fn a_full_node_refuses_growth_and_nothing_else() {
    for members in [&[A][..], &[A, B]] {
        let mut mesh = chain_of(members, limits(Eviction::No));
        let (taken, why) = fill(&mut mesh, "");
        assert!(why.starts_with(OOM) && why.contains("n1 is full"), "{why}");
        assert!((MAX..MAX + 1_000).contains(&held(&mesh, A)), "{}", held(&mesh, A));
        assert_eq!(mesh.inspect(A).len, taken, "what was acknowledged is there, what was refused is not");
        assert!(mesh.read(A, "k7").is_some());
        assert!(refusal(mesh.execute(A, "APPEND k7 more")).is_some(), "a command that may need memory");
        assert_eq!(refusal(mesh.execute(A, "PEXPIRE k7 100000")), None, "a write that needs no memory");
        for number in 0..taken / 2 {
            assert_eq!(refusal(mesh.execute(A, &format!("DEL k{number}"))), None);
        }
        assert_eq!(refusal(mesh.execute(A, "SET k1 again")), None);
        mesh.assert_equal(members);
    }
}

#[test]
fn the_error_names_the_full_replica() {
    let mut mesh = chain_of(&[A, B], Limits { memory: usize::MAX, ..limits(Eviction::No) });
    mesh.step(A, Input::Full(Arc::new(BTreeMap::from([(B, 1_000.into()), (C, 1_200.into())]))));
    let why = refusal(mesh.execute(A, "SET k v")).expect("it is refused");
    assert!(why.starts_with(OOM) && why.contains("n2 is full"), "{why}");
    mesh.step(A, Input::Full(Arc::new(BTreeMap::from([(C, 1_200.into())]))));
    assert_eq!(refusal(mesh.execute(A, "SET k v")), None, "a full node without a replica does not matter");
}

#[test]
fn eviction_keeps_the_replicas_equal() {
    for (name, policy) in Eviction::ALL.into_iter().filter(|(_, policy)| policy.evicts()) {
        for members in [&[A][..], &[A, B]] {
            let mut mesh = chain_of(members, limits(policy));
            let value = "v".repeat(100);
            for number in 0..3_000 {
                // A few keys have no TTL. They survive under the `volatile-*` policies.
                let end = if number >= 20 { " PX 10000000" } else { "" };
                let outcome = mesh.execute(A, &format!("SET k{number} {value}{end}"));
                assert_eq!(outcome, Some(Outcome::Replied(Reply::ok())), "{name}");
                assert!(members.iter().all(|node| held(&mesh, *node) < MAX + MAX / 20), "{name}");
            }
            assert!(held(&mesh, A) > MAX * 9 / 10, "{name}: {} of {MAX} bytes are used", held(&mesh, A));
            assert_eq!(mesh.inspect(A).len + mesh.nodes[&A].store.removed_keys().evicted as usize, 3_000, "{name}");
            let lasting = (0..20).filter(|number| mesh.read(A, &format!("k{number}")).is_some()).count();
            assert_eq!(lasting == 20, policy.is_volatile(), "{name}: {lasting} are left");
            mesh.assert_equal(members);
        }
    }
}

#[test]
fn keys_that_the_policy_protects_are_not_evicted() {
    let mut mesh = chain_of(&[A], limits(Eviction::EndingIdlest));
    let (taken, why) = fill(&mut mesh, "");
    assert!(why.starts_with(OOM), "{why}");
    assert_eq!(mesh.inspect(A).len, taken);
    // As soon as a key is evictable, it is evicted.
    mesh.execute(A, "PEXPIRE k3 1000000");
    mesh.advance(200);
    mesh.lease_all();
    mesh.execute(A, "PEXPIRE k4 1000000");
    assert_eq!(mesh.read(A, "k3"), None);
}

/// Writes 1,000 bytes to a key, in whichever of the sixteen ranges it belongs to.
fn set_anywhere(mesh: &mut TestMesh, key: &str) {
    let (ticket, range) = (mesh.tickets, RangeId::of_key(key.as_bytes(), 16));
    mesh.tickets += 1;
    let set = RangeRequest { to: range.into(), ..request(&format!("SET {key} {}", "v".repeat(1_000))) };
    mesh.step(A, Input::Batch { ticket, from: A, requests: vec![set] });
    mesh.deliver();
    assert!(mesh.ok(ticket), "{key}: {:?}", mesh.outcome(ticket));
}

#[test]
fn a_sample_spans_several_ranges_if_they_have_few_keys() {
    let mut mesh = chain_of(&[A], limits(Eviction::Idlest));
    let mut lost = 0;
    for number in 0..600 {
        mesh.advance(1_000);
        mesh.lease(A);
        set_anywhere(&mut mesh, &format!("k{number}"));
        // There is room for about fifty keys, or three per range.
        let young = format!("k{}", number.max(15) - 15);
        let keyspace = mesh.nodes[&A].store.keyspace(RangeId::of_key(young.as_bytes(), 16)).expect("it is held");
        lost += usize::from(keyspace.peek(young.as_bytes()).is_none());
    }
    assert!(lost <= 3, "{lost} of 600 were evicted while they were among the youngest third");
}

#[test]
fn young_keys_of_one_tag_outlast_old_ones_elsewhere() {
    let mut mesh = chain_of(&[A], Limits { memory: 512 << 10, ..limits(Eviction::Idlest) });
    (0..600).for_each(|number| set_anywhere(&mut mesh, &format!("old{number}")));
    mesh.advance(5_000);
    mesh.lease(A);
    let young: Vec<String> = (0..200).map(|number| format!("{{tag}}{number}")).collect();
    for key in &young {
        mesh.advance(10);
        mesh.lease(A);
        set_anywhere(&mut mesh, key);
    }
    let keyspace = mesh.nodes[&A].store.keyspace(RangeId::of_key(b"tag", 16)).expect("it is held");
    assert_eq!(young.iter().filter(|key| keyspace.peek(key.as_bytes()).is_none()).count(), 0);
}

#[test]
fn eviction_keeps_up_with_any_number_of_writes_in_one_heartbeat() {
    let mut mesh = chain_of(&[A], Limits { memory: 4 << 10, ..limits(Eviction::Idlest) });
    for number in 0..600 {
        set_anywhere(&mut mesh, &format!("k{number}"));
        assert!(held(&mesh, A) <= 4 << 10, "{number}: {} bytes", held(&mesh, A));
    }
}

/// An exact LRU cache, for comparison.
#[derive(Default)]
struct Exact {
    uses: u64,
    by_use: BTreeMap<u64, usize>,
    last: BTreeMap<usize, u64>,
}

impl Exact {
    /// Reads a key, and inserts it if it was missing. Returns whether it was a hit.
    fn read(&mut self, key: usize, capacity: usize) -> bool {
        self.uses += 1;
        let before = self.last.insert(key, self.uses);
        before.map(|before| self.by_use.remove(&before));
        self.by_use.insert(self.uses, key);
        while self.last.len() > capacity {
            let (_, idlest) = self.by_use.pop_first().expect("both maps have the same keys");
            self.last.remove(&idlest);
        }
        before.is_some()
    }
}

/// Tries a `SET` of `length` bytes on the fast path, and returns whether it ran.
fn set_directly(mesh: &mut TestMesh, key: &str, length: usize, ticket: u64) -> bool {
    call_directly(mesh, &format!("SET {key} {}", "v".repeat(length)), ticket).0 != Execution::Declined
}

/// Runs a cache workload: reads keys with a Zipf distribution, and writes those that miss. Returns the hit rate, and that of an exact LRU
/// cache of the same size.
fn play(policy: Eviction) -> (f64, f64) {
    const KEYS: usize = 20_000;
    const READS: usize = 150_000;
    let mut random = ChaCha8Rng::seed_from_u64(7);
    let popularity = WeightedIndex::new((1..=KEYS).map(|rank| 1.0 / (rank as f64).powf(0.9))).expect("weights");
    let mut mesh = chain_of(&[A], Limits { memory: 256 << 10, ..limits(policy) });
    let (mut exact, mut found, mut capacity) = (Exact::default(), (0, 0), usize::MAX);
    for read in 0..READS {
        if read % 100 == 0 {
            mesh.advance(1_000);
            mesh.lease(A);
        }
        let key = popularity.sample(&mut random);
        let name = format!("key:{key:08}");
        let is_there = call_directly(&mut mesh, &format!("GET {name}"), 0).1.expect("it may answer") != Reply::Null;
        while !is_there && !set_directly(&mut mesh, &name, 64, 0) {
            // The fast path declines a write when eviction is due, and a step of the store evicts.
            mesh.step(A, Input::Timer);
        }
        if read == READS / 3 {
            capacity = (0..16).map(|range| mesh.nodes[&A].store.keys(RangeId(range))).sum();
        }
        let would = exact.read(key, capacity);
        if read > READS / 2 {
            found = (found.0 + u32::from(is_there), found.1 + u32::from(would));
        }
    }
    let part = |found: u32| f64::from(found) / (READS / 2) as f64;
    (part(found.0), part(found.1))
}

#[test]
fn volatile_ttl_evicts_the_keys_that_expire_first() {
    let mut mesh = chain_of(&[A], limits(Eviction::EndingFirst));
    let value = "v".repeat(100);
    for n in 0..2_000 {
        let ends = 1_000_000 + (n * 7_919 % 2_000) * 1_000;
        assert_eq!(refusal(mesh.execute(A, &format!("SET k{n} {value} PX {ends}"))), None);
        if n % 100 == 0 {
            mesh.advance(100);
            mesh.lease(A);
        }
    }
    let left: Vec<usize> =
        (0..2_000).filter(|n| mesh.read(A, &format!("k{n}")).is_some()).map(|n| n * 7_919 % 2_000).collect();
    let mean = left.iter().sum::<usize>() / left.len();
    assert!(left.len() < 1_000 && mean > 1_300, "{} are left, with a mean TTL of {mean} s", left.len());
}

#[test]
fn a_read_resets_the_idle_time_even_without_eviction() {
    for read in ["GET k", "STRLEN k", "GETEX k EX 100", "EXPIRE k 100"] {
        let mut mesh = TestMesh::chain_of(&[A], 1, 1);
        mesh.execute(A, "SET k v");
        mesh.advance(3_000);
        mesh.lease(A);
        assert_eq!(mesh.execute(A, "OBJECT IDLETIME k"), Some(Outcome::Replied(Reply::Integer(3))));
        mesh.execute(A, read);
        assert_eq!(mesh.execute(A, "OBJECT IDLETIME k"), Some(Outcome::Replied(Reply::Integer(0))), "{read}");
    }
}

#[test]
fn a_key_that_is_only_inspected_stays_idle() {
    let mut mesh = TestMesh::chain_of(&[A], 1, 1);
    mesh.execute(A, "SET k v");
    mesh.advance(3_000);
    mesh.lease(A);
    for look in ["EXISTS k", "TTL k", "PTTL k"] {
        mesh.execute(A, look);
        assert_eq!(mesh.execute(A, "OBJECT IDLETIME k"), Some(Outcome::Replied(Reply::Integer(3))), "{look}");
    }
}

#[test]
fn any_replica_reports_idle_time_and_access_frequency() {
    for anywhere in [false, true] {
        let mesh = TestMesh::with_limits(2, 2, limits(Eviction::Rarest));
        let (who, mut mesh) = if anywhere { (B, with_replica_reads(mesh)) } else { (A, mesh.chained(&[A, B])) };
        mesh.execute(A, "SET k v");
        mesh.deliver();
        for _ in 0..6 {
            mesh.advance(500);
            mesh.lease_all();
            mesh.deliver();
        }
        assert_eq!(mesh.execute(who, "OBJECT IDLETIME k"), Some(Outcome::Replied(Reply::Integer(3))), "{who}");
        let often = |mesh: &mut TestMesh| match mesh.execute(who, "OBJECT FREQ k") {
            Some(Outcome::Replied(Reply::Integer(often))) => often,
            other => panic!("{other:?}"),
        };
        let before = often(&mut mesh);
        (0..500).for_each(|_| drop(mesh.execute(who, "GET k")));
        assert_eq!(mesh.execute(who, "OBJECT IDLETIME k"), Some(Outcome::Replied(Reply::Integer(0))), "{who}");
        let after = often(&mut mesh);
        assert!(after > before + 3, "{before}, then {after}");
    }
}

#[test]
#[expect(clippy::print_stdout, reason = "the figures of decision 11")]
fn sampled_lru_has_nearly_the_hit_rate_of_exact_lru() {
    let (lru, exact) = play(Eviction::Idlest);
    let (lfu, _) = play(Eviction::Rarest);
    let (random, _) = play(Eviction::Random);
    println!("found: exact LRU {exact:.3}, allkeys-lru {lru:.3}, allkeys-lfu {lfu:.3}, allkeys-random {random:.3}");
    assert!(lru > exact - 0.015, "{lru} of {exact}");
    assert!(lfu > lru && lru > random, "{lfu}, {lru}, {random}");
}

#[test]
fn direct_writes_respect_the_memory_limit() {
    let mut random = ChaCha8Rng::seed_from_u64(3);
    let mut mesh = chain_of(&[A, B], limits(Eviction::Random));
    let mut written = BTreeSet::new();
    for number in 0..4_000 {
        if random.gen_bool(0.5) && set_directly(&mut mesh, &format!("k{number}"), 90, number) {
            written.insert(number);
        }
        if number % 8 == 0 {
            mesh.tickets = number + 1;
            mesh.step(A, Input::Timer);
            mesh.deliver();
        }
        assert!(held(&mesh, A) < MAX + MAX / 16, "{number}: {}", held(&mesh, A));
    }
    mesh.step(A, Input::Timer);
    mesh.deliver();
    assert!(written.len() > 1_000, "{} were written directly", written.len());
    mesh.assert_equal(&[A, B]);
}
