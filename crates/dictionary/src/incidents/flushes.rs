//! The incidents of flushes.
//!
//! The node that receives a flush knows its client, and the heads know how many keys it has deleted.
//! Both report that, the heads a moment later. A deletion belongs to the command nearest in time.
//!
//! Each flush that deletes keys is an incident, unless it is a harmless repeat of a recent one:
//!
//! - The command, the client and the databases are the same.
//! - It is small, and at most twice as large as the flush that it repeats.
//!
//! A flush that outgrows these limits as more heads report becomes an incident then.

use std::collections::{BTreeMap, VecDeque};

use keyval_messages::node::report::{FlushCommand, FlushDeletion, FlushReport, KeptFlushes, Offender, Worst};
use keyval_types::NodeId;
use serde::{Deserialize, Serialize};

use super::Kind;
use super::detector::UPDATE_INTERVAL_MS;
use super::report::{FlushStatus, IncidentStatus};
use super::wording::{counted, undo_advice};

/// The incident of a flush stays open for at least this long.
const FLUSH_QUIET_MS: u64 = 60_000;

/// A deletion that is further than this from any command has an unknown client.
const MAX_COMMAND_DISTANCE_MS: u64 = 10_000;

/// The replicas apply one flush within this time of each other.
const MAX_SPREAD_MS: u64 = 3_000;

/// A flush can repeat one that is at most this old.
const REPEATS_WITHIN_MS: u64 = 10 * 60_000;

/// A flush of more keys is never harmless.
const MAX_HARMLESS_KEYS: u64 = 1_000;

/// Flushes of up to this many keys count as equally large.
const FEW_KEYS: u64 = 10;

const MAX_COMMANDS: usize = 64;
const MAX_RECORDS: usize = 32;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Flushes {
    /// The latest commands, to which deletions may still be added.
    recent: VecDeque<Flush>,
    /// In the order of their ids.
    records: Vec<Record>,
    /// The last report of each node that keeps flushed keys.
    kept: BTreeMap<NodeId, KeptFlushes>,
}

/// A command, with what it has deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Flush {
    command: FlushCommand,
    /// The time of the first deletion that was reported.
    deleted_ms: Option<u64>,
    /// By database.
    keys: BTreeMap<u8, u64>,
    /// The incident that counts these keys.
    incident: Option<u64>,
    is_repeat: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    id: u64,
    first: Flush,
    began_ms: u64,
    last_ms: u64,
    repeated_keys: u64,
}

impl Flushes {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Adds a report. Returns the time and title of each incident that it opens. Their ids begin with `first_id`.
    pub fn add(&mut self, first_id: u64, report: &FlushReport) -> Vec<(u64, String)> {
        self.recent.extend(report.commands.iter().cloned().map(Flush::new));
        let mut opened = Vec::new();
        for deletion in &report.deletions {
            opened.extend(self.add_deletion(first_id + opened.len() as u64, deletion));
        }
        self.recent.drain(..self.recent.len().saturating_sub(MAX_COMMANDS));
        self.kept.insert(report.node, report.kept.clone());
        self.kept.retain(|_, kept| !kept.times_ms.is_empty() && is_current(kept, report.kept.reported_ms));
        opened
    }

    fn add_deletion(&mut self, id: u64, deletion: &FlushDeletion) -> Option<(u64, String)> {
        let index = self.flush_of(deletion);
        let flush = &mut self.recent[index];
        let counted_keys = flush.total();
        let began_ms = *flush.deleted_ms.get_or_insert(deletion.wall_ms);
        *flush.keys.entry(deletion.database).or_default() += deletion.keys;
        if let Some(record) = self.records.iter_mut().find(|record| Some(record.id) == flush.incident) {
            if !flush.is_repeat {
                record.first = flush.clone();
                record.last_ms = record.last_ms.max(deletion.wall_ms);
                return None;
            }
            record.repeated_keys = record.repeated_keys.saturating_sub(counted_keys);
        }
        if let Some(record) = self.records.iter_mut().rfind(|record| record.is_repeated_by(flush, deletion.wall_ms)) {
            flush.incident = Some(record.id);
            flush.is_repeat = true;
            record.repeated_keys += flush.total();
            record.last_ms = record.last_ms.max(deletion.wall_ms);
            return None;
        }
        flush.incident = Some(id);
        flush.is_repeat = false;
        let record = Record { id, first: flush.clone(), began_ms, last_ms: began_ms, repeated_keys: 0 };
        let title = record.title();
        self.make_room(began_ms);
        self.records.push(record);
        Some((began_ms, title))
    }

