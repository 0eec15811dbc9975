//! `SORT` and `SORT_RO`.
//!
//! The patterns of `BY` and `GET` name keys that are not among the arguments. A head of the sharded database accepts them only if all
//! those keys lie in the slot of the sorted key. For other patterns, a coordinator reads the keys (`cross_range`).

use std::cmp::Ordering;
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use keyval_messages::chain::DataRef;
use keyval_meter as meter;
use keyval_types::Slot;

use super::{Args, Call, CommandError, DataCommand, DataWork, Flags, KeyPlaces, MovableKeys, ReplyWriter, Txn};
use crate::keyspace::{Collection, Kind};
use crate::values::list::ListMut;
use crate::values::string::Str;
use keyval_resp as resp;

/// How often one command may evaluate its patterns.
const MAX_LOOKUPS: usize = 4_000_000;

/// A large collection is read in pages of this size. Between them, what `LIMIT` rules out is freed.
const PAGE_BYTES: usize = 256 << 10;

pub(super) const SORTED_KINDS: [Kind; 3] = [Kind::List, Kind::Set, Kind::SortedSet];

/// The argument of `BY` or `GET`.
#[derive(Clone, Copy)]
pub(super) enum Pattern<'a> {
    /// `#`: the element itself.
    Element,
    /// Without `*`. It finds nothing.
    Constant,
    /// `prefix*suffix` for a string, or `prefix*suffix->field` for a field of a hash.
    Key { prefix: &'a [u8], suffix: &'a [u8], field: Option<&'a [u8]> },
}

/// A key, and the field if the key is to be a hash.
type Place<'a> = (Vec<u8>, Option<&'a [u8]>);

impl<'a> Pattern<'a> {
    /// What the pattern reads for an element.
    pub fn place(self, element: &[u8]) -> Option<Place<'a>> {
        let Self::Key { prefix, suffix, field } = self else { return None };
        Some(([prefix, element, suffix].concat(), field))
    }

    fn parse(text: &'a [u8]) -> Self {
        let Some(star) = text.iter().position(|&byte| byte == b'*') else {
            return if text == b"#" { Self::Element } else { Self::Constant };
        };
        let (prefix, rest) = (&text[..star], &text[star + 1..]);
        match rest.windows(2).position(|pair| pair == b"->").filter(|arrow| arrow + 2 < rest.len()) {
            Some(arrow) => Self::Key { prefix, suffix: &rest[..arrow], field: Some(&rest[arrow + 2..]) },
            None => Self::Key { prefix, suffix: rest, field: None },
        }
    }
}

/// Refuses a pattern unless it names only keys in `slot`, if there is one. Like Valkey, it wants the hash tag before any glob character.
fn check_slot(option: &str, pattern: &[u8], slot: Option<Slot>) -> Result<(), CommandError> {
    let Some(slot) = slot else { return Ok(()) };
    let literal = pattern.split(|byte| b"*?[\\".contains(byte)).next().unwrap_or_default();
    let after_brace = literal.splitn(2, |&byte| byte == b'{').nth(1).unwrap_or_default();
    let has_tag = after_brace.iter().position(|&byte| byte == b'}').is_some_and(|length| length > 0);
    if (has_tag || literal.len() == pattern.len()) && Slot::of_key(literal) == slot {
        return Ok(());
    }
    Err(CommandError::other(format!(
        "ERR {option} option of SORT denied in Cluster mode when keys formed by the pattern may be in different slots."
    )))
}

/// Counts the lookups of one command.
#[derive(Default)]
pub(super) struct Lookups(usize);

impl Lookups {
    /// What a pattern yields for an element. None if the key or field is missing, or the key has another type.
    fn get(&mut self, txn: &mut Txn<'_>, pattern: Pattern<'_>, element: &Bytes) -> Result<Option<Bytes>, CommandError> {
        let place = pattern.place(element);
        let value = match &place {
            Some((key, field)) => read_value(txn, key, *field),
            None => matches!(pattern, Pattern::Element).then(|| element.clone()),
        };
        self.count()?;
        Ok(value)
    }

