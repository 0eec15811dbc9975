//! Key groups in a run: an operator who changes them at random, and what a loss of data means once keys move between ranges.
//!
//! - The keys are *at rest* once no rule moves, no intent is left, and each key is in the range that the table gives it.
//! - A range that restarts empty while the keys are at rest loses only its own keys.
//! - Any other loss may tear a move, or bring back a key that has left. Any key may then be in two ranges, so the clients' replies are
//!   *in doubt*, and are not judged, until the keys are at rest again.
//!
//! `census` looks into all ranges at once, and `untouched` checks keys that only moves touch. `listing` and `backups` read those keys
//! during moves.

mod backups;
mod census;
mod listing;
mod untouched;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use keyval_dictionary::Dictionary;
use keyval_dictionary::groups::GroupChange;
use keyval_engine::commands::groups::{GroupOrigin, GroupTable, Pattern};
use keyval_messages::ownership::Chain;
use keyval_types::{Database, Generation, RangeId};
use rand::Rng;
use rand::seq::{IteratorRandom, SliceRandom};

use super::requests::Payload;
use super::{Requester, World};
use crate::client::teller::FIRST_UNTAGGED_ROUND;
use crate::clock::Time;
use crate::network::{Host, between};
use backups::Backups;
use census::Census;
use untouched::Untouched;

/// The bounds of the pause between two changes of the groups.
const PAUSE: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(8));

const ORDER_TIMEOUT: Duration = Duration::from_secs(4);

/// The order to change the groups, and the move that follows, take about this many network delays.
const MOVE_DELAYS: u32 = 40;

/// The name of each group, and the patterns that it may get. A pattern that ends with `*` is a prefix.
const GROUPS: [(&str, &[&str]); 3] = [
    ("first", &["kept:a:*", "key:1*", "key:0", "counter:1*", "queue:a", "bank:a:*", "bank:b:*", "pipe:a:*", "doc:a:*"]),
    ("second", &["kept:b:*", "key:2*", "key:3", "object:*", "queue:b", "bank:c:*", "pipe:b:*", "doc:b:*"]),
    ("third", &["kept:c:*", "key:4", "key:5", "counter:0", "counter:2*", "other:*", "pipe:c:*", "doc:c:*"]),
];

/// What a run knows about its key groups.
#[derive(Debug, Default)]
pub(super) struct Groups {
    /// When the operator next changes the groups. None if there is no operator.
    next_change: Option<Time>,
    /// Whether the operator also pins database 0, which moves the keys with hash tags too.
    pins: bool,
    /// The version of the newest table.
    version: u64,
    is_unsettled: bool,
    is_in_doubt: bool,
    was_in_doubt: bool,
    /// Whether database 0 has ever begun to move into its pinned range.
    was_pinned: bool,
    /// Counts the losses that may concern a key of any slot. It is a part of every [`World::generation`].
    pub losses: u64,
    untouched: Untouched,
    /// The id of the `KEYS` in flight. None after a loss of data, so that its reply is not judged.
    listing: Option<u64>,
    /// Likewise the id of the `EXISTS` in flight.
    probe: Option<u64>,
    backups: Backups,
    /// Whether some keys of transactions and pipelines have no hash tag, so that they can join groups.
    pub has_untagged_keys: bool,
    /// For the run's report. All names begin with `group_`.
    counts: BTreeMap<&'static str, u64>,
}

impl Groups {
    /// Whether keys may be torn or doubled by a loss of data.
    pub fn is_in_doubt(&self) -> bool {
        self.is_in_doubt
    }

    pub fn was_in_doubt(&self) -> bool {
        self.was_in_doubt
    }

    pub fn was_pinned(&self) -> bool {
        self.was_pinned
    }

    /// Whether the mesh has ever had a group.
    pub fn are_used(&self) -> bool {
        self.version > 0
    }

    /// Whether the operator may move this key. Only pinning moves a key with a hash tag.
    pub fn may_move(&self, key: &str) -> bool {
        self.pins || self.has_untagged_keys && !key.starts_with('{')
    }

    /// The generation in which an operation ends. In doubt it is a later one than the current, so that checkers ignore the reply.
    pub fn at_end(&self, current: Generation) -> Generation {
        Generation(current.0 + u64::from(self.is_in_doubt))
    }

    fn count(&mut self, name: &'static str) {
        *self.counts.entry(name).or_default() += 1;
    }
}

/// The pattern that a text stands for: a prefix if it ends with `*`, and otherwise one key.
pub(crate) fn parse_pattern(text: &str) -> Pattern {
    let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    text.strip_suffix('*').map_or_else(|| Pattern::Key(bytes(text)), |prefix| Pattern::Prefix(bytes(prefix)))
}

