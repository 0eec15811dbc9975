//! From a command to the ranges that must carry it out, and from their replies to the one that the client gets.
//!
//! At the plain door a command may concern any ranges, and some commands of several keys are split between them (not
//! atomic, and said so). At the cluster door nothing is split: its clients know slots and send keys of one slot together;
//! there, a command without keys concerns the ranges that this node heads, because these clients ask every node.
//!
//! The cursor of `SCAN` is the range's number and, in the lower bits, the place in it; ranges are gone through in order. The
//! first step in a range looks into the next ones as well, because most meshes have more ranges than a step wants keys.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use smallvec::smallvec;

use super::key_walk::KeyWalk;
use super::spec::{Flags, Join, Route, Spec, Work};
use super::{errors, keys};
use keyval_engine::commands::scan::{self, Scan};
use keyval_engine::commands::slot_stats::Query;
use keyval_engine::commands::{Args, arg_list, execute, flush, slot};
use keyval_engine::keyspace::{Keyspace, PLACE_BITS};
use keyval_engine::resp::{Limits, ProtocolError};
use keyval_messages::client::{Reply, Request, WordList, Words};
use keyval_types::{Now, RangeId, Slot};

/// How many ranges one step of a scan looks into at most.
const WINDOW: usize = 64;

/// So many keys a command names at most. They are sorted in one step, and those of one range are carried out in one: with a million the other
/// clients of a worker would wait for longer than a node may be silent.
const KEYS: usize = 100_000;
const _: () = assert!(2 * KEYS < Limits::CLIENT.kept, "an MSET of that many is read");

/// The limit on the arguments of a command that heads answer from their replication state.
const MAX_HEAD_ARGUMENTS: usize = 64;

/// Which ranges a door speaks for.
#[derive(Clone, Copy, Debug)]
pub enum Reach<'a> {
    /// The plain door: all.
    Mesh,
    /// The cluster door: those that this node heads, in order.
    Node(&'a [RangeId]),
}

/// What must be done for a command.
#[derive(Clone, Debug, PartialEq)]
pub enum Plan {
    /// The session answers it by itself (`connection::run`).
    Connection,
    /// An operator's command, for whoever renders the mesh.
    Mesh,
    /// One range; its reply is the client's.
    One(Request),
    /// Several ranges, in this order; perhaps none. Their replies, in the same order, are given to the merge.
    Many(Vec<Request>, Merge),
    /// Rounds of requests, each of which depends on the replies to the last.
    Walk(Box<KeyWalk>),
}

/// How replies of several ranges become the client's.
#[derive(Clone, Debug, PartialEq)]
pub struct Merge {
    how: How,
    writes: bool,
    /// Whether a range that this node does not head any more counts as empty.
    skips_moved: bool,
}

#[derive(Clone, Debug, PartialEq)]
enum How {
    /// Which places of the client's reply each request's values go to.
    Values(Vec<Vec<usize>>),
    Sum,
    Ok,
    Each,
    /// The first success, or else `NOTBUSY` if any range replied so.
    AnySuccess,
    /// The slots of each range that was asked.
    SlotStats(Query, Vec<RangeInclusive<u16>>),
    /// Ranges asked, the one after the last, and how many keys are wanted.
    Scan {
        ranges: Vec<RangeId>,
        next: Option<RangeId>,
        count: usize,
    },
}

