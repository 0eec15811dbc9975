//! The intersection, union and difference of sets and sorted sets.
//!
//! An intersection looks the members of its smallest operand up in the others. A difference looks those of its first operand up in
//! the larger ones, and reads the smaller ones. A union reads all. Members and scores meet in the same order as in the handlers.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use keyval_messages::chain::DataRef;
use keyval_messages::client::Reply;

use super::output::Effects;
use super::read::{BYTES_PER_ELEMENT, Member, PAGE, Page};
use super::reader::{Cursor, Operands, Reader, bytes_of};
use super::stop::Stop;
use crate::commands::cross_range::failure::{Failure, malformed};
use crate::commands::cross_range::parts::owned;
use crate::commands::cross_range::protocol::RangeStep;
use crate::commands::sets::sort_if_integers;
use crate::commands::sorted_sets::algebra::{Operation, Output, Recipe, check_repeats, zero_if_nan};
use crate::commands::{Call, set_algebra};
use crate::keyspace::{Element, Kind};
use crate::values::score;

/// An operand, as often as the command uses it.
#[derive(Clone, Copy)]
struct Input<'a> {
    key: &'a [u8],
    weight: f64,
    first: &'a Page,
}

/// Runs any of the commands.
pub(super) fn combine(reader: &Reader<'_>, operation: Operation, output: Output) -> Result<Reply, Stop> {
    let Call { command, args } = reader.command.call;
    let kind = if command.group == "set" { Kind::Set } else { Kind::SortedSet };
    let destination = (output == Output::Store).then(|| args.0[1]);
    let sources: Vec<_> = reader.command.call.keys().skip(destination.iter().count()).collect();
    let operands = reader.open(&sources, destination)?;
    let mut effects = Effects::new(reader, &operands);
    let recipe = match kind {
        Kind::Set => set_algebra::recipe(&mut effects.txn(), args, operation, output)?,
        _ => Recipe::parse(&mut effects.txn(), args, operation, output)?,
    };
    let input = |&(key, weight)| Some(Input { key, weight, first: operands.get(key)? });
    let mut inputs: Vec<_> = recipe.inputs.iter().map(input).collect::<Option<_>>().ok_or_else(malformed)?;
    if kind == Kind::SortedSet {
        check_repeats(inputs.iter().map(|input| (input.key, input.first.total)))?;
    }
    match (operation, kind) {
        (Operation::Difference, _) => {}
        (Operation::Union, Kind::Set) => inputs.sort_by_key(|input| Reverse(input.first.total)),
        _ => inputs.sort_by_key(|input| input.first.total),
    }
    let mut sink = match (destination, output, kind) {
        (Some(key), ..) => {
            effects.store_in(key, kind, command.name);
            Sink::Store(&mut effects)
        }
        (None, Output::Count, _) => Sink::Count(0),
        (None, _, Kind::Set) => Sink::Set(Vec::new()),
        (None, ..) => Sink::Sorted(BTreeMap::new()),
    };
    let algebra = Algebra { reader, operands: &operands, inputs: &inputs, recipe: &recipe };
    match (operation, kind) {
        (Operation::Intersection, _) => algebra.intersect(&mut sink)?,
        (Operation::Difference, _) => algebra.subtract(&mut sink)?,
        (Operation::Union, Kind::Set) => algebra.unite_sets(&mut sink)?,
        (Operation::Union, _) => algebra.unite_scores(&mut sink)?,
    }
    let reply = match sink {
        Sink::Store(_) => return effects.store(),
        Sink::Count(count) => Reply::Integer(count.min(recipe.limit) as i64),
        Sink::Set(names) => set_reply(reader, names)?,
        Sink::Sorted(members) => sorted_reply(reader, members, recipe.with_scores)?,
    };
    effects.reply(reply)
}

/// Takes the members of the result.
enum Sink<'s, 'a> {
    Store(&'s mut Effects<'a>),
    Count(usize),
    Set(Vec<Bytes>),
    /// By encoded score and name. The value is the exact score, since the encoding has no negative zero.
    Sorted(BTreeMap<([u8; 8], Bytes), f64>),
}

