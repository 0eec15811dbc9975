//! The messages between the services, and between the brokers, of two nodes.

use keyval_messages::monitoring::ReportRequest;
use keyval_messages::node::clients::{ActOnClients, ClientEffect, ClientPage, ControlClients, SelectClients};
use keyval_messages::node::evidence::{Combination, EvidenceReport, Examples, GetKeyUses, KeyUse, Shape, Usage};
use keyval_messages::node::group_change::Pattern;
use keyval_messages::node::load::{
    GetGroupsReport, GetLoad, GroupsStatus, MoveProgress, NodeLoad, RangeLoad, ScopeUsage, ShardedLoad,
};
use keyval_messages::node::rule_edit::Scope;
use keyval_messages::node::secrets::{LinkProofs, SecretProofs};
use keyval_messages::node::timeseries::{BlockKey, Entry, GetBlocks, GetDetails, GetDigests, Point, PointBatch, Tier};
use keyval_messages::node::{BrokerMessage, Call, FlushStep, NodeMessage, Notice, ServiceMessage, ServiceResponse};
use keyval_messages::pubsub::{Announcement, Interest, Topic};
use keyval_messages::tasks::Task;
use keyval_types::{Database, Instant, NodeId, RangeId};

use super::requests::{frame, read};

const ID: u64 = 9;
const BLOCK: BlockKey = BlockKey { tier: Tier::Medium, index: 4, series: NodeId(2) };

fn load() -> NodeLoad {
    let range = RangeId(40);
    let usage = ScopeUsage { bytes: 4, evicted_keys: 5 };
    NodeLoad {
        at: Instant(1),
        memory_limit: 2,
        memory_used: 3,
        scopes: vec![(Scope::Database(Database::ZERO), usage), (Scope::Group(range), usage)],
        sharded: ShardedLoad { ranges: 6, keys: 7, bytes: 8, commands: 9 },
        ranges: vec![RangeLoad { range, keys: 10, bytes: 11, commands: 12, multi_key: 13 }],
        forwarded: vec![(range, NodeId(2), 14)],
        workers: 15,
        moves: vec![(range, MoveProgress { permille: 16, keys_moved: 17 })],
        packed: None,
        large_ranges: Vec::new(),
        cluster_port_commands: 0,
        compression: Default::default(),
    }
}

fn evidence() -> EvidenceReport {
    let families = vec![Pattern::Prefix("a:".into()), Pattern::Key("b".into())];
    let mut examples = Examples::default();
    examples.add(b"b");
    let usage = Usage { combination: Combination { shape: Shape::Related, families }, count: 3, examples };
    EvidenceReport { usages: vec![usage], dropped: 1 }
}

fn batch() -> PointBatch {
    let entry = Entry(NodeId(2), Tier::Fine, 5, Point::sample(|_| 0.0, |_| 0));
    PointBatch { names: vec![(NodeId(2), "b".into())], entries: vec![entry] }
}

fn call<C: Call>(call: C, response: ServiceResponse) -> [ServiceMessage; 2] {
    assert!(C::response_from(response.clone()).is_some(), "{response:?} answers another request");
    [ServiceMessage::Request { id: ID, request: call.into_request() }, ServiceMessage::Response { id: ID, response }]
}

/// One line for each frame, which must also decode.
fn lines(messages: impl IntoIterator<Item = NodeMessage>) -> String {
    let line = |message: NodeMessage| {
        let bytes = frame(&message);
        assert_eq!(read(&bytes, &message), message);
        format!("{}\n", bytes.escape_ascii())
    };
    messages.into_iter().map(line).collect()
}

#[test]
fn calls_and_notices_keep_their_bytes() {
    let page = ClientPage { lines: "id=3\n".into(), ids: vec![3], effect: Some(ClientEffect::Kill), next: Some(4) };
    let unblock = ActOnClients { effect: ClientEffect::Unblock { with_error: true }, ids: vec![3] };
    let calls = [
        call(ReportRequest::Activity, ServiceResponse::Report("{}".into())),
        call(Task::Save, ServiceResponse::TaskDone(Err("no".into()))),
        call(GetGroupsReport, ServiceResponse::GroupsReport(Some("{}".into()))),
        call(GetGroupsReport, ServiceResponse::GroupsReport(None)),
        call(GetLoad, ServiceResponse::Load(load())),
        call(SelectClients { arguments: vec!["ab".into()], caller: 1, first: 2 }, ServiceResponse::ClientPage(page)),
        call(unblock, ServiceResponse::ClientCount(1)),
        call(GetDigests { after: Some(BLOCK) }, ServiceResponse::Digests(vec![(BLOCK, 7)])),
        call(GetBlocks(vec![BLOCK]), ServiceResponse::Blocks(batch())),
        call(GetDetails, ServiceResponse::Details("{}".into())),
    ];
    let notices = [
        Notice::GroupsStatus(GroupsStatus { load: load(), evidence: evidence() }),
        Notice::Secrets(SecretProofs { links: vec![LinkProofs { id: [1; 32], proofs: vec![[2; 32]] }] }),
        Notice::Samples(batch()),
    ];
    let messages = calls.into_iter().flatten().chain(notices.map(ServiceMessage::Notice));
    assert_eq!(lines(messages.map(NodeMessage::Service)), include_str!("golden/services.txt"));
}

#[test]
fn the_control_of_clients_keeps_its_bytes() {
    let pause = ControlClients::Pause { length: std::time::Duration::from_millis(1_500), holds_reads: true };
    let calls = [pause, ControlClients::Unpause, ControlClients::Disconnect];
    let messages = calls.into_iter().flat_map(|control| call(control, ServiceResponse::TaskDone(Ok(()))));
    assert_eq!(lines(messages.map(NodeMessage::Service)), include_str!("golden/control_clients.txt"));
}

#[test]
fn key_uses_keep_their_bytes() {
    let messages = call(GetKeyUses, ServiceResponse::KeyUses(vec![KeyUse { key: "k".into(), count: 3 }]));
    let [request, response] = messages.map(|message| frame(&message.into()).split_off(4));
    assert_eq!(request, b"\xa1\x08\xa1gService\xa1\x00\xa2\x00\t\x01\x05");
    assert_eq!(response, b"\xa1\x08\xa1gService\xa1\x01\xa2\x00\t\x01\xa1gKeyUses\x81\xa2\x00Ak\x01\x03");
}

#[test]
fn broker_messages_keep_their_bytes() {
    let interests = vec![Interest { topic: Topic::Pattern, name: "n*".into(), clients: 2 }];
    let messages = [
        BrokerMessage::Interests { version: 7, is_complete: true, interests },
        BrokerMessage::Confirmed { version: 7 },
        BrokerMessage::Announce(vec![Announcement::Flushed]),
    ];
    let steps = [FlushStep::Request(5), FlushStep::Report(5), FlushStep::Marker(5), FlushStep::Receipt(5)];
    let messages = messages.into_iter().chain(steps.map(BrokerMessage::Flush));
    assert_eq!(lines(messages.map(NodeMessage::Broker)), include_str!("golden/broker.txt"));
}
