//! Which flushes of ranges were the work of one command, so that an operator can see and choose them.
//!
//! The records have no common identifier. Each belongs to the `FLUSHALL` or `FLUSHDB` that was sent
//! just before it, and a command flushes a range only once.

use std::collections::{BTreeMap, BTreeSet};

use keyval_messages::flushes::FlushEvent;
use keyval_os::output;
use keyval_types::{Database, RangeId};
use serde::Serialize;

use super::history::{FLUSH_DURATION_MS, RangeFlush};
use crate::backup::{database_of, time};

/// How long a command may wait for a range that is unavailable.
const MAX_DELAY_MS: u64 = 60_000;

/// A command that is dated after a record can be its cause only if the nodes' clocks differ. Its
/// distance therefore counts this many times.
const SKEW_WEIGHT: u64 = 8;

/// Equal commands that run at once share the ranges between them, and count as one.
const OVERLAP_MS: u64 = 100;

/// What one command has deleted from one database.
#[derive(Clone, Debug, Serialize)]
pub struct ListedFlush {
    /// The same for all databases of a `FLUSHALL`. The newest has 1.
    pub number: usize,
    pub wall_ms: u64,
    pub database: usize,
    pub deleted: u64,
    pub kept: u64,
    /// Whether the restore undoes it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub chosen: bool,
}

/// The flushes of ranges that have one cause.
struct Group {
    command: Option<FlushEvent>,
    /// Positions among all flushes, the newest first.
    members: Vec<usize>,
    ranges: BTreeSet<RangeId>,
}

/// The commands that the nodes remember, and the events of those that they have forgotten.
pub fn all_commands(mut commands: Vec<FlushEvent>, events: &[FlushEvent]) -> Vec<FlushEvent> {
    for event in events {
        let is_same = |command: &FlushEvent| {
            command.database == event.database && command.wall_ms.abs_diff(event.wall_ms) <= FLUSH_DURATION_MS
        };
        if !commands.iter().any(is_same) {
            commands.push(*event);
        }
    }
    commands
}

fn cause(flush: &RangeFlush, database: Database, commands: &[FlushEvent]) -> Option<FlushEvent> {
    let distance = |command: &&FlushEvent| match flush.wall_ms.checked_sub(command.wall_ms) {
        Some(delay_ms) => delay_ms,
        None => (command.wall_ms - flush.wall_ms).saturating_mul(SKEW_WEIGHT),
    };
    let covers = |command: &&FlushEvent| command.database.is_none_or(|number| number == database.number() as u64);
    commands.iter().filter(covers).min_by_key(distance).filter(|command| distance(command) <= MAX_DELAY_MS).copied()
}

/// Sets [`RangeFlush::number`]. The newest flush must be first.
pub fn assign_numbers(flushes: &mut [RangeFlush], commands: &[FlushEvent], sharded_ranges: usize) {
    let oldest_ms = |group: &Group| flushes[group.members[group.members.len() - 1]].wall_ms;
    let mut groups: Vec<Group> = Vec::new();
    for (index, flush) in flushes.iter().enumerate() {
        let command = cause(flush, database_of(flush.range, sharded_ranges), commands);
        let fits = |group: &&mut Group| {
            let is_near = command.is_some() || oldest_ms(group).abs_diff(flush.wall_ms) <= FLUSH_DURATION_MS;
            group.command == command && is_near && !group.ranges.contains(&flush.range)
        };
        match groups.iter_mut().find(fits) {
            Some(group) => {
                group.members.push(index);
                group.ranges.insert(flush.range);
            }
            None => groups.push(Group { command, members: vec![index], ranges: [flush.range].into() }),
        }
    }
    groups.dedup_by(|older, newer| {
        let is_one = older.command.map(|it| it.database) == newer.command.map(|it| it.database)
            && oldest_ms(newer) <= flushes[older.members[0]].wall_ms + OVERLAP_MS
            && older.ranges.is_disjoint(&newer.ranges);
        if is_one {
            newer.members.append(&mut older.members);
            newer.ranges.append(&mut older.ranges);
        }
        is_one
    });
    // If a clock was set back, only the order in which a node has applied two flushes is right.
    let mut ordered: Vec<Group> = Vec::new();
    for group in groups {
        let follows = |other: &Group| {
            let others = || other.members.iter().map(|index| &flushes[*index]);
            let is_later = |index: &usize| others().any(|other| flushes[*index].was_applied_after(other));
            group.members.iter().take(1).any(is_later)
        };
        ordered.insert(ordered.iter().position(follows).unwrap_or(ordered.len()), group);
    }
    for (number, group) in (1..).zip(ordered) {
        group.members.into_iter().for_each(|index| flushes[index].number = number);
    }
}

/// The newest first.
pub fn list(
    flushes: &[RangeFlush],
    is_chosen: impl Fn(&RangeFlush) -> bool,
    sharded_ranges: usize,
) -> Vec<ListedFlush> {
    let mut rows: BTreeMap<(usize, usize, bool), ListedFlush> = BTreeMap::new();
    for flush in flushes {
        let RangeFlush { number, wall_ms, .. } = *flush;
        let database = database_of(flush.range, sharded_ranges).number();
        let chosen = is_chosen(flush);
        let empty = ListedFlush { number, wall_ms, database, deleted: 0, kept: 0, chosen };
        let row = rows.entry((number, database, chosen)).or_insert(empty);
        row.wall_ms = row.wall_ms.min(wall_ms);
        row.deleted += flush.keys as u64;
        row.kept += if flush.kept().next().is_some() { flush.keys as u64 } else { 0 };
    }
    rows.into_values().collect()
}

pub fn table(flushes: &[ListedFlush]) -> String {
    let mut rows = vec![["flush", "time", "database", "deleted keys", "kept", ""].map(String::from).to_vec()];
    for ListedFlush { number, wall_ms, database, deleted, kept, chosen } in flushes {
        let figures = [number.to_string(), time(*wall_ms).to_string(), database.to_string(), deleted.to_string()];
        let choice = if *chosen { "chosen" } else { "" };
        rows.push(figures.into_iter().chain([kept.to_string(), choice.to_owned()]).collect());
    }
    output::table(&rows)
}

/// A warning if the restore may have undone more or less than the operator meant.
pub fn warning(flushes: &[ListedFlush]) -> Option<String> {
    let chosen: BTreeSet<usize> = flushes.iter().filter(|it| it.chosen).map(|it| it.number).collect();
    if chosen.len() > 1 {
        return Some(format!("this undoes {} flushes; --newest undoes only the last", chosen.len()));
    }
    let chosen_keys: u64 = flushes.iter().filter(|it| it.chosen).map(|it| it.deleted).sum();
    let left = flushes.iter().filter(|it| !chosen.contains(&it.number) && it.kept > 0);
    let others = left.clone().map(|it| it.number).collect::<BTreeSet<_>>().len().checked_sub(1)?;
    let ListedFlush { wall_ms, database, kept, .. } = left.max_by_key(|it| it.kept)?;
    let which = if *kept > chosen_keys { "a larger" } else { "another" };
    let more = if others > 0 { format!(", nor are {others} more") } else { String::new() };
    Some(format!("{which} flush is not undone: {kept} keys of database {database} at {}{more}", time(*wall_ms)))
}
