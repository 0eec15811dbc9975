//! Tests of the sweep that moves the keys of a group.

use std::collections::BTreeSet;

use keyval_engine::commands::errors;
use keyval_engine::commands::groups::{GroupOrigin, Pattern, group_range};

use super::*;

const NOW: Instant = Instant(1);

/// A group with one rule, for the keys that begin with its name.
fn group(index: usize, name: &'static str, state: RuleState) -> Group {
    let rules = vec![Rule { pattern: Pattern::Prefix(name.into()), state, since: 0 }];
    let (range, origin) = (group_range(16, index), GroupOrigin::Operator);
    Group { name: name.into(), range, rules, origin, reason: String::new() }
}

fn adopt(sweeps: &mut Sweeps, sharded: usize, groups: Vec<Group>) {
    let table = Arc::new(sweeps.table.with_groups(groups));
    sweeps.adopt(&table, sharded, false, |_| true);
}

fn started(sharded: usize, state: RuleState) -> Sweeps {
    let mut sweeps = Sweeps::default();
    adopt(&mut sweeps, sharded, vec![group(0, "a", state)]);
    sweeps
}

fn page(cursor: u64, keys: &[&'static str]) -> Reply {
    Listing { cursor, keys: keys.iter().map(|key| Bytes::from(*key)).collect() }.into_reply()
}

/// Goes on to the next task, which must be the only one.
fn next(sweeps: &mut Sweeps, now: &mut Instant) -> (TaskId, RangeRequest) {
    let mut tasks = sweeps.advance(*now);
    while tasks.is_empty() {
        assert_eq!(sweeps.take_changes(), []);
        *now = sweeps.deadline().expect("the sweep goes on");
        sweeps.on_timer(*now);
        tasks = sweeps.advance(*now);
    }
    let [Task::List(id, request) | Task::Pull(id, request)] = &tasks[..] else { panic!("{tasks:?}") };
    (*id, request.clone())
}

fn settle(name: &str) -> GroupChange {
    GroupChange::Settle { name: name.into(), version: 1 }
}

#[test]
fn groups_that_join_together_pass_each_empty_range_once_and_without_a_rest() {
    let (mut sweeps, mut listed) = (Sweeps::default(), Vec::new());
    adopt(&mut sweeps, 1024, vec![group(0, "a", RuleState::Joining), group(1, "b", RuleState::Joining)]);
    for _ in 0..=1024 / MAX_LISTINGS {
        assert_eq!(sweeps.take_changes(), []);
        for task in sweeps.advance(NOW) {
            let Task::List(id, request) = task else { panic!("{task:?}") };
            listed.push(request.range());
            sweeps.on_listed(NOW, id, page(0, &[]));
        }
    }
    assert_eq!(listed, (0..1024).map(RangeId).collect::<Vec<_>>());
    assert_eq!(sweeps.take_changes(), [settle("a"), settle("b")]);
}

#[test]
fn a_rule_is_settled_only_after_its_keys_are_pulled_and_their_source_is_asked_again() {
    let (mut sweeps, mut now) = (started(16, RuleState::Leaving), NOW);
    let (id, request) = next(&mut sweeps, &mut now);
    assert_eq!(request.range(), group_range(16, 0));
    sweeps.on_listed(now, id, page(0, &["a1", "other", "a2"]));
    for reply in [errors::try_again(), Reply::Integer(-1), Reply::Integer(1)] {
        let (id, request) = next(&mut sweeps, &mut now);
        assert_eq!(request.operation, RangeOperation::Pull(vec!["a1".into(), "a2".into()]));
        sweeps.on_pulled(now, id, &reply);
    }
    for reply in [errors::try_again(), page(0, &[])] {
        let (id, request) = next(&mut sweeps, &mut now);
        assert_eq!(request, Listing::request(request.range(), 1, 0, 0));
        sweeps.on_listed(now, id, reply);
    }
    for _ in 0..2 {
        assert!(sweeps.advance(now).is_empty());
        assert_eq!(sweeps.take_changes(), [settle("a")]);
        now = now + SETTLE_INTERVAL;
        sweeps.on_timer(now);
    }
    assert_eq!(sweeps.progress(), [(group_range(16, 0), MoveProgress { permille: 1000, keys_moved: 2 })]);
    adopt(&mut sweeps, 16, Vec::new());
    assert!(sweeps.advance(now).is_empty() && sweeps.deadline().is_none());
}

#[test]
fn a_cursor_survives_a_change_of_another_group_but_not_of_its_own() {
    let (mut sweeps, mut now) = (started(1, RuleState::Joining), NOW);
    let (id, _) = next(&mut sweeps, &mut now);
    sweeps.on_listed(now, id, page(7, &[]));
    adopt(&mut sweeps, 1, vec![group(0, "a", RuleState::Joining), group(1, "b", RuleState::Settled)]);
    let (id, request) = next(&mut sweeps, &mut now);
    assert_eq!((&request, now), (&Listing::request(request.range(), 2, 7, PAGE_KEYS), NOW + PAGE_REST));
    adopt(&mut sweeps, 1, vec![group(0, "a", RuleState::Leaving)]);
    sweeps.on_listed(now, id, page(0, &[]));
    let (_, request) = next(&mut sweeps, &mut now);
    assert_eq!(request, Listing::request(request.range(), 3, 0, PAGE_KEYS));
}

#[test]
fn a_restarted_sweep_lists_from_the_start_and_ignores_earlier_replies() {
    let (mut sweeps, mut now) = (started(1, RuleState::Joining), NOW);
    let (id, _) = next(&mut sweeps, &mut now);
    sweeps.on_listed(now, id, page(7, &[]));
    let (id, _) = next(&mut sweeps, &mut now);
    sweeps.restart();
    adopt(&mut sweeps, 1, vec![group(0, "a", RuleState::Joining)]);
    sweeps.on_listed(now, id, page(0, &[]));
    let (_, request) = next(&mut sweeps, &mut now);
    assert_eq!(request, Listing::request(request.range(), 1, 0, PAGE_KEYS));
}

#[test]
fn nothing_is_swept_during_a_pause_or_by_another_node() {
    for (is_paused, is_head) in [(true, true), (false, false)] {
        let mut sweeps = started(16, RuleState::Joining);
        let table = Arc::clone(&sweeps.table);
        sweeps.adopt(&table, 16, is_paused, |_| is_head);
        assert!(sweeps.advance(NOW).is_empty() && sweeps.take_changes().is_empty() && sweeps.deadline().is_none());
    }
}

/// Sweeps a source with this many keys, of which one pull moves at most `fitting`. Returns the number of keys in each pull.
fn pull_sizes(keys: usize, fitting: usize, mut time_of: impl FnMut(u32) -> Duration) -> Vec<usize> {
    let (mut sweeps, mut now, mut sizes) = (started(1, RuleState::Joining), NOW, Vec::new());
    let mut left: BTreeSet<Bytes> = (0..keys).map(|number| format!("a{number}").into()).collect();
    while sweeps.take_changes().is_empty() {
        let tasks = sweeps.advance(now);
        if tasks.is_empty() {
            now = sweeps.deadline().expect("the sweep goes on");
            sweeps.on_timer(now);
        }
        for task in tasks {
            match task {
                Task::List(id, _) => {
                    sweeps.on_listed(now, id, Listing { cursor: 0, keys: left.iter().cloned().collect() }.into_reply());
                }
                Task::Pull(id, request) => {
                    let present: Vec<&Bytes> = request.contents().iter().filter(|key| left.contains(*key)).collect();
                    let moved = present.iter().take(fitting).filter(|key| left.remove(**key)).count() as i64;
                    let end = now + time_of(present.len() as u32);
                    sweeps.on_pulled(end, id, &Reply::Integer(if present.len() > fitting { -moved } else { moved }));
                    sizes.push(request.contents().len());
                }
            }
        }
    }
    assert!(left.is_empty());
    sizes
}

#[test]
fn small_values_move_in_large_pulls() {
    let sizes = pull_sizes(20_000, usize::MAX, |keys| keys * Duration::from_micros(5));
    assert!(sizes.len() <= 40 && sizes.iter().all(|size| *size <= MAX_PULL_KEYS), "{sizes:?}");
}

#[test]
fn pulls_stay_short_unless_a_slow_disk_makes_even_small_ones_long() {
    let sizes = |sync_ms| {
        pull_sizes(20_000, usize::MAX, |keys| Duration::from_millis(sync_ms) + keys * Duration::from_micros(100))
    };
    assert_eq!(sizes(1).into_iter().max(), Some(128));
    assert_eq!(sizes(200).into_iter().max(), Some(MAX_PULL_KEYS));
}

#[test]
fn pulls_grow_again_when_load_has_made_even_small_ones_long() {
    let mut round_trips_ms = [1; 8].into_iter().chain([200, 260, 150, 320, 180].into_iter().cycle());
    let sizes = pull_sizes(100_000, usize::MAX, |keys| {
        Duration::from_millis(round_trips_ms.next().expect("it is endless")) + keys * Duration::from_micros(20)
    });
    assert!(sizes.len() <= 200, "{} pulls", sizes.len());
}

#[test]
fn a_key_with_a_large_value_is_locked_only_a_few_times() {
    let locked: usize = pull_sizes(2_000, 2, |_| Duration::ZERO).into_iter().sum();
    assert!(locked <= 10 * 2_000, "{locked}");
}
