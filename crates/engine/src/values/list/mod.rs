//! Lists: collections whose subkeys are sparse, ordered positions.
//!
//! An index is a rank in the collection, so reading a list needs nothing from this module. A push, a pop or a removal changes only
//! the records of its own elements.
//!
//! An insertion takes a position between its neighbours. When none is left, the elements in the smallest sparse enough window of
//! positions around it are spread evenly over that window. This is the list labelling of Bender et al., "Two simplified algorithms
//! for maintaining order in a list" (2002): it moves O(log n) elements per insertion, amortised, for any order of insertions.

mod data_type;
mod position;

#[cfg(test)]
mod tests;

use std::ops::{ControlFlow, Range};

use bytes::Bytes;

pub use self::data_type::ListType;
use self::position::Position;
use crate::commands::{CommandError, Editor, Txn};
use crate::keyspace::{Collection, Element, Elements, Kind, RankRuns};

/// One end of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// Index 0, which commands call `LEFT`.
    Front,
    /// Index -1, which commands call `RIGHT`.
    Back,
}

impl End {
    /// The keyspace event for a push at this end.
    pub fn push_event(self) -> &'static str {
        if self == Self::Front { "lpush" } else { "rpush" }
    }

    /// The keyspace event for a pop at this end.
    pub fn pop_event(self) -> &'static str {
        if self == Self::Front { "lpop" } else { "rpop" }
    }

    /// Iterates over elements, starting at this end.
    pub fn walk(self, mut elements: Elements<'_>) -> impl Iterator<Item = Element<'_>> {
        std::iter::from_fn(move || if self == Self::Front { elements.next() } else { elements.next_back() })
    }
}

/// A list that is being changed. Nothing is complete before [`ListMut::save`].
#[derive(Debug)]
pub struct ListMut<'t, 'a> {
    editor: Editor<'t, 'a>,
    /// The end and position of the last change if that was a push, which saves the next push a lookup.
    last_push: Option<(End, Position)>,
}

impl<'t, 'a> ListMut<'t, 'a> {
    /// The list at `key`, or a new and empty one.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn edit(txn: &'t mut Txn<'a>, key: &'t [u8]) -> Result<Self, CommandError> {
        Ok(Self { editor: txn.edit(key, Kind::List)?, last_push: None })
    }

    /// A new and empty list without an expiry, which overwrites whatever `key` holds.
    pub fn replace(txn: &'t mut Txn<'a>, key: &'t [u8]) -> Self {
        Self { editor: txn.replace(key, Kind::List), last_push: None }
    }

    /// The number of elements.
    pub fn len(&self) -> usize {
        self.editor.len()
    }

    /// Whether there are no elements. A stored list is never empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The elements, including the changes so far.
    pub fn view(&mut self) -> Collection<'_> {
        self.editor.view()
    }

    /// Adds an element at one end.
    pub fn push(&mut self, end: End, value: &[u8]) {
        let (index, step) = if end == End::Front { (0, -1) } else { (self.len().saturating_sub(1), 1) };
        let outermost = match self.last_push {
            Some((last_end, position)) if last_end == end => Some(position),
            _ => self.position(index),
        };
        let position = outermost.map_or(Position::ORIGIN, |outermost| outermost.step(step));
        self.editor.put_new(&position.encode(), value);
        self.last_push = Some((end, position));
    }

    /// Appends an element.
    pub fn push_back(&mut self, value: &[u8]) {
        self.push(End::Back, value);
    }

    /// Overwrites the element at `index`, if there is one.
    pub fn set(&mut self, index: usize, value: &[u8]) {
        let Some(subkey) = self.position(index).map(Position::encode) else { return };
        if self.view().is_packed() {
            self.editor.put(&subkey, value);
        } else if self.view().get(&subkey).is_some_and(|old| old.value.slice() != value) {
            // The deletion lets a mirror tell an element that was overwritten from one that was inserted.
            self.editor.remove(&subkey);
            self.editor.put_new(&subkey, value);
        }
    }

    /// Inserts an element before the one at `index`, or at the back if there is none.
    pub fn insert(&mut self, index: usize, value: &[u8]) {
        let Some(before) = index.checked_sub(1) else { return self.push(End::Front, value) };
        let Some((low, high)) = self.position(before).zip(self.position(index)) else { return self.push_back(value) };
        self.last_push = None;
        match low.between(high) {
            Some(position) => self.editor.put_new(&position.encode(), value),
            None => self.spread_and_insert(low, index, value),
        }
    }

    /// Removes up to `limit` elements that equal `value`, starting at one end. Returns how many.
    pub fn remove_equal(&mut self, value: &[u8], from: End, limit: usize) -> usize {
        let len = self.len();
        let mut runs = RankRuns::default();
        find_equal(self.view(), value, from, usize::MAX, limit, |index| runs.push(index..index + 1));
        self.editor.remove_runs(runs);
        self.last_push = None;
        len - self.len()
    }

    /// See [`Editor::notify`].
    #[inline]
    pub fn notify(&mut self, event: &'static str) {
        self.editor.notify(event);
    }

    /// See [`Editor::notify_if`].
    #[inline]
    pub fn notify_if(&mut self, condition: bool, event: &'static str) {
        self.editor.notify_if(condition, event);
    }

    /// Writes the changes. An empty list is deleted.
    pub fn save(self) {
        self.editor.save();
    }

    fn position(&mut self, index: usize) -> Option<Position> {
        self.view()
            .range(index..index.saturating_add(1))
            .keyed()
            .next()
            .map(|element| Position::decode(&element.subkey))
    }

    /// Inserts at `index`, where no position is free after `crowded`.
    fn spread_and_insert(&mut self, crowded: Position, index: usize, value: &[u8]) {
        let (window, indexes) = sparse_window(self.view(), crowded);
        let mut values = copy_values(self.view().range(indexes.clone()));
        if keyval_meter::has_failed() {
            return;
        }
        values.insert(index - indexes.start, Bytes::copy_from_slice(value));
        // A tombstone over the window would be cut by each of the puts.
        let old: Vec<_> = self.view().range(indexes).keyed().map(|element| Position::decode(&element.subkey)).collect();
        for position in old {
            self.editor.remove(&position.encode());
        }
        let stride = (window.end - window.start) / values.len() as i128;
        for (number, value) in (0..).zip(&values) {
            let position = Position(window.start + number * stride).round_down(stride);
            self.editor.put_new(&position.encode(), value);
        }
    }
}

