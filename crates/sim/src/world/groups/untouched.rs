//! A set of keys that is written once, and that afterwards only moves touch.
//!
//! Once the archives have the set, each key must be in exactly one range with its value and expiry, every `SCAN` must return it, and
//! no keyspace notification may name it. Only a loss of archived writes excuses that (guard K5 in docs/internals/protocol.md). A new set then
//! takes its place.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use keyval_engine::keyspace::Keyspace;
use keyval_messages::client::Reply;
use keyval_store::store::Archiving;
use keyval_types::RangeId;
use rand::Rng;

use super::census::{Census, FAR_FUTURE_MS};
use crate::clock::Time;
use crate::network::between;
use crate::world::{RequestOutcome, Requester, World};

const KEYS: usize = 32;

/// Every nth key is a hash.
const HASH_PERIOD: usize = 7;

/// With its padded values, a hash is too large to be packed.
const FIELDS: usize = 30;

const TIMEOUT: Duration = Duration::from_secs(12);

/// The least time between the writes of two sets.
const WRITE_INTERVAL: Duration = Duration::from_secs(2);

/// The longest pause before a scan, or in the middle of one. It is long enough for a move to begin and end.
const MAX_SCAN_PAUSE: Duration = Duration::from_secs(4);

/// The value, or the fields and values, and the expiry of a key.
type Contents = (BTreeMap<Vec<u8>, Vec<u8>>, Option<u64>);

#[derive(Debug, Default)]
enum Phase {
    #[default]
    Missing,
    /// The id of the request in flight, and the commands that follow it.
    Writing(u64, VecDeque<Vec<Bytes>>),
    /// Acknowledged, but perhaps not archived.
    Written,
    Safe,
}

#[derive(Debug, Default)]
struct Scan {
    /// None at the start.
    cursor: Option<Bytes>,
    request: Option<u64>,
    seen: BTreeSet<Bytes>,
}

/// The current set of untouched keys, and the client that writes and scans it.
#[derive(Debug, Default)]
pub(super) struct Untouched {
    /// Whether the client sends commands.
    pub works: bool,
    /// The number of the set, which is a part of its keys.
    set: u64,
    /// Whether a write of this set was sent. It may still arrive, so another attempt needs a new set.
    is_begun: bool,
    phase: Phase,
    scan: Scan,
    /// When the client next writes or scans.
    due: Time,
}

fn key_name(set: u64, index: usize) -> String {
    format!("kept:{}:{set}:{index}", ["a", "b", "c", "d"][index % 4])
}

fn expected(index: usize) -> Contents {
    let pair = |field: usize| (format!("field{field}").into_bytes(), format!("{field:020}:{index:020}").into_bytes());
    let elements = match index.is_multiple_of(HASH_PERIOD) {
        true => (0..FIELDS).map(pair).collect(),
        false => [(Vec::new(), index.to_string().into_bytes())].into(),
    };
    (elements, Some(FAR_FUTURE_MS + index as u64))
}

fn contents(keyspace: &Keyspace, key: &str) -> Option<Contents> {
    let entry = keyspace.peek(key.as_bytes())?;
    let elements = match keyspace.collection(entry) {
        Some(hash) => hash.iter().map(|field| (field.subkey.to_vec(), field.value.slice().to_vec())).collect(),
        None => [(Vec::new(), entry.data().to_vec())].into(),
    };
    Some((elements, entry.to_value().expires_ms))
}

/// The commands that write a set, after one for each key of the previous set that deletes it.
fn commands(set: u64) -> VecDeque<Vec<Bytes>> {
    let mut all: VecDeque<Vec<Bytes>> =
        (0..KEYS).map(|index| vec!["DEL".into(), key_name(set.wrapping_sub(1), index).into()]).collect();
    for index in 0..KEYS {
        let (key, (elements, expiry)) = (Bytes::from(key_name(set, index)), expected(index));
        let name = if index.is_multiple_of(HASH_PERIOD) { "HSET" } else { "SET" };
        let arguments = elements.into_iter().flat_map(|(field, value)| [field, value]).filter(|it| !it.is_empty());
        all.push_back([Bytes::from(name), key.clone()].into_iter().chain(arguments.map(Bytes::from)).collect());
        all.extend(expiry.map(|at| vec!["PEXPIREAT".into(), key, at.to_string().into()]));
    }
    all
}

impl Untouched {
    /// Gives up the set, unless it must survive the loss.
    pub fn on_loss(&mut self, keeps_archived: bool) {
        if !(keeps_archived && self.is_safe()) {
            self.phase = Phase::Missing;
        }
    }

    pub fn is_safe(&self) -> bool {
        matches!(self.phase, Phase::Safe)
    }

    pub fn keys(&self) -> impl Iterator<Item = String> + use<> {
        let set = self.set;
        (0..KEYS).map(move |index| key_name(set, index))
    }

    /// Describes a key that is in no range, is in several, or has changed.
    pub fn find_damage(&self, census: &Census<'_>) -> Option<String> {
        self.keys().enumerate().filter(|_| self.is_safe()).find_map(|(index, key)| {
            let found: Vec<(RangeId, Contents)> =
                census.heads.iter().filter_map(|(range, keys)| Some((*range, contents(keys, &key)?))).collect();
            match &found[..] {
                [(_, only)] if *only == expected(index) => None,
                [(range, (elements, expiry))] => {
                    Some(format!("{key} has changed in range {range}: {} elements, expiry {expiry:?}", elements.len()))
                }
                all => Some(format!("{key} is in the ranges {:?}", all.iter().map(|it| it.0).collect::<Vec<_>>())),
            }
        })
    }
}

