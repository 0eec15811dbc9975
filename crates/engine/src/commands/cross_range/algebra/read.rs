//! The step that reads one page of a collection at its head.

use std::ops::Range;

use bytes::Bytes;
use keyval_messages::client::Reply;
use serde::{Deserialize, Serialize};

use crate::commands::cross_range::encoding::{Input, put_string};
use crate::commands::cross_range::failure::{Failure, malformed};
use crate::commands::geo::search;
use crate::commands::sorted_sets::ranges;
use crate::commands::{Args, Call, CommandError, Txn, arg_list};
use crate::keyspace::{Collection, Element, Kind};
use crate::values::sorted_set::scored;

/// The most elements that one round reads or looks up.
pub(super) const PAGE: usize = 2_048;

/// A page ends early once its elements take this many bytes for each one that was asked for.
pub(super) const BYTES_PER_ELEMENT: usize = 512;

/// Stands for a missing key where a reply names a type.
const NO_KIND: usize = 6;

/// Asks for a page of a list, set or sorted set, and for the key's type.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Read {
    pub(in crate::commands::cross_range) key: Bytes,
    /// A `ZRANGESTORE` or a geo search that selects the candidates. Without one, all elements are candidates.
    pub(super) selection: Vec<Bytes>,
    /// The page begins after this many candidates.
    pub(super) skip: usize,
    /// The most candidates that it covers.
    pub(super) count: usize,
    /// If there are no more candidates than this, the page covers them all. Any but zero also asks
    /// for short names in one string, and needs feature level 13.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(super) whole: usize,
}

fn is_zero(number: &usize) -> bool {
    *number == 0
}

/// An element of a list, or a member of a set or sorted set.
#[derive(Clone, Debug)]
pub(super) struct Member {
    pub name: Bytes,
    /// 1 except in a sorted set.
    pub score: f64,
}

/// The result of a [`Read`].
#[derive(Debug, Default)]
pub(super) struct Page {
    /// None if the key is missing.
    pub kind: Option<Kind>,
    /// The number of all candidates.
    pub total: usize,
    /// How many of them the page covers. A geo search returns only some of those.
    pub covered: usize,
    pub members: Vec<Member>,
    /// From a geo search: one for each member. `COUNT` keeps the members with the lowest.
    pub priorities: Vec<f64>,
}

impl Read {
    /// About how many bytes the step takes in a request.
    pub(in crate::commands::cross_range) fn bytes(&self) -> usize {
        self.key.len() + self.selection.iter().map(|argument| argument.len() + 8).sum::<usize>()
    }

    /// Replies with an encoded page, or with the error of the selecting command.
    pub(in crate::commands::cross_range) fn run(&self, txn: &mut Txn<'_>) -> Reply {
        if self.skip == 0 && self.count > 0 {
            txn.touch(&self.key);
        }
        let (kind, collection) = txn.inspect(&self.key).map(|(entry, collection)| (entry.kind(), collection)).unzip();
        self.page(kind, collection.flatten())
            .map_or_else(Reply::from, |page| Page { kind, ..page }.encode(self.whole > 0))
    }

    fn page(&self, kind: Option<Kind>, collection: Option<Collection<'_>>) -> Result<Page, CommandError> {
        let collection = collection.filter(|it| matches!(it.kind(), Kind::List | Kind::Set | Kind::SortedSet));
        if self.selection.is_empty() {
            return Ok(collection.map(|it| self.page_of_ranks(it, 0..it.len())).unwrap_or_default());
        }
        let source = kind.is_none_or(|kind| kind == Kind::SortedSet).then_some(collection);
        let (source, args) = (source.ok_or(CommandError::WrongType), arg_list(&self.selection));
        let call = Call::new(Args(&args)).ok_or(CommandError::Syntax)?;
        if call.command.name != "zrangestore" {
            return self.page_of_area(call, source?);
        }
        let ranks = ranges::stored_ranks(call.args, source)?;
        Ok(collection.map(|it| self.page_of_ranks(it, ranks)).unwrap_or_default())
    }

    fn page_of_ranks(&self, collection: Collection<'_>, ranks: Range<usize>) -> Page {
        let start = ranks.start + self.skip.min(ranks.len());
        let count = if ranks.len() <= self.whole { self.count.max(ranks.len()) } else { self.count }.min(PAGE);
        let (mut members, mut bytes) = (Vec::new(), 0);
        for element in collection.range(start..ranks.end.min(start + count)) {
            let member = Member::of(collection.kind(), element);
            bytes += member.name.len();
            members.push(member);
            if bytes >= count * BYTES_PER_ELEMENT {
                break;
            }
        }
        Page { total: ranks.len(), covered: members.len(), members, ..Page::default() }
    }

    fn page_of_area(&self, call: Call<'_>, source: Option<Collection<'_>>) -> Result<Page, CommandError> {
        let count = self.count.min(PAGE);
        let part = search::search_part(call, source, self.skip, count, count * BYTES_PER_ELEMENT)?;
        let copy = |((name, score), priority)| (Member { name: Bytes::copy_from_slice(name), score }, priority);
        let (members, priorities) = part.matches.into_iter().map(copy).unzip();
        Ok(Page { kind: None, total: part.candidates, covered: part.examined, members, priorities })
    }
}

