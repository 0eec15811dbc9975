//! Collects the rows of a stage: the first ones in an order, or their groups.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::task::Poll;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::reducer::{State, Summary};
use super::{End, Reducer, Row, SortKey, check_result_size};
use crate::budget::Budget;
use crate::error::{Error, Result, check_limit};
use crate::limits::{MAX_ROWS, MAX_TERMS};
use crate::value::Value;

/// A group with more bytes of values travels in pieces, so that merging one is little work.
const PIECE_BYTES: usize = 128 << 10;
/// Bytes of a row or a group apart from its values: its entry in a tree whose nodes are half full,
/// and the allocations of its key and its rank.
const ENTRY_BYTES: usize = 2 * size_of::<(Rank, Row)>() + 96;

/// The place of a row in an order. Ties go to the earlier row, and then to the lesser key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Rank {
    values: Vec<Directed>,
    /// The position at which the row arrived. It is 0 in the first stage, whose rows have no order.
    sequence: u64,
    key: Bytes,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Directed {
    descending: bool,
    value: Value,
}

/// A missing value comes last in both directions.
fn compare(left: &Value, right: &Value, descending: bool) -> Ordering {
    if descending && !left.is_null() && !right.is_null() { right.cmp(left) } else { left.cmp(right) }
}

impl Ord for Directed {
    fn cmp(&self, other: &Self) -> Ordering {
        self.descending.cmp(&other.descending).then_with(|| compare(&self.value, &other.value, self.descending))
    }
}

impl PartialOrd for Directed {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Rank {
    pub fn new(keys: &[SortKey], row: &Row, sequence: u64) -> Self {
        let values = keys.iter().map(|key| Directed { descending: key.descending, value: key.read(row).into_owned() });
        Self { values: values.collect(), sequence, key: row.key.clone() }
    }

    /// Bytes on the heap.
    pub fn size(&self) -> usize {
        self.key.len() + self.values.iter().map(|directed| directed.value.size()).sum::<usize>()
    }
}

/// A part of a sink, on its way to another.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Item {
    Row(Row),
    Group { key: Vec<Value>, states: Vec<State> },
}

impl Item {
    /// Bytes of memory.
    pub fn size(&self) -> usize {
        match self {
            Self::Row(row) => size_of::<(Rank, Row)>() + row.size(),
            Self::Group { key, states } => key.iter().map(Value::size).chain(states.iter().map(State::size)).sum(),
        }
    }
}

/// Every method takes the [`End`] of the sink's stage, which says whether it has rows or groups.
#[derive(Debug, Default)]
pub(crate) struct Sink {
    rows: BTreeMap<Rank, Row>,
    groups: BTreeMap<Vec<Value>, Vec<State>>,
    bytes: usize,
    ungrouped: Option<Ungrouped>,
    /// The results of the first group's reducers that have finished, and the progress of the next.
    reduced: Vec<Value>,
    summary: Summary,
}

/// A row that has not reached all its groups yet. It belongs to one for each item of a list.
#[derive(Debug)]
struct Ungrouped {
    row: Row,
    size: usize,
    sequence: u64,
    groups: usize,
    next_group: usize,
    next_reducer: usize,
}

impl End {
    /// The rows that an arranging stage needs.
    pub fn capacity(&self) -> usize {
        match self {
            Self::Arrange { count: Some(0), .. } => 0,
            Self::Arrange { offset, count: Some(count), .. } => offset + count,
            _ => usize::MAX,
        }
    }
}

impl Sink {
    pub fn rows(&self) -> usize {
        self.rows.len()
    }

    /// Bytes of memory.
    pub fn memory(&self) -> usize {
        let ungrouped = self.ungrouped.as_ref().map_or(0, |ungrouped| ungrouped.size);
        self.bytes + ungrouped + ENTRY_BYTES * (self.rows.len() + self.groups.len())
    }