/// An operator's order to create or extend a group.
pub(crate) fn add_group(name: &str, patterns: Vec<Pattern>) -> GroupChange {
    GroupChange::Add { name: name.into(), patterns, origin: GroupOrigin::Operator, reason: String::new() }
}

/// An operator's order to dissolve a group.
pub(crate) fn remove_group(name: &str) -> GroupChange {
    GroupChange::Remove { name: name.into(), origin: GroupOrigin::Operator, reason: String::new() }
}

impl World {
    /// Changes the groups every few seconds from now on, takes backups, and checks a set of untouched keys.
    pub(crate) fn start_group_changes(&mut self, pins: bool) {
        self.groups.next_change = Some(self.now() + PAUSE.1);
        self.groups.pins = pins;
        self.groups.untouched.works = true;
        self.groups.backups = Backups::starting_at(self.now() + PAUSE.1 * 2);
        self.groups.has_untagged_keys = true;
        self.round.number = self.round.number.max(FIRST_UNTAGGED_ROUND);
    }

    /// Stops the operator, the backups, and the writing and scanning of untouched keys. A backup's pause expires by itself.
    pub(crate) fn stop_group_changes(&mut self) {
        self.groups.next_change = None;
        self.groups.untouched.works = false;
        self.groups.backups = Backups::default();
    }

    /// The range to which the commands for a key go, by the newest dictionary.
    pub(crate) fn range_of(&self, key: &[u8]) -> RangeId {
        self.range_in(self.newest_dictionary(), key)
    }

    /// The range to which the node on a host sends the commands for a key.
    pub(crate) fn range_known_at(&self, host: Host, key: &[u8]) -> RangeId {
        let known = self.places[host.0].node.as_ref().and_then(|node| node.known());
        self.range_in(known.map(|published| &*published.dictionary), key)
    }

    fn range_in(&self, dictionary: Option<&Dictionary>, key: &[u8]) -> RangeId {
        match dictionary.filter(|dictionary| dictionary.groups().version() > 0) {
            Some(dictionary) => dictionary.locator(self.database).range_of(key),
            None => self.key_map().range_of(key),
        }
    }

    /// The table of the newest dictionary.
    pub(crate) fn group_table(&self) -> Option<&GroupTable> {
        self.newest_dictionary().map(|dictionary| &**dictionary.groups())
    }

    /// Whether no rule moves or waits to move.
    pub(crate) fn are_groups_settled(&self) -> bool {
        self.newest_dictionary().is_some_and(|dictionary| {
            !dictionary.groups().is_moving() && (!dictionary.groups().wants_pin() || dictionary.settings.pin_zero)
        })
    }

