//! `SORT` and `SORT_RO`. A pattern reads one string or one field of a hash at its head, and `GET` only for the selected elements.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_types::KeyspaceEvents;

use super::output::Effects;
use super::read::{Member, PAGE, Page};
use super::reader::{Cursor, Reader};
use super::stop::Stop;
use crate::commands::CommandError;
use crate::commands::cross_range::failure::malformed;
use crate::commands::cross_range::parts::owned;
use crate::commands::cross_range::protocol::RangeStep;
use crate::commands::sort::{Lookups, Pattern, SORTED_KINDS, Sort, Weight, compare};
use crate::keyspace::Kind;

/// Runs either command.
pub(super) fn sort(reader: &Reader<'_>) -> Result<Reply, Stop> {
    let call = reader.command.call;
    let (mut sort, key) = (Sort::parse(call.args, None, call.command.writes())?, call.args.0[1]);
    let operands = reader.open(&[key], sort.destination)?;
    let first = &operands[key];
    if first.kind.is_some_and(|kind| !SORTED_KINDS.contains(&kind)) {
        return Err(CommandError::WrongType.into());
    }
    first.kind.into_iter().for_each(|kind| sort.adapt_to(kind, reader.command.is_scripted));
    let mut run = Run { reader, sort: &sort, effects: Effects::new(reader, &operands), lookups: Lookups::default() };
    let elements = if sort.keeps_order { run.select_unsorted(key, first)? } else { run.select_sorted(key, first)? };
    let values = run.values(elements)?;
    let (mut effects, mut values) = (run.effects, values.into_iter());
    let Some(destination) = sort.destination else {
        let reply = |value: Option<Bytes>| reader.pace(1, 0).map(|()| value.map_or(Reply::Null, Reply::Bulk));
        return effects.reply(Reply::Array(values.map(reply).collect::<Result<_, _>>()?));
    };
    effects.store_in(destination, Kind::List, "sortstore");
    while values.len() > 0 {
        let page = values.by_ref().take(PAGE).map(|value| Member { name: value.unwrap_or_default(), score: 1.0 });
        effects.add(&page.collect::<Vec<_>>())?;
    }
    effects.store()
}

/// An element in the order of the result.
struct Ranked {
    weighted: (Weight, Bytes),
    is_descending: bool,
    /// Tells the equal elements of a list apart.
    serial: usize,
}

impl Ord for Ranked {
    fn cmp(&self, other: &Self) -> Ordering {
        compare(&self.weighted, &other.weighted, self.is_descending).then(self.serial.cmp(&other.serial))
    }
}

impl PartialOrd for Ranked {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Ranked {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Ranked {}

struct Run<'s, 'a> {
    reader: &'a Reader<'a>,
    sort: &'s Sort<'s>,
    effects: Effects<'a>,
    lookups: Lookups,
}

impl Run<'_, '_> {
    /// Reads only the elements that `LIMIT` selects.
    fn select_unsorted(&self, key: &[u8], first: &Page) -> Result<Vec<Bytes>, Stop> {
        let (ranks, is_reversed) = self.sort.unsorted_ranks(first.kind.unwrap_or(Kind::List), first.total);
        let (mut cursor, mut elements) = (Cursor::over_ranks(key, first, ranks), Vec::new());
        while let Some((_, members)) = cursor.next(self.reader)? {
            elements.extend(members.into_iter().map(|member| member.name));
        }
        if is_reversed {
            elements.reverse();
        }
        Ok(elements)
    }

    /// Reads all elements, and keeps those up to the end of the `LIMIT`.
    fn select_sorted(&mut self, key: &[u8], first: &Page) -> Result<Vec<Bytes>, Stop> {
        let (window, is_descending) = (self.sort.window(first.total), self.sort.is_descending);
        let (mut cursor, mut kept, mut serial) = (Cursor::over_ranks(key, first, 0..first.total), BTreeSet::new(), 0);
        while let Some((_, members)) = cursor.next(self.reader)? {
            let by = self.sort.by;
            let wanted: Vec<_> = members.iter().filter_map(|member| Some((by?, &member.name))).collect();
            let mut values = self.look_up(&wanted)?.into_iter();
            for Member { name, .. } in members {
                let weight = self.sort.weight(&name, values.next().flatten())?;
                kept.insert(Ranked { weighted: (weight, name), is_descending, serial });
                serial += 1;
                if kept.len() > window.end {
                    kept.pop_last();
                }
            }
        }
        let mut elements = Vec::with_capacity(window.len());
        for (position, ranked) in kept.into_iter().enumerate() {
            self.reader.pace(1, 0)?;
            elements.extend(window.contains(&position).then_some(ranked.weighted.1));
        }
        Ok(elements)
    }

    /// The values of all `GET` patterns for each element, or else the elements.
    fn values(&mut self, elements: Vec<Bytes>) -> Result<Vec<Option<Bytes>>, Stop> {
        let gets = &self.sort.gets;
        if gets.is_empty() {
            return elements.into_iter().map(|it| Ok(self.reader.pace(1, 0).map(|()| Some(it))?)).collect();
        }
        let mut wanted = elements.iter().flat_map(|element| gets.iter().map(move |get| (*get, element))).peekable();
        let mut values = Vec::new();
        while wanted.peek().is_some() {
            values.extend(self.look_up(&wanted.by_ref().take(PAGE).collect::<Vec<_>>())?);
        }
        self.reader.discard(elements)?;
        Ok(values)
    }

    /// What each pattern yields for its element, in one round.
    fn look_up(&mut self, wanted: &[(Pattern<'_>, &Bytes)]) -> Result<Vec<Option<Bytes>>, Stop> {
        let reports_misses = self.reader.executor.layout.events.has(KeyspaceEvents::KEY_MISS);
        let places: Vec<_> = wanted.iter().map(|(pattern, element)| pattern.place(element)).collect();
        let mut steps: Vec<(&[u8], _)> = Vec::new();
        for (key, field) in places.iter().flatten() {
            let arguments = field.map_or_else(|| owned(&[b"GET", key]), |field| owned(&[b"HGET", key, field]));
            steps.push((key, RangeStep::Probe(arguments)));
            if reports_misses {
                steps.push((key, RangeStep::Probe(owned(&[b"EXISTS", key]))));
            }
        }
        let count = steps.len();
        let (mut replies, mut values) = (self.reader.round(steps, count)?.into_iter(), Vec::new());
        for (&(pattern, element), place) in wanted.iter().zip(&places) {
            let value = match place {
                None => matches!(pattern, Pattern::Element).then(|| element.clone()),
                Some((key, _)) => {
                    let reply = replies.next().ok_or_else(malformed)?;
                    if reports_misses && replies.next() == Some(Reply::Integer(0)) {
                        self.effects.notify_miss(key);
                    }
                    // A key of another type yields nothing.
                    if let Reply::Bulk(value) = reply { Some(value) } else { None }
                }
            };
            self.lookups.count()?;
            values.push(value);
        }
        self.reader.pace(wanted.len(), 0)?;
        Ok(values)
    }
}