    /// Counts one lookup.
    pub fn count(&mut self) -> Result<(), CommandError> {
        self.0 += 1;
        if self.0 > MAX_LOOKUPS {
            return Err(CommandError::other(format!("ERR BY and GET may read at most {MAX_LOOKUPS} values")));
        }
        Ok(meter::check()?)
    }
}

fn read_value(txn: &mut Txn<'_>, key: &[u8], field: Option<&[u8]>) -> Option<Bytes> {
    txn.notify_miss(key);
    match field {
        Some(field) => Some(txn.read(key, Kind::Hash).ok()??.get(field)?.value.to_bytes()),
        None => Some(Str::read(txn, key).ok()??.to_bytes()),
    }
}

/// What an element is ordered by. Elements of equal weight are ordered by their bytes.
#[derive(PartialEq, PartialOrd)]
pub(super) enum Weight {
    /// Never NaN.
    Number(f64),
    Text(Option<Bytes>),
}

/// The options of `SORT`.
#[derive(Default)]
pub(super) struct Sort<'a> {
    pub by: Option<Pattern<'a>>,
    /// `BY` with a pattern that names no key keeps the order of the collection.
    pub keeps_order: bool,
    offset: usize,
    count: Option<usize>,
    pub gets: Vec<Pattern<'a>>,
    pub is_descending: bool,
    is_alphabetic: bool,
    pub destination: Option<&'a [u8]>,
}

impl<'a> Sort<'a> {
    /// With a `slot`, patterns must keep to it.
    pub fn parse(args: Args<'a>, slot: Option<Slot>, may_store: bool) -> Result<Self, CommandError> {
        let (mut sort, mut index) = (Self::default(), 2);
        while index < args.len() {
            let is = |name: &str| args.is(index, name);
            match args.0[index + 1..] {
                _ if is("ASC") || is("DESC") => sort.is_descending = is("DESC"),
                _ if is("ALPHA") => sort.is_alphabetic = true,
                [_, _, ..] if is("LIMIT") => {
                    sort.offset = usize::try_from(args.integer(index + 1)?).unwrap_or(0);
                    sort.count = usize::try_from(args.integer(index + 2)?).ok();
                    index += 2;
                }
                [value, ..] => {
                    match () {
                        () if is("BY") => sort.set_by(value, slot)?,
                        () if is("GET") => sort.add_get(value, slot)?,
                        () if is("STORE") && may_store => sort.destination = Some(value),
                        () => return Err(CommandError::Syntax),
                    }
                    index += 1;
                }
                [] => return Err(CommandError::Syntax),
            }
            index += 1;
        }
        Ok(sort)
    }

    fn set_by(&mut self, text: &'a [u8], slot: Option<Slot>) -> Result<(), CommandError> {
        match Pattern::parse(text) {
            Pattern::Element | Pattern::Constant => self.keeps_order = true,
            pattern => self.by = check_slot("BY", text, slot).map(|()| Some(pattern))?,
        }
        Ok(())
    }

    fn add_get(&mut self, text: &'a [u8], slot: Option<Slot>) -> Result<(), CommandError> {
        if text != b"#" {
            check_slot("GET", text, slot)?;
        }
        self.gets.push(Pattern::parse(text));
        Ok(())
    }

    /// The positions that `LIMIT` selects among `len` ordered elements.
    pub fn window(&self, len: usize) -> Range<usize> {
        let start = self.offset.min(len);
        start..start + self.count.unwrap_or(len).min(len - start)
    }