    /// The index of the flush that has made a deletion. Adds one if no command is known.
    fn flush_of(&mut self, deletion: &FlushDeletion) -> usize {
        let FlushDeletion { database, wall_ms, .. } = *deletion;
        let flushes = self.recent.iter().enumerate().rev();
        let candidates = flushes.filter(|(_, flush)| flush.command.database.is_none_or(|it| it == database));
        if let Some((index, nearest)) = candidates.min_by_key(|(_, flush)| flush.distance_ms(wall_ms))
            && nearest.may_delete_at(wall_ms)
        {
            return index;
        }
        let unknown =
            FlushCommand { database: Some(database), client: None, first_ms: wall_ms, last_ms: wall_ms, count: 1 };
        self.recent.push_back(Flush::new(unknown));
        self.recent.len() - 1
    }

    /// Drops an old incident, or else the smallest, so that many flushes do not displace a large one.
    fn make_room(&mut self, now_ms: u64) {
        let importance = |record: &Record| {
            if now_ms.abs_diff(record.last_ms) > REPEATS_WITHIN_MS { 0 } else { record.first.total() }
        };
        if self.records.len() >= MAX_RECORDS
            && let Some(index) = (0..self.records.len()).min_by_key(|index| importance(&self.records[*index]))
        {
            self.records.remove(index);
        }
    }

    pub fn statuses(&self, now_ms: u64) -> impl Iterator<Item = IncidentStatus> {
        self.records.iter().map(move |record| record.status(self.undoable_until_ms(record, now_ms), now_ms))
    }

    fn undoable_until_ms(&self, record: &Record, now_ms: u64) -> Option<u64> {
        let times = record.began_ms.saturating_sub(MAX_SPREAD_MS)..=record.last_ms.saturating_add(MAX_SPREAD_MS);
        let mut deadlines = Vec::new();
        for kept in self.kept.values().filter(|kept| is_current(kept, now_ms)) {
            let own = kept.times_ms.iter().filter(|wall_ms| times.contains(wall_ms));
            deadlines.extend(own.map(|wall_ms| wall_ms.saturating_add(kept.keep_ms)));
        }
        deadlines.into_iter().filter(|until_ms| *until_ms > now_ms).min()
    }
}

/// A node that has died does not report that its keys are gone.
fn is_current(kept: &KeptFlushes, now_ms: u64) -> bool {
    now_ms.saturating_sub(kept.reported_ms) < 3 * UPDATE_INTERVAL_MS
}

impl Flush {
    fn new(command: FlushCommand) -> Self {
        Self { command, deleted_ms: None, keys: BTreeMap::new(), incident: None, is_repeat: false }
    }

    fn total(&self) -> u64 {
        self.keys.values().sum()
    }

    fn keys_per_command(&self) -> u64 {
        self.total() / self.command.count.max(1)
    }

    fn distance_ms(&self, wall_ms: u64) -> u64 {
        self.command.first_ms.saturating_sub(wall_ms).max(wall_ms.saturating_sub(self.command.last_ms))
    }

    /// A command that has done its work does not account for later deletions, whose command may be unreported.
    fn may_delete_at(&self, wall_ms: u64) -> bool {
        let spread_ms = MAX_SPREAD_MS + self.command.last_ms.saturating_sub(self.command.first_ms);
        self.distance_ms(wall_ms) <= MAX_COMMAND_DISTANCE_MS
            && self.deleted_ms.is_none_or(|deleted_ms| deleted_ms.abs_diff(wall_ms) <= spread_ms)
    }
}

impl Record {
    fn is_repeated_by(&self, flush: &Flush, wall_ms: u64) -> bool {
        let first = &self.first;
        let harmless_keys = (2 * first.keys_per_command().max(FEW_KEYS)).min(MAX_HARMLESS_KEYS);
        wall_ms.abs_diff(self.last_ms) <= REPEATS_WITHIN_MS
            && flush.command.database == first.command.database
            && flush.command.client == first.command.client
            && flush.keys.keys().all(|database| first.keys.contains_key(database))
            && flush.keys_per_command() <= harmless_keys
    }

    fn title(&self) -> String {
        let numbers: Vec<String> = self.first.keys.keys().map(u8::to_string).collect();
        let noun = if numbers.len() == 1 { "database" } else { "databases" };
        format!("Keys were flushed from {noun} {}", numbers.join(", "))
    }

