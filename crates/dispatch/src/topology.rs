//! `CLIENT MAINT_NOTIFICATIONS`: push frames that tell cluster clients which slots have a new primary.
//!
//! - Each `SMIGRATED` costs a client a map read and new connections, so changes are gathered until the slots have stood still briefly.
//! - Its sequence number is the dictionary version of the latest move. All nodes thus give one change the same number, and a client
//!   that is connected to several handles it once.
//! - Each `SMIGRATING` is followed by one `SMIGRATED`, or by `MIGRATED` if nothing has moved.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use keyval_dictionary::Dictionary;
use keyval_messages::client::Reply;
use keyval_messages::ownership::Member;
use keyval_resp::{self as resp, Protocol};
use keyval_types::{Instant, NodeId, RangeId, Version};

use super::action::ran;
use super::cluster::host_and_port;
use super::errors;
use super::spec::{DEFAULTS, Flags, Spec, Work};
use super::view::ConnectionState;

/// Moves are announced once no primary has changed for this long. node-redis fails if a frame names a new node while it is still
/// connecting to that node for an earlier frame.
const QUIET: Duration = Duration::from_millis(150);

/// Or this long after the first of them.
const MAX_DELAY: Duration = Duration::from_secs(2);

const ENDPOINT_TYPES: [&str; 5] = ["internal-ip", "internal-fqdn", "external-ip", "external-fqdn", "none"];

pub(super) const MAINT_NOTIFICATIONS: Spec = Spec {
    name: "client|maint_notifications",
    arity: -3,
    flags: Flags::NOSCRIPT.and(Flags::LOADING).and(Flags::STALE),
    categories: &["connection"],
    group: "connection",
    since: "7.2.0",
    summary: "Turns on push frames about moved slots. Only the cluster port sends them.",
    work: Work::Connection(|state, _, args| ran(subscribe(state, &args[2..]))),
    ..DEFAULTS
};

/// `CLIENT MAINT_NOTIFICATIONS ON [moving-endpoint-type type] | OFF`
fn subscribe(state: &mut ConnectionState, options: &[Bytes]) -> Result<Reply, Reply> {
    let is = |word: &Bytes, name: &str| word.eq_ignore_ascii_case(name.as_bytes());
    // The type is the client's guess. The frames have the addresses of `CLUSTER SLOTS`.
    let is_type = |name, value| is(name, "moving-endpoint-type") && ENDPOINT_TYPES.iter().any(|known| is(value, known));
    let is_on = match options {
        [switch] if is(switch, "OFF") => false,
        [switch] if is(switch, "ON") => true,
        [switch, name, value] if is(switch, "ON") && is_type(name, value) => true,
        _ => return Err(errors::syntax()),
    };
    if is_on && state.protocol != Protocol::Resp3 {
        return Err(Reply::error("ERR maintenance notifications need RESP3; send HELLO 3 first"));
    }
    state.wants_topology = is_on;
    Ok(Reply::ok())
}

/// A frame for the subscribed connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    kind: Kind,
    frame: Bytes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Started,
    Moved,
    CalledOff,
}

impl Notice {
    fn new(kind: Kind, sequence: Version, detail: Option<Reply>) -> Self {
        let name = match kind {
            Kind::Started => "SMIGRATING",
            Kind::Moved => "SMIGRATED",
            Kind::CalledOff => "MIGRATED",
        };
        let elements = [Reply::text(name), Reply::Integer(sequence.0 as i64)].into_iter().chain(detail).collect();
        let mut frame = BytesMut::new();
        resp::encode(&Reply::Array(elements), Protocol::Resp3, &mut frame);
        // A push differs from an array only in its first byte.
        frame[0] = b'>';
        Self { kind, frame: frame.freeze() }
    }

    /// The bytes for one connection, if any. `is_migrating` says whether that has received a start and no end yet.
    pub fn frame(&self, is_migrating: &mut bool) -> Option<&[u8]> {
        let was_migrating = std::mem::replace(is_migrating, self.kind == Kind::Started);
        (self.kind == Kind::Moved || was_migrating != *is_migrating).then_some(&self.frame)
    }
}

