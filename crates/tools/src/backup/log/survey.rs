//! Finds the cuts of a log around a time, and the damage that may hide others.
//!
//! A crash can leave a segment that ends early, so that alone is no damage in a directory. It is
//! damage if the next segment or the log's end says that more was stored.
//!
//! The chain of segments orders the cuts. If a clock was set back, a time can occur twice, and then
//! means the later occurrence.

use std::collections::BTreeMap;

use keyval_types::Stamp;

use super::MAX_CUT_INTERVAL_MS;
use super::inspection::first_base_ms;
use super::output::FILE_MS;
use super::segment::{Fault, Name, Reader, Record, Span};
use super::store::Store;
use crate::backup::Failure;
use crate::backup::catalog::{Backup, Damage};

/// How many segments are read before the last one with a cut. One may be a branch with later cuts.
const BRANCH_SEGMENTS: usize = 2;

/// A segment without a successor has no cut that is later than its start by more than this.
const MAX_SEGMENT_MS: u64 = FILE_MS + MAX_CUT_INTERVAL_MS;

/// A cut, and the length of its segment up to there.
#[derive(Clone, Copy, Debug)]
pub struct Point {
    pub(super) segment: Name,
    pub(super) length: u64,
    /// The cut has every write from before this time.
    pub wall_ms: u64,
    /// The cut has no write from after this time.
    pub until_ms: u64,
    pub is_complete: bool,
}

/// What can be read of a segment.
#[derive(Default)]
struct Contents {
    points: Vec<Point>,
    /// The last write of each range at each complete cut, by the cut's length.
    stamps: BTreeMap<u64, Vec<Stamp>>,
    /// The length of the intact records. Zero without a header.
    length: u64,
    previous: Option<(Name, u64)>,
    /// Why the rest cannot be read.
    damage: Option<String>,
}

impl Contents {
    fn of(store: &Store, segment: Name) -> Self {
        let mut contents = Self::default();
        contents.damage = contents.read(store, segment).err().map(|failure| failure.to_string());
        contents
    }

    fn read(&mut self, store: &Store, segment: Name) -> Result<(), Failure> {
        let damaged = |what: Fault| store.unreadable(segment, what);
        let bytes = store.read(segment, None)?.unwrap_or_default();
        if let Some((mut state, mut reader)) = Reader::open(&bytes).map_err(damaged)? {
            self.previous = state.previous;
            self.length = reader.offset();
            while let Some(record) = reader.next_record().map_err(damaged)? {
                self.length = reader.offset();
                state.advance(&record);
                if let Record::Cut { wall_ms, is_complete, duration_ms } = record {
                    if is_complete {
                        self.stamps.insert(self.length, state.places.iter().flatten().copied().collect());
                    }
                    let until_ms = wall_ms.saturating_add(duration_ms);
                    self.points.push(Point { segment, length: self.length, wall_ms, until_ms, is_complete });
                }
            }
        }
        let is_whole = self.length > 0 && self.length == bytes.len() as u64;
        if store.takes_whole_segments() && !is_whole { Err(damaged("it is truncated".into())) } else { Ok(()) }
    }
}

/// The part of a log that decides what can be restored up to a time.
#[derive(Default)]
pub struct Survey {
    /// The last cuts that have no write from after the time, the oldest first.
    pub points: Vec<Point>,
    /// The time of the next complete cut, if it follows soon.
    pub next_ms: Option<u64>,
    pub damage: Vec<Damage>,
    /// By how much the clock was set back at the end of the span that has the time.
    pub set_back_ms: u64,
    /// Whether an earlier span has the time too.
    pub is_repeated: bool,
    /// The last write of each range at [`Self::last_complete`].
    pub stamps: Vec<Stamp>,
}

