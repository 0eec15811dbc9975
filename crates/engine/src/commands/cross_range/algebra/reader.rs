//! Reads the operands of one command from their heads, and paces the coordinator's work on them.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use keyval_messages::client::Reply;

use super::read::{BYTES_PER_ELEMENT, Member, PAGE, Page, Read};
use crate::commands::cross_range::executor::{Command, Executor};
use crate::commands::cross_range::failure::{Failure, malformed};
use crate::commands::cross_range::protocol::RangeStep;
use crate::commands::groups::Locator;

/// The first round reads between so many elements of each operand. They are wasted on an operand that is only searched.
/// A longer one is read whole if it fits into its share of a page, which saves rounds.
const MIN_FIRST_PAGE: usize = 16;
const MAX_FIRST_PAGE: usize = 128;

/// The coordinator lets other work go first after handling this many elements.
const ELEMENTS_PER_SLICE: usize = 2 * PAGE;

/// The first page of each key of a command.
pub(super) type Operands<'a> = BTreeMap<&'a [u8], Page>;

/// One run of one command.
pub(super) struct Reader<'a> {
    pub executor: &'a Executor<'a>,
    pub command: Command<'a>,
    pub map: Locator<'a>,
    /// The elements that were asked for after the first round.
    requested: Cell<usize>,
    /// The elements that were handled since the last round or pause.
    handled: Cell<usize>,
}

impl<'a> Reader<'a> {
    pub fn new(executor: &'a Executor<'a>, command: Command<'a>, map: Locator<'a>) -> Self {
        Self { executor, command, map, requested: Cell::new(0), handled: Cell::new(0) }
    }

    /// The first round: locks the keys, and reads the beginning of each source.
    pub fn open(&self, sources: &[&'a [u8]], destination: Option<&'a [u8]>) -> Result<Operands<'a>, Failure> {
        let count = (PAGE / sources.len().max(1)).clamp(MIN_FIRST_PAGE, MAX_FIRST_PAGE);
        let mut counts: BTreeMap<_, _> = destination.map(|key| (key, 0)).into_iter().collect();
        counts.extend(sources.iter().map(|key| (*key, count)));
        let whole = |count: usize| if count > 0 { PAGE / sources.len() } else { 0 };
        let steps = counts.iter().map(|(key, count)| (*key, self.read(key, 0..*count, whole(*count))));
        let replies = self.round(steps.collect(), 0)?;
        let decode = |(key, reply)| {
            let page = Page::decode(reply)?;
            self.pace(1 + page.members.len(), 0)?;
            Ok((key, page))
        };
        counts.into_keys().zip(replies).map(decode).collect()
    }

    /// Runs steps, each at the head of its key, which together read or look up so many elements.
    pub fn round(&self, steps: Vec<(&[u8], RangeStep)>, elements: usize) -> Result<Vec<Reply>, Failure> {
        if steps.is_empty() {
            return Ok(Vec::new());
        }
        self.requested.set(self.requested.get() + elements);
        if self.requested.get() > PAGE {
            self.executor.require_certainty()?;
        }
        self.handled.set(0);
        self.executor.replies(steps.into_iter().map(|(key, step)| (self.map.range_of(key), step)).collect())
    }

    /// Counts work on elements that take so many bytes together, and pauses after each slice.
    pub fn pace(&self, elements: usize, bytes: usize) -> Result<(), Failure> {
        self.handled.set(self.handled.get() + elements + bytes / BYTES_PER_ELEMENT);
        if self.handled.get() < ELEMENTS_PER_SLICE {
            return Ok(());
        }
        self.handled.set(0);
        self.executor.require_certainty()?;
        self.executor.pause()
    }

    /// Drops a large container in slices.
    pub fn discard(&self, elements: impl IntoIterator) -> Result<(), Failure> {
        elements.into_iter().try_for_each(|_| self.pace(1, 0))
    }

    /// The step that reads the elements at these ranks, or the first of them. See [`Read`] for `whole`.
    pub fn read(&self, key: &[u8], ranks: Range<usize>, whole: usize) -> RangeStep {
        RangeStep::Read(Read {
            key: Bytes::copy_from_slice(key),
            selection: Vec::new(),
            skip: ranks.start,
            count: ranks.len(),
            whole,
        })
    }
}

/// Goes through the elements of several operands, one after the other. Small operands share a round.
pub(super) struct Cursor<'a> {
    spans: VecDeque<Span<'a>>,
    /// The number of operands that are finished.
    finished: usize,
}

struct Span<'a> {
    key: &'a [u8],
    /// Read, and not returned yet.
    members: Vec<Member>,
    /// The ranks that follow those members.
    unread: Range<usize>,
}

impl<'a> Cursor<'a> {
    /// A cursor over all elements of these keys.
    pub fn over(keys: impl IntoIterator<Item = &'a [u8]>, operands: &Operands<'_>) -> Self {
        let span = |key| Span::new(key, &operands[key], 0..operands[key].total);
        Self { spans: keys.into_iter().map(span).collect(), finished: 0 }
    }

    /// A cursor over some ranks of the key that begins with this page.
    pub fn over_ranks(key: &'a [u8], first: &Page, ranks: Range<usize>) -> Self {
        Self { spans: [Span::new(key, first, ranks)].into(), finished: 0 }
    }

    /// The next elements, of which there is at least one, and the position of their key.
    pub fn next(&mut self, reader: &Reader<'_>) -> Result<Option<(usize, Vec<Member>)>, Failure> {
        while let Some(span) = self.spans.front_mut() {
            if !span.members.is_empty() {
                reader.pace(span.members.len(), bytes_of(&span.members))?;
                return Ok(Some((self.finished, std::mem::take(&mut span.members))));
            } else if span.unread.is_empty() {
                self.spans.pop_front();
                self.finished += 1;
            } else {
                self.fill(reader)?;
            }
        }
        Ok(None)
    }

    /// Reads the next page, which may cover several keys.
    fn fill(&mut self, reader: &Reader<'_>) -> Result<(), Failure> {
        let (mut steps, mut filled, mut room) = (Vec::new(), Vec::new(), PAGE);
        for span in self.spans.iter_mut().take(PAGE) {
            let count = span.unread.len().min(room);
            room -= count;
            // The bytes that wait in a span are bounded, because a span with a page of its own gets no further one.
            if count > 0 && bytes_of(&span.members) < MAX_FIRST_PAGE * BYTES_PER_ELEMENT {
                steps.push((span.key, reader.read(span.key, span.unread.start..span.unread.start + count, count)));
                filled.push(span);
            }
            if room == 0 {
                break;
            }
        }
        for (span, reply) in filled.into_iter().zip(reader.round(steps, PAGE - room)?) {
            let page = Page::decode(reply)?;
            if page.members.is_empty() {
                return Err(malformed());
            }
            span.unread.start += page.members.len();
            span.members.extend(page.members);
        }
        Ok(())
    }
}

impl<'a> Span<'a> {
    fn new(key: &'a [u8], first: &Page, ranks: Range<usize>) -> Self {
        let members: Vec<_> = first.members.iter().take(ranks.end).skip(ranks.start).cloned().collect();
        Self { key, unread: ranks.start + members.len()..ranks.end, members }
    }
}

pub(super) fn bytes_of(members: &[Member]) -> usize {
    members.iter().map(|member| member.name.len()).sum()
}