/// Turns the successive dictionaries of a node into notices.
#[derive(Debug, Default)]
pub struct Announcer {
    /// The address of each sharded range's primary, as last announced.
    announced: Vec<Option<Arc<str>>>,
    /// The same as of the latest dictionary. A range without a primary keeps its last one.
    latest: Vec<Option<Arc<str>>>,
    /// When the first and the last change that is not announced were seen.
    changed: Option<(Instant, Instant)>,
    is_migrating: bool,
}

impl Announcer {
    /// When [`Announcer::step`] must be called although the dictionary is the same.
    pub fn deadline(&self) -> Option<Instant> {
        self.changed.map(|(first, last)| (last + QUIET).min(first + MAX_DELAY))
    }

    /// The notices that are due, given the dictionary that the node serves.
    pub fn step(&mut self, now: Instant, dictionary: &Dictionary) -> Vec<Notice> {
        self.observe(now, dictionary);
        let mut notices = Vec::new();
        if self.deadline().is_some_and(|deadline| deadline <= now) {
            notices.extend(self.moves(dictionary));
            self.is_migrating &= notices.is_empty();
            (self.announced, self.changed) = (self.latest.clone(), None);
        }
        let unsettled =
            dictionary.sharded().filter(|(range, _)| self.has_moved(*range) || may_move(*range, dictionary));
        let slots = slot_list(unsettled.map(|(range, _)| range), dictionary);
        match (std::mem::replace(&mut self.is_migrating, !slots.is_empty()), slots.is_empty()) {
            (false, false) => notices.push(Notice::new(Kind::Started, dictionary.version, Some(Reply::text(slots)))),
            (true, true) => notices.push(Notice::new(Kind::CalledOff, dictionary.version, None)),
            _ => {}
        }
        notices
    }

    fn observe(&mut self, now: Instant, dictionary: &Dictionary) {
        let addresses: BTreeMap<NodeId, Arc<str>> =
            dictionary.roster.iter().filter_map(|(id, member)| Some((*id, address(member)?))).collect();
        let primaries = dictionary.sharded().map(|(range, _)| addresses.get(&dictionary.primary_of(range)?));
        if self.latest.is_empty() {
            self.latest = primaries.map(|primary| primary.cloned()).collect();
            self.announced = self.latest.clone();
            return;
        }
        for (latest, primary) in self.latest.iter_mut().zip(primaries) {
            if primary.is_some() && primary != latest.as_ref() {
                *latest = primary.cloned();
                self.changed = Some((self.changed.map_or(now, |(first, _)| first), now));
            }
        }
    }

    fn has_moved(&self, range: RangeId) -> bool {
        self.announced[usize::from(range.0)] != self.latest[usize::from(range.0)]
    }

    fn moves(&self, dictionary: &Dictionary) -> Option<Notice> {
        let mut moves = BTreeMap::<(&str, &str), Vec<RangeId>>::new();
        for (range, _) in dictionary.sharded().filter(|(range, _)| self.has_moved(*range)) {
            let index = usize::from(range.0);
            if let Some(pair) = self.announced[index].as_deref().zip(self.latest[index].as_deref()) {
                moves.entry(pair).or_default().push(range);
            }
        }
        let sequence = (!moves.is_empty()).then(|| dictionary.slots_changed());
        let entries = moves.into_iter().map(|((from, to), ranges)| {
            Reply::Array(vec![Reply::text(from), Reply::text(to), Reply::text(slot_list(ranges, dictionary))])
        });
        Some(Notice::new(Kind::Moved, sequence?, Some(Reply::Array(entries.collect()))))
    }
}

/// The cluster port as clients name a node: without brackets around an IPv6 host.
fn address(member: &Member) -> Option<Arc<str>> {
    host_and_port(&member.node.addresses.cluster).map(|(host, port)| format!("{host}:{port}").into())
}

/// Whether the primary has failed, and has no stand-in yet.
fn may_move(range: RangeId, dictionary: &Dictionary) -> bool {
    !dictionary.primary_of(range).and_then(|node| dictionary.member(node)).is_some_and(Member::serves)
}