    /// The counts for a run's report.
    pub(crate) fn group_counts(&self) -> BTreeMap<&'static str, u64> {
        self.groups.counts.clone()
    }

    /// The number of keys in all ranges, and of those that cannot expire during the run. None if that is not certain now.
    pub(crate) fn count_keys(&self) -> Option<(usize, usize)> {
        Census::take(self).filter(|_| !self.groups.is_in_doubt).map(|census| census.count())
    }

    /// A change that moves keys, and is likely to be accepted. None if the mesh has no groups yet.
    pub(crate) fn draw_group_change(&mut self) -> Option<GroupChange> {
        let dictionary = self.newest.as_ref()?.dictionary.clone();
        let table = dictionary.groups();
        let has_pin_group = table.groups().iter().any(|group| !dictionary.is_group_range(group.range));
        if dictionary.settings.pin_zero || table.wants_pin() || has_pin_group {
            return Some(GroupChange::Pin(!dictionary.settings.pin_zero && self.random.gen_ratio(1, 4)));
        }
        if self.groups.pins && self.random.gen_ratio(1, 4) {
            return Some(GroupChange::Pin(true));
        }
        let (name, texts) = *GROUPS.choose(&mut self.random)?;
        if table.named(name).is_some() && self.random.gen_ratio(3, 4) {
            return Some(remove_group(name));
        }
        // The first pattern has untouched keys.
        let others = texts[1..].iter().filter(|_| self.random.gen_ratio(2, 3));
        Some(add_group(name, texts[..1].iter().chain(others).copied().map(parse_pattern).collect()))
    }

    /// Orders a change through any running node, and ignores the result.
    pub(crate) fn order_group_change(&mut self, change: &GroupChange) {
        let Some(at) = self.any_running_host() else { return };
        self.log(at, || format!("is told to change the groups: {change:?}"));
        self.submit(at, Payload::Order(change.to_order()), Requester::Nobody, ORDER_TIMEOUT);
        self.schedule_listing();
        self.schedule_round_within(self.move_span());
    }

    /// Roughly how long after the order a move without faults ends.
    fn move_span(&self) -> Duration {
        self.network.weather.delay.1 * MOVE_DELAYS
    }

    /// A random host whose process runs.
    pub(crate) fn any_running_host(&mut self) -> Option<Host> {
        self.hosts().filter(|host| self.places[host.0].runs()).choose(&mut self.random)
    }

    /// Checks where the keys are, and lets the operator and the client of the untouched keys act.
    pub(super) fn sample_groups(&mut self) {
        if self.groups.are_used() {
            self.check_placement();
        }
        self.step_untouched();
        self.step_backups();
        if self.groups.next_change.is_some_and(|at| at <= self.now()) {
            self.groups.next_change = Some(self.now() + between(&mut self.random, PAUSE));
            if let Some(change) = self.draw_group_change() {
                self.order_group_change(&change);
            }
        }
    }

    fn check_placement(&mut self) {
        let Some(census) = Census::take(self) else { return };
        let (damage, is_settled) = (self.groups.untouched.find_damage(&census), census.is_settled());
        let misplaced = census.find_misplaced();
        let (now, groups) = (self.now(), &mut self.groups);
        if let Some(what) = damage {
            self.checkers.violate(now, "untouched_keys", what);
        }
        match misplaced {
            Some(what) if !groups.is_in_doubt => self.checkers.violate(now, "misplaced_keys", what),
            None if is_settled && groups.is_unsettled => {
                // Skip the generation in which the operations in doubt have ended.
                groups.losses += 2 * u64::from(groups.is_in_doubt);
                (groups.is_unsettled, groups.is_in_doubt) = (false, false);
                groups.count("group_placements_checked");
            }
            _ => {}
        }
    }

    /// Notes the table of a newly committed dictionary.
    pub(super) fn on_group_table(&mut self, dictionary: &Dictionary) {
        let (groups, table) = (&mut self.groups, dictionary.groups());
        if table.version() != groups.version {
            (groups.version, groups.is_unsettled) = (table.version(), true);
            groups.was_pinned |= dictionary.settings.pin_zero
                || table.groups().iter().any(|group| !dictionary.is_group_range(group.range));
            groups.count("group_table_changes");
        }
    }

    /// Notes that a range may have lost acknowledged writes. With `keeps_archived`, it still has all that were archived.
    pub(super) fn on_loss(&mut self, dictionary: &Dictionary, range: RangeId, chain: &Chain, keeps_archived: bool) {
        let groups = &mut self.groups;
        if dictionary.database_of(range) != Database::ZERO {
            return;
        }
        groups.untouched.on_loss(keeps_archived);
        groups.backups.on_loss();
        (groups.listing, groups.probe) = (None, None);
        if !groups.are_used() {
            return;
        }
        if groups.is_unsettled || chain.revived.is_some() {
            if !groups.is_in_doubt {
                groups.count("group_periods_in_doubt");
            }
            (groups.is_unsettled, groups.is_in_doubt, groups.was_in_doubt) = (true, true, true);
            groups.losses += 1;
        } else if usize::from(range.0) >= dictionary.sharded_ranges() {
            groups.losses += u64::from(dictionary.locator(Database::ZERO).ranges().any(|used| used == range));
        }
    }
}

#[cfg(test)]
mod tests {
    use keyval_messages::chain::{Change, Value};

    use super::*;
    use crate::client::Workload;

    #[test]
    fn random_changes_without_faults_settle_and_break_no_rule() {
        let mut world = World::of_three_nodes();
        world.add_client(Workload { others: 20, objects: 35, collections: 30, ..Workload::PLAIN }, Host(0));
        world.start_group_changes(true);
        world.advance(Duration::from_secs(90));
        world.stop_group_changes();
        assert!(world.until(Duration::from_secs(60), |world| world.are_groups_settled()));
        world.checkers.finish(world.now());
        assert_eq!(world.checkers.violation(), None);
        let names: Vec<_> = world.group_counts().into_keys().map(|name| &name["group_".len()..]).collect();
        let checks = ["backups_checked", "listings_checked", "placements_checked", "scans_checked"];
        assert_eq!(
            names,
            [&["backup_cuts_checked", "backup_logs_ended"][..], &checks, &["table_changes", "untouched_sets"]].concat()
        );
    }

    #[test]
    fn a_key_that_stays_at_its_source_is_found() {
        let mut world = World::of_three_nodes();
        world.advance(Duration::from_secs(20));
        world.order_group_change(&add_group("jobs", vec![parse_pattern("job:*")]));
        assert!(world.until(Duration::from_secs(30), |world| world.groups.version == 2 && !world.groups.is_unsettled));
        let range = world.key_map().range_of(b"job:1");
        let chain = world.newest_chain(range).expect("a chain").clone();
        for replica in chain.serving() {
            let host = world.find_host(replica.node).expect("it runs");
            world.tamper(host, range, &Change::Put("job:1".into(), Value { data: "stray".into(), expires_ms: None }));
        }
        world.check_placement();
        assert_eq!(world.checkers.violation().map(|violation| violation.checker), Some("misplaced_keys"));
    }
}
