//! The inverted index: for each term, the ids of the documents that have it.

use std::collections::BTreeMap;
use std::ops::Bound;

use roaring::RoaringBitmap;

use crate::record::term::Term;

/// Bytes of a term's entry, in a tree whose nodes are about 60% full.
const ENTRY_BYTES: usize = size_of::<(Term, Posting)>() * 5 / 3;
/// Bytes of a bitmap with its first container.
const BITMAP_BYTES: usize = 96;
/// Bytes of an id in a bitmap. Sparse ids take more, and dense ones less.
const ID_BYTES: usize = 3;

/// Most tags and numbers belong to one document, and need no bitmap.
#[derive(Debug)]
pub(super) enum Posting {
    One(u32),
    Many(Box<RoaringBitmap>),
}

#[derive(Debug, Default)]
pub(super) struct Postings {
    terms: BTreeMap<Term, Posting>,
    bytes: usize,
}

fn entry_bytes(term: &[u8]) -> usize {
    ENTRY_BYTES + if term.len() > Term::new().inline_size() { term.len() } else { 0 }
}

impl Postings {
    /// The document must not have the term yet.
    pub fn insert(&mut self, term: &[u8], id: u32) {
        match self.terms.get_mut(term) {
            None => {
                self.terms.insert(Term::from_slice(term), Posting::One(id));
                self.bytes += entry_bytes(term);
            }
            Some(Posting::Many(ids)) => {
                ids.insert(id);
                self.bytes += ID_BYTES;
            }
            Some(posting @ &mut Posting::One(other)) => {
                *posting = Posting::Many(Box::new([other, id].into()));
                self.bytes += BITMAP_BYTES;
            }
        }
    }

    /// The document must have the term.
    pub fn remove(&mut self, term: &[u8], id: u32) {
        let posting = self.terms.get_mut(term).expect("each term of a record is posted");
        let Posting::Many(ids) = posting else {
            self.terms.remove(term);
            self.bytes -= entry_bytes(term);
            return;
        };
        ids.remove(id);
        match ids.min().filter(|_| ids.len() == 1) {
            Some(last) => {
                *posting = Posting::One(last);
                self.bytes -= BITMAP_BYTES;
            }
            None => self.bytes -= ID_BYTES,
        }
    }

    pub fn get(&self, term: &[u8]) -> Option<&Posting> {
        self.terms.get(term)
    }

    /// The terms from `start` to just before `end`, which must be greater.
    pub fn range(&self, start: Bound<&[u8]>, end: &[u8]) -> impl Iterator<Item = (&Term, &Posting)> + use<'_> {
        self.terms.range::<[u8], _>((start, Bound::Excluded(end)))
    }

    pub fn len(&self) -> usize {
        self.terms.len()
    }

    /// An estimate that depends only on the contents.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}
