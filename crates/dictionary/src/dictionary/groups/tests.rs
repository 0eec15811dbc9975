//! Tests how the dictionary applies each change of the key groups, and which changes it refuses.

use keyval_keymap::RuleState::{Joining, Leaving, Settled};
use keyval_messages::ownership::{Applied, Command, MeshSettings};
use keyval_types::MeshId;
use keyval_wire::codec;
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;
use crate::dictionary::tests::{candidate, changed};
use GroupOrigin::{Absorbed, Kept, Learned, Operator};

fn founded_at(level: FeatureLevel) -> Dictionary {
    Dictionary::bootstrap_at(level, MeshId(7), MeshSettings { ranges: 16, ..MeshSettings::default() }, candidate(1, 1))
}

fn after(changes: &[GroupChange]) -> Dictionary {
    after_at(FeatureLevel::KEY_GROUPS, changes)
}

fn after_at(level: FeatureLevel, changes: &[GroupChange]) -> Dictionary {
    let mut dictionary = founded_at(level);
    changes.iter().for_each(|change| drop(apply(&mut dictionary, change)));
    dictionary
}

/// Applies a change that must have an effect, and returns the text of its events.
fn apply(dictionary: &mut Dictionary, change: &GroupChange) -> String {
    changed(dictionary, change.to_proposal()).into_iter().map(|event| event.text).collect::<Vec<_>>().join("\n")
}

fn refusal(dictionary: &Dictionary, change: &GroupChange) -> String {
    let mut copy = dictionary.clone();
    let (Applied::Nothing(why), _) = copy.apply_proposal(&change.to_proposal()) else {
        panic!("{change:?} was applied")
    };
    assert_eq!(&copy, dictionary);
    why
}

fn prefix(text: &str) -> Pattern {
    Pattern::Prefix(text.to_owned().into())
}

fn add(name: &str, prefixes: &[&str], origin: GroupOrigin) -> GroupChange {
    let patterns = prefixes.iter().copied().map(prefix).collect();
    GroupChange::Add { name: name.into(), patterns, origin, reason: "it is busy".into() }
}

fn remove(name: &str, origin: GroupOrigin) -> GroupChange {
    GroupChange::Remove { name: name.into(), origin, reason: "it is idle".into() }
}

fn settle(name: &str, version: u64) -> GroupChange {
    GroupChange::Settle { name: name.into(), version }
}

fn states(dictionary: &Dictionary, name: &str) -> Vec<RuleState> {
    dictionary.groups().named(name).iter().flat_map(|group| &group.rules).map(|rule| rule.state).collect()
}

#[test]
fn each_step_of_a_group_is_an_event_with_its_name_and_reason() {
    let mut dictionary = after(&[]);
    let changes = [add("jobs", &["q:"], Operator), settle("jobs", 1), remove("jobs", Operator), settle("jobs", 3)];
    assert_eq!(
        changes.map(|change| apply(&mut dictionary, &change)),
        [
            "group jobs is joined by q:*: it is busy",
            "group jobs has all keys of q:* now: it is busy",
            "group jobs is being dissolved: it is idle",
            "group jobs is gone, and its keys are in their slots: it is idle",
        ]
    );
    assert!(dictionary.groups().groups().is_empty() && dictionary.groups().forbidden().is_empty());
}