impl Sink<'_, '_> {
    fn add(&mut self, members: Vec<Member>) -> Result<(), Stop> {
        match self {
            Self::Store(effects) => effects.add(&members)?,
            Self::Count(count) => *count += members.len(),
            Self::Set(names) => names.extend(members.into_iter().map(|member| member.name)),
            Self::Sorted(all) => {
                all.extend(members.into_iter().map(|it| ((score::encode(it.score), it.name), it.score)))
            }
        }
        Ok(())
    }
}

fn set_reply(reader: &Reader<'_>, names: Vec<Bytes>) -> Result<Reply, Failure> {
    if names.len() > PAGE {
        let bulk = |name| reader.pace(1, 0).map(|()| Reply::Bulk(name));
        return names.into_iter().map(bulk).collect::<Result<_, _>>().map(Reply::Set);
    }
    let mut elements: Vec<_> =
        names.iter().map(|name| Element { subkey: name, value: DataRef::Among(b""), expires_ms: None }).collect();
    sort_if_integers(&mut elements);
    Ok(Reply::Set(elements.iter().map(|element| Reply::bulk(element.subkey.to_vec())).collect()))
}

fn sorted_reply(
    reader: &Reader<'_>,
    members: BTreeMap<([u8; 8], Bytes), f64>,
    with_scores: bool,
) -> Result<Reply, Failure> {
    let pair = |((_, name), score)| reader.pace(1, 0).map(|()| (Reply::Bulk(name), Reply::Double(score)));
    let pairs = members.into_iter().map(pair);
    match with_scores {
        true => pairs.collect::<Result<_, _>>().map(Reply::Pairs),
        false => pairs.map(|pair| pair.map(|(name, _)| name)).collect::<Result<_, _>>().map(Reply::Array),
    }
}

/// A parsed command with its inputs in the order of evaluation. There is at least one.
struct Algebra<'a> {
    reader: &'a Reader<'a>,
    operands: &'a Operands<'a>,
    inputs: &'a [Input<'a>],
    recipe: &'a Recipe<'a>,
}

