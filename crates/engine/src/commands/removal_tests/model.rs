//! Random commands on a head whose sweep lags, against a head that deletes at once.
//! An archive, a joiner and a mirror follow the first one, each as a plain map or a copy.

use std::collections::BTreeMap;

use keyval_messages::chain::ChangeRef;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use twox_hash::XxHash3_64;

use super::*;
use crate::keyspace::updates::{Changed, Cursor, Reader, Request, Update};
use crate::keyspace::{Kind, RecordKey, is_deferred_write};

/// The commands of each type. `N` is a number below 40, `S` one below 8, and a part in parentheses
/// is repeated. `;` separates commands.
const COMMANDS: [&[&str]; 4] = [
    &[
        "RPUSH k ( S)",
        "LPUSH k ( S)",
        "RPUSH k ( 1)",
        "LTRIM k S -1S",
        "LTRIM k 0 -S",
        "LPOP k S",
        "RPOP k S",
        "LREM k -S 1",
        "LINSERT k BEFORE S N",
        "LSET k S N",
        "LRANGE k S -S",
        "LPOS k S RANK -1",
    ],
    &[
        "ZADD k ( N mN)",
        "ZADD k ( S a-long-member-N)",
        "ZINCRBY k S mN",
        "ZREM k mN",
        "ZREMRANGEBYRANK k S 1S",
        "ZREMRANGEBYSCORE k 1S N",
        "ZPOPMIN k S",
        "ZPOPMAX k S",
        "ZRANK k mN",
        "ZCOUNT k S N",
        "ZRANGE k S -S REV WITHSCORES",
    ],
    &[
        "(XADD k * f S;)XLEN k",
        "(XADD k * f S;)XLEN k",
        "XGROUP CREATE k g 0 MKSTREAM",
        "XGROUP CREATE k g 0 MKSTREAM",
        "XREADGROUP GROUP g a COUNT N STREAMS k >",
        "XREADGROUP GROUP g b CLAIM S COUNT S STREAMS k >",
        "XAUTOCLAIM k g a 0 0 COUNT 1S",
        "XGROUP SETID k g 0",
        "XGROUP DELCONSUMER k g a",
        "XGROUP DESTROY k g",
        "XTRIM k MAXLEN N",
        "XTRIM k MAXLEN N DELREF",
        "XTRIM k MAXLEN N ACKED",
        "XINFO STREAM k FULL COUNT 0",
    ],
    &[
        r#"JSON.SET k $ {"a":[(N,)0],"o":{("mN":N,)"z":0}}"#,
        r#"JSON.SET k $.o {("mN":[N,N],)"z":0}"#,
        r#"JSON.SET k $.o.mN [(N,)0]"#,
        r#"JSON.ARRAPPEND k $.a ( "item-N-which-fills-a-good-part-of-a-page")"#,
        "JSON.ARRTRIM k $.a S -1S",
        "JSON.DEL k $.a[S:N]",
        "JSON.DEL k $.o.mN",
        "JSON.CLEAR k $.o",
        "JSON.GET k",
    ],
];

/// Commands for a key of any type.
const GENERIC: [&str; 3] = ["COPY k other REPLACE", "RENAME other k", "DUMP k"];

pub(super) fn command(kind: usize, seed: u64) -> String {
    let mut draws = (0_u64..).map(|draw| XxHash3_64::oneshot_with_seed(seed, &draw.to_le_bytes()) as usize);
    let mut below = |bound: usize| draws.next().expect("an endless series") % bound;
    let templates = if below(20) == 0 { &GENERIC[..] } else { COMMANDS[kind] };
    let template = templates[below(templates.len())];
    let parts = template.split(['(', ')']).enumerate();
    let expanded: String =
        parts.map(|(index, part)| part.repeat(if index % 2 == 1 { 1 + below(30) } else { 1 })).collect();
    // A placeholder is a capital letter that stands beside no other.
    let bytes = expanded.as_bytes();
    let is_capital = |index: Option<usize>| index.and_then(|it| bytes.get(it)).is_some_and(u8::is_ascii_uppercase);
    let fill = |(index, letter): (usize, char)| match letter {
        _ if is_capital(index.checked_sub(1)) || is_capital(Some(index + 1)) => letter.to_string(),
        'N' => below(40).to_string(),
        'S' => below(8).to_string(),
        _ => letter.to_string(),
    };
    expanded.char_indices().map(fill).collect()
}

