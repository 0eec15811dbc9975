//! What is left of a tail: the newest that was said of each key, in the order of the keys' hashes.
//!
//! Where the same keys are written again and again most of a tail says nothing any more. So it stays as the bytes that it is, and what is
//! sorted is where in them which key is spoken of: that reads memory in its order, as looking each key up would not.

use bytes::Bytes;
use twox_hash::XxHash3_64;

use super::super::latest::{Latest, Newest, RecordKey, effect};
use keyval_messages::chain::Change;
use keyval_messages::changes::Reader;

/// The order of keys in a base, never 0. Whoever changes it gives the archive another form.
pub fn hash(key: &[u8]) -> u64 {
    XxHash3_64::oneshot(key) | 1
}

/// Changes of which only the newest of each key counts.
#[derive(Debug, Default)]
pub struct Heard {
    texts: Vec<Bytes>,
    marks: Vec<Mark>,
    /// How many of them are sorted among themselves.
    sorted: usize,
    /// The first that was not taken.
    next: usize,
}

/// Where a change is. Those of one key come in the order in which they were made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Mark {
    hash: u64,
    text: u32,
    place: u32,
}

impl Heard {
    /// Hears what was said next. None when these are no changes of keys.
    pub fn hear(&mut self, text: Bytes) -> Option<()> {
        let (number, mut reader) = (self.texts.len() as u32, Reader::new(text.clone()));
        while !reader.is_at_end() {
            let place = reader.place() as u32;
            let key = reader.key()?;
            self.marks.push(Mark { hash: hash(&text[key]), text: number, place });
        }
        self.texts.push(text);
        Some(())
    }

    /// Sorts what was heard since the last time: so that to sort it all will take little.
    pub fn sort_some(&mut self) {
        self.marks[self.sorted..].sort_unstable();
        self.sorted = self.marks.len();
    }

    /// Everything was heard.
    pub fn sort(&mut self) {
        self.sort_some();
        // Not the unstable one, which does not see that parts of it are sorted.
        self.marks.sort();
    }

    /// The next hash.
    pub fn peek(&self) -> Option<u64> {
        self.marks.get(self.next).map(|mark| mark.hash)
    }

    /// Puts there, in their order, the keys with the next hash and the newest that was said of each. Most often it is one; but who wants
    /// to can find many.
    pub fn take(&mut self, into: &mut Vec<(RecordKey, Newest)>) {
        into.clear();
        let Some(hash) = self.peek() else { return };
        let count = self.marks[self.next..].iter().take_while(|mark| mark.hash == hash).count();
        let marks = &self.marks[self.next..self.next + count];
        self.next += count;
        let is_of = |key: &RecordKey| marks[..count - 1].iter().all(|mark| self.is_of(mark, key));
        match effect(self.change(&marks[count - 1])) {
            Some((key, newest @ (Newest::Value(..) | Newest::Gone))) if is_of(&key) => into.push((key, newest)),
            _ => {
                let mut latest = Latest::default();
                marks.iter().for_each(|mark| latest.hear(self.change(mark)));
                into.extend(latest.keys);
                into.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
            }
        }
    }

    fn change(&self, mark: &Mark) -> Change {
        let text = self.texts[mark.text as usize].clone();
        Reader::at(text, mark.place as usize).change().expect("it was heard")
    }

    fn is_of(&self, mark: &Mark, key: &RecordKey) -> bool {
        let text = &self.texts[mark.text as usize][..];
        let change = Reader::at(text, mark.place as usize).change_here().expect("it was parsed before");
        change.key() == Some(&key.bytes) && change.is_element() == key.is_element
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::archive::tests::any_change;
    use keyval_messages::changes::put_change;

    proptest! {
        /// Also where all keys have one hash, which somebody may bring about who wants to.
        #[test]
        fn it_says_what_all_changes_together_say(texts in vec(vec(any_change(), 1..9), 0..9), collide: bool) {
            let (mut heard, mut latest) = (Heard::default(), Latest::default());
            for changes in texts {
                let changes: Vec<Change> = changes.into_iter().filter(|change| *change != Change::Clear).collect();
                let mut text = Vec::new();
                changes.iter().for_each(|change| put_change(&mut text, change.into()));
                heard.hear(text.into()).expect("they are changes of keys");
                changes.into_iter().for_each(|change| latest.hear(change));
            }
            if collide {
                heard.marks.iter_mut().for_each(|mark| mark.hash = 1);
            }
            heard.sort();
            let (mut found, mut some) = (BTreeMap::new(), Vec::new());
            while heard.peek().is_some() {
                heard.take(&mut some);
                prop_assert!(some.is_sorted_by(|(one, _), (other, _)| one < other));
                found.append(&mut some.drain(..).collect());
            }
            let said = latest.keys.into_iter().collect::<BTreeMap<_, _>>();
            prop_assert_eq!(format!("{found:?}"), format!("{said:?}"));
        }
    }
}
