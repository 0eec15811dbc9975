//! Pins each message in the form that release 0.3.0 knows, and in its bytes at level 10.

use keyval_messages::heartbeat::{HeartbeatMessage, LeaseRequestId};
use keyval_messages::node::backup_change::BackupChange;
use keyval_messages::node::group_change::GroupChange;
use keyval_messages::node::{CommanderMessage, HealthProblem, HeartbeatBody, LivenessMessage, MeshOrder};
use keyval_messages::ownership::Order;
use keyval_types::{Incarnation, NodeId, Term, Version};

use super::*;
use crate::codec;

fn assert_bytes(message: &ControlMessage, expected: &str) {
    let bytes = codec::encode(message);
    assert_eq!(bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>(), expected, "{message:?}");
    assert_eq!(codec::decode::<ControlMessage>(&bytes).as_ref(), Ok(message));
}

fn configure(key: &str, value: &str) -> Order {
    Order::Configure { key: key.into(), value: value.into() }
}

#[test]
fn messages_for_the_commander_keep_both_forms() {
    let order = |order| CommanderMessage::Order { id: 9, order };
    let withdraw = BackupChange::Register { process: (NodeId(1), Incarnation(2)), plan: None, wall_ms: 4 };
    let cases = [
        (order(Order::Resume.into()), 9, Order::Resume, "a169436f6d6d616e646572a100a2000901a16541646d696e03"),
        (
            order(GroupChange::Keep("jobs".into()).to_order()),
            9,
            configure("groups.change", "a1644b656570646a6f6273"),
            "a169436f6d6d616e646572a100a2000901a16647726f757073a1644b656570646a6f6273",
        ),
        (
            order(MeshOrder::Backups(withdraw)),
            9,
            configure("backup.change", "a100a30082010201f60204"),
            "a169436f6d6d616e646572a100a2000901a1674261636b757073a100a30082010201f60204",
        ),
        (
            CommanderMessage::AdoptedTransition(Version(7)),
            0,
            configure("lease_terms.transition", "7"),
            "a169436f6d6d616e646572a17141646f707465645472616e736974696f6e07",
        ),
    ];
    for (message, id, order, bytes) in cases {
        let message = ControlMessage::Commander(message);
        let released = PeerMessage::Ownership(OwnershipMessage::Order { id, order });
        assert_bytes(&message, bytes);
        assert_eq!(encode(message.clone()), released);
        assert_eq!(decode(released), Some(message));
    }
}

#[test]
fn an_order_is_no_report_and_a_malformed_change_is_no_change() {
    for order in
        [configure("lease_terms.transition", "7"), configure("groups.change", "0g"), configure("backup.change", "")]
    {
        assert_eq!(decode_for_commander(9, order.clone()), CommanderMessage::Order { id: 9, order: order.into() });
    }
}

#[test]
fn health_problems_keep_both_forms() {
    let message = ControlMessage::Heartbeat(LivenessMessage::Beacon(HeartbeatBody {
        term: Term(1),
        commander: None,
        version: Version(2),
        ask: LeaseRequestId { life: Incarnation(3), number: 4 },
        hears: 5,
        ailing: vec![
            HealthProblem::BrokenLink("b".into()),
            HealthProblem::ArchiveFailed,
            HealthProblem::Other("disk".into()),
        ],
        streamed: 6,
        progress: None,
        filled: 7,
        others_ailing: vec![(NodeId(8), vec![HealthProblem::ArchiveFailed])],
        stores: Default::default(),
        wall_ms: None,
        skewed_clocks: Vec::new(),
        forecast: None,
        indexed: None,
        all_indexed: None,
        doubts: Vec::new(),
    }));
    assert_bytes(
        &message,
        "a169486561727462656174a166426561636f6ea9000101f6020203a20003010404050583a16a4272\
         6f6b656e4c696e6b616201a1654f74686572646469736b06060807098182088101",
    );
    let released = encode(message.clone());
    let PeerMessage::Heartbeat(HeartbeatMessage::Beacon(payload)) = &released else { panic!("{released:?}") };
    let archive = "ArchiveFailed: healthy drones take over this node's ranges until its archive works reliably";
    assert_eq!(payload.ailing, ["LinkBroken: no messages arrive from b", archive, "disk"]);
    assert_eq!(payload.others_ailing, [(NodeId(8), vec![archive.to_owned()])]);
    assert_eq!(decode(released), Some(message));
}
