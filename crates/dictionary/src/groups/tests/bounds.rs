//! Learned groups stay within their bounds, and so does the memory of the learner.

use bytes::Bytes;
use keyval_keymap::Pattern;
use keyval_messages::node::evidence::{EvidenceReport, Usage};
use keyval_types::Instant;
use rand::{RngCore, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::{MIB, Mesh, Round, invoices, prefix, round};
use crate::groups::evidence::{MAX_REPORTED_BYTES, MAX_REPORTED_USAGES, MAX_USAGES, WINDOW_SECONDS, Window};
use crate::groups::family::{family_of, is_tagged};
use crate::groups::policy::MAX_RULES;
use crate::groups::review::{COOLDOWN, IDLE_TIME, STALL_TIME};
use crate::groups::sample::MAX_KEY_USES;
use crate::groups::{Evidence, MoveProgress, RecentKeys};

/// Sets the size of the queue's thousand jobs.
fn store_jobs(mesh: &mut Mesh, bytes: u64) {
    mesh.store("bull:invoices:1", 1000, bytes);
}

/// The drone is so full that the group is dissolved at its share of 128 MiB.
fn mesh_with_a_group() -> Mesh {
    let mut mesh = Mesh::new();
    mesh.memory_limit = 1024 * MIB;
    mesh.other_bytes = 700 * MIB;
    store_jobs(&mut mesh, MIB);
    mesh.run(20, 10, invoices);
    assert_eq!(mesh.groups().len(), 1);
    mesh
}

#[test]
fn a_fast_growing_group_is_dissolved_before_it_reaches_its_bound() {
    let mut mesh = mesh_with_a_group();
    for bytes in [51 * MIB, 101 * MIB] {
        assert!(mesh.removals().is_empty());
        store_jobs(&mut mesh, bytes);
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
    store_jobs(&mut mesh, 200 * MIB);
    mesh.run(2, 10, invoices);
    store_jobs(&mut mesh, MIB);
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
fn a_group_that_fills_a_core_with_plain_commands_is_dissolved_even_if_no_node_reports_their_keys() {
    let mut mesh = mesh_with_a_group();
    mesh.reports_uses = false;
    mesh.read("bull:invoices:", 1000, 200_000);
    mesh.run(5, 10, invoices);
    assert!(mesh.removals().is_empty());
    mesh.run(10, 10, invoices);
    assert!(mesh.removals()[0].contains("on one core"));
}

#[test]
fn the_size_bound_holds_while_learning_is_off() {
    let mut mesh = mesh_with_a_group();
    mesh.policy.auto = false;
    mesh.policy.max_bytes = 2 * MIB;
    store_jobs(&mut mesh, 3 * MIB);
    mesh.idle(2);
    assert!(mesh.groups().is_empty());
}

#[test]
fn a_learned_group_may_fill_three_quarters_of_the_limit_of_database_zero() {
    let mut mesh = mesh_with_a_group();
    mesh.database_limit = Some(16 * MIB);
    store_jobs(&mut mesh, 4 * MIB);
    mesh.idle(2);
    assert!(mesh.removals().is_empty());
    store_jobs(&mut mesh, 13 * MIB);
    mesh.idle(2);
    assert_eq!(mesh.removals(), ["It has grown to 13.0 MiB, and a learned group may hold 12.0 MiB."]);
}

#[test]
fn a_backlog_of_separate_jobs_keeps_its_group_until_memory_lacks() {
    let mut mesh = mesh_with_a_group();
    mesh.other_bytes = 100 * MIB;
    for mebibytes in (10..=600).step_by(10) {
        mesh.store("bull:invoices:1", mebibytes * 256, mebibytes * MIB);
        mesh.run(1, 10, invoices);
    }
    assert_eq!(mesh.learner.backlogs(), [mesh.table.groups()[0].range], "placement makes room for it");
    mesh.run(20, 10, |job| [invoices(job), round(&["queues queue:default"])].concat());
    assert_eq!(mesh.groups(), ["bull:invoices:*", "queue:default queues"]);

    mesh.other_bytes = 200 * MIB;
    mesh.idle(2);
    assert_eq!(mesh.removals(), ["It has grown to 600.0 MiB, and a learned group may hold 568.0 MiB."]);
}

#[test]
fn no_size_dissolves_a_group_without_a_limit() {
    let mut mesh = mesh_with_a_group();
    mesh.memory_limit = 0;
    store_jobs(&mut mesh, 20_000 * MIB);
    mesh.run(30, 10, invoices);
    assert!(mesh.removals().is_empty());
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
    let mut random = ChaCha8Rng::seed_from_u64(2);
    let mut window = Window::default();
    for second in 0..20 {
        let mut evidence = Evidence::default();
        for _ in 0..500 {
            let keys: Vec<Bytes> = (0..2 + random.next_u32() % 3).map(|_| hostile_key(&mut random)).collect();
            evidence.record(&keys, 2);
            evidence.record(&invoices(1)[0], 2);
        }
        let report = EvidenceReport::from(evidence);
        assert!(report.usages.len() <= MAX_REPORTED_USAGES);
        assert!(report.usages.iter().map(Usage::bytes).sum::<usize>() <= MAX_REPORTED_BYTES);
        assert!(report.usages.iter().all(|usage| usage.combination.is_valid()));
        window.record(Instant(second * 1_000_000_000), report);
    }
    let works = window.works(Instant(19_000_000_000));
    assert!(works.len() <= MAX_USAGES * WINDOW_SECONDS as usize);
    let work = works.iter().find(|work| work.combination.families == [prefix("bull:invoices:")]).unwrap();
    assert!((350.0..650.0).contains(&work.counts.sustained()), "{work:?}");
}

#[test]
fn sampling_estimates_the_transactions_under_a_prefix_however_many_names_it_has() {
    let mut evidence = Evidence::default();
    for number in 0..50_000 {
        evidence.record(&round(&[&format!("limit:u{number}:count limit:u{number}:time")])[0], 2);
        evidence.record(&invoices(1)[0], 2);
    }
    let report = EvidenceReport::from(evidence);
    for start in ["limit:", "bull:"] {
        let usages = report.usages.iter().filter(|it| it.combination.families[0].start().starts_with(start.as_bytes()));
        let count: u64 = usages.map(|usage| usage.count).sum();
        assert!((40_000..60_000).contains(&count), "{start} {count}");
    }
}

#[test]
fn the_sampled_keys_of_many_workers_keep_the_share_of_each_prefix_and_expire() {
    let mut keys = RecentKeys::default();
    for millisecond in 0..16_000_u64 {
        let family = if millisecond.is_multiple_of(4) { "job" } else { "cache" };
        keys.add(Instant(millisecond * 1_000_000), format!("{family}:{millisecond}").as_bytes(), 10);
    }
    let now = Instant(15_999_000_000);
    let mut uses = Vec::new();
    keys.merge_into(now, &mut uses);
    let mut other = RecentKeys::default();
    (0..16_000).for_each(|it| other.add(Instant(it * 1_000_000), format!("page:{it}").as_bytes(), 1));
    other.merge_into(now, &mut uses);
    assert!(uses.len() <= MAX_KEY_USES);
    let count = |start: &[u8]| uses.iter().filter(|it| it.key.starts_with(start)).map(|it| it.count).sum::<u64>();
    assert!((30_000..50_000).contains(&count(b"job:")), "{}", count(b"job:"));
    assert!((15_000..17_000).contains(&count(b"page:")), "{}", count(b"page:"));

    let mut later = Vec::new();
    keys.merge_into(Instant(32_000_000_000), &mut later);
    assert_eq!(later, []);
}

#[test]
fn impossible_reports_are_ignored() {
    let mut evidence = Evidence::default();
    evidence.record(&invoices(1)[0], 2);
    let mut usage = EvidenceReport::from(evidence).usages.remove(0);
    usage.count = u64::MAX;
    let mut without_families = usage.clone();
    without_families.combination.families.clear();
    let mut window = Window::default();
    window.record(Instant(0), EvidenceReport { usages: vec![usage.clone(), usage, without_families], dropped: 0 });
    assert_eq!(window.works(Instant(0)).len(), 1);
}

#[test]
fn a_refused_group_is_not_ordered_again_for_a_minute() {
    let mut mesh = Mesh::new();
    mesh.run(15, 10, invoices);
    mesh.table = mesh.table.with_groups(Vec::new());
    mesh.learner.refuse(mesh.now, mesh.changes.remove(0), "The group was refused.".into());
    mesh.run(55, 10, invoices);
    assert!(mesh.changes.is_empty());
    mesh.assert_ungrouped("refused");
    mesh.run(10, 10, invoices);
    assert_eq!(mesh.groups().len(), 1);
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