    /// The selected elements of a key, in order.
    fn select(&mut self, txn: &mut Txn<'_>, key: &[u8], lookups: &mut Lookups) -> Result<Vec<Bytes>, CommandError> {
        let is_scripted = txn.rules().is_scripted;
        let Some(collection) = txn.read_all(&[key], &SORTED_KINDS)?[0] else {
            return Ok(Vec::new());
        };
        self.adapt_to(collection.kind(), is_scripted);
        if self.keeps_order {
            return Ok(self.select_unsorted(collection));
        }
        let len = collection.len();
        let needed = self.window(len).end;
        let mut rank = 0;
        let mut page = copy_page(collection, 0..len);
        let mut weighted = Vec::with_capacity(page.len());
        loop {
            rank += page.len();
            for element in page {
                let value = self.by.map_or(Ok(None), |pattern| lookups.get(txn, pattern, &element))?;
                weighted.push((self.weight(&element, value)?, element));
            }
            if rank == len {
                return Ok(self.select_sorted(weighted, len));
            }
            if weighted.len() / 2 > needed {
                self.move_first_to_front(&mut weighted, needed);
                weighted.truncate(needed);
            }
            meter::check()?;
            let (_, collection) = txn.inspect(key).expect("no key expires within a command");
            page = copy_page(collection.expect("the key has a collection"), rank..len);
        }
    }

    /// Sorts a set that is to be stored unsorted, since a set has no order of its own.
    pub fn adapt_to(&mut self, kind: Kind, is_scripted: bool) {
        if self.keeps_order && kind == Kind::Set && (self.destination.is_some() || is_scripted) {
            (self.keeps_order, self.by, self.is_alphabetic) = (false, None, true);
        }
    }

    /// The ranks that `LIMIT` selects if the order is kept, and whether they are listed backwards.
    pub fn unsorted_ranks(&self, kind: Kind, len: usize) -> (Range<usize>, bool) {
        let (window, is_reversed) = (self.window(len), self.is_descending && kind != Kind::Set);
        (if is_reversed { len - window.end..len - window.start } else { window }, is_reversed)
    }

    fn select_unsorted(&self, collection: Collection<'_>) -> Vec<Bytes> {
        let (ranks, is_reversed) = self.unsorted_ranks(collection.kind(), collection.len());
        let mut elements = copy_elements(collection, ranks);
        if is_reversed {
            elements.reverse();
        }
        elements
    }

    /// `weighted` has at least the first elements, up to the end of the window, of all `len`.
    fn select_sorted(&self, mut weighted: Vec<(Weight, Bytes)>, len: usize) -> Vec<Bytes> {
        let window = self.window(len);
        self.move_first_to_front(&mut weighted, window.end);
        weighted.truncate(window.end);
        weighted.sort_unstable_by(|first, second| compare(first, second, self.is_descending));
        weighted.drain(window).map(|(_, element)| element).collect()
    }

    fn move_first_to_front(&self, weighted: &mut [(Weight, Bytes)], count: usize) {
        if count < weighted.len() {
            weighted.select_nth_unstable_by(count, |first, second| compare(first, second, self.is_descending));
        }
    }

    /// `value` is what the pattern of `BY` yields for the element.
    pub fn weight(&self, element: &[u8], value: Option<Bytes>) -> Result<Weight, CommandError> {
        match self.by {
            _ if self.is_alphabetic => Ok(Weight::Text(value)),
            None => number(element),
            Some(_) => value.map_or(Ok(Weight::Number(0.0)), |text| number(&text)),
        }
    }

    /// The result: the values of all `GET` patterns for each selected element, or else the elements.
    fn run(&mut self, txn: &mut Txn<'_>, key: &[u8]) -> Result<Vec<Option<Bytes>>, CommandError> {
        let mut lookups = Lookups::default();
        let elements = self.select(txn, key, &mut lookups)?;
        if self.gets.is_empty() {
            return Ok(elements.into_iter().map(Some).collect());
        }
        let pairs = elements.iter().flat_map(|element| self.gets.iter().map(move |&pattern| (pattern, element)));
        pairs.map(|(pattern, element)| lookups.get(txn, pattern, element)).collect()
    }
}

/// The order of two elements in the result.
pub(super) fn compare(first: &(Weight, Bytes), second: &(Weight, Bytes), is_descending: bool) -> Ordering {
    let order = first.partial_cmp(second).unwrap_or(Ordering::Equal);
    if is_descending { order.reverse() } else { order }
}

