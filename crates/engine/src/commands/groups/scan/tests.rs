//! Scans of a model database whose groups change between the calls.

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::commands::groups::{GroupOrigin, GroupTable, PIN_GROUP, Pattern, Rule, group_range};

const SHARDED: usize = 4;
const FAMILIES: usize = 3;
const KEYS: usize = 12;

fn group(name: &str, range: RangeId, pattern: Pattern, state: RuleState) -> Group {
    let rules = vec![Rule { pattern, state, since: 0 }];
    Group { name: name.into(), range, rules, origin: GroupOrigin::Operator, reason: String::new() }
}

fn key(number: usize) -> String {
    format!("{}:{number}", number % FAMILIES)
}

#[derive(Clone, Copy, Debug)]
enum Event {
    Call,
    /// Adds the group of a family, or reverses it.
    Toggle(usize),
    TogglePin,
    Move(usize),
    /// Moves all keys, and ends the moves.
    Settle,
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        8 => Just(Event::Call),
        2 => (0..FAMILIES).prop_map(Event::Toggle),
        1 => Just(Event::TogglePin),
        4 => (0..KEYS).prop_map(Event::Move),
        2 => Just(Event::Settle),
    ]
}

/// A database in which the position of a key is its number.
struct Model {
    table: GroupTable,
    is_pinned: bool,
    homes: Vec<RangeId>,
}

impl Model {
    fn new(is_pinned: bool) -> Self {
        let mut model = Self { table: GroupTable::default(), is_pinned, homes: vec![RangeId(0); KEYS] };
        model.apply(Event::Settle);
        model
    }

    fn locator(&self) -> Locator<'_> {
        Locator::new(KeyMap::of_database(Database::ZERO, SHARDED, self.is_pinned), &self.table)
    }

    fn apply(&mut self, event: Event) {
        let mut groups = self.table.groups().to_vec();
        let reverse = |group: &mut Group| {
            let state = &mut group.rules[0].state;
            *state = if *state == RuleState::Leaving { RuleState::Joining } else { RuleState::Leaving };
        };
        let is_pinning = self.table.named(PIN_GROUP).is_some();
        match event {
            Event::Move(number) => self.homes[number] = self.locator().range_of(key(number).as_bytes()),
            Event::Toggle(family) if !self.is_pinned && !is_pinning => {
                let name = format!("{family}:");
                let mut ranges = (0..).map(|index| group_range(SHARDED, index));
                let free = ranges.find(|range| self.table.of_range(*range).is_none()).expect("a free range");
                match groups.iter().position(|group| group.name == name) {
                    Some(index) => reverse(&mut groups[index]),
                    None => groups.push(group(&name, free, Pattern::Prefix(name.clone().into()), RuleState::Joining)),
                }
            }
            Event::TogglePin if is_pinning => reverse(&mut groups[0]),
            Event::TogglePin if groups.is_empty() => {
                let state = if std::mem::take(&mut self.is_pinned) { RuleState::Leaving } else { RuleState::Joining };
                groups.push(group(PIN_GROUP, Database::ZERO.pinned_range(SHARDED), Pattern::All, state));
            }
            Event::Settle => {
                (0..KEYS).for_each(|number| self.apply(Event::Move(number)));
                groups.retain(|group| group.rules[0].state != RuleState::Leaving);
                groups.iter_mut().for_each(|group| group.rules[0].state = RuleState::Settled);
                if is_pinning {
                    self.is_pinned = groups.pop().is_some();
                }
            }
            Event::Call | Event::Toggle(_) | Event::TogglePin => {}
        }
        self.table = self.table.with_groups(groups);
    }

    /// Finds at most one key, and returns the next cursor.
    fn call(&self, cursor: u64, found: &mut Vec<usize>) -> u64 {
        let order = ScanOrder::new(self.locator(), self.table.departures());
        let (index, position) = order.resolve(cursor);
        let Some(range) = order.ranges().get(index) else { return 0 };
        match (position as usize..KEYS).find(|number| self.homes[*number] == *range) {
            Some(number) => {
                found.push(number);
                order.cursor(index, number as u64 + 1)
            }
            None => order.cursor(index + 1, 0),
        }
    }

    /// The keys that a whole scan returns, sorted. After the events, nothing changes any more.
    fn scan(&mut self, events: Vec<Event>) -> Vec<usize> {
        let (mut cursor, mut found) = (0, Vec::new());
        for event in events.into_iter().chain([Event::Call; 2 * (KEYS + FAMILIES + SHARDED)]) {
            self.apply(event);
            if matches!(event, Event::Call) {
                cursor = self.call(cursor, &mut found);
                if cursor == 0 {
                    found.sort_unstable();
                    return found;
                }
            }
        }
        panic!("the scan does not end");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, rng_seed: RngSeed::Fixed(6), ..ProptestConfig::default() })]

    #[test]
    fn a_scan_ends_and_returns_every_key_whatever_happens_to_the_groups(
        is_pinned in any::<bool>(),
        before in vec(event(), 0..12),
        during in vec(event(), 0..60),
    ) {
        let (mut model, all) = (Model::new(is_pinned), Vec::from_iter(0..KEYS));
        before.into_iter().for_each(|event| model.apply(event));
        let mut found = model.scan(during);
        found.dedup();
        prop_assert_eq!(&found, &all);
        model.apply(Event::Settle);
        prop_assert_eq!(model.scan(Vec::new()), all, "settled groups cause no duplicates");
    }
}