/// What must be done for these words, which `admit` has found to be this command, in a mesh of `ranges` ranges.
///
/// # Errors
/// What the client is told when nothing can be done.
pub fn plan(spec: &Spec, words: WordList, ranges: usize, reach: Reach<'_>) -> Result<Plan, Reply> {
    let (route, max_arguments) = match spec.work {
        Work::Connection(_) | Work::Subcommands | Work::Transaction(_) | Work::Scripting(_) | Work::PubSub(_) => {
            return Ok(Plan::Connection);
        }
        Work::Mesh => return Ok(Plan::Mesh),
        Work::Walk(goal) => return Ok(Plan::Walk(Box::new(KeyWalk::new(goal, &words, ranges, reach)?))),
        Work::Data(route, command) => (route, command.work.max_arguments),
        Work::Head(route) => (route, MAX_HEAD_ARGUMENTS),
    };
    if words.len() > max_arguments {
        return Err(ProtocolError::Words(max_arguments).reply());
    }
    match route {
        Route::Keys if spec.flags.has(Flags::NO_MANDATORY_KEYS) && keys(spec, &words).next().is_none() => {
            // A cluster client sends a script without keys to any node, and could not follow a redirection.
            let headed = if let Reach::Node(headed) = reach { headed.first().copied() } else { None };
            Ok(one(spec, words, headed.unwrap_or(RangeId(0))))
        }
        Route::Keys => {
            let slot = shared_slot(spec, &words)?;
            Ok(one(spec, words, slot.range(ranges)))
        }
        Route::Split(join) => split(spec, words, ranges, reach, join),
        Route::Every(_) if spec.name == "cluster|slot-stats" => slot_stats(&words.into(), ranges, reach),
        Route::Every(join) => every(spec, &words.into(), ranges, reach, join),
        Route::Scan => scan(spec, words, ranges, reach),
        Route::Slot => {
            let slot = slot::parse(Args(&arg_list(&words)))?;
            Ok(one(spec, words, slot.range(ranges)))
        }
    }
}

pub(super) fn one(spec: &Spec, words: WordList, range: RangeId) -> Plan {
    Plan::One(Request { range, words: words.into(), write: spec.writes(), session: 0 })
}

fn shared_slot(spec: &Spec, words: &[Bytes]) -> Result<Slot, Reply> {
    let mut slots = keys(spec, words).map(|key| Slot::of_key(key));
    // A command that names no key is malformed, and its handler knows how. At time zero no timeout would overflow.
    let now = Now { wall_ms: 1, ..Now::default() };
    let first = slots.next().ok_or_else(|| execute(&mut Keyspace::new(), now, words).reply)?;
    if slots.all(|slot| slot == first) { Ok(first) } else { Err(errors::cross_slot()) }
}

fn split(spec: &Spec, words: WordList, ranges: usize, reach: Reach<'_>, join: Join) -> Result<Plan, Reply> {
    let step = spec.keys.step as usize;
    if !(words.len() - 1).is_multiple_of(step) {
        return Err(errors::wrong_number(spec.name));
    }
    if (words.len() - 1) / step > KEYS {
        return Err(errors::too_many_keys(KEYS));
    }
    if let Reach::Node(_) = reach {
        let slot = shared_slot(spec, &words)?;
        return Ok(one(spec, words, slot.range(ranges)));
    }
    let first = RangeId::of_key(&words[1], ranges);
    if keys(spec, &words).skip(1).all(|key| RangeId::of_key(key, ranges) == first) {
        return Ok(one(spec, words, first));
    }
    let (requests, places): (Vec<_>, Vec<_>) = parts(spec, words, ranges).unzip();
    let how = match join {
        Join::Sum => How::Sum,
        Join::Ok => How::Ok,
        Join::Each => How::Each,
        Join::Values => How::Values(places),
    };
    Ok(Plan::Many(requests, Merge { how, writes: spec.writes(), skips_moved: false }))
}

/// One request for each range that has some of the keys, and which of them these are.
fn parts(spec: &Spec, words: WordList, ranges: usize) -> impl Iterator<Item = (Request, Vec<usize>)> {
    let mut parts: BTreeMap<RangeId, (WordList, Vec<usize>)> = BTreeMap::new();
    let mut words = words.into_iter();
    let (name, mut place) = (words.next().expect("it was admitted by its name"), 0);
    while let Some(key) = words.next() {
        let part = parts.entry(RangeId::of_key(&key, ranges)).or_insert_with(|| (smallvec![name.clone()], Vec::new()));
        part.0.extend(std::iter::once(key).chain(words.by_ref().take(spec.keys.step as usize - 1)));
        part.1.push(place);
        place += 1;
    }
    let write = spec.writes();
    parts
        .into_iter()
        .map(move |(range, (words, places))| (Request { range, words: words.into(), write, session: 0 }, places))
}