impl World {
    pub(super) fn step_untouched(&mut self) {
        let untouched = &self.groups.untouched;
        if !untouched.works || untouched.due > self.now() {
            return;
        }
        match untouched.phase {
            Phase::Missing => self.write_untouched(),
            Phase::Written if self.are_untouched_archived() => {
                (self.groups.untouched.phase, self.groups.untouched.scan) = (Phase::Safe, Scan::default());
                self.groups.count("group_untouched_sets");
            }
            Phase::Safe if untouched.scan.request.is_none() => self.continue_scan(),
            _ => {}
        }
    }

    fn write_untouched(&mut self) {
        if !self.is_served() {
            return;
        }
        self.turn_notifications_on();
        self.groups.untouched.due = self.now() + WRITE_INTERVAL;
        let untouched = &mut self.groups.untouched;
        untouched.set += u64::from(std::mem::take(&mut untouched.is_begun));
        let all = commands(untouched.set);
        self.continue_writing(all);
    }

    /// Sends one command at a time, because nodes with narrow limits refuse a long pipeline.
    fn continue_writing(&mut self, mut commands: VecDeque<Vec<Bytes>>) {
        self.groups.untouched.phase = match (commands.pop_front(), self.any_running_host()) {
            (None, _) => Phase::Written,
            (Some(command), Some(at)) if self.groups.untouched.works => {
                self.groups.untouched.is_begun |= command[0] != "DEL";
                Phase::Writing(self.send_command(at, command, Requester::Nobody, TIMEOUT), commands)
            }
            _ => Phase::Missing,
        };
    }

    /// Whether the archive of every serving replica has the keys of its range, while no key moves.
    fn are_untouched_archived(&self) -> bool {
        let is_archived = |(index, key): (usize, String)| {
            let range = self.range_of(key.as_bytes());
            let mut replicas = self.newest_chain(range).into_iter().flat_map(|chain| chain.serving());
            replicas.all(|replica| {
                self.find_host(replica.node).map(|host| &self.places[host.0]).is_some_and(|place| {
                    let archived = place.archive.copy(range).filter(|(copy, _)| copy.whole);
                    place.spec.limits.archiving == Archiving::Off
                        || archived.and_then(|(_, keys)| contents(keys, &key)) == Some(expected(index))
                })
            })
        };
        Census::take(self).is_some_and(|census| census.is_settled())
            && self.groups.untouched.keys().enumerate().all(is_archived)
    }

    fn continue_scan(&mut self) {
        let Some(at) = self.any_running_host() else { return };
        let cursor = self.groups.untouched.scan.cursor.clone().unwrap_or(Bytes::from_static(b"0"));
        let count = Bytes::from(self.random.gen_range(4..60_u32).to_string());
        let command = vec!["SCAN".into(), cursor, "COUNT".into(), count];
        self.groups.untouched.scan.request = Some(self.send_command(at, command, Requester::Nobody, TIMEOUT));
    }

    /// Handles the outcome of a request, if the client of the untouched keys has sent it.
    pub(in crate::world) fn on_untouched_outcome(&mut self, id: u64, outcome: &RequestOutcome) {
        let untouched = &mut self.groups.untouched;
        match &mut untouched.phase {
            Phase::Writing(request, left) if *request == id => {
                let left = std::mem::take(left);
                match outcome {
                    RequestOutcome::Reply(Reply::Simple(_) | Reply::Integer(_)) => self.continue_writing(left),
                    _ => untouched.phase = Phase::Missing,
                }
            }
            Phase::Safe if untouched.scan.request == Some(id) => {
                untouched.scan.request = None;
                // After a failure, the next sample repeats the request.
                if let RequestOutcome::Reply(Reply::Array(page)) = outcome {
                    self.on_page(page);
                }
            }
            _ => {}
        }
    }

    fn on_page(&mut self, page: &[Reply]) {
        let [Reply::Bulk(cursor), Reply::Array(keys)] = page else { panic!("SCAN returned {page:?}") };
        let (now, untouched) = (self.now(), &mut self.groups.untouched);
        let keys = keys.iter().filter_map(|key| if let Reply::Bulk(key) = key { Some(key.clone()) } else { None });
        untouched.scan.seen.extend(keys);
        untouched.scan.cursor = Some(cursor.clone());
        let has_ended = cursor == "0";
        if has_ended {
            let seen = std::mem::take(&mut untouched.scan).seen;
            if let Some(key) = untouched.keys().find(|key| !seen.contains(key.as_bytes())) {
                self.checkers.violate(now, "complete_scans", format!("a whole SCAN has not returned {key}"));
            }
            self.groups.count("group_scans_checked");
        }
        if has_ended || self.random.gen_ratio(1, 20) {
            self.groups.untouched.due = now + between(&mut self.random, (Duration::ZERO, MAX_SCAN_PAUSE));
        } else if self.groups.untouched.works {
            self.continue_scan();
        }
    }

    /// Checks that a keyspace notification does not name an untouched key.
    pub(in crate::world) fn check_notification(&mut self, channel: &[u8], key: &[u8]) {
        let untouched = &self.groups.untouched;
        if untouched.is_safe() && key.starts_with(b"kept:") && untouched.keys().any(|it| it.as_bytes() == key) {
            let what = format!("{} is notified on {}", key.escape_ascii(), channel.escape_ascii());
            self.checkers.violate(self.queue.now(), "untouched_keys", what);
        }
    }

    /// Whether the run checks untouched keys.
    pub(in crate::world) fn has_untouched_keys(&self) -> bool {
        self.groups.untouched.works || self.groups.untouched.is_begun
    }
}