/// The smallest aligned window of positions around `crowded` that has room for one more element, and the indexes of its elements.
/// A window of 4^k positions may hold 2^k elements.
fn sparse_window(list: Collection<'_>, crowded: Position) -> (Range<i128>, Range<usize>) {
    let index_of = |position| {
        let bound = Position(position).encode();
        list.partition_point(|subkey, _| subkey < &*bound)
    };
    let windows = (1..usize::BITS - 1).map(|k| {
        let size = 1i128 << (2 * k);
        let start = crowded.0 & -size;
        (k, start..start + size, index_of(start)..index_of(start + size))
    });
    let mut sparse = windows.filter(|(k, _, indexes)| indexes.len() < 1 << k);
    sparse.next().map(|(_, window, indexes)| (window, indexes)).expect("a list has fewer than 2^62 elements")
}

fn copy_values(elements: Elements<'_>) -> Vec<Bytes> {
    elements.map(|element| element.value.to_bytes()).collect()
}

/// Removes up to `count` elements from one end of the list at `key`, after showing them to `visit`, in list order.
/// Returns None if there is no such key.
///
/// # Errors
/// When the key holds another type.
pub fn pop<T>(
    txn: &mut Txn<'_>,
    key: &[u8],
    end: End,
    count: usize,
    visit: impl FnOnce(Elements<'_>) -> T,
) -> Result<Option<T>, CommandError> {
    let mut editor = txn.edit(key, Kind::List)?;
    if !editor.existed() {
        return Ok(None);
    }
    editor.notify_if(count > 0, end.pop_event());
    let (len, count) = (editor.len(), count.min(editor.len()));
    let visited = editor.take_range(if end == End::Front { 0..count } else { len - count..len }, visit);
    editor.save();
    Ok(Some(visited))
}

/// Keeps only a range of the list at `key`, if there is one. `choose` returns that range, within the list's bounds.
///
/// # Errors
/// When the key holds another type.
pub fn trim(
    txn: &mut Txn<'_>,
    key: &[u8],
    event: Option<&'static str>,
    choose: impl FnOnce(Collection<'_>) -> Range<usize>,
) -> Result<(), CommandError> {
    let mut editor = txn.edit(key, Kind::List)?;
    if !editor.existed() {
        return Ok(());
    }
    event.into_iter().for_each(|event| editor.notify(event));
    let kept = choose(editor.view());
    editor.remove_runs(RankRuns::from_iter([0..kept.start, kept.end..usize::MAX]));
    editor.save();
    Ok(())
}

/// Compares up to `max_compared` elements from one end on, and reports the indexes of the first `wanted`
/// that equal `value`.
pub(crate) fn find_equal(
    list: Collection<'_>,
    value: &[u8],
    from: End,
    max_compared: usize,
    mut wanted: usize,
    mut found: impl FnMut(usize),
) {
    let mut compared = 0;
    let max_compared = if wanted == 0 { 0 } else { max_compared.min(list.len()) };
    let ranks = if from == End::Front { 0..max_compared } else { list.len() - max_compared..list.len() };
    list.range(ranks).stream(from == End::Back, |element| {
        if element.value.slice() == value {
            found(if from == End::Front { compared } else { list.len() - 1 - compared });
            wanted -= 1;
        }
        compared += 1;
        if wanted == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
}