fn every(spec: &Spec, words: &Words, ranges: usize, reach: Reach<'_>, join: Join) -> Result<Plan, Reply> {
    if spec.writes() {
        flush::check_options(Args(&arg_list(words)))?;
    }
    let request = |range| Request { range, words: words.clone(), write: spec.writes(), session: 0 };
    let requests = match reach {
        Reach::Mesh => (0..ranges).map(|range| request(RangeId(range as u16))).collect(),
        Reach::Node(headed) => headed.iter().map(|range| request(*range)).collect(),
    };
    let how = match join {
        Join::Ok => How::Ok,
        Join::Each => How::Each,
        Join::Values | Join::Sum => How::Sum,
    };
    Ok(Plan::Many(requests, Merge { how, writes: spec.writes(), skips_moved: matches!(reach, Reach::Node(_)) }))
}

fn slot_stats(words: &Words, ranges: usize, reach: Reach<'_>) -> Result<Plan, Reply> {
    let query = Query::parse(Args(&arg_list(words)))?;
    let [first, last] = [query.slots.start(), query.slots.end()].map(|slot| Slot(*slot).range(ranges).0);
    let is_covered = |range: &RangeId| !matches!(reach, Reach::Node(headed) if !headed.contains(range));
    let asked = (first..=last).map(RangeId).filter(is_covered);
    let slots = asked.clone().map(|range| range.slots(ranges)).map(|(first, last)| first.0..=last.0).collect();
    let requests = asked.map(|range| Request { range, words: words.clone(), write: false, session: 0 }).collect();
    let skips_moved = matches!(reach, Reach::Node(_));
    Ok(Plan::Many(requests, Merge { how: How::SlotStats(query, slots), writes: false, skips_moved }))
}

fn scan(spec: &Spec, words: WordList, ranges: usize, reach: Reach<'_>) -> Result<Plan, Reply> {
    let args = arg_list(&words);
    let whole @ Scan { cursor, count, .. } = Scan::parse(Args(&args))?;
    let (from, place) = ((cursor >> PLACE_BITS) as usize, cursor & ((1 << PLACE_BITS) - 1));
    let all: Vec<RangeId> = match reach {
        Reach::Mesh => (from..ranges.min(from + WINDOW + 1)).map(|range| RangeId(range as u16)).collect(),
        Reach::Node(headed) => {
            headed.iter().copied().filter(|range| usize::from(range.0) >= from).take(WINDOW + 1).collect()
        }
    };
    // The range that the cursor stands in may be another node's by now: then the next one is begun.
    let place = if all.first().is_some_and(|first| usize::from(first.0) == from) { place } else { 0 };
    let window = if place == 0 { WINDOW } else { 1 };
    let asked: Vec<RangeId> = all.iter().copied().take(window).collect();
    let request = |(at, range): (usize, &RangeId)| {
        let mut part = whole;
        part.cursor = if at == 0 { place } else { 0 };
        // The keys of the nth range are told only where those before it have fewer than that between them; it will have about as many.
        if at > 1 && count > scan::DEFAULT_COUNT {
            part.count = count.div_ceil(at).max(scan::DEFAULT_COUNT);
        }
        Request { range: *range, words: part.to_arguments().into(), write: spec.writes(), session: 0 }
    };
    let requests = asked.iter().enumerate().map(request).collect();
    let how = How::Scan { next: all.get(window).copied(), ranges: asked, count };
    Ok(Plan::Many(requests, Merge { how, writes: false, skips_moved: matches!(reach, Reach::Node(_)) }))
}

impl Merge {
    /// For `SCRIPT KILL`, which succeeds if one range does.
    pub(super) fn any_success() -> Self {
        Self { how: How::AnySuccess, writes: false, skips_moved: false }
    }

