//! What feature level 12 sends to judge links.

use keyval_messages::heartbeat::LeaseRequestId;
use keyval_messages::node::{ControlMessage, HealthProblem, HeartbeatBody, LinkSymptom, LivenessMessage, NodeMessage};

use super::golden::{Golden, case, wrap};
use super::requests::{frame, read};
use super::samples::*;

fn liveness(message: LivenessMessage) -> NodeMessage {
    NodeMessage::Control(ControlMessage::Heartbeat(message))
}

fn plain_heartbeat() -> HeartbeatBody {
    HeartbeatBody {
        term: TERM,
        commander: Some(A),
        version: VERSION,
        ask: LeaseRequestId { life: LIFE, number: 8 },
        hears: 2,
        ailing: Vec::new(),
        streamed: 0,
        progress: None,
        filled: 0,
        others_ailing: Vec::new(),
        stores: Default::default(),
        wall_ms: None,
        skewed_clocks: Vec::new(),
        forecast: None,
        indexed: None,
        all_indexed: None,
        doubts: Vec::new(),
    }
}

#[test]
fn link_checks_keep_their_bytes() {
    let beacon = |body| liveness(LivenessMessage::Beacon(body));
    let ailing = |problem| beacon(HeartbeatBody { ailing: vec![problem], ..plain_heartbeat() });
    let symptoms = variants!(LinkSymptom: Unanswered, Late(500), NoData, Slow(100));
    let messages = [
        case("KeepAlive", NodeMessage::KeepAlive(DATA)),
        case("Overloaded", liveness(LivenessMessage::Overloaded)),
        case("Beacon/doubts", beacon(HeartbeatBody { doubts: vec![B], ..plain_heartbeat() })),
        case("Beacon/failing-commands", ailing(HealthProblem::FailingCommands { is_total: true })),
        wrap(symptoms, |symptom| ailing(HealthProblem::PoorLink("node2".into(), symptom))),
        case("Beacon/slow-disk", ailing(HealthProblem::SlowDisk { sync_ms: 2_000, blocks_writes: true })),
        case("Beacon/waiting-writes", ailing(HealthProblem::WaitingWrites { is_mesh_busy: true })),
        case("Beacon/has-clients", ailing(HealthProblem::HasClients)),
        case("WatchLink", liveness(LivenessMessage::WatchLink)),
    ];
    Golden::open("links.txt").check(messages.concat(), frame, read).finish();
}