fn records(keyspace: &Keyspace) -> Vec<Change> {
    let mut changes = Vec::new();
    keyspace.for_each_record(|change| changes.push(change.to_change()));
    changes
}

/// The visible elements of the key `k`.
fn elements(keyspace: &Keyspace) -> Vec<(Bytes, Bytes)> {
    let collection = keyspace.peek(b"k").and_then(|entry| keyspace.collection(entry));
    let elements = collection.into_iter().flat_map(|collection| collection.iter().keyed());
    elements.map(|element| (Bytes::copy_from_slice(&element.subkey), element.value.to_bytes())).collect()
}

#[track_caller]
fn assert_same(copy: &Keyspace, head: &Keyspace) {
    assert_eq!(records(copy), records(head));
    assert_eq!(elements(copy), elements(head));
    let totals = |keyspace: &Keyspace| (keyspace.digest(), keyspace.orphan_count(), keyspace.data_bytes());
    assert_eq!(totals(copy), totals(head));
}

/// Loads the last change to each record in the order of a hash, as from the embedded archive.
fn load(writes: &[Vec<Change>]) -> Keyspace {
    let name = |change: ChangeRef<'_>| (change.key().map(XxHash3_64::oneshot), change.is_element());
    let latest: BTreeMap<_, _> = writes.iter().flatten().map(|change| (name(change.into()), change)).collect();
    let mut keyspace = Keyspace::new();
    latest.into_values().for_each(|change| keyspace.apply(change));
    keyspace
}

/// Copies the head again and again, a few records after each write.
#[derive(Default)]
struct Joiner {
    keyspace: Keyspace,
    copied: Option<RecordKey>,
    applied: usize,
}

impl Joiner {
    fn follow(&mut self, head: &Head) {
        head.writes[self.applied..].iter().flatten().for_each(|change| self.keyspace.apply(change));
        self.applied = head.writes.len();
        let chunk = head.keyspace.records(self.copied.as_ref(), 400);
        chunk.changes.iter().for_each(|change| self.keyspace.apply(change));
        self.copied = chunk.last_key();
        if chunk.is_last {
            assert_same(&self.keyspace, &head.keyspace);
            *self = Self { applied: self.applied, ..Self::default() };
        }
    }
}

/// The elements of the key `k` as a mirror learns them.
#[derive(Default)]
struct Mirror {
    /// None unless the key holds a large collection.
    elements: Option<BTreeMap<Bytes, Bytes>>,
    applied: usize,
}

impl Mirror {
    fn follow(&mut self, head: &Head) {
        let mut changed = Changed::new(&head.keyspace, Sequence(self.applied as u64));
        head.writes[self.applied..].iter().for_each(|write| changed.add_write(write.iter().map(ChangeRef::from)));
        self.applied = head.writes.len();
        let request = Request::default();
        let (updates, _) = Reader::new(&changed, &request, 0, &|_| true).read(&Cursor::End);
        for (_, update) in updates.into_iter().filter(|(key, _)| key == "k") {
            self.apply(update, head.keyspace.peek(b"k").map(|entry| entry.kind()));
        }
        if let Some(mirrored) = &self.elements {
            assert_eq!(*mirrored, elements(&head.keyspace).into_iter().collect());
        }
    }