    /// The client's reply, from those of the requests in their order.
    pub fn finish(self, replies: Vec<Reply>) -> Reply {
        let (writes, skips_moved) = (self.writes, self.skips_moved);
        let moved = |reply: &Reply| skips_moved && is_moved(reply);
        if self.how == How::AnySuccess {
            let rank = |reply: &Reply| {
                if let Reply::Error(text) = reply { 2 - u8::from(text.starts_with("NOTBUSY ")) } else { 0 }
            };
            return replies.into_iter().min_by_key(rank).unwrap_or_else(errors::joining);
        }
        if let How::Scan { ranges, next, count } = self.how {
            let steps = ranges.into_iter().zip(replies).filter(|(_, reply)| !moved(reply)).collect();
            return scanned(steps, next, count);
        }
        if let How::SlotStats(query, slots) = self.how {
            let (slots, replies): (Vec<_>, Vec<_>) =
                slots.into_iter().zip(replies).filter(|(_, it)| !moved(it)).unzip();
            return failure(&replies, false).unwrap_or_else(|| query.select(slots.into_iter().zip(replies)));
        }
        // The next node may have been asked before the range was its own.
        if writes && replies.iter().any(moved) {
            return errors::partly("some ranges have a new head; query all nodes again");
        }
        let replies: Vec<Reply> = match self.how {
            // Its places go by the place of the request, so that none may be left out.
            How::Values(_) => replies,
            _ => replies.into_iter().filter(|reply| !moved(reply)).collect(),
        };
        if let Some(error) = failure(&replies, writes) {
            return error;
        }
        match self.how {
            How::Values(places) => values(places, replies),
            How::Ok => Reply::ok(),
            How::Each => Reply::Array(replies),
            _ => Reply::Integer(replies.iter().map(number).sum()),
        }
    }
}

pub(super) fn is_moved(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with("MOVED "))
}

/// What is told when not all went well. A code on which clients send the command again would be wrong for one that was
/// partly applied.
fn failure(replies: &[Reply], writes: bool) -> Option<Reply> {
    let errors = replies.iter().filter_map(|reply| match reply {
        Reply::Error(text) => Some(text),
        _ => None,
    });
    let worst = errors.clone().find(|text| text.starts_with("UNCERTAIN ")).or_else(|| errors.clone().next())?;
    if writes && errors.count() < replies.len() && !worst.starts_with("UNCERTAIN ") {
        return Some(errors::partly(worst));
    }
    Some(Reply::Error(worst.clone()))
}

fn values(places: Vec<Vec<usize>>, replies: Vec<Reply>) -> Reply {
    let mut all = vec![Reply::Null; places.iter().map(Vec::len).sum()];
    for (places, reply) in places.into_iter().zip(replies) {
        let Reply::Array(values) = reply else { continue };
        for (place, value) in places.into_iter().zip(values) {
            all[place] = value;
        }
    }
    Reply::Array(all)
}

fn number(reply: &Reply) -> i64 {
    if let Reply::Integer(number) = reply { *number } else { 0 }
}

/// The keys of as many ranges as are needed for `count`, and where to go on.
fn scanned(steps: Vec<(RangeId, Reply)>, next: Option<RangeId>, count: usize) -> Reply {
    let mut found = Vec::new();
    let mut goes_on = next.map(|range| (range, 0));
    for (at, (range, reply)) in steps.into_iter().enumerate() {
        if at > 0 && found.len() >= count {
            goes_on = Some((range, 0));
            break;
        }
        match (reply, at) {
            (Reply::Array(step), _) => {
                let here = take_step(step, &mut found);
                if here != 0 {
                    goes_on = Some((range, here));
                    break;
                }
            }
            (error, 0) => return error,
            // What was found so far is told; the client meets the error when it goes on from here.
            _ => {
                goes_on = Some((range, 0));
                break;
            }
        }
    }
    assert!(goes_on != Some((RangeId(0), 0)), "a scan does not go back to its start");
    let cursor = goes_on.map_or(0, |(range, place)| u64::from(range.0) << PLACE_BITS | place);
    Reply::Array(vec![Reply::text(cursor.to_string()), Reply::Array(found)])
}

/// Takes the keys of a step in one range; gives the place to go on there, 0 at its end.
pub(super) fn take_step(step: Vec<Reply>, found: &mut Vec<Reply>) -> u64 {
    let mut step = step.into_iter();
    let place = match step.next() {
        Some(Reply::Bulk(text)) => std::str::from_utf8(&text).ok().and_then(|text| text.parse().ok()).unwrap_or(0),
        _ => 0,
    };
    if let Some(Reply::Array(keys)) = step.next() {
        found.extend(keys);
    }
    place
}