#[test]
fn a_bad_group_is_refused_with_advice_and_changes_nothing() {
    let dictionary = after(&[
        add("own", &["own:"], Operator),
        add("auto", &["auto:"], Learned),
        add("old", &["old:"], Operator),
        remove("old", Operator),
        GroupChange::Forbid(vec![prefix("cache:")]),
    ]);
    let long = "x".repeat(257);
    for (change, advice) in [
        (add("", &["a"], Operator), "name"),
        (add("two words", &["a"], Operator), "name"),
        (add(PIN_GROUP, &["a"], Operator), "reserved"),
        (add("new", &[], Operator), "prefixes or keys"),
        (add("new", &["a", ""], Operator), "empty"),
        (add("new", &[&long], Operator), "256 bytes"),
        (add("new", &["a{b}"], Operator), "hash tag"),
        (add("new", &["a{"], Operator), "hash tag"),
        (add("new", &["x", "xy"], Operator), "must not overlap"),
        (add("new", &["own:1"], Operator), "one group only"),
        (add("new", &["au"], Operator), "group keep auto"),
        (add("new", &["old:"], Operator), "still moving"),
        (add("new", &["cache:1"], Learned), "forbidden"),
        (add("own", &["a"], Learned), "belongs to an operator"),
        (remove("own", Learned), "belongs to an operator"),
        (remove("new", Operator), "no group is named new"),
        (GroupChange::Keep("old".into()), "being dissolved"),
        (GroupChange::Pin(true), "groups: own;"),
    ] {
        let why = refusal(&dictionary, &change);
        assert!(why.contains(advice), "{change:?}: {why}");
    }
    assert!(refusal(&founded_at(FeatureLevel::TRANSACTIONS), &add("new", &["a"], Operator)).contains("level 9"));
}

#[test]
fn the_groups_are_bounded_and_the_lowest_free_range_is_reused() {
    let numbered = |index: usize| add(&index.to_string(), &[&format!("{index}:")], Operator);
    let mut dictionary = after(&(0..MAX_GROUPS).map(numbered).collect::<Vec<_>>());
    assert!(refusal(&dictionary, &numbered(99)).contains("64 groups at most"));
    for name in ["9", "3"] {
        apply(&mut dictionary, &remove(name, Operator));
        apply(&mut dictionary, &settle(name, u64::MAX));
    }
    apply(&mut dictionary, &numbered(99));
    assert_eq!(dictionary.describe_range(group_range(16, 3)), "key group 99");
    let many: Vec<String> = (0..limits::MAX_RULES).map(|index| format!("more{index}:")).collect();
    let many: Vec<&str> = many.iter().map(String::as_str).collect();
    assert!(refusal(&dictionary, &add("99", &many, Operator)).contains("all groups together"));
}

#[test]
fn a_sweep_settles_only_the_rules_that_it_has_covered() {
    let mut dictionary = after(&[add("g", &["a"], Operator), add("g", &["b"], Operator), settle("g", 1)]);
    assert_eq!(states(&dictionary, "g"), [Settled, Joining]);
    apply(&mut dictionary, &remove("g", Operator));
    refusal(&dictionary, &settle("g", 3));
    apply(&mut dictionary, &add("g", &["a"], Operator));
    assert_eq!(states(&dictionary, "g"), [Joining, Leaving]);
    apply(&mut dictionary, &settle("g", 4));
    assert_eq!(states(&dictionary, "g"), [Joining]);
}

#[test]
fn a_learned_group_that_an_operator_removes_returns_only_once_it_is_allowed() {
    let learn = add("auto", &["q:"], Learned);
    let mut dictionary = after(&[learn.clone(), remove("auto", Operator), settle("auto", 2)]);
    assert!(refusal(&dictionary, &learn).contains("forbidden"));
    apply(&mut dictionary, &GroupChange::Allow(vec![prefix("q:")]));
    apply(&mut dictionary, &learn);
}