    fn status(&self, undoable_until_ms: Option<u64>, now_ms: u64) -> IncidentStatus {
        let FlushCommand { database, client, count, .. } = &self.first.command;
        let is_open = undoable_until_ms.is_some() || now_ms.abs_diff(self.last_ms) <= FLUSH_QUIET_MS;
        let describe = |(database, keys): (&u8, &u64)| format!("{} left database {database}.", counted(*keys, "key"));
        let mut impact: Vec<String> = self.first.keys.iter().map(describe).collect();
        if self.repeated_keys > 0 {
            impact.push(format!("Repeats of this flush deleted {} more.", self.repeated_keys));
        }
        let cause = match (client, database) {
            (None, _) => "FLUSHALL or FLUSHDB was sent.",
            (Some(_), None) => "FLUSHALL was sent.",
            (Some(_), Some(_)) => "FLUSHDB was sent.",
        };
        let clients = client.iter().map(|name| Offender { name: name.clone(), count: *count, total_us: 0 }).collect();
        let undo = undo_advice(undoable_until_ms, now_ms);
        IncidentStatus {
            kind: Kind::Change,
            title: self.title(),
            cause: cause.into(),
            impact: impact.join(" "),
            repair: undo.clone(),
            data_text: undo,
            worst: Some(Worst { clients, ..Worst::default() }),
            flush: Some(FlushStatus { undoable_until_ms, keys: self.first.total(), database: *database }),
            ..IncidentStatus::without_nodes(self.id, self.began_ms, (!is_open).then_some(self.last_ms), now_ms)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reports a command, and then each head's deletion as a database and a number of keys.
    fn flush(flushes: &mut Flushes, second: u64, client: &str, database: Option<u8>, deletions: &[(u8, u64)]) {
        let wall_ms = second * 1000;
        let command =
            FlushCommand { database, client: Some(client.into()), first_ms: wall_ms, last_ms: wall_ms, count: 1 };
        let mut add = |commands, deletions| {
            let id = flushes.records.last().map_or(1, |record| record.id + 1);
            let report = FlushReport { node: NodeId(1), number: 0, commands, deletions, kept: KeptFlushes::default() };
            flushes.add(id, &report);
        };
        add(vec![command], Vec::new());
        for &(database, keys) in deletions {
            add(Vec::new(), vec![FlushDeletion { database, wall_ms: wall_ms + 5, keys }]);
        }
    }

    fn impacts(flushes: &Flushes) -> Vec<String> {
        flushes.statuses(0).map(|incident| incident.impact).collect()
    }

    #[test]
    fn only_a_small_repeat_by_the_same_client_is_folded() {
        let is_folded = |first_keys, second, client, database, deletions: &[(u8, u64)]| {
            let mut flushes = Flushes::default();
            flush(&mut flushes, 1, "cache", None, &[(1, first_keys)]);
            flush(&mut flushes, second, client, database, deletions);
            flushes.records.len() == 1
        };
        assert!(is_folded(20, 21, "cache", None, &[(1, 15), (1, 15)]));
        assert!(!is_folded(20, 21, "cache", None, &[(1, 900)]));
        assert!(!is_folded(20, 21, "cache", None, &[(1, 5), (0, 5)]));
        assert!(!is_folded(20, 21, "cache", Some(1), &[(1, 20)]));
        assert!(!is_folded(20, 21, "shell", None, &[(1, 20)]));
        assert!(!is_folded(20, 700, "cache", None, &[(1, 20)]));
        assert!(!is_folded(5_000, 21, "cache", None, &[(1, 5_000)]));
    }

    #[test]
    fn a_flush_that_outgrows_a_repeat_takes_its_keys_along() {
        let mut flushes = Flushes::default();
        flush(&mut flushes, 1, "cache", None, &[(0, 20)]);
        flush(&mut flushes, 2, "cache", None, &[(0, 7)]);
        flush(&mut flushes, 3, "cache", None, &[(0, 10), (0, 4_000), (0, 990)]);
        let cache = "20 keys left database 0. Repeats of this flush deleted 7 more.";
        assert_eq!(impacts(&flushes), [cache, "5000 keys left database 0."]);
    }

    #[test]
    fn a_deletion_is_not_blamed_on_a_command_that_has_done_its_work() {
        let mut flushes = Flushes::default();
        flush(&mut flushes, 1, "cache", None, &[(0, 20)]);
        flushes.add_deletion(2, &FlushDeletion { database: 0, wall_ms: 6_000, keys: 20 });
        let clients: Vec<_> = flushes.records.iter().map(|record| record.first.command.client.as_deref()).collect();
        assert_eq!(clients, [Some("cache"), None]);
    }

    #[test]
    fn many_flushes_take_bounded_room_and_do_not_displace_a_large_one() {
        let mut flushes = Flushes::default();
        flush(&mut flushes, 1, "shell", None, &[(0, 5_000)]);
        (2..200).for_each(|second| flush(&mut flushes, second, &second.to_string(), Some(1), &[(1, 20)]));
        assert_eq!((flushes.records.len(), flushes.recent.len()), (MAX_RECORDS, MAX_COMMANDS));
        assert_eq!(impacts(&flushes)[0], "5000 keys left database 0.");
    }
}
