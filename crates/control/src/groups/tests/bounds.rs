//! Learned groups stay within their bounds, and so does the memory of the learner.

use bytes::Bytes;
use keyval_keymap::Pattern;
use keyval_types::Instant;
use rand::{RngCore, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::{MIB, Mesh, Round, invoices, prefix, round};
use crate::groups::evidence::{MAX_BYTES, MAX_USAGES, Usage};
use crate::groups::family::{family_of, is_tagged};
use crate::groups::policy::MAX_RULES;
use crate::groups::review::{COOLDOWN, IDLE_TIME, STALL_TIME};
use crate::groups::trends::{MAX_TRENDS, Trends};
use crate::groups::{Evidence, MoveProgress};

fn mesh_with_a_group() -> Mesh {
    let mut mesh = Mesh::new();
    mesh.memory_limit = 1024 * MIB;
    mesh.run(20, 10, invoices);
    assert_eq!(mesh.groups().len(), 1);
    mesh
}

#[test]
fn a_fast_growing_group_is_dissolved_before_it_reaches_its_bound() {
    let mut mesh = mesh_with_a_group();
    while mesh.removals().is_empty() {
        mesh.group_bytes += 50 * MIB;
        assert!(mesh.group_bytes <= mesh.memory_limit / 8);
        mesh.run(1, 10, invoices);
    }
    assert_eq!(
        mesh.removals(),
        ["It holds 101.0 MiB and grows by 50.0 MiB a second, and a learned group may hold 128.0 MiB."]
    );
}

#[test]
fn a_dissolved_group_returns_only_after_its_cooldown_also_under_a_new_commander() {
    let mut mesh = mesh_with_a_group();
    mesh.group_bytes = 200 * MIB;
    mesh.run(2, 10, invoices);
    mesh.group_bytes = MIB;
    mesh.learner.step_down();
    mesh.run(COOLDOWN.as_secs() - 5, 2, invoices);
    assert!(mesh.groups().is_empty());
    mesh.assert_ungrouped("It has grown to 200.0 MiB");
    mesh.run(10, 2, invoices);
    assert_eq!(mesh.groups().len(), 1);
}

#[test]
fn an_idle_group_is_dissolved_after_an_hour_and_may_return_at_once() {
    let mut mesh = mesh_with_a_group();
    mesh.idle(IDLE_TIME.as_secs() - 5);
    assert_eq!(mesh.groups().len(), 1);
    mesh.idle(10);
    assert!(mesh.groups().is_empty());
    mesh.run(15, 10, invoices);
    assert_eq!(mesh.groups().len(), 1);
}

#[test]
fn a_group_that_fills_a_core_with_plain_commands_is_dissolved() {
    let mut mesh = mesh_with_a_group();
    mesh.plain_per_second = 200_000;
    mesh.run(5, 10, invoices);
    assert!(mesh.removals().is_empty());
    mesh.run(10, 10, invoices);
    assert!(mesh.removals()[0].contains("on one core"));
}

#[test]
fn the_size_bound_holds_while_learning_is_off() {
    let mut mesh = mesh_with_a_group();
    (mesh.policy.auto, mesh.policy.max_bytes, mesh.group_bytes) = (false, 2 * MIB, 3 * MIB);
    mesh.idle(2);
    assert!(mesh.groups().is_empty());
}

#[test]
fn a_learned_group_may_take_an_eighth_of_the_limit_of_database_zero() {
    let mut mesh = mesh_with_a_group();
    (mesh.database_limit, mesh.group_bytes) = (Some(16 * MIB), 3 * MIB);
    mesh.idle(2);
    assert_eq!(mesh.removals(), ["It has grown to 3.0 MiB, and a learned group may hold 2.0 MiB."]);
}

#[test]
fn a_slow_join_goes_on_and_a_stalled_one_is_reversed() {
    let mut mesh = Mesh::new();
    mesh.sweep = Some(MoveProgress::default());
    mesh.run(20, 10, invoices);
    for keys_moved in 1..=3 {
        mesh.sweep = Some(MoveProgress { permille: 500, keys_moved });
        mesh.run(STALL_TIME.as_secs() - 5, 2, invoices);
    }
    assert_eq!((mesh.groups().len(), mesh.removals().len()), (1, 0));
    mesh.run(30, 2, invoices);
    assert!(mesh.groups().is_empty());
    mesh.assert_ungrouped("no progress for 60 seconds");
}

fn hostile_key(random: &mut ChaCha8Rng) -> Bytes {
    const BYTES: &[u8] = b"abcxyz019:::-_{}\x00\x16\xff*";
    let length = random.next_u32() % [4, 24, 96, 2000][random.next_u32() as usize % 4];
    (0..length).map(|_| BYTES[random.next_u32() as usize % BYTES.len()]).collect()
}

#[test]
fn a_family_matches_its_key() {
    let mut random = ChaCha8Rng::seed_from_u64(1);
    for key in (0..5000).map(|_| hostile_key(&mut random)).filter(|key| !is_tagged(key)) {
        assert!(family_of(&key).is_none_or(|family| family.matches(&key)), "{key:?}");
    }
}

#[test]
fn evidence_of_hostile_keys_is_bounded_and_keeps_the_frequent_work() {
    let (mut random, mut trends) = (ChaCha8Rng::seed_from_u64(2), Trends::default());
    for second in 0..20 {
        let mut evidence = Evidence::default();
        for _ in 0..500 {
            let keys: Vec<Bytes> = (0..2 + random.next_u32() % 3).map(|_| hostile_key(&mut random)).collect();
            evidence.record(&keys, 2);
            evidence.record(&invoices(1)[0], 2);
        }
        assert!(evidence.usages.len() <= MAX_USAGES);
        assert!(evidence.usages.iter().map(Usage::bytes).sum::<usize>() <= MAX_BYTES);
        assert!(evidence.usages.iter().all(|usage| usage.combination.is_valid()));
        trends.record(Instant(second * 1_000_000_000), evidence);
        assert!(trends.iter().count() <= MAX_TRENDS);
    }
    let (_, trend) = trends.iter().find(|(it, _)| it.families == [prefix("bull:invoices:")]).unwrap();
    assert!((350.0..650.0).contains(&trend.counts.per_second()), "{trend:?}");
}

#[test]
fn sampling_estimates_the_number_of_transactions() {
    let (mut evidence, keys) = (Evidence::default(), invoices(1).remove(0));
    (0..100_000).for_each(|_| evidence.record(&keys, 2));
    assert!((90_000..110_000).contains(&evidence.usages[0].count));
}

#[test]
fn random_work_never_breaks_the_bounds_on_groups_and_rules() {
    for seed in 0..10 {
        let (mut random, mut mesh) = (ChaCha8Rng::seed_from_u64(seed), Mesh::new());
        mesh.policy.max_learned = 1 + seed as usize;
        mesh.table = mesh.table.with_forbidden(vec![prefix("p3:"), Pattern::Key("k3".into())]);
        let mut key = || match (random.next_u32() % 3, random.next_u32() % 30, random.next_u32() % 6) {
            (0, one, _) => format!("k{one}"),
            (1, one, _) => format!("p{one}:x"),
            (_, one, other) => format!("p{one}:q{other}:x"),
        };
        for _ in 0..8 {
            let work: Round = (0..12).flat_map(|_| round(&[&format!("{} {}", key(), key())])).collect();
            for _ in 0..15 {
                mesh.run(1, 5, |_| work.clone());
                assert!(mesh.table.groups().len() <= mesh.policy.max_learned, "seed {seed}");
                assert!(mesh.table.groups().iter().all(|group| group.rules.len() <= MAX_RULES), "seed {seed}");
            }
        }
        assert!(!mesh.changes.is_empty(), "seed {seed}");
    }
}
