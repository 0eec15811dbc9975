//! Tests how the dictionary applies changes of the memory rules, and how the rules follow their groups.

use keyval_keymap::Pattern;
use keyval_messages::ownership::{Applied, MeshSettings};
use keyval_types::{Database, Eviction, FeatureLevel, MeshId, RangeId};
use keyval_wire::codec;

use super::*;
use crate::dictionary::tests::{candidate, changed};
use crate::groups::GroupChange;
use crate::memory_rules::{MemoryRule, RuleChange, RuleEdit, Update};

const ZERO: Scope = Scope::Database(Database::ZERO);
const FIRST_GROUP: Scope = Scope::Group(RangeId(32));
const CACHE: MemoryRule = MemoryRule { policy: Some(Eviction::Idlest), limit: Some(64 << 20) };

fn founded_at(level: FeatureLevel) -> Dictionary {
    Dictionary::bootstrap_at(level, MeshId(7), MeshSettings { ranges: 16, ..MeshSettings::default() }, candidate(1, 1))
}

fn after(changes: &[GroupChange]) -> Dictionary {
    let mut dictionary = founded_at(FeatureLevel::KEY_GROUPS);
    for change in changes {
        apply(&mut dictionary, change);
    }
    dictionary
}

/// Applies a change that must have an effect, and returns the text of its events. The result must survive a snapshot.
fn apply(dictionary: &mut Dictionary, change: &GroupChange) -> String {
    let events = changed(dictionary, change.to_proposal());
    assert_eq!(codec::decode::<Dictionary>(&codec::encode(&*dictionary)).as_ref(), Ok(&*dictionary));
    events.into_iter().map(|event| event.text).collect::<Vec<_>>().join("\n")
}

fn refusal(dictionary: &Dictionary, change: &GroupChange) -> String {
    let mut copy = dictionary.clone();
    let (Applied::Nothing(why), _) = copy.apply_proposal(&change.to_proposal()) else {
        panic!("{change:?} was applied")
    };
    assert_eq!(&copy, dictionary);
    why
}

fn set(scope: Scope, rule: MemoryRule) -> GroupChange {
    RuleChange { scope, rule }.into()
}

fn edit(name: &str, policy: Update<Eviction>, limit: Update<u64>) -> GroupChange {
    GroupChange::Memory(RuleEdit { target: Target::Group(name.into()), policy, limit })
}

fn add(name: &str, prefix: &'static str, origin: GroupOrigin) -> GroupChange {
    let patterns = vec![Pattern::Prefix(prefix.into())];
    GroupChange::Add { name: name.into(), patterns, origin, reason: "it is busy".into() }
}

fn remove(name: &str, origin: GroupOrigin) -> GroupChange {
    GroupChange::Remove { name: name.into(), origin, reason: "it is idle".into() }
}

fn settle(name: &str) -> GroupChange {
    GroupChange::Settle { name: name.into(), version: u64::MAX }
}

#[test]
fn a_change_of_a_rule_is_an_event_and_leaves_the_table_of_groups_alone() {
    let mut dictionary = after(&[add("jobs", "q:", GroupOrigin::Operator)]);
    let table = Arc::clone(dictionary.groups());
    assert_eq!(
        [set(ZERO, CACHE), edit("jobs", Update::Set(Eviction::No), Update::Keep), set(ZERO, MemoryRule::default())]
            .map(|change| apply(&mut dictionary, &change)),
        [
            "database 0 has the memory policy allkeys-lru and a limit of 64.0 MiB on each node now",
            "group jobs has the memory policy noeviction and no limit of its own now",
            "database 0 has no memory rule now",
        ]
    );
    assert!(Arc::ptr_eq(&table, dictionary.groups()));
    assert_eq!(dictionary.would_change_groups(&set(ZERO, MemoryRule::default())), Ok(false));
}

#[test]
fn a_change_keeps_the_part_of_a_rule_that_it_does_not_name() {
    let mut dictionary = after(&[add("jobs", "q:", GroupOrigin::Operator), set(FIRST_GROUP, CACHE)]);
    apply(&mut dictionary, &edit("jobs", Update::Clear, Update::Keep));
    assert_eq!(dictionary.memory_rules().get(FIRST_GROUP), Some(MemoryRule { policy: None, ..CACHE }));
    apply(&mut dictionary, &edit("jobs", Update::Keep, Update::Clear));
    assert!(dictionary.memory_rules().is_empty());
}