#[test]
fn an_operator_absorbs_learned_groups_in_any_state_and_settles_after_them() {
    let learned = [
        add("settled", &["q:a:", "other:"], Learned),
        settle("settled", 1),
        add("joining", &["q:b:"], Learned),
        add("leaving", &["q:c:"], Learned),
        remove("leaving", Learned),
    ];
    let jobs = add("jobs", &["q:"], Operator);
    assert!(refusal(&after(&learned), &jobs).contains("which was learned"), "a node of level 9 refuses it");

    let mut dictionary = after_at(FeatureLevel::ABSORBED_GROUPS, &learned);
    assert!(apply(&mut dictionary, &jobs).contains("group joining is being absorbed: an operator has added q:*"));
    assert_eq!(dictionary.describe_group_change(&jobs)[1], "it absorbs the learned group settled");
    let source = |dictionary: &Dictionary| dictionary.locator(Database::ZERO).place_of(b"q:a:1").source;
    assert_eq!(source(&dictionary), Some(group_range(16, 0)));
    assert!(refusal(&dictionary, &add("settled", &["q:a:"], Operator)).contains("being absorbed"));
    assert!(refusal(&dictionary, &add("again", &["other:"], Learned)).contains("still moving"));

    for name in ["joining", "leaving", "settled"] {
        let version = dictionary.groups().version();
        refusal(&dictionary, &settle("jobs", version));
        apply(&mut dictionary, &settle(name, version));
        // A sweep that began before the absorbed group was gone has not seen its keys.
        refusal(&dictionary, &settle("jobs", version));
    }
    assert_eq!(source(&dictionary), Some(RangeId::of_key(b"q:a:1", 16)));
    let version = dictionary.groups().version();
    apply(&mut dictionary, &settle("jobs", version));
    assert_eq!((dictionary.groups().groups().len(), states(&dictionary, "jobs")), (1, vec![Settled]));
}

#[test]
fn a_kept_group_is_not_absorbed() {
    let kept = [add("auto", &["q:a:"], Learned), GroupChange::Keep("auto".into())];
    let dictionary = after_at(FeatureLevel::ABSORBED_GROUPS, &kept);
    assert!(refusal(&dictionary, &add("jobs", &["q:"], Operator)).contains("one group only"));
}

#[test]
fn forbidding_dissolves_learned_groups_but_not_kept_ones() {
    let (keep, forbid) = (GroupChange::Keep("b".into()), GroupChange::Forbid(vec![prefix("q:")]));
    let dictionary = after(&[add("a", &["q:a"], Learned), add("b", &["q:b"], Learned), keep, forbid]);
    assert_eq!([states(&dictionary, "a"), states(&dictionary, "b")], [[Leaving], [Joining]]);
    assert_eq!(dictionary.groups().named("b").map(|group| group.origin), Some(Kept));
}

#[test]
fn pinning_dissolves_learned_groups_first_and_can_turn_back() {
    let pin = |value: bool| Command::Configure { key: PIN_ZERO.into(), value: value.to_string() };
    let mut dictionary = after(&[add("auto", &["q:"], Learned)]);
    changed(&mut dictionary, pin(true));
    assert!(dictionary.groups().wants_pin() && states(&dictionary, "auto") == [Leaving]);
    assert!(refusal(&dictionary, &add("auto", &["q:"], Learned)).contains("pinned"));
    apply(&mut dictionary, &settle("auto", 2));
    assert_eq!((states(&dictionary, PIN_GROUP), dictionary.settings.pin_zero), (vec![Joining], false));
    changed(&mut dictionary, pin(false));
    assert_eq!(states(&dictionary, PIN_GROUP), [Leaving]);
    changed(&mut dictionary, pin(true));
    apply(&mut dictionary, &settle(PIN_GROUP, 5));
    assert!(dictionary.settings.pin_zero && dictionary.groups().groups().is_empty());
    assert_eq!(dictionary.describe_setting(PIN_ZERO, "true"), ["databases.pin_zero is true"]);
    changed(&mut dictionary, pin(false));
    assert_eq!((states(&dictionary, PIN_GROUP), dictionary.settings.pin_zero), (vec![Leaving], false));
    assert_eq!(dictionary.groups().version(), 7);
}

