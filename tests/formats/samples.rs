//! Values that several formats share. Neighbouring fields differ, so that swapping two of them changes the bytes.

use std::time::Duration;

use bytes::Bytes;
use keyval_messages::chain::{Change, Value};
use keyval_messages::election::{Membership, Snapshot};
use keyval_messages::events::{Event, EventKind, Observation, Observations};
use keyval_messages::ownership::{Addresses, GiveUp, MeshSettings, NodeDescriptor, OnTotalLoss, ReplicationMode, Role};
use keyval_types::{Epoch, Incarnation, MeshId, NodeId, RangeId, Sequence, Stamp, Term, Timing, Version};

use super::golden::Cases;

pub const MESH: MeshId = MeshId(0x0011_2233_4455_6677_8899_aabb_ccdd_eeff);
pub const A: NodeId = NodeId(0xa1a2_a3a4_a5a6_a7a8);
pub const B: NodeId = NodeId(0xb1);
pub const C: NodeId = NodeId(0xc1c2);
pub const LIFE: Incarnation = Incarnation(1_700_000_000_000);
pub const RANGE: RangeId = RangeId(300);
pub const EPOCH: Epoch = Epoch(70_000);
pub const TERM: Term = Term(6);
pub const VERSION: Version = Version(41);
pub const STAMP: Stamp = Stamp { epoch: Epoch(25), sequence: Sequence(5_000_000_000) };
pub const EXPIRY_MS: u64 = 4_102_444_800_000;
pub const KEY: Bytes = Bytes::from_static(b"key\x00\xff");
pub const DATA: Bytes = Bytes::from_static(b"value\r\n");

pub fn candidate(id: NodeId) -> NodeDescriptor {
    NodeDescriptor {
        id,
        incarnation: LIFE,
        name: format!("n{:x}", id.0),
        addresses: Addresses { peer: "h:1".into(), client: "h:2".into(), cluster: "h:3".into(), console: "h:4".into() },
        zone: "east".into(),
        host: String::new(),
        weight: 150,
        role: Role::Drone,
        archives: true,
        shares: false,
    }
}

pub fn settings() -> MeshSettings {
    MeshSettings {
        ranges: 16,
        timing: Timing { failure_timeout: Duration::from_millis(500), drift_ppm: 50_000 },
        factor: 2,
        min_copies: 1,
        mode: ReplicationMode::Value,
        on_total_loss: OnTotalLoss::Wait,
        give_up: GiveUp::ByCopies,
        repair_after: Duration::from_secs(15),
        voters: 5,
        node_expiry: Duration::from_secs(900),
        wait_for_members: Duration::from_secs(60),
        read_any: Some(Version(9)),
        read_any_until: Some(Version(4)),
        pin_zero: false,
    }
}

pub fn snapshot(data: Vec<u8>) -> Snapshot {
    let seats = Membership {
        voters: vec![A],
        learners: vec![B],
        outgoing: vec![A, C],
        learners_next: vec![C],
        auto_leave: true,
    };
    Snapshot { index: 1000, term: TERM, seats, data }
}

pub fn value(expires_ms: Option<u64>) -> Value {
    Value { data: DATA, expires_ms }
}

pub fn changes() -> Cases<Change> {
    let mut cases = variants!(Change: Clear, Put(KEY, value(None)), Delete(KEY), Expire(KEY, Some(EXPIRY_MS)),
        PutCollection(KEY, value(None)), PutElement(KEY, value(None)), DeleteElement(KEY));
    cases.push(("Change::PutCollection/expiring".into(), Change::PutCollection(KEY, value(Some(EXPIRY_MS)))));
    cases.push(("Change::PutElement/expiring".into(), Change::PutElement(KEY, value(Some(EXPIRY_MS)))));
    cases.push(("Change::Put/expiring".into(), Change::Put(KEY, value(Some(EXPIRY_MS)))));
    cases.push(("Change::Put/long-key".into(), Change::Put(vec![b'k'; 130].into(), value(None))));
    cases.push(("Change::Expire/persist".into(), Change::Expire(KEY, None)));
    cases
}

pub fn all_changes() -> Vec<Change> {
    changes().into_iter().map(|(_, change)| change).take(4).collect()
}

pub fn observations(kind: EventKind) -> Observations {
    let event = Event { kind, term: TERM, version: VERSION, node: Some(B), ranges: vec![RANGE], text: "why".into() };
    Observations { observer: A, incarnation: LIFE, events: vec![Observation { sequence: 4, age_ms: 300, event }] }
}