#[test]
fn a_scan_restarts_if_the_database_is_pinned_between_two_calls() {
    for calls in 1..KEYS {
        let events = [vec![Event::Call; calls], vec![Event::TogglePin, Event::Settle]].concat();
        let mut found = Model::new(false).scan(events);
        found.dedup();
        assert_eq!(found.len(), KEYS, "after {calls} calls");
    }
}

#[test]
fn a_node_that_does_not_know_the_group_of_a_cursor_does_not_end_the_scan() {
    for event in [Event::Toggle(0), Event::TogglePin] {
        let (behind, mut current) = (Model::new(false), Model::new(false));
        current.apply(event);
        let cursor = ScanOrder::new(current.locator(), 0).cursor(SHARDED, 7);
        assert_ne!(cursor, 0, "{event:?}");
        assert_eq!(ScanOrder::new(behind.locator(), 0).resolve(cursor), (SHARDED - 1, 0), "{event:?}");
    }
}

#[test]
fn without_groups_a_cursor_is_a_range_and_a_position() {
    let (sharded, cursor) = (ScanOrder::new(KeyMap::Sharded(1024).into(), 0), (1023 << CURSOR_BITS) | 7);
    assert_eq!((sharded.cursor(1023, 7), sharded.resolve(cursor)), (cursor, (1023, 7)));
    assert_eq!([1024 << CURSOR_BITS, (1 << 53) - 1, u64::MAX].map(|cursor| sharded.resolve(cursor)), [(1024, 0); 3]);
    let pinned = ScanOrder::new(KeyMap::Pinned(RangeId(1030)).into(), 0);
    assert_eq!((pinned.cursor(0, 7), pinned.resolve(7), pinned.cursor(1, 0)), (7, (0, 7), 0));
}

#[test]
fn a_cursor_fits_a_double_with_the_most_groups() {
    let leaving = |index: usize| {
        let pattern = Pattern::Key(Bytes::from(index.to_string()));
        group(&index.to_string(), group_range(1024, index), pattern, RuleState::Leaving)
    };
    let (table, last) =
        (GroupTable::default().with_groups((0..MAX_GROUPS).map(leaving).collect()), (1 << CURSOR_BITS) - 1);
    for departures in 1..100 {
        let order = ScanOrder::new(Locator::new(KeyMap::Sharded(1024), &table), departures);
        for index in 0..order.ranges().len() {
            let cursor = order.cursor(index, last);
            assert!(cursor < 1 << 53 && order.resolve(cursor) == (index, last), "{departures} {index}");
        }
    }
}
