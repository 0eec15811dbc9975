//! Turns a command into requests to ranges, and merges their replies into the client's.
//!
//! On the client port a command may concern any ranges, and some multi-key commands are split between them, which is not atomic.
//! A session sends those to the coordinator instead.
//! On the cluster port nothing is split, because cluster clients group keys by slot themselves. There, a command without keys
//! covers only the slots of this node, because those clients send it to every primary.
//! `slot_walk` adds their keys in groups. If there is only one primary, the session plans such a
//! command as on the client port.
//!
//! A `SCAN` cursor names a range, and a position within the range in its lower bits. Ranges are scanned in a [`ScanOrder`].

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use smallvec::smallvec;

use super::errors;
use super::fan_out::Reach;
use super::key_walk::KeyWalk;
use super::merge::{Merge, Strategy};
use super::runs::{Run, Runs};
use super::scan_walk::{ScanWalk, Stop};
use super::spec::{Flags, Join, Route, Spec, Work, keys};
use keyval_engine::commands::groups::{Locator, ScanOrder};
use keyval_engine::commands::scan::Scan;
use keyval_engine::commands::slot_stats::Query;
use keyval_engine::commands::{Args, KeyMap, arg_list, execute, flush, slot};
use keyval_engine::keyspace::Keyspace;
use keyval_messages::client::{CommandArgs, CommandArgsVec, Reply};
use keyval_messages::request::RangeRequest;
use keyval_resp::{self as resp, ProtocolError};
use keyval_types::{Address, Database, Now, RangeId, Slot};

/// The limit on the arguments of a command that heads answer from their replication state.
const MAX_HEAD_ARGUMENTS: usize = 64;

/// How a command is executed.
#[derive(Clone, Debug, PartialEq)]
pub enum Plan {
    /// The session answers it by itself (`connection::run`).
    Connection,
    /// An operator's command, which the [`mesh`](crate::mesh) module answers.
    Mesh,
    /// One range; its reply is the client's.
    One(RangeRequest),
    /// Requests to any number of ranges. Their replies are passed to the [`Merge`] in the same order.
    Many(Vec<RangeRequest>, Merge),
    /// Rounds of requests, each of which depends on the replies to the last.
    Walk(Box<KeyWalk>),
}

/// Plans a command that `admit` has resolved to `spec`, in a mesh of `ranges` ranges.
///
/// # Errors
/// The error reply, if the command cannot be run.
pub fn plan(spec: &Spec, arguments: CommandArgsVec, ranges: usize, reach: Reach<'_>) -> Result<Plan, Reply> {
    plan_by(spec, arguments, KeyMap::Sharded(ranges).into(), reach, Runs::NONE)
}

/// Like [`plan`], for a sharded database that may have key groups. In a pinned one, it plans only walks and commands without ranges.
pub(super) fn plan_by(
    spec: &Spec,
    arguments: CommandArgsVec,
    locator: Locator<'_>,
    reach: Reach<'_>,
    runs: Runs<'_>,
) -> Result<Plan, Reply> {
    let (route, max_arguments) = match spec.work {
        Work::Connection(_) | Work::Subcommands | Work::Transaction(_) | Work::Scripting(_) | Work::PubSub(_) => {
            return Ok(Plan::Connection);
        }
        Work::Mesh => return Ok(Plan::Mesh),
        Work::Walk(goal) => return Ok(Plan::Walk(Box::new(KeyWalk::new(goal, &arguments, locator, reach, runs)?))),
        Work::Data(route, command) => (route, command.work.max_arguments),
        Work::Head(route) => (route, MAX_HEAD_ARGUMENTS),
    };
    if arguments.len() > max_arguments {
        return Err(ProtocolError::Words(max_arguments).reply());
    }
    match route {
        Route::Keys if spec.flags.has(Flags::NO_MANDATORY_KEYS) && keys(spec, &arguments).next().is_none() => {
            // A cluster client sends a script without keys to any node, and could not follow a redirection.
            let own = locator.ranges().find(|range| reach.covers(*range));
            Ok(one(spec, arguments, own.map_or(Address::Coordinator(Database::ZERO), Address::Range)))
        }
        Route::Keys => in_one_slot(spec, arguments, locator),
        Route::Split(join) => split(spec, arguments, locator, reach, join),
        Route::Every(_) if spec.name == "cluster|slot-stats" => slot_stats(&arguments.into(), locator, reach),
        Route::Every(join) => every(spec, &arguments.into(), locator, (reach, runs), join),
        Route::Scan => scan(arguments, locator, 0, reach, runs),
        Route::Slot => on_slot(spec, arguments, locator, reach),
    }
}

