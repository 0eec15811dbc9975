//! Decides whether the words of an intersection are near enough to each other, in slices.

use std::task::{Poll, ready};

use super::condition::{ConditionNode, Proximity, TermCursor, TermSet};
use crate::budget::Budget;
use crate::record::{self, Record};

/// First lists the positions of each child's words. Then it looks for a window with one position
/// from each list: it takes the first of each, and drops the lowest of those if they are too far
/// apart.
#[derive(Debug, Default)]
pub(super) struct Placement {
    proximity: Proximity,
    /// Each word that is still to be read, after the position of its child. The next one is last.
    unread: Vec<(usize, usize)>,
    cursor: TermCursor,
    /// The list of the child that is being read.
    growing: Positions,
    /// Children without any position have no list.
    lists: Vec<Positions>,
    window: Window,
}

/// The first positions of some lists.
#[derive(Debug, Default)]
struct Window {
    lists: usize,
    /// The lowest position, and its list.
    start: Option<(usize, usize)>,
    end: Option<usize>,
}

/// A set of positions as a bitmap, which needs no sorting.
#[derive(Debug, Default)]
struct Positions {
    bits: Vec<u64>,
    /// Lower positions have been dropped.
    first: usize,
}

impl Placement {
    pub fn new(children: &[ConditionNode], proximity: Proximity) -> Self {
        fn add_words(node: &ConditionNode, child: usize, words: &mut Vec<(usize, usize)>) {
            match node {
                ConditionNode::Word(word) => words.push((child, *word)),
                ConditionNode::And(nodes, _) | ConditionNode::Or(nodes) => {
                    nodes.iter().for_each(|node| add_words(node, child, words))
                }
                ConditionNode::Weighted(_, inner) => add_words(inner, child, words),
                _ => {}
            }
        }
        let mut unread = Vec::new();
        for (child, node) in children.iter().enumerate().rev() {
            add_words(node, child, &mut unread);
        }
        Self { proximity, unread, ..Self::default() }
    }

    /// Bytes of memory.
    pub fn memory(&self) -> usize {
        self.lists.iter().chain([&self.growing]).map(|list| size_of::<u64>() * list.bits.capacity()).sum()
    }

    /// `words` are those of the condition.
    pub fn step(&mut self, words: &[TermSet], record: &Record, budget: &mut Budget) -> Poll<bool> {
        while let Some(&(child, word)) = self.unread.last() {
            budget.spend(50);
            ready!(words[word].find(record, &mut self.cursor, budget, |_, payload, budget| {
                self.growing.add(payload, budget);
                false
            }));
            self.cursor = TermCursor::default();
            self.unread.pop();
            if self.unread.last().is_none_or(|(next, _)| *next != child) && !self.growing.bits.is_empty() {
                self.lists.push(std::mem::take(&mut self.growing));
            }
            if budget.is_spent() {
                return Poll::Pending;
            }
        }
        if self.lists.len() < 2 { Poll::Ready(true) } else { self.find_window(budget) }
    }

    fn find_window(&mut self, budget: &mut Budget) -> Poll<bool> {
        let widest = self.proximity.slop.unwrap_or(u32::MAX) as usize + self.lists.len() - 1;
        loop {
            let window = &mut self.window;
            let from = window.end.filter(|_| self.proximity.in_order).map_or(0, |end| end + 1);
            let Some(position) = self.lists[window.lists].seek(from, budget) else { return Poll::Ready(false) };
            let (start, first_list) = window.start.unwrap_or((usize::MAX, 0)).min((position, window.lists));
            let end = window.end.unwrap_or(0).max(position);
            *window = Window { lists: window.lists + 1, start: Some((start, first_list)), end: Some(end) };
            if window.lists == self.lists.len() {
                if end - start <= widest {
                    return Poll::Ready(true);
                }
                self.lists[first_list].first = start + 1;
                *window = Window::default();
            }
            if budget.is_spent() {
                return Poll::Pending;
            }
        }
    }
}

impl Positions {
    /// Adds those in the payload of a word.
    fn add(&mut self, payload: &[u8], budget: &mut Budget) {
        let length_before = self.bits.len();
        for position in record::positions(payload) {
            let word = position as usize / 64;
            if self.bits.len() <= word {
                self.bits.resize(word + 1, 0);
            }
            self.bits[word] |= 1 << (position % 64);
        }
        budget.spend(5 * payload.len() + size_of::<u64>() * (self.bits.len() - length_before));
    }

    /// Drops the positions below `from`, and returns the first of the others.
    fn seek(&mut self, from: usize, budget: &mut Budget) -> Option<usize> {
        self.first = self.first.max(from);
        loop {
            budget.spend(5);
            let later = self.bits.get(self.first / 64)? >> (self.first % 64);
            if later != 0 {
                self.first += later.trailing_zeros() as usize;
                return Some(self.first);
            }
            self.first = (self.first / 64 + 1) * 64;
        }
    }
}
