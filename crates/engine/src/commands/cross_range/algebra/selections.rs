//! `ZRANGESTORE` and the geo searches that store. The head of the source selects the members, a page at a time.

use std::collections::BTreeMap;

use bytes::Bytes;
use keyval_messages::client::Reply;

use super::output::Effects;
use super::read::{Member, PAGE, Page, Read};
use super::reader::{Operands, Reader};
use super::stop::Stop;
use crate::commands::cross_range::failure::malformed;
use crate::commands::cross_range::parts::owned;
use crate::commands::cross_range::protocol::RangeStep;
use crate::commands::geo::search::{Keep, Storing};
use crate::keyspace::Kind;
use crate::values::score;

/// `ZRANGESTORE`
pub(super) fn store_range(reader: &Reader<'_>) -> Result<Reply, Stop> {
    let args = reader.command.call.args.0;
    let (mut selection, mut effects) = Selection::open(reader, args[2], args[1], "zrangestore")?;
    while let Some(page) = selection.next()? {
        effects.add(&page.members)?;
    }
    effects.store()
}

/// `GEOSEARCHSTORE`, and `GEORADIUS` and `GEORADIUSBYMEMBER` with a destination.
pub(super) fn store_area(reader: &Reader<'_>) -> Result<Reply, Stop> {
    let Storing { source, destination, event, keep } = Storing::of(reader.command.call);
    let Some(destination) = destination else {
        // The call is malformed or only reads. Which error comes first depends on the source, whose head takes no keys of other ranges.
        let call = reader.command.call;
        let mut arguments = owned(&call.args);
        call.command.key_places(call.args.0).for_each(|index| arguments[index] = Bytes::copy_from_slice(source));
        let reply = reader.round(vec![(source, RangeStep::Probe(arguments))], 0)?.pop();
        return Ok(reply.ok_or_else(malformed)?);
    };
    let (mut selection, mut effects) = Selection::open(reader, source, destination, event)?;
    match keep {
        Keep::First(mut wanted) => {
            while wanted > 0
                && let Some(mut page) = selection.next()?
            {
                page.members.truncate(wanted);
                wanted -= page.members.len();
                effects.add(&page.members)?;
            }
        }
        Keep::Best(count) => {
            let mut best = selection.best(count)?.peekable();
            while best.peek().is_some() {
                effects.add(&best.by_ref().take(PAGE).collect::<Vec<_>>())?;
            }
        }
    }
    effects.store()
}

/// The pages that a command selects from its source.
struct Selection<'a> {
    reader: &'a Reader<'a>,
    source: &'a [u8],
    /// The page of the first round, until it is returned.
    first: Option<Page>,
    /// The candidates that pages have covered, and all of them.
    covered: usize,
    total: usize,
}

impl<'a> Selection<'a> {
    /// The first round: locks both keys, and reads a page.
    fn open(
        reader: &'a Reader<'a>,
        source: &'a [u8],
        destination: &'a [u8],
        event: &'static str,
    ) -> Result<(Self, Effects<'a>), Stop> {
        let mut selection = Self { reader, source, first: None, covered: 0, total: 0 };
        let replies =
            reader.round(vec![(source, selection.step()), (destination, reader.read(destination, 0..0, 0))], 0)?;
        let [first, old] = <[Reply; 2]>::try_from(replies).map_err(|_| malformed())?;
        if matches!(first, Reply::Error(_)) {
            return Err(Stop::Error(first));
        }
        let mut operands = Operands::from([(destination, Page::decode(old)?)]);
        operands.insert(source, Page::decode(first)?);
        let mut effects = Effects::new(reader, &operands);
        effects.store_in(destination, Kind::SortedSet, event);
        (selection.total, selection.first) = (operands[source].total, operands.remove(source));
        Ok((selection, effects))
    }

    fn step(&self) -> RangeStep {
        let (key, selection) = (Bytes::copy_from_slice(self.source), owned(&self.reader.command.call.args));
        RangeStep::Read(Read { key, selection, skip: self.covered, count: PAGE, whole: 0 })
    }

    fn next(&mut self) -> Result<Option<Page>, Stop> {
        let page = match self.first.take() {
            _ if self.covered >= self.total => return Ok(None),
            Some(page) => page,
            None => {
                Page::decode(self.reader.round(vec![(self.source, self.step())], PAGE)?.pop().ok_or_else(malformed)?)?
            }
        };
        if page.covered == 0 {
            return Err(malformed().into());
        }
        self.covered += page.covered;
        Ok(Some(page))
    }

    /// The members with the lowest priorities, and among equal ones with the lowest names.
    fn best(&mut self, count: usize) -> Result<impl Iterator<Item = Member> + use<>, Stop> {
        let mut best = BTreeMap::new();
        while let Some(page) = self.next()? {
            for (member, priority) in page.members.into_iter().zip(page.priorities) {
                best.insert((score::encode(priority), member.name), member.score);
                if best.len() > count {
                    best.pop_last();
                }
            }
        }
        Ok(best.into_iter().map(|((_, name), score)| Member { name, score }))
    }
}