    fn apply(&mut self, update: Update, kind: Option<Kind>) {
        let Update::Patch(patch) = update else { return self.elements = None };
        let mut elements = if patch.is_new { BTreeMap::new() } else { self.elements.take().expect("a copy") };
        for element in patch.elements() {
            let old = match &element.value {
                Some(value) => elements.insert(element.subkey.clone(), value.data.clone()),
                None => elements.remove(&element.subkey),
            };
            match kind {
                Some(Kind::List) => assert_eq!(element.was_deleted, old.is_some()),
                Some(Kind::Stream) => assert!(!element.was_deleted || old.is_some()),
                _ => {}
            }
        }
        for run in patch.runs.iter().filter(|run| kind == Some(Kind::List) && !run.elements.is_empty()) {
            assert_eq!(run.rank, elements.range(..run.elements[0].subkey.clone()).count());
        }
        assert_eq!(patch.len, elements.len());
        self.elements = Some(elements);
    }
}

/// Each step is the seed of a command, how many elements are swept after it, and whether the mirror
/// then reads.
pub(super) fn any_steps() -> impl Strategy<Value = Vec<(u64, usize, bool)>> {
    vec((any::<u64>(), prop::sample::select(&[0, 0, 0, 0, 1, 3, 10][..]), prop::bool::weighted(0.3)), 60..100)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 40, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn no_reader_sees_a_hidden_element(
        kind in 0..COMMANDS.len(),
        packed_bytes in prop::sample::select(&[0, 0, 4][..]),
        steps in any_steps(),
    ) {
        let mut head = Head { options: Options { packed_bytes, ..Options::default() }, ..Head::default() };
        let mut older = head.clone().without_deferral();
        let mut joiner = Joiner::default();
        let mut mirror = Mirror::default();
        for (seed, swept, is_mirrored) in steps {
            head.wall_ms += 1;
            older.wall_ms += 1;
            let line = command(kind, seed);
            let before = records(&head.keyspace);
            head.attempt(line.rsplit(';').next().expect("a command"));
            prop_assert_eq!(records(&head.keyspace), before, "{} is not rolled back", line);
            for command in line.split(';') {
                prop_assert_eq!(head.run(command), older.run(command), "{}", command);
            }
            if swept > 0 {
                head.sweep(swept);
            }
            prop_assert_eq!(elements(&head.keyspace), elements(&older.keyspace), "{}", line);
            prop_assert_eq!(head.keyspace.digest(), older.keyspace.digest(), "{}", line);
            joiner.follow(&head);
            if is_mirrored {
                mirror.follow(&head);
            }
        }
        let has_tombstones = |head: &Head| head.writes.iter().flatten().any(|change| is_deferred_write(change.into()));
        prop_assert!(!has_tombstones(&older));
        prop_assume!(has_tombstones(&head));
        assert_same(&load(&head.writes), &head.keyspace);
        head.sweep(usize::MAX);
        older.sweep(usize::MAX);
        let totals = |keyspace: &Keyspace| (keyspace.record_count(), keyspace.data_bytes(), keyspace.orphan_bytes());
        prop_assert_eq!(totals(&head.keyspace), totals(&older.keyspace));
    }
}

#[test]
fn a_mirror_gets_a_collection_whole_after_a_removal_of_very_many_elements() {
    let mut head = Head::default();
    head.write(&format!("RPUSH k{}", " e".repeat(70_000)));
    for (line, is_new) in [("LTRIM k 0 -2001", false), ("LTRIM k 0 99", true)] {
        let changed_since = Sequence(head.writes.len() as u64);
        head.write(line);
        let mut changed = Changed::new(&head.keyspace, changed_since);
        changed.add_write(head.writes.last().expect("a write").iter().map(ChangeRef::from));
        let request = Request { takes_page: true, ..Request::default() };
        let (updates, _) = Reader::new(&changed, &request, 0, &|_| true).read(&Cursor::End);
        let [(_, Update::Patch(patch))] = &updates[..] else { panic!("{line} gives no patch") };
        assert_eq!((patch.is_new, patch.elements().count()), (is_new, if is_new { 100 } else { 2_000 }));
    }
}