/// The slots of ascending ranges, like `0-15,48-63`.
fn slot_list(ranges: impl IntoIterator<Item = RangeId>, dictionary: &Dictionary) -> String {
    let mut runs: Vec<(u16, u16)> = Vec::new();
    for (first, last) in ranges.into_iter().map(|range| range.slots(dictionary.sharded_ranges())) {
        match runs.last_mut() {
            Some(run) if run.1 + 1 == first.0 => run.1 = last.0,
            _ => runs.push((first.0, last.0)),
        }
    }
    let text = |(first, last): (u16, u16)| if first == last { first.to_string() } else { format!("{first}-{last}") };
    runs.into_iter().map(text).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use keyval_messages::ownership::{Addresses, MemberState, MeshSettings, NodeDescriptor, Role};
    use keyval_types::{Incarnation, MeshId};

    use super::*;

    fn candidate(id: u64) -> NodeDescriptor {
        NodeDescriptor {
            id: NodeId(id),
            incarnation: Incarnation(1),
            name: format!("n{id}"),
            addresses: Addresses { cluster: format!("h:{id}"), ..Addresses::default() },
            zone: String::new(),
            host: String::new(),
            weight: 100,
            role: Role::Drone,
            archives: false,
            shares: false,
        }
    }

    /// Two nodes, of which the first heads all 16 ranges.
    fn start() -> (Announcer, Dictionary) {
        let settings = MeshSettings { ranges: 16, ..MeshSettings::default() };
        let (mut announcer, mut dictionary) =
            (Announcer::default(), Dictionary::bootstrap(MeshId(1), settings, candidate(1)));
        dictionary.roster.insert(NodeId(2), Member::new(1, candidate(2), MemberState::Up));
        assert_eq!(announcer.step(Instant(0), &dictionary), []);
        (announcer, dictionary)
    }

    fn hand_over(dictionary: &mut Dictionary, range: usize, to: u64) {
        dictionary.version = dictionary.version.next();
        let chain = Arc::make_mut(&mut dictionary.chains[range]);
        (chain.holders[0].node, chain.changed) = (NodeId(to), dictionary.version);
    }

    /// The frames at this time, without their length prefixes.
    fn frames(announcer: &mut Announcer, ms: u64, dictionary: &Dictionary) -> String {
        let notices = announcer.step(Instant(0) + Duration::from_millis(ms), dictionary);
        let text: String = notices.iter().map(|notice| String::from_utf8_lossy(&notice.frame)).collect();
        text.lines().filter(|line| !line.starts_with(['$', '*'])).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn moves_in_quick_succession_are_announced_together_under_the_version_of_the_last() {
        let (mut announcer, mut dictionary) = start();
        hand_over(&mut dictionary, 0, 2);
        assert_eq!(frames(&mut announcer, 0, &dictionary), ">3 SMIGRATING :2 0-1023");
        [1, 3].into_iter().for_each(|range| hand_over(&mut dictionary, range, 2));
        assert_eq!([100, 200].map(|ms| frames(&mut announcer, ms, &dictionary)), ["", ""]);
        dictionary.version = Version(9);
        assert_eq!(frames(&mut announcer, 250, &dictionary), ">3 SMIGRATED :4 h:1 h:2 0-2047,3072-4095");
        assert_eq!(announcer.deadline(), None);
    }

    #[test]
    fn endless_moves_are_announced_after_a_bounded_delay() {
        let (mut announcer, mut dictionary) = start();
        let mut move_next = |step: u64| {
            hand_over(&mut dictionary, step as usize % 16, 2 - step / 16);
            frames(&mut announcer, step * 100, &dictionary)
        };
        assert_eq!((0..30).find(|step| move_next(*step).contains("SMIGRATED")), Some(20));
    }

    #[test]
    fn a_suspicion_that_passes_is_ended_only_on_the_connections_that_saw_it_start() {
        let (mut announcer, mut dictionary) = start();
        let [started, ended] = [MemberState::Suspect, MemberState::Up].map(|standing| {
            dictionary.roster.get_mut(&NodeId(1)).expect("the founder").standing = standing;
            announcer.step(Instant(0), &dictionary).remove(0)
        });
        let mut is_migrating = false;
        assert_eq!(ended.frame(&mut is_migrating), None);
        assert_eq!(started.frame(&mut is_migrating), Some(&b">3\r\n$10\r\nSMIGRATING\r\n:1\r\n$7\r\n0-16383\r\n"[..]));
        assert_eq!(ended.frame(&mut is_migrating), Some(&b">2\r\n$8\r\nMIGRATED\r\n:1\r\n"[..]));
    }
}
