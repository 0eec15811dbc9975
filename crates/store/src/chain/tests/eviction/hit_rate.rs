//! Compares the hit rate of a mesh with that of a single server which always evicts the very best key.

use std::collections::{BTreeMap, BTreeSet};

use keyval_types::Eviction;
use rand::distributions::{Distribution, WeightedIndex};
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::cluster::Cluster;

/// A run takes this long on the nodes' clocks, which is less than a period of the LFU counters' decay.
const DURATION_MS: usize = 48_000;

/// The length of a key's value. Most are short, and a few are twenty times as long.
fn length(key: usize) -> usize {
    match key % 23 {
        0 => 2_000,
        1..=4 => 400,
        _ => 100,
    }
}

/// About the memory of a key.
fn weight(key: usize) -> usize {
    length(key) + 50
}

/// A key's TTL in seconds. No key expires during a run.
fn ttl(key: usize) -> usize {
    1_000 + key * 7_919 % 1_000
}

/// The commands that read and create a key.
fn commands(key: usize) -> (String, String) {
    let value = "v".repeat(length(key));
    match key % 5 {
        0 => (format!("HLEN k{key}"), format!("HSET k{key} f {value}")),
        1 => (format!("LLEN k{key}"), format!("RPUSH k{key} {value}")),
        2 => (format!("SCARD k{key}"), format!("SADD k{key} {value}")),
        _ => (format!("STRLEN k{key}"), format!("SET k{key} {value}")),
    }
}

/// The hit rate in the second half of a trace, with Valkey's logarithmic LFU counter.
fn exact_hit_rate(policy: Eviction, trace: &[usize], capacity: usize) -> f64 {
    let mut random = ChaCha8Rng::seed_from_u64(1);
    let mut ranks: BTreeMap<usize, (usize, usize)> = BTreeMap::new();
    let mut order: BTreeSet<((usize, usize), usize)> = BTreeSet::new();
    let (mut used, mut hits) = (0, 0);
    for (time, key) in trace.iter().copied().enumerate() {
        let before = ranks.get(&key).copied();
        let rank = match (policy, before) {
            (Eviction::Rarest | Eviction::EndingRarest, Some((count, _))) => {
                (count + usize::from(random.gen_range(0..count * 10 + 1) == 0), time)
            }
            // Under a volatile policy, setting the TTL is a second use.
            (Eviction::Rarest | Eviction::EndingRarest, None) => (usize::from(policy.is_volatile()), time),
            (Eviction::EndingFirst, None) => (ttl(key) * 1_000 + time * DURATION_MS / trace.len(), 0),
            (Eviction::EndingFirst, Some(rank)) => rank,
            _ => (0, time),
        };
        order.remove(&(before.unwrap_or(rank), key));
        order.insert((rank, key));
        ranks.insert(key, rank);
        used += if before.is_none() { weight(key) } else { 0 };
        hits += u32::from(before.is_some() && time >= trace.len() / 2);
        while used > capacity {
            let is_random = matches!(policy, Eviction::Random | Eviction::EndingRandom);
            let place = if is_random { random.gen_range(0..order.len()) } else { 0 };
            let (rank, victim) = *order.iter().nth(place).expect("a key takes the memory");
            order.remove(&(rank, victim));
            ranks.remove(&victim);
            used -= weight(victim);
        }
    }
    f64::from(hits) / (trace.len() / 2) as f64
}

/// Reads keys with a Zipf distribution and creates those that miss, with room for about a seventh of them.
#[expect(clippy::print_stdout, reason = "the figures of decision 11")]
fn compare(policies: &[Eviction], keys: usize, reads: usize) {
    let mut random = ChaCha8Rng::seed_from_u64(7);
    let popularity = WeightedIndex::new((1..=keys).map(|rank| 1.0 / (rank as f64).powf(0.9))).expect("weights");
    let trace: Vec<usize> = (0..reads).map(|_| popularity.sample(&mut random) + 1).collect();
    let limit = keys * 48;
    for policy in policies.iter().copied() {
        let (mut cluster, mut hits, mut capacities) = (Cluster::new(2, limit, policy), 0, Vec::new());
        for (time, key) in trace.iter().copied().enumerate() {
            if time % (reads / 400) == 0 {
                cluster.advance(DURATION_MS as u64 / 400);
            }
            let ((read, create), is_hit) = (commands(key), cluster.has(&format!("k{key}")));
            cluster.write(if is_hit { &read } else { &create });
            if !is_hit && policy.is_volatile() {
                cluster.write(&format!("EXPIRE k{key} {}", ttl(key)));
            }
            hits += u32::from(is_hit && time >= reads / 2);
            // The single server gets the room that the whole limit gives, whether or not the mesh uses it.
            if time >= reads / 2 && time % (reads / 10) == 0 {
                let held: usize = (1..=keys).filter(|key| cluster.has(&format!("k{key}"))).map(weight).sum();
                capacities.push(held * limit / cluster.used());
            }
        }
        let exact = exact_hit_rate(policy, &trace, capacities.iter().sum::<usize>() / capacities.len());
        let found = f64::from(hits) / (reads / 2) as f64;
        println!("{}: {found:.3}, exact {exact:.3}", policy.name());
        assert!(found > exact - 0.02, "{}: {found:.3} against {exact:.3}", policy.name());
    }
}

#[test]
fn lru_in_a_mesh_is_within_two_points_of_exact_lru() {
    compare(&[Eviction::Idlest, Eviction::EndingIdlest], 3_000, 12_000);
}

#[test]
fn lfu_in_a_mesh_is_within_two_points_of_exact_lfu() {
    compare(&[Eviction::Rarest, Eviction::EndingRarest], 3_000, 12_000);
}

#[test]
fn random_eviction_in_a_mesh_is_within_two_points_of_a_single_server() {
    compare(&[Eviction::Random, Eviction::EndingRandom], 3_000, 12_000);
}

#[test]
fn volatile_ttl_in_a_mesh_is_within_two_points_of_the_exact_order() {
    compare(&[Eviction::EndingFirst], 3_000, 12_000);
}

mod exhaustive {
    use super::{Eviction, compare};

    #[test]
    #[ignore = "weekly: make test-weekly"]
    fn every_policy_in_a_large_cache_is_within_two_points_of_the_exact_one() {
        let policies = Eviction::ALL.map(|(_, policy)| policy);
        compare(&policies[1..], 20_000, 120_000);
    }
}
