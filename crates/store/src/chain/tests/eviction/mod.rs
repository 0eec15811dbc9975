//! Memory limits in a mesh of several nodes and workers: one budget per node, the best victims wherever they are headed, and rules.

mod cluster;
mod hit_rate;

use std::ops::Range;

use keyval_engine::commands::groups::{Group, GroupOrigin, Pattern, Rule, RuleState, group_range};
use keyval_messages::client::Reply;
use keyval_types::{Database, Eviction};

use super::{A, B};
use cluster::{Cluster, NODES, SHARDED};
use keyval_dictionary::memory_rules::{MemoryRule, MemoryRules, Scope, ScopeUsage};

const MAX: usize = 256 << 10;

fn value() -> String {
    "v".repeat(400)
}

/// Writes strings, a few hundred per second. About 550 fit in `MAX`.
fn fill(cluster: &mut Cluster, prefix: &str, numbers: Range<usize>, options: &str) {
    for number in numbers {
        cluster.write(&format!("SET {prefix}{number} {}{options}", value()));
        cluster.advance(4);
    }
}

fn count(cluster: &Cluster, prefix: &str, numbers: Range<usize>) -> usize {
    numbers.filter(|number| cluster.has(&format!("{prefix}{number}"))).count()
}

/// Repeats a write with a new number until it is refused. Returns the error.
fn until_refused(mut write: impl FnMut(usize) -> Reply) -> String {
    let error = |number| if let Reply::Error(text) = write(number) { Some(text.into_owned()) } else { None };
    (0..2_000).find_map(error).expect("a write is refused")
}

#[track_caller]
fn assert_near(bytes: usize, limit: usize) {
    assert!((limit * 95 / 100..limit * 104 / 100).contains(&bytes), "{bytes} of {limit}");
}

fn database(number: i64) -> Database {
    Database::new(number).expect("a database")
}

fn set_rule(cluster: &mut Cluster, scope: Scope, policy: Eviction, limit: Option<usize>) {
    let mut rules = MemoryRules::clone(cluster.dictionary.memory_rules());
    rules.set(scope, MemoryRule { policy: Some(policy), limit: limit.map(|bytes| bytes as u64) });
    cluster.dictionary = cluster.dictionary.clone().with_memory_rules(rules);
    cluster.adopt();
}

fn group(index: usize, prefix: &'static str, state: RuleState, origin: GroupOrigin) -> Group {
    let rules = vec![Rule { pattern: Pattern::Prefix(prefix.into()), state, since: 0 }];
    Group { name: index.to_string(), range: group_range(SHARDED, index), rules, origin, reason: String::new() }
}

fn set_groups(cluster: &mut Cluster, groups: Vec<Group>) {
    let table = cluster.dictionary.groups().with_groups(groups);
    cluster.dictionary = cluster.dictionary.clone().with_unchecked_groups(table);
    cluster.adopt();
}

/// A mesh with a settled group for the prefix `q:`, which has this policy.
fn with_queue_group(default: Eviction, policy: Eviction) -> Cluster {
    let mut cluster = Cluster::new(2, MAX, default);
    set_groups(&mut cluster, vec![group(0, "q:", RuleState::Settled, GroupOrigin::Operator)]);
    set_rule(&mut cluster, Scope::Group(group_range(SHARDED, 0)), policy, None);
    cluster
}

/// A scope's bytes on one node, and its evictions on all.
fn usage(cluster: &Cluster, scope: Scope) -> ScopeUsage {
    let of = |node| cluster.stores_of(node).flat_map(|store| store.scope_usage()).filter(move |(it, _)| *it == scope);
    ScopeUsage {
        bytes: of(A).map(|(_, usage)| usage.bytes).sum(),
        evicted_keys: NODES.into_iter().flat_map(of).map(|(_, usage)| usage.evicted_keys).sum(),
    }
}

fn set_in(cluster: &mut Cluster, number: i64, key: usize) -> Reply {
    cluster.run_in(database(number).pinned_range(SHARDED), &format!("SET k{key} {}", value()))
}

#[test]
fn a_growing_set_outlasts_the_cold_keys_of_other_heads() {
    for policy in [Eviction::Idlest, Eviction::Rarest] {
        let mut cluster = Cluster::new(2, MAX, policy);
        fill(&mut cluster, "cold", 0..700, "");
        cluster.advance(3_000);
        for member in 0..300 {
            cluster.write(&format!("SADD index {member}{}", value()));
            assert!(cluster.used() < MAX * 104 / 100, "{policy:?}: {}", cluster.used());
        }
        assert_eq!(cluster.run("SCARD index"), Reply::Integer(300), "{policy:?}");
    }
}