#[test]
fn a_bad_change_is_refused_with_its_reason() {
    let old = founded_at(FeatureLevel::TRANSACTIONS);
    assert!(refusal(&old, &set(ZERO, CACHE)).starts_with("a memory rule "));
    let leaving = after(&[add("jobs", "q:", GroupOrigin::Operator), remove("jobs", GroupOrigin::Operator)]);
    let pinning = after(&[GroupChange::Pin(true)]);
    for (dictionary, change, reason) in [
        (&leaving, edit("mail", Update::Set(Eviction::No), Update::Keep), "no group is named mail"),
        (&leaving, set(Scope::Group(RangeId(33)), CACHE), "no group has range"),
        (&leaving, set(FIRST_GROUP, CACHE), "is being dissolved"),
        (&leaving, set(ZERO, MemoryRule { limit: Some(0), ..CACHE }), "must not be zero"),
        (&pinning, edit(PIN_GROUP, Update::Set(Eviction::No), Update::Keep), "is reserved"),
        (&pinning, set(Scope::Group(Database::ZERO.pinned_range(16)), CACHE), "no group has range"),
    ] {
        let why = refusal(dictionary, &change);
        assert!(why.contains(reason), "{change:?}: {why}");
    }
}

#[test]
fn the_learner_cannot_change_a_group_that_has_a_rule() {
    let mut dictionary = after(&[add("auto", "q:", GroupOrigin::Learned), settle("auto")]);
    let version = dictionary.groups().version();
    assert_eq!(dictionary.would_change_groups(&set(FIRST_GROUP, MemoryRule::default())), Ok(false));
    assert!(apply(&mut dictionary, &set(FIRST_GROUP, CACHE)).contains("is kept"));
    assert_eq!(dictionary.groups().version(), version);
    for change in [add("auto", "r:", GroupOrigin::Learned), remove("auto", GroupOrigin::Learned)] {
        assert!(refusal(&dictionary, &change).contains("belongs to an operator"));
    }
    assert!(refusal(&dictionary, &add("other", "q:1:", GroupOrigin::Learned)).contains("overlaps"));
}

#[test]
fn a_rule_lasts_until_its_group_is_gone_and_no_later_group_inherits_it() {
    let removal = remove("jobs", GroupOrigin::Operator);
    let mut dictionary = after(&[add("jobs", "q:", GroupOrigin::Operator), set(FIRST_GROUP, CACHE), removal.clone()]);
    assert_eq!(dictionary.memory_rules().get(FIRST_GROUP), Some(CACHE));
    assert!(dictionary.describe_group_change(&removal).iter().any(|line| line.contains("memory rule ends")));
    assert_eq!(dictionary.would_change_groups(&set(FIRST_GROUP, MemoryRule::default())), Ok(true));
    assert!(apply(&mut dictionary, &settle("jobs")).contains("has no memory rule now"));
    apply(&mut dictionary, &add("mail", "m:", GroupOrigin::Operator));
    assert_eq!(dictionary.groups().named("mail").map(|group| Scope::Group(group.range)), Some(FIRST_GROUP));
    assert!(dictionary.memory_rules().is_empty());
    assert!(refusal(&dictionary, &edit("jobs", Update::Keep, Update::Set(1 << 20))).contains("no group is named"));
}

#[test]
fn database_zero_keeps_its_rule_when_it_is_pinned_and_unpinned() {
    let mut dictionary = after(&[set(ZERO, CACHE)]);
    for change in [GroupChange::Pin(true), settle(PIN_GROUP), GroupChange::Pin(false), settle(PIN_GROUP)] {
        apply(&mut dictionary, &change);
        assert_eq!(dictionary.memory_rules().iter().collect::<Vec<_>>(), [(ZERO, CACHE)]);
    }
}

#[test]
fn a_snapshot_with_a_rule_that_cannot_exist_is_refused() {
    for (level, scope) in [(FeatureLevel::TRANSACTIONS, ZERO), (FeatureLevel::KEY_GROUPS, FIRST_GROUP)] {
        let dictionary = founded_at(level).with_memory_rules([(scope, CACHE)].into_iter().collect());
        assert!(codec::decode::<Dictionary>(&codec::encode(&dictionary)).is_err(), "{scope:?}");
    }
}