impl Algebra<'_> {
    fn intersect(&self, sink: &mut Sink<'_, '_>) -> Result<(), Stop> {
        let (first, others) = (self.inputs[0], &self.inputs[1..]);
        let (mut cursor, mut found) = (Cursor::over([first.key], self.operands), 0);
        let merge = |total, score: Option<f64>| Some(self.recipe.aggregate.apply(total, score?));
        while found < self.recipe.limit
            && let Some((_, mut members)) = cursor.next(self.reader)?
        {
            for member in &mut members {
                member.score = zero_if_nan(self.recipe.aggregate.weigh(first.weight, member.score));
            }
            self.filter(&mut members, others, merge)?;
            found += members.len();
            sink.add(members)?;
        }
        Ok(())
    }

    fn subtract(&self, sink: &mut Sink<'_, '_>) -> Result<(), Stop> {
        let (first, others) = (self.inputs[0], &self.inputs[1..]);
        if others.iter().any(|input| input.key == first.key) {
            return Ok(());
        }
        let (smaller, larger): (Vec<Input<'_>>, Vec<_>) =
            others.iter().partition(|input| input.first.total < first.first.total);
        let (mut cursor, mut excluded) =
            (Cursor::over(smaller.iter().map(|it| it.key), self.operands), BTreeSet::new());
        while let Some((_, members)) = cursor.next(self.reader)? {
            excluded.extend(members.into_iter().map(|member| member.name));
        }
        let mut cursor = Cursor::over([first.key], self.operands);
        while let Some((_, mut members)) = cursor.next(self.reader)? {
            members.retain(|member| !excluded.contains(&member.name));
            self.filter(&mut members, &larger, |own, score| score.is_none().then_some(own))?;
            sink.add(members)?;
        }
        Ok(self.reader.discard(excluded)?)
    }

    fn unite_sets(&self, sink: &mut Sink<'_, '_>) -> Result<(), Stop> {
        let (mut cursor, mut seen) =
            (Cursor::over(self.inputs.iter().map(|it| it.key), self.operands), BTreeSet::new());
        while let Some((_, mut members)) = cursor.next(self.reader)? {
            members.retain(|member| seen.insert(member.name.clone()));
            sink.add(members)?;
        }
        Ok(self.reader.discard(seen)?)
    }

    fn unite_scores(&self, sink: &mut Sink<'_, '_>) -> Result<(), Stop> {
        let mut cursor = Cursor::over(self.inputs.iter().map(|input| input.key), self.operands);
        let (mut totals, aggregate) = (BTreeMap::new(), self.recipe.aggregate);
        while let Some((position, members)) = cursor.next(self.reader)? {
            for Member { name, score } in members {
                let score = zero_if_nan(aggregate.weigh(self.inputs[position].weight, score));
                totals.entry(name).and_modify(|total| *total = aggregate.apply(*total, score)).or_insert(score);
            }
        }
        let mut totals = totals.into_iter().map(|(name, score)| Member { name, score }).peekable();
        while totals.peek().is_some() {
            let members: Vec<_> = totals.by_ref().take(PAGE).collect();
            self.reader.pace(members.len(), 0)?;
            sink.add(members)?;
        }
        Ok(())
    }

    /// Looks the members up in one input after the other. `merge` gets a member's score so far and its weighted score in the input,
    /// and returns its new score, or None to drop it. The fewer members are left, the more inputs share a round.
    fn filter(
        &self,
        members: &mut Vec<Member>,
        mut inputs: &[Input<'_>],
        merge: impl Fn(f64, Option<f64>) -> Option<f64>,
    ) -> Result<(), Failure> {
        let aggregate = self.recipe.aggregate;
        while !members.is_empty() && !inputs.is_empty() {
            let size = members.len().max(bytes_of(members) / BYTES_PER_ELEMENT);
            let (group, rest) = inputs.split_at((PAGE / size).clamp(1, inputs.len()));
            let (columns, mut row) = (self.look_up(members, group)?, 0);
            members.retain_mut(|member| {
                let mut scores = group
                    .iter()
                    .zip(&columns)
                    .map(|(input, it)| it[row].map(|score| aggregate.weigh(input.weight, score)));
                let merged = scores.try_fold(member.score, &merge);
                row += 1;
                merged.inspect(|score| member.score = *score).is_some()
            });
            inputs = rest;
        }
        Ok(())
    }

    /// For each input, the score of each member.
    fn look_up(&self, members: &[Member], inputs: &[Input<'_>]) -> Result<Vec<Vec<Option<f64>>>, Failure> {
        let is_remote = |input: &Input<'_>| input.first.members.len() < input.first.total;
        let remote = inputs.iter().filter(|input| is_remote(input));
        let steps: Vec<_> = remote.map(|input| (input.key, lookup_step(input, members))).collect();
        let lookups = steps.len() * members.len();
        let mut replies = self.reader.round(steps, lookups)?.into_iter();
        let column = |input: &Input<'_>| {
            if is_remote(input) {
                return replies.next().and_then(scores_of).filter(|it| it.len() == members.len()).ok_or_else(malformed);
            }
            self.reader.pace(members.len() + input.first.total, 0)?;
            let scores: BTreeMap<_, _> = input.first.members.iter().map(|it| (&it.name, it.score)).collect();
            Ok(members.iter().map(|member| scores.get(&member.name).copied()).collect())
        };
        inputs.iter().map(column).collect()
    }
}

fn lookup_step(input: &Input<'_>, members: &[Member]) -> RangeStep {
    let name: &[u8] = if input.first.kind == Some(Kind::Set) { b"SMISMEMBER" } else { b"ZMSCORE" };
    let mut arguments = owned(&[name, input.key]);
    arguments.extend(members.iter().map(|member| member.name.clone()));
    RangeStep::Probe(arguments)
}

/// The scores in the reply to a [`lookup_step`].
fn scores_of(reply: Reply) -> Option<Vec<Option<f64>>> {
    let Reply::Array(replies) = reply else { return None };
    let score = |reply| match reply {
        Reply::Double(score) => Some(Some(score)),
        Reply::Integer(1) => Some(Some(1.0)),
        Reply::Integer(0) | Reply::Null => Some(None),
        _ => None,
    };
    replies.into_iter().map(score).collect()
}