pub(super) fn one(spec: &Spec, arguments: CommandArgsVec, to: impl Into<Address>) -> Plan {
    Plan::One(RangeRequest::command(to, arguments.into(), spec.writes()))
}

fn shared_slot(spec: &Spec, arguments: &[Bytes]) -> Result<Slot, Reply> {
    let mut slots = keys(spec, arguments).map(|key| Slot::of_key(key));
    // A command without keys is malformed, and its handler has the right error. At time zero no timeout would overflow.
    let now = Now { wall_ms: 1, ..Now::default() };
    let first = slots.next().ok_or_else(|| execute(&mut Keyspace::new(), now, arguments).reply)?;
    if slots.all(|slot| slot == first) { Ok(first) } else { Err(errors::cross_slot()) }
}

/// The sharded range that has a slot.
fn range_of_slot(slot: Slot, locator: Locator<'_>) -> RangeId {
    slot.range(locator.map().ids().len())
}

fn group_ranges(locator: Locator<'_>) -> impl Iterator<Item = RangeId> {
    locator.groups().into_iter().flat_map(|table| table.groups()).map(|group| group.range)
}

/// Plans a command whose keys must share a slot. It needs the coordinator if only some of them are in a group.
fn in_one_slot(spec: &Spec, arguments: CommandArgsVec, locator: Locator<'_>) -> Result<Plan, Reply> {
    let slot = shared_slot(spec, &arguments)?;
    let to = match locator.groups() {
        None => range_of_slot(slot, locator).into(),
        Some(_) => only_range(keys(spec, &arguments).map(|key| locator.range_of(key)))
            .map_or(Address::Coordinator(Database::ZERO), Address::Range),
    };
    Ok(one(spec, arguments, to))
}

/// None if there are no ranges, or different ones.
pub(super) fn only_range(mut ranges: impl Iterator<Item = RangeId>) -> Option<RangeId> {
    ranges.next().filter(|first| ranges.all(|range| range == *first))
}

/// Plans a command that names a slot. Any group may have keys of that slot, and another primary has none.
fn on_slot(spec: &Spec, arguments: CommandArgsVec, locator: Locator<'_>, reach: Reach<'_>) -> Result<Plan, Reply> {
    let range = range_of_slot(slot::parse(Args(&arg_list(&arguments)))?, locator);
    if locator.groups().is_none() && reach.covers(range) {
        return Ok(one(spec, arguments, range));
    }
    // The heads refuse an invalid count.
    let limit = arguments.get(3).map(|count| resp::integer(count).map_or(0, |count| count as usize));
    let (strategy, words) = (limit.map_or(Strategy::Sum, Strategy::Keys), CommandArgs::from(arguments));
    let request = |range| RangeRequest::command(range, words.clone(), false);
    let requests =
        std::iter::once(range).chain(group_ranges(locator)).filter(|_| reach.covers(range)).map(request).collect();
    Ok(Plan::Many(requests, Merge { strategy, writes: false }))
}

fn split(
    spec: &Spec,
    arguments: CommandArgsVec,
    locator: Locator<'_>,
    reach: Reach<'_>,
    join: Join,
) -> Result<Plan, Reply> {
    let step = spec.keys.step as usize;
    if !(arguments.len() - 1).is_multiple_of(step) {
        return Err(errors::wrong_number(spec.name));
    }
    if !reach.is_mesh() {
        return in_one_slot(spec, arguments, locator);
    }
    let shared = only_range(keys(spec, &arguments).map(|key| locator.range_of(key)));
    if let Some(range) = shared {
        return Ok(one(spec, arguments, range));
    }
    let (requests, indexes): (Vec<_>, Vec<_>) = parts(spec, arguments, locator).unzip();
    let strategy = match join {
        Join::Sum => Strategy::Sum,
        Join::Ok => Strategy::Ok,
        Join::Each => Strategy::Each,
        Join::Values => Strategy::Values(indexes),
    };
    Ok(Plan::Many(requests, Merge { strategy, writes: spec.writes() }))
}