fn number(text: &[u8]) -> Result<Weight, CommandError> {
    let number = resp::parse_double(text).map(Weight::Number);
    number.ok_or_else(|| CommandError::other("ERR One or more scores can't be converted into double"))
}

/// Copies the values of a list or the members of a set, because the lookups need the transaction.
fn copy_elements(collection: Collection<'_>, ranks: Range<usize>) -> Vec<Bytes> {
    let elements = collection.range(ranks);
    match collection.kind() {
        Kind::List => elements.map(|element| element.value.to_bytes()).collect(),
        _ => elements.map(|element| Bytes::copy_from_slice(element.subkey)).collect(),
    }
}

/// Like [`copy_elements`], but copies only the first of many elements.
fn copy_page(collection: Collection<'_>, ranks: Range<usize>) -> Vec<Bytes> {
    let mut page = Vec::new();
    let mut bytes = 0;
    collection.range(ranks).stream(false, |element| {
        let copy = if collection.kind() == Kind::List {
            element.value.to_bytes()
        } else {
            Bytes::copy_from_slice(element.subkey)
        };
        bytes += size_of::<Bytes>() + copy.len();
        page.push(copy);
        if bytes < PAGE_BYTES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    page
}

/// `SORT key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC | DESC] [ALPHA] [STORE destination]`
fn sort(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>, may_store: bool) -> Result<(), CommandError> {
    let mut sort = Sort::parse(args, txn.pinned_database().is_none().then(|| Slot::of_key(args[1])), may_store)?;
    let values = sort.run(txn, args[1])?;
    if let Some(destination) = sort.destination {
        let mut list = ListMut::replace(txn, destination);
        values.iter().for_each(|value| list.push_back(value.as_deref().unwrap_or_default()));
        list.notify_if(!values.is_empty(), "sortstore");
        list.save();
        reply.count(values.len());
    } else {
        reply.array(values.len());
        values.into_iter().for_each(|value| match value {
            Some(value) => reply.data(DataRef::Alone(&value)),
            None => reply.null(),
        });
    }
    Ok(())
}

/// Whether the patterns of a call may name keys outside a slot.
pub(super) fn has_foreign_patterns(call: Call<'_>, slot: Slot) -> bool {
    let parse = |slot| Sort::parse(call.args, slot, call.command.writes()).err();
    parse(Some(slot)) != parse(None)
}

const SORT: DataCommand = DataCommand {
    arity: -2,
    keys: KeyPlaces::ONE,
    key_flags: &["RO", "access"],
    categories: &["set", "sortedset", "list", "dangerous"],
    group: "generic",
    complexity: "O(N log N) in the number of elements",
    ..DataCommand::DEFAULTS
};

pub(super) const COMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "sort",
        flags: Flags::WRITE.and(Flags::DENYOOM),
        other_key_flags: &["OW", "update"],
        summary: "Sorts a list, set or sorted set, and returns the result or stores it as a list.",
        work: DataWork::typed(|txn, args, reply| sort(txn, args, reply, true))
            .with_keys(MovableKeys::SortStore)
            .reaching_further(),
        ..SORT
    },
    DataCommand {
        name: "sort_ro",
        flags: Flags::READONLY,
        since: "7.0.0",
        summary: "Sorts a list, set or sorted set, like SORT without STORE.",
        work: DataWork::typed(|txn, args, reply| sort(txn, args, reply, false))
            .with_keys(MovableKeys::SortPatterns)
            .reaching_further(),
        ..SORT
    },
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_must_stay_in_the_slot_of_the_key() {
        let is_allowed = |pattern: &str| check_slot("GET", pattern.as_bytes(), Some(Slot::of_key(b"t"))).is_ok();
        for pattern in ["{t}*", "w{t}?*->f", "{t}[*", "{t}*{u}", "{t}w", "t"] {
            assert!(is_allowed(pattern), "{pattern}");
        }
        for pattern in ["t*", "{u}*", "{t?}*", "?{t}*", "*{t}", "{*}", "{}{t}*", "{t*", "\\{t}*", "t->f", ""] {
            assert!(!is_allowed(pattern), "{pattern}");
        }
    }
}