    /// The first sort value of the last row, once the sink is full.
    pub fn threshold(&self, end: &End) -> Option<&Value> {
        self.last_rank(end)?.values.first().map(|directed| &directed.value)
    }

    /// The key of the last row, once the sink is full.
    pub fn last_key(&self, end: &End) -> Option<&Bytes> {
        self.last_rank(end).map(|rank| &rank.key)
    }

    fn last_rank(&self, end: &End) -> Option<&Rank> {
        self.rows.last_key_value().filter(|_| self.rows.len() >= end.capacity()).map(|(rank, _)| rank)
    }

    /// Whether a row of the first stage with these values and this key would be kept. It allocates
    /// nothing, because most rows of a large search are not.
    pub fn admits(&self, end: &End, row: &Row, key: &[u8]) -> bool {
        let End::Arrange { keys, .. } = end else { return true };
        self.rows.len() < end.capacity()
            || self.rows.last_key_value().is_some_and(|(last, _)| {
                let pairs = keys.iter().zip(&last.values);
                let mut orders = pairs.map(|(key, kept)| compare(&key.read(row), &kept.value, key.descending));
                orders.find(|order| order.is_ne()).unwrap_or_else(|| key.cmp(&last.key)).is_lt()
            })
    }

    /// Adds a row. The caller must then [`settle`](Self::settle) the sink.
    pub fn add(&mut self, end: &End, row: Row, sequence: u64, work: &mut usize) -> Result<()> {
        assert!(self.is_settled(), "the last row has not reached its groups");
        let size = row.size();
        *work += 600 + size / 8;
        match end {
            End::Arrange { keys, .. } => {
                self.bytes += size;
                let replaced = self.rows.insert(Rank::new(keys, &row, sequence), row);
                self.bytes -= replaced.map_or(0, |row| row.size());
                if self.rows.len() > end.capacity()
                    && let Some((_, row)) = self.rows.pop_last()
                {
                    self.bytes -= row.size();
                }
            }
            End::Group { keys, .. } => {
                let lengths = keys.iter().map(|column| group_items(&row, *column).len());
                let groups = lengths.fold(1, usize::saturating_mul);
                check_limit("The number of group keys of one row", groups.saturating_mul(keys.len()), MAX_TERMS)?;
                self.ungrouped = Some(Ungrouped { row, size, sequence, groups, next_group: 0, next_reducer: 0 });
            }
        }
        self.check()
    }

    pub fn is_settled(&self) -> bool {
        self.ungrouped.is_none()
    }

    /// Gives the last row to the reducers of its groups, as far as the budget goes.
    pub fn settle(&mut self, end: &End, budget: &mut Budget) -> Result<()> {
        let End::Group { keys, reducers } = end else { return Ok(()) };
        let Some(mut ungrouped) = self.ungrouped.take() else { return Ok(()) };
        loop {
            let key = group_key(keys, &ungrouped.row, ungrouped.next_group);
            budget.spend(400 + key.iter().map(Value::size).sum::<usize>());
            let mut growth = 0;
            for (reducer, state) in reducers.iter().zip(self.group(key, reducers)).skip(ungrouped.next_reducer) {
                growth += reducer.add(state, &ungrouped.row, ungrouped.sequence);
                ungrouped.next_reducer += 1;
                budget.spend(100 + ungrouped.size);
                if budget.is_spent() {
                    break;
                }
            }
            self.bytes += growth;
            self.check()?;
            if ungrouped.next_reducer == reducers.len() {
                ungrouped.next_reducer = 0;
                ungrouped.next_group += 1;
            }
            if ungrouped.next_group == ungrouped.groups {
                return Ok(());
            }
            if budget.is_spent() {
                self.ungrouped = Some(ungrouped);
                return Ok(());
            }
        }
    }

    fn group(&mut self, key: Vec<Value>, reducers: &[Reducer]) -> &mut Vec<State> {
        self.groups.entry(key).or_insert_with_key(|key| {
            self.bytes += key.iter().map(Value::size).sum::<usize>() + reducers.len() * size_of::<State>();
            vec![State::default(); reducers.len()]
        })
    }

