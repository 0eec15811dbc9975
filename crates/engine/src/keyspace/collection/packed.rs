//! The elements of a small collection in one buffer. Every operation scans it.

use std::ops::Range;

use super::format::{read_element, write_element};
use super::{Element, Kind, Order};

/// A collection with more elements than this is stored as one record per element, however short they are.
pub(crate) const MAX_PACKED_ELEMENTS: usize = 128;

/// An iterator over packed elements.
#[derive(Clone, Debug)]
pub(super) struct PackedElements<'a> {
    rest: &'a [u8],
    len: usize,
    /// For reading backwards: the length of `rest` at the start of each element. Built on first use.
    starts: Vec<usize>,
}

impl<'a> PackedElements<'a> {
    #[inline]
    pub fn new(elements: &'a [u8], ranks: Range<usize>) -> Self {
        Self { rest: skip(elements, ranks.start), len: ranks.len(), starts: Vec::new() }
    }
}

impl<'a> Iterator for PackedElements<'a> {
    type Item = Element<'a>;

    #[inline]
    fn next(&mut self) -> Option<Element<'a>> {
        self.len = self.len.checked_sub(1)?;
        let element;
        (element, self.rest) = read_element(self.rest)?;
        Some(element)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.len, Some(self.len))
    }
}

impl<'a> DoubleEndedIterator for PackedElements<'a> {
    fn next_back(&mut self) -> Option<Element<'a>> {
        if self.len <= 1 {
            return self.next();
        }
        if self.starts.is_empty() {
            let tails = std::iter::successors(Some(self.rest), |rest| Some(read_element(rest)?.1));
            self.starts.reserve_exact(self.len);
            self.starts.extend(tails.take(self.len).map(<[u8]>::len));
        }
        self.len -= 1;
        let start = self.rest.len().checked_sub(self.starts.pop()?)?;
        read_element(&self.rest[start..]).map(|(element, _)| element)
    }
}

#[inline]
fn skip(mut elements: &[u8], count: usize) -> &[u8] {
    for _ in 0..count {
        elements = read_element(elements).map_or(&[], |(_, rest)| rest);
    }
    elements
}

/// The first element that matches, and its byte range in `elements`.
#[inline(always)]
fn find_by(elements: &[u8], matches: impl Fn(&Element<'_>) -> bool) -> Option<(Element<'_>, Range<usize>)> {
    let mut rest = elements;
    loop {
        let (element, after) = read_element(rest)?;
        if matches(&element) {
            return Some((element, elements.len() - rest.len()..elements.len() - after.len()));
        }
        rest = after;
    }
}

/// The element with this subkey, and its byte range in `elements`.
#[inline]
pub(crate) fn find<'a>(elements: &'a [u8], subkey: &[u8]) -> Option<(Element<'a>, Range<usize>)> {
    // Subkeys often share a prefix, so comparing the last byte first rejects most mismatches cheaply.
    find_by(elements, |element| element.subkey.last() == subkey.last() && element.subkey == subkey)
}

/// The byte range in `elements` of the elements at these ranks.
pub(crate) fn span(elements: &[u8], ranks: Range<usize>) -> Range<usize> {
    let from = skip(elements, ranks.start);
    elements.len() - from.len()..elements.len() - skip(from, ranks.len()).len()
}

/// Inserts an element at its place in the data type's order. If the subkey exists, `old` is the byte range of the element to replace.
pub(crate) fn put(elements: &mut Vec<u8>, kind: Kind, old: Option<Range<usize>>, subkey: &[u8], value: &[u8]) {
    if let Some(old) = old.clone() {
        elements.drain(old);
    }
    let start_of = |found: Option<(Element<'_>, Range<usize>)>| found.map(|(_, bytes)| bytes.start);
    let start = match (kind.descriptor().order, old) {
        (Order::Score, _) => start_of(find_by(elements, |next| (next.value.slice(), next.subkey) > (value, subkey))),
        (_, Some(old)) => Some(old.start),
        (Order::Hash, None) => None,
        (Order::Subkey | Order::Position, None) => start_of(find_by(elements, |next| next.subkey > subkey)),
    };
    let end = elements.len();
    write_element(elements, subkey, value);
    if let Some(start) = start {
        let length = elements.len() - end;
        elements[start..].rotate_right(length);
    }
}