#[test]
fn one_list_can_use_the_memory_of_all_workers() {
    for workers in [1, 4, 32] {
        let mut cluster = Cluster::new(workers, MAX, Eviction::No);
        let error = until_refused(|_| cluster.run(&format!("RPUSH jobs {}", value())));
        assert!(error.starts_with("OOM "), "{error}");
        assert!((MAX..MAX * 104 / 100).contains(&cluster.used()), "{workers} workers: {}", cluster.used());
        assert!(matches!(cluster.run("SET other v"), Reply::Error(_)), "{workers} workers");
        cluster.write("DEL jobs");
        cluster.write("SET other v");
    }
}

#[test]
fn a_head_without_expiring_keys_is_refused_only_once_no_head_has_any() {
    let mut cluster = Cluster::new(2, MAX, Eviction::EndingIdlest);
    fill(&mut cluster, "{volatile}", 0..300, " EX 10000");
    let error = until_refused(|number| cluster.run(&format!("SET lasting{number} {}", value())));
    assert!(error.starts_with("OOM "), "{error}");
    assert_eq!(count(&cluster, "{volatile}", 0..300), 0);
    assert_near(cluster.used(), MAX);
}

#[test]
fn nodes_that_are_full_together_evict_the_excess_once() {
    let mut cluster = Cluster::new(2, MAX, Eviction::Idlest);
    fill(&mut cluster, "k", 0..500, "");
    set_rule(&mut cluster, Scope::Database(Database::ZERO), Eviction::Idlest, Some(MAX / 2));
    (0..200).for_each(|_| cluster.advance(5));
    assert_near(cluster.used(), MAX / 2);
}

#[test]
fn writes_go_on_although_the_messages_of_one_node_are_lost() {
    let mut cluster = Cluster::new(2, MAX, Eviction::Idlest);
    cluster.muted = Some(B);
    fill(&mut cluster, "k", 0..900, "");
    assert!(cluster.used() < MAX * 110 / 100, "{}", cluster.used());
}

#[test]
fn new_heads_finish_the_eviction_of_one_that_has_died() {
    let mut cluster = Cluster::new(2, MAX, Eviction::Idlest);
    fill(&mut cluster, "k", 0..500, "");
    cluster.doomed = Some(B);
    set_rule(&mut cluster, Scope::Database(Database::ZERO), Eviction::Idlest, Some(MAX / 2));
    (0..40).for_each(|_| cluster.advance(5));
    assert_eq!(cluster.stores_of(B).count(), 0, "the node has died with an order under way");
    assert!(cluster.used() > MAX * 3 / 5, "the others do not evict in its place: {}", cluster.used());
    cluster.remove(B);
    (0..500).for_each(|_| cluster.advance(10));
    assert_near(cluster.used(), MAX / 2);
    fill(&mut cluster, "later", 0..100, "");
    assert_near(cluster.used(), MAX / 2);
}

#[test]
fn a_protected_database_takes_its_memory_from_the_cache() {
    let mut cluster = Cluster::new(2, MAX, Eviction::Idlest);
    set_rule(&mut cluster, Scope::Database(database(1)), Eviction::No, None);
    fill(&mut cluster, "cache", 0..600, "");
    let error = until_refused(|key| set_in(&mut cluster, 1, key));
    assert!(error.contains("is full"), "{error}");
    assert_eq!(count(&cluster, "cache", 0..600), 0);
    assert_eq!(usage(&cluster, Scope::Database(database(1))).evicted_keys, 0);
    assert_eq!(usage(&cluster, Scope::Database(Database::ZERO)).evicted_keys, 600);
}

#[test]
fn a_database_at_its_limit_evicts_or_refuses_alone() {
    let mut cluster = Cluster::new(2, 4 * MAX, Eviction::No);
    set_rule(&mut cluster, Scope::Database(Database::ZERO), Eviction::Idlest, Some(MAX));
    set_rule(&mut cluster, Scope::Database(database(1)), Eviction::No, Some(MAX / 2));
    let error = until_refused(|key| set_in(&mut cluster, 1, key));
    assert!(error.starts_with("OOM ") && error.contains("database 1 is at its memory limit on n"), "{error}");
    fill(&mut cluster, "cache", 0..800, "");
    assert_eq!(set_in(&mut cluster, 2, 0), Reply::ok());
    assert_near(usage(&cluster, Scope::Database(Database::ZERO)).bytes as usize, MAX);
    assert_near(usage(&cluster, Scope::Database(database(1))).bytes as usize, MAX / 2);
}