    fn check(&self) -> Result<()> {
        check_limit("The number of rows in the result", self.rows.len() + self.groups.len(), MAX_ROWS)?;
        check_result_size(self.bytes)
    }

    /// Lets `load` add to the first rows, until it has been given rows of so many bytes.
    pub fn complete_first(&mut self, mut room: usize, mut load: impl FnMut(&mut Row) -> Result<()>) -> Result<()> {
        for row in self.rows.values_mut() {
            if room == 0 {
                break;
            }
            self.bytes -= row.size();
            let outcome = load(row);
            self.bytes += row.size();
            outcome?;
            room = room.saturating_sub(ENTRY_BYTES + row.size());
        }
        self.check()
    }

    /// Adds an item of another sink of the first stage.
    pub fn merge(&mut self, end: &End, item: Item, work: &mut usize) -> Result<()> {
        *work += item.size();
        match (end, item) {
            (End::Arrange { .. }, Item::Row(row)) => self.add(end, row, 0, work),
            (End::Group { keys, reducers }, Item::Group { key, states })
                if key.len() == keys.len() && states.len() == reducers.len() =>
            {
                *work += 400 + 2 * states.iter().map(State::size).sum::<usize>();
                let merged = reducers.iter().zip(self.group(key, reducers)).zip(states);
                self.bytes += merged.map(|((reducer, own), other)| reducer.merge(own, other)).sum::<usize>();
                self.check()
            }
            _ => Err(Error::IndexChanged),
        }
    }

    fn pop_first_row(&mut self) -> Option<Row> {
        let (_, row) = self.rows.pop_first()?;
        self.bytes -= row.size();
        Some(row)
    }

    /// Takes out the next item for another sink. A large group leaves in pieces.
    pub fn pop_item(&mut self) -> Option<Item> {
        if let Some(row) = self.pop_first_row() {
            return Some(Item::Row(row));
        }
        let mut group = self.groups.first_entry()?;
        let mut room = PIECE_BYTES;
        let states = group.get_mut().iter_mut().map(|state| state.take_piece(&mut room)).collect();
        let key = if room == 0 { group.key().clone() } else { group.remove_entry().0 };
        let item = Item::Group { key, states };
        self.bytes = self.bytes.saturating_sub(item.size());
        Some(item)
    }

    /// Takes out the next finished row. A large group takes several calls.
    pub fn pop_row(&mut self, end: &End, work: &mut usize) -> Poll<Option<Row>> {
        *work += 300;
        let End::Group { reducers, .. } = end else { return Poll::Ready(self.pop_first_row()) };
        let Some(mut group) = self.groups.first_entry() else { return Poll::Ready(None) };
        if let Some((reducer, state)) = reducers.iter().zip(group.get_mut()).nth(self.reduced.len()) {
            self.reduced.extend(reducer.finish(state, &mut self.summary, work));
            return Poll::Pending;
        }
        let (mut values, _) = group.remove_entry();
        values.append(&mut self.reduced);
        Poll::Ready(Some(Row { values, ..Row::default() }))
    }

    /// Frees some items. Returns true once none is left.
    pub fn reclaim(&mut self, budget: &mut Budget) -> bool {
        while let Some(item) = self.pop_item() {
            budget.spend(2 * item.size());
            if budget.is_spent() {
                return false;
            }
        }
        true
    }
}

/// The values that a column gives to the keys of a row's groups.
fn group_items(row: &Row, column: usize) -> &[Value] {
    match row.get(column).items() {
        [] => &[Value::Null],
        items => items,
    }
}

/// The key of one of a row's groups.
fn group_key(columns: &[usize], row: &Row, mut number: usize) -> Vec<Value> {
    let values = columns.iter().map(|column| {
        let items = group_items(row, *column);
        let item = &items[number % items.len()];
        number /= items.len();
        item.clone()
    });
    values.collect()
}