#[test]
fn after_a_take_over_no_version_repeats_and_no_forgotten_sweep_counts() {
    let mut dictionary = after(&[add("g", &["a"], Operator)]);
    dictionary.jump_for_take_over();
    assert_eq!(dictionary.groups().version(), 1 + TAKE_OVER_JUMP);
    refusal(&dictionary, &settle("g", 2));
    let mut older = founded_at(FeatureLevel::TRANSACTIONS);
    older.jump_for_take_over();
    assert!(older.groups().is_unused());
}

#[test]
fn a_snapshot_with_an_invalid_table_is_refused() {
    let mut dictionary = after(&[add("a", &["a"], Operator), add("b", &["b"], Operator)]);
    let mut groups = dictionary.groups().groups().to_vec();
    groups[1].rules[0].pattern = prefix("ab");
    dictionary.groups = Arc::new(dictionary.groups.with_groups(groups));
    assert!(codec::decode::<Dictionary>(&codec::encode(&dictionary)).is_err());
}

fn random_change(rng: &mut ChaCha8Rng, version: u64) -> GroupChange {
    let name = *["one", "two", "three", PIN_GROUP].choose(rng).expect("names");
    let origin = if rng.gen_bool(0.3) { Operator } else { Learned };
    let count = rng.gen_range(1..3);
    let mut pattern = |_| {
        let text = *["a", "ab", "abc", "ac", "b", "ba", "c", "d", "{d}", ""].choose(rng).expect("patterns");
        if rng.gen_bool(0.7) { prefix(text) } else { Pattern::Key(text.into()) }
    };
    let patterns: Vec<Pattern> = (0..count).map(&mut pattern).collect();
    match rng.gen_range(0..20) {
        0..4 => GroupChange::Add { name: name.into(), patterns, origin, reason: String::new() },
        4..7 => remove(name, origin),
        7 => GroupChange::Keep(name.into()),
        8 => GroupChange::Forbid(patterns),
        9 => GroupChange::Allow(patterns),
        10..13 => GroupChange::Pin(rng.gen_bool(0.4)),
        _ => settle(name, version.saturating_sub(rng.gen_range(0..2))),
    }
}

#[test]
fn random_changes_are_idempotent_keep_the_table_valid_and_lose_track_of_no_key() {
    let mut pinned_steps = 0;
    let mut absorbing_steps = 0;
    for seed in 0..160 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut dictionary =
            founded_at(if seed < 40 { FeatureLevel::KEY_GROUPS } else { FeatureLevel::ABSORBED_GROUPS });
        for _ in 0..300 {
            let (before, change) = (dictionary.clone(), random_change(&mut rng, dictionary.groups().version()));
            if let (Applied::Nothing(_), _) = dictionary.apply_proposal(&change.to_proposal()) {
                assert_eq!(dictionary, before, "seed {seed}: {change:?}");
                continue;
            }
            assert_eq!(dictionary.would_change_groups(&change), Ok(false), "seed {seed}: {change:?}");
            // Decoding checks the table.
            assert_eq!(codec::decode::<Dictionary>(&codec::encode(&dictionary)).expect("a valid table"), dictionary);
            for key in ["a", "ab", "abcd", "ac", "b", "ba", "c", "{d}", ""] {
                let [old, new] = [&before, &dictionary].map(|it| it.locator(Database::ZERO).place_of(key.as_bytes()));
                assert!(old == new || dictionary.groups().version() > before.groups().version(), "seed {seed}");
                // Only a sweep proves that the source is empty.
                let source = old.source.filter(|_| !matches!(change, GroupChange::Settle { .. }));
                let is_known = |range: RangeId| range == new.range || Some(range) == new.source;
                assert!(is_known(old.range) && source.is_none_or(is_known), "seed {seed}: {change:?} loses {key}");
            }
            pinned_steps += usize::from(dictionary.settings.pin_zero);
            absorbing_steps += usize::from(dictionary.groups().groups().iter().any(|it| it.origin == Absorbed));
        }
    }
    assert!(pinned_steps > 0 && absorbing_steps > 0);
}