#[test]
fn different_policies_give_up_memory_in_proportion() {
    let mut cluster = Cluster::new(2, 2 * MAX, Eviction::Idlest);
    set_rule(&mut cluster, Scope::Database(database(1)), Eviction::Random, None);
    set_rule(&mut cluster, Scope::Database(database(2)), Eviction::No, None);
    fill(&mut cluster, "cache", 0..750, "");
    (0..250).for_each(|key| assert_eq!(set_in(&mut cluster, 1, key), Reply::ok()));
    (0..600).for_each(|key| assert_eq!(set_in(&mut cluster, 2, key), Reply::ok()));
    let [large, small] = [0, 1].map(|number| usage(&cluster, Scope::Database(database(number))).evicted_keys);
    assert!((2 * small..5 * small).contains(&large), "{large} and {small} keys were evicted");
}

#[test]
fn a_key_has_the_policy_of_its_group_before_it_has_moved() {
    let mut cluster = Cluster::new(2, MAX, Eviction::Idlest);
    fill(&mut cluster, "q:", 0..100, "");
    set_groups(&mut cluster, vec![group(0, "q:", RuleState::Joining, GroupOrigin::Operator)]);
    set_rule(&mut cluster, Scope::Group(group_range(SHARDED, 0)), Eviction::No, None);
    cluster.advance(3_000);
    fill(&mut cluster, "cache", 0..900, "");
    assert_eq!(count(&cluster, "q:", 0..100), 100);
    assert_near(cluster.used(), MAX);
}

#[test]
fn a_key_has_the_policy_of_its_group_while_it_is_in_an_absorbed_one() {
    let mut cluster = Cluster::new(2, MAX, Eviction::Idlest);
    let learned = group_range(SHARDED, 0);
    set_groups(&mut cluster, vec![group(0, "q:mail:", RuleState::Settled, GroupOrigin::Learned)]);
    (0..100).for_each(|job| assert_eq!(cluster.run_in(learned, &format!("SET q:mail:{job} {}", value())), Reply::ok()));
    let absorbed = group(0, "q:mail:", RuleState::Leaving, GroupOrigin::Absorbed);
    set_groups(&mut cluster, vec![absorbed, group(1, "q:", RuleState::Joining, GroupOrigin::Operator)]);
    set_rule(&mut cluster, Scope::Group(group_range(SHARDED, 1)), Eviction::No, None);
    cluster.advance(3_000);
    fill(&mut cluster, "cache", 0..900, "");
    let jobs: usize = cluster.stores_of(A).filter_map(|store| store.keyspace(learned)).map(|keys| keys.len()).sum();
    assert_eq!(jobs, 100);
    assert_near(cluster.used(), MAX);
}

#[test]
fn tagged_keys_with_a_protected_prefix_displace_the_cache_and_count_toward_database_zero() {
    let mut cluster = with_queue_group(Eviction::Idlest, Eviction::No);
    fill(&mut cluster, "cache", 0..600, "");
    let mut jobs = 0;
    while count(&cluster, "cache", 0..600) > 0 {
        fill(&mut cluster, "q:{mail}:", jobs..jobs + 1, "");
        jobs += 1;
        assert_eq!(count(&cluster, "q:{mail}:", 0..jobs), jobs);
    }
    assert_near(usage(&cluster, Scope::Database(Database::ZERO)).bytes as usize, MAX);

    let error = until_refused(|job| {
        // Eviction gives up after two failure timeouts without a victim, and writes would wait for that.
        (0..50).for_each(|_| cluster.advance(100));
        cluster.run(&format!("SET q:{{more}}:{job} {}", value()))
    });
    assert!(error.starts_with("OOM "), "{error}");
    assert_eq!(count(&cluster, "q:{mail}:", 0..jobs), jobs);
}

#[test]
fn a_volatile_policy_protects_only_the_tagged_keys_without_an_expiry() {
    let mut cluster = with_queue_group(Eviction::Idlest, Eviction::EndingIdlest);
    fill(&mut cluster, "q:{lasting}:", 0..50, "");
    fill(&mut cluster, "q:{ending}:", 0..50, " EX 10000");
    cluster.advance(3_000);
    fill(&mut cluster, "cache", 0..900, "");
    assert_eq!(count(&cluster, "q:{lasting}:", 0..50), 50);
    assert!(count(&cluster, "q:{ending}:", 0..50) < 25);
}

#[test]
fn a_policy_that_evicts_does_not_expose_the_tagged_keys_with_its_prefix() {
    let mut cluster = with_queue_group(Eviction::No, Eviction::Idlest);
    let error = until_refused(|job| cluster.run(&format!("SET q:{{mail}}:{job} {}", value())));
    assert!(error.starts_with("OOM "), "{error}");
    assert_eq!(usage(&cluster, Scope::Database(Database::ZERO)).evicted_keys, 0);
}
