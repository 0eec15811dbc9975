//! The inverted index: for each term, the ids of the documents that have it.

use std::collections::BTreeMap;
use std::ops::Bound;

use roaring::RoaringBitmap;
use roaring::bitmap::Iter;

use crate::record::term::Term;

/// Bytes of a term's entry, in a tree whose nodes are about 60% full.
const ENTRY_BYTES: usize = size_of::<(Term, Posting)>() * 5 / 3;
/// Bytes of the [`Bitmaps`] of a term, with the first container.
const BITMAP_BYTES: usize = 120;
/// Bytes of an id in a bitmap. Sparse ids take more, and dense ones less.
const ID_BYTES: usize = 3;

/// Most tags and numbers belong to one document, and need no bitmap.
#[derive(Debug)]
pub(super) enum Posting {
    One { id: u32, is_repeated: bool },
    Many(Box<Bitmaps>),
}

#[derive(Debug, Default)]
pub(super) struct Bitmaps {
    pub ids: RoaringBitmap,
    /// Those of them that have the term more than once.
    repeated: RoaringBitmap,
}

impl Bitmaps {
    fn insert(&mut self, id: u32, is_repeated: bool) {
        self.ids.insert(id);
        if is_repeated {
            self.repeated.insert(id);
        }
    }
}

/// The ids of a posting in their order, each with whether it repeats the term.
pub(super) struct Occurrences<'a> {
    ids: Ids<'a>,
    repeated: Ids<'a>,
}

struct Ids<'a> {
    /// `u32::MAX`, which no document has, at the end.
    next: u32,
    rest: Option<Iter<'a>>,
}

impl<'a> Ids<'a> {
    fn of(bitmap: &'a RoaringBitmap) -> Self {
        let mut ids = Self { next: 0, rest: Some(bitmap.iter()) };
        ids.advance();
        ids
    }

    fn advance(&mut self) {
        self.next = self.rest.as_mut().and_then(Iterator::next).unwrap_or(u32::MAX);
    }

    fn skip_to(&mut self, id: u32) {
        if self.next < id {
            self.rest.iter_mut().for_each(|rest| rest.advance_to(id));
            self.advance();
        }
    }
}

impl Occurrences<'_> {
    pub fn skip_to(&mut self, id: u32) {
        self.ids.skip_to(id);
        self.repeated.skip_to(id);
    }

    pub fn next_below(&mut self, end: u32) -> Option<(u32, bool)> {
        let id = self.ids.next;
        if id >= end {
            return None;
        }
        self.ids.advance();
        let is_repeated = self.repeated.next == id;
        if is_repeated {
            self.repeated.advance();
        }
        Some((id, is_repeated))
    }
}

impl Posting {
    pub fn occurrences(&self) -> Occurrences<'_> {
        match *self {
            Self::One { id, is_repeated } => Occurrences {
                ids: Ids { next: id, rest: None },
                repeated: Ids { next: if is_repeated { id } else { u32::MAX }, rest: None },
            },
            Self::Many(ref bitmaps) => Occurrences { ids: Ids::of(&bitmaps.ids), repeated: Ids::of(&bitmaps.repeated) },
        }
    }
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
    pub fn insert(&mut self, term: &[u8], id: u32, is_repeated: bool) {
        self.bytes += if is_repeated { ID_BYTES } else { 0 };
        match self.terms.get_mut(term) {
            None => {
                self.terms.insert(Term::from_slice(term), Posting::One { id, is_repeated });
                self.bytes += entry_bytes(term);
            }
            Some(Posting::Many(bitmaps)) => {
                bitmaps.insert(id, is_repeated);
                self.bytes += ID_BYTES;
            }
            Some(posting @ &mut Posting::One { id: other, is_repeated: is_other_repeated }) => {
                let mut bitmaps = Box::<Bitmaps>::default();
                bitmaps.insert(other, is_other_repeated);
                bitmaps.insert(id, is_repeated);
                *posting = Posting::Many(bitmaps);
                self.bytes += BITMAP_BYTES;
            }
        }
    }

    /// The arguments must be those of an earlier [`insert`](Self::insert).
    pub fn remove(&mut self, term: &[u8], id: u32, is_repeated: bool) {
        self.bytes -= if is_repeated { ID_BYTES } else { 0 };
        let posting = self.terms.get_mut(term).expect("each term of a record is posted");
        let Posting::Many(bitmaps) = posting else {
            self.terms.remove(term);
            self.bytes -= entry_bytes(term);
            return;
        };
        bitmaps.ids.remove(id);
        if is_repeated {
            bitmaps.repeated.remove(id);
        }
        match bitmaps.ids.min().filter(|_| bitmaps.ids.len() == 1) {
            Some(last) => {
                *posting = Posting::One { id: last, is_repeated: !bitmaps.repeated.is_empty() };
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