/// One request for each range that has some of the keys, with the indexes of those keys in the command.
fn parts(
    spec: &Spec,
    arguments: CommandArgsVec,
    locator: Locator<'_>,
) -> impl Iterator<Item = (RangeRequest, Vec<usize>)> {
    let mut parts: BTreeMap<RangeId, (CommandArgsVec, Vec<usize>)> = BTreeMap::new();
    let mut arguments = arguments.into_iter();
    let (name, mut place) = (arguments.next().expect("an admitted command has a name"), 0);
    while let Some(key) = arguments.next() {
        let part = parts.entry(locator.range_of(&key)).or_insert_with(|| (smallvec![name.clone()], Vec::new()));
        part.0.extend(std::iter::once(key).chain(arguments.by_ref().take(spec.keys.step as usize - 1)));
        part.1.push(place);
        place += 1;
    }
    let write = spec.writes();
    parts
        .into_iter()
        .map(move |(range, (arguments, indexes))| (RangeRequest::command(range, arguments.into(), write), indexes))
}

fn every(
    spec: &Spec,
    arguments: &CommandArgs,
    locator: Locator<'_>,
    (reach, runs): (Reach<'_>, Runs<'_>),
    join: Join,
) -> Result<Plan, Reply> {
    if spec.writes() {
        flush::check_options(Args(&arg_list(arguments)))?;
    }
    // The others reply for each range, or know only one.
    let runs = if matches!(spec.name, "dbsize" | "flushdb" | "flushall") { runs } else { Runs::NONE };
    let request = |run: Run| run.cover(RangeRequest::command(run.first, arguments.clone(), spec.writes()));
    let requests = runs.of_database(locator, reach).into_iter().map(request).collect();
    let strategy = match join {
        Join::Ok => Strategy::Ok,
        Join::Each => Strategy::Each,
        Join::Values | Join::Sum => Strategy::Sum,
    };
    Ok(Plan::Many(requests, Merge { strategy, writes: spec.writes() }))
}

/// A node reports on its slots. Their keys in groups count too, wherever those are.
fn slot_stats(arguments: &CommandArgs, locator: Locator<'_>, reach: Reach<'_>) -> Result<Plan, Reply> {
    let query = Query::parse(Args(&arg_list(arguments)))?;
    let [first, last] = [query.slots.start(), query.slots.end()].map(|slot| range_of_slot(Slot(*slot), locator).0);
    let asked = (first..=last).map(RangeId).filter(|range| reach.covers(*range));
    let slots = asked.clone().map(|range| range.slots(locator.map().ids().len()));
    let slots: Vec<_> = slots.map(|(first, last)| first.0..=last.0).collect();
    let request = |range| RangeRequest::command(range, arguments.clone(), false);
    let requests = asked.chain(group_ranges(locator).filter(|_| !slots.is_empty())).map(request).collect();
    let strategy = Strategy::SlotStats(query, slots);
    Ok(Plan::Many(requests, Merge { strategy, writes: false }))
}

/// Plans a call of `SCAN` in any database. See [`ScanOrder::new`] for `departures`.
pub(super) fn scan(
    arguments: CommandArgsVec,
    locator: Locator<'_>,
    departures: u64,
    reach: Reach<'_>,
    runs: Runs<'_>,
) -> Result<Plan, Reply> {
    let args = arg_list(&arguments);
    let mut scan = Scan::parse(Args(&args))?;
    let order = match reach {
        Reach::Mesh => ScanOrder::new(locator, departures),
        Reach::Node { losses, .. } => ScanOrder::for_primary(locator, departures, losses, scan.cursor).0,
    };
    let ((from, position), ranges) = (order.resolve(scan.cursor), order.ranges());
    let (is_moving, sharded) = (locator.is_moving(), locator.map().ids());
    let mut index = from;
    let mut stops = VecDeque::new();
    for run in runs.divide(ranges[from..].iter().copied().filter(|range| reach.covers(*range))) {
        index += ranges[index..].iter().take_while(|range| **range != run.first).count();
        let shares_round = !is_moving || sharded.contains(&run.first.0);
        stops.push_back(Stop { run, shard: runs.shard_of(run.first), start: order.cursor(index, 0), shares_round });
        index += run.len();
    }
    // The cursor's range may have moved to another node. The scan then starts at the beginning of the next range.
    scan.cursor = if ranges.get(from).is_some_and(|range| reach.covers(*range)) { position } else { 0 };
    // The cursor of a database's only run is the client's.
    if stops.len() == 1 && stops[0].start == 0 && reach.is_mesh() {
        let run = stops[0].run;
        return Ok(Plan::One(run.cover(RangeRequest::command(run.first, scan.to_arguments().into(), false))));
    }
    Ok(Plan::Walk(Box::new(KeyWalk::scanning(ScanWalk::new(scan, stops, sharded.len())))))
}
