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
    /// The results of the first group's reducers that have finished, and the progress of the next.
    reduced: Vec<Value>,
    summary: Summary,
}

impl End {
    /// The rows that an arranging stage needs.
    fn capacity(&self) -> usize {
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

    /// Bytes of memory, for a sink without groups.
    pub fn row_bytes(&self) -> usize {
        self.bytes + self.rows.len() * size_of::<(Rank, Row)>()
    }

    /// The first sort value of the last row, once the sink is full.
    pub fn threshold(&self, end: &End) -> Option<&Value> {
        let (last, _) = self.rows.last_key_value().filter(|_| self.rows.len() >= end.capacity())?;
        last.values.first().map(|directed| &directed.value)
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

    /// Adds a row. Returns the rank of the row that had to go, if any.
    pub fn add(&mut self, end: &End, row: Row, sequence: u64, work: &mut usize) -> Result<Option<Rank>> {
        let mut dropped = None;
        match end {
            End::Arrange { keys, .. } => {
                let size = row.size();
                *work += 600 + size / 8;
                self.bytes += size;
                let replaced = self.rows.insert(Rank::new(keys, &row, sequence), row);
                self.bytes -= replaced.map_or(0, |row| row.size());
                if self.rows.len() > end.capacity()
                    && let Some((rank, row)) = self.rows.pop_last()
                {
                    self.bytes -= row.size();
                    dropped = Some(rank);
                }
            }
            End::Group { keys, reducers } => {
                for key in group_keys(keys, &row)? {
                    *work += 400 + (100 + row.size()) * reducers.len();
                    let states = self.group(key, reducers);
                    let growth = reducers.iter().zip(states).map(|(reducer, state)| reducer.add(state, &row, sequence));
                    self.bytes += growth.sum::<usize>();
                    self.check()?;
                }
            }
        }
        self.check().map(|()| dropped)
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

    /// Lets `load` complete a row, or removes the row if it returns false. Returns the row's size.
    pub fn complete(&mut self, rank: &Rank, load: impl FnOnce(&mut Row) -> bool) -> Result<usize> {
        let Some(row) = self.rows.get_mut(rank) else { return Ok(0) };
        self.bytes -= row.size();
        if !load(row) {
            self.rows.remove(rank);
            return Ok(0);
        }
        let size = row.size();
        self.bytes += size;
        self.check().map(|()| size)
    }

    /// Adds an item of another sink of the first stage.
    pub fn merge(&mut self, end: &End, item: Item, work: &mut usize) -> Result<()> {
        *work += item.size();
        match (end, item) {
            (End::Arrange { .. }, Item::Row(row)) => self.add(end, row, 0, work).map(drop),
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
        let pieces: Vec<_> = group.get_mut().iter_mut().map(State::split).collect();
        if pieces.iter().any(Option::is_some) {
            let states = pieces.into_iter().map(Option::unwrap_or_default).collect();
            return Some(Item::Group { key: group.key().clone(), states });
        }
        let (key, states) = group.remove_entry();
        Some(Item::Group { key, states })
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

/// The groups of a row. It belongs to one for each item of a list.
fn group_keys(columns: &[usize], row: &Row) -> Result<Vec<Vec<Value>>> {
    let items = |column: &usize| match row.get(*column).items() {
        [] => &[Value::Null],
        items => items,
    };
    let groups = columns.iter().fold(1, |groups: usize, column| groups.saturating_mul(items(column).len()));
    check_limit("The number of group keys of one row", groups.saturating_mul(columns.len()), MAX_TERMS)?;
    let key = |mut number: usize| {
        let values = columns.iter().map(items).map(|items| {
            let item = &items[number % items.len()];
            number /= items.len();
            item.clone()
        });
        values.collect()
    };
    Ok((0..groups).map(key).collect())
}