impl Member {
    fn of(kind: Kind, element: Element<'_>) -> Self {
        match kind {
            Kind::List => Self { name: element.value.to_bytes(), score: 1.0 },
            Kind::SortedSet => Self { name: Bytes::copy_from_slice(element.subkey), score: scored(element).1 },
            _ => Self { name: Bytes::copy_from_slice(element.subkey), score: 1.0 },
        }
    }
}

impl Page {
    fn encode(self, joins_names: bool) -> Reply {
        let kind = numbered_kinds().find(|(_, kind)| Some(*kind) == self.kind).map_or(NO_KIND, |(number, _)| number);
        let [kind, total, covered] = [kind, self.total, self.covered].map(|number| Reply::Integer(number as i64));
        let scores = self.members.iter().filter(|_| self.kind == Some(Kind::SortedSet)).map(|member| member.score);
        let (scores, priorities) = (pack(scores), pack(self.priorities.into_iter()));
        // Long names are shared with the keyspace, not copied.
        let are_short = self.members.iter().all(|member| member.name.len() <= BYTES_PER_ELEMENT);
        let names = if joins_names && are_short {
            let mut joined = Vec::with_capacity(self.members.iter().map(|member| member.name.len() + 2).sum());
            self.members.iter().for_each(|member| put_string(&mut joined, &member.name));
            Reply::bulk(joined)
        } else {
            Reply::Array(self.members.into_iter().map(|member| Reply::Bulk(member.name)).collect())
        };
        Reply::Array(vec![kind, total, covered, names, scores, priorities])
    }

    pub fn decode(reply: Reply) -> Result<Self, Failure> {
        use Reply::{Array, Bulk, Integer};
        let Array(fields) = reply else { return Err(malformed()) };
        let Ok([Integer(kind), Integer(total), Integer(covered), names, Bulk(scores), Bulk(priorities)]) =
            <[Reply; 6]>::try_from(fields)
        else {
            return Err(malformed());
        };
        let names = decode_names(names).ok_or_else(malformed)?;
        let members = names.into_iter().zip(unpack(&scores).chain(std::iter::repeat(1.0)));
        Ok(Self {
            kind: numbered_kinds().find(|(number, _)| *number == kind as usize).map(|(_, kind)| kind),
            total: usize::try_from(total).map_err(|_| malformed())?,
            covered: usize::try_from(covered).map_err(|_| malformed())?,
            members: members.map(|(name, score)| Member { name, score }).collect(),
            priorities: unpack(&priorities).collect(),
        })
    }
}

fn decode_names(names: Reply) -> Option<Vec<Bytes>> {
    match names {
        Reply::Array(names) => {
            names.into_iter().map(|name| if let Reply::Bulk(name) = name { Some(name) } else { None }).collect()
        }
        Reply::Bulk(joined) => {
            let mut input = Input(&joined);
            let mut names = Vec::new();
            while !input.is_empty() {
                names.push(joined.slice_ref(input.string()?));
            }
            Some(names)
        }
        _ => None,
    }
}

/// The number by which a reply names each type.
fn numbered_kinds() -> impl Iterator<Item = (usize, Kind)> {
    (0..).filter(|number| *number != NO_KIND).zip(Kind::LISTED)
}

fn pack(numbers: impl Iterator<Item = f64>) -> Reply {
    Reply::bulk(numbers.flat_map(f64::to_be_bytes).collect::<Vec<_>>())
}

fn unpack(bytes: &[u8]) -> impl Iterator<Item = f64> {
    bytes.as_chunks().0.iter().copied().map(f64::from_be_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_names_types_by_the_numbers_of_release_0_2_0() {
        let numbered: Vec<_> = numbered_kinds().take(6).map(|(number, kind)| (number, kind.name())).collect();
        assert_eq!(numbered, [(0, "string"), (1, "hash"), (2, "list"), (3, "set"), (4, "zset"), (5, "stream")]);
        for kind in Kind::ALL.map(Some).into_iter().chain([None]) {
            assert!(Page::decode(Page { kind, ..Page::default() }.encode(false)).is_ok_and(|page| page.kind == kind));
        }
    }

    #[test]
    fn names_arrive_in_both_forms() {
        let names = [Bytes::new(), Bytes::from(vec![7; 300]), Bytes::from_static(b"last")];
        for joins_names in [false, true] {
            let members = names.iter().map(|name| Member { name: name.clone(), score: 1.0 }).collect();
            let Ok(page) = Page::decode(Page { members, ..Page::default() }.encode(joins_names)) else { panic!() };
            assert!(page.members.iter().map(|member| &member.name).eq(&names));
        }
        assert_eq!(decode_names(Reply::bulk(&b"\x05abc"[..])), None);
    }
}