impl Survey {
    /// `backups` are those of the log's mesh, the oldest first.
    pub fn of(store: &Store, backups: &[Backup<'_>], limit_ms: u64) -> Self {
        let names = match store.names() {
            Ok(names) => names,
            Err(failure) => {
                let damage = vec![Damage { message: failure.to_string(), from_ms: 0, to_ms: u64::MAX }];
                return Self { damage, ..Self::default() };
            }
        };
        let spans = store.tip().ok().flatten().map(|tip| tip.spans).unwrap_or_default();
        let wanted_span = spans.iter().rposition(|span| span.from_ms <= limit_ms);
        let is_set_back = spans.windows(2).any(|pair| pair[1].from_ms < pair[0].to_ms);
        let earlier = match wanted_span {
            Some(index) if is_set_back => {
                names.partition_point(|name| begins_by(store, *name, &spans, index, limit_ms))
            }
            _ => names.partition_point(|name| name.start_ms <= limit_ms),
        };
        let segments = read_around(store, names.split_at(earlier), limit_ms);
        let later =
            cuts_in_order(&segments, u64::MAX).into_iter().filter(|it| it.is_complete && it.until_ms > limit_ms);
        let mut survey = Self {
            points: cuts_in_order(&segments, limit_ms),
            next_ms: later.map(|point| point.wall_ms).min(),
            damage: find_damage(store, backups, names, &segments),
            is_repeated: spans.iter().filter(|span| (span.from_ms..=span.to_ms).contains(&limit_ms)).count() > 1,
            ..Self::default()
        };
        if let Some([span, next, ..]) = wanted_span.map(|index| &spans[index..]) {
            survey.set_back_ms = span.to_ms.saturating_sub(next.from_ms);
        }
        if let Some(point) = survey.last_complete() {
            survey.stamps.clone_from(&segments[&point.segment].stamps[&point.length]);
        }
        survey
    }

    /// The newest complete cut.
    pub fn last_complete(&self) -> Option<Point> {
        self.points.iter().copied().rfind(|point| point.is_complete)
    }
}

/// Whether a segment begins no later than this time in the span of this index.
fn begins_by(store: &Store, name: Name, spans: &[Span], index: usize, limit_ms: u64) -> bool {
    let Ok(Some(header)) = store.header(name) else { return name.start_ms <= limit_ms };
    let Some(last) = header.spans.last() else { return true };
    match spans.iter().rposition(|span| span.from_ms == last.from_ms) {
        Some(own) => (own, last.to_ms) <= (index, limit_ms),
        None => name.start_ms <= limit_ms,
    }
}

/// The cuts that have no write from after a time, the oldest first. One that is dated later than
/// another which follows it is from before the clock was set back, and is left out.
fn cuts_in_order(segments: &BTreeMap<Name, Contents>, limit_ms: u64) -> Vec<Point> {
    // For each segment: how much of it a successor continues, and the time of the next complete cut there.
    let mut successors: BTreeMap<Name, (u64, u64)> = BTreeMap::new();
    let mut points = Vec::new();
    for (name, contents) in segments.iter().rev() {
        let (continued, successor_ms) = successors.remove(name).unwrap_or((0, u64::MAX));
        let mut next_ms = u64::MAX;
        for point in contents.points.iter().rev().filter(|point| point.until_ms <= limit_ms) {
            let is_misdated = point.wall_ms > next_ms || point.length <= continued && point.wall_ms > successor_ms;
            if !is_misdated {
                points.push(*point);
                next_ms = if point.is_complete { point.wall_ms } else { next_ms };
            }
        }
        if let Some((previous, length)) = contents.previous {
            successors.entry(previous).or_insert((length, next_ms.min(successor_ms)));
        }
    }
    points.reverse();
    points.sort_by_key(|point| point.wall_ms);
    points
}

/// Reads consecutive segments, from the last complete cut before a time to a header after it.
fn read_around(store: &Store, (earlier, later): (&[Name], &[Name]), limit_ms: u64) -> BTreeMap<Name, Contents> {
    let mut segments = BTreeMap::new();
    let mut earlier = earlier.iter().rev().map(|name| (*name, Contents::of(store, *name)));
    for (name, contents) in earlier.by_ref() {
        let has_cut = contents.points.iter().any(|point| point.is_complete && point.until_ms <= limit_ms);
        segments.insert(name, contents);
        if has_cut {
            break;
        }
    }
    segments.extend(earlier.take(BRANCH_SEGMENTS));
    for name in later {
        let contents = Contents::of(store, *name);
        let is_enough = contents.length > 0 && name.start_ms.saturating_sub(limit_ms) > MAX_CUT_INTERVAL_MS;
        segments.insert(*name, contents);
        if is_enough {
            break;
        }
    }
    segments
}

fn find_damage(
    store: &Store,
    backups: &[Backup<'_>],
    names: &[Name],
    segments: &BTreeMap<Name, Contents>,
) -> Vec<Damage> {
    // What is lost of a segment follows the last cut that could be read up to there.
    let after_cuts = |name: Name| {
        let last = segments.range(..=name).flat_map(|(_, contents)| &contents.points).next_back();
        last.map_or(0, |point| point.wall_ms + 1)
    };
    let mut damage = Vec::new();
    // Each claim is a segment, the length of it that was stored, and the time by which it was.
    let mut claims = Vec::new();
    for (name, contents) in segments {
        claims.extend(contents.previous.map(|(previous, length)| (previous, length, name.start_ms)));
        if let Some(message) = contents.damage.clone() {
            let next = names.iter().find(|next| next.start_ms > name.start_ms);
            let to_ms = next.map_or(name.start_ms + MAX_SEGMENT_MS, |next| next.start_ms);
            damage.push(Damage { message, from_ms: after_cuts(*name), to_ms });
        }
    }
    let newest = names.last().copied();
    if newest.is_none_or(|newest| segments.contains_key(&newest)) {
        match store.end() {
            Ok(end) => claims.extend(end.as_ref().map(|end| (end.segment, end.length, end.as_of_ms))),
            Err(message) if store.takes_whole_segments() => {
                let to_ms = newest.map_or(u64::MAX, |newest| newest.start_ms + MAX_SEGMENT_MS);
                damage.push(Damage { message: message.clone(), from_ms: newest.map_or(0, after_cuts), to_ms });
            }
            // In a directory the file has no data, and a crash or a concurrent write can garble it.
            Err(_) => {}
        }
    }
    for (name, length, to_ms) in claims {
        let has_expired =
            names.first().is_some_and(|oldest| name < *oldest && first_base_ms(backups, *oldest).is_some());
        let what = match segments.get(&name) {
            Some(contents) if contents.length < length => format!("it ends at byte {} of {length}", contents.length),
            None if names.binary_search(&name).is_err() && !has_expired => "it is missing".to_owned(),
            _ => continue,
        };
        damage.push(Damage { message: store.unreadable(name, what).to_string(), from_ms: after_cuts(name), to_ms });
    }
    damage
}
