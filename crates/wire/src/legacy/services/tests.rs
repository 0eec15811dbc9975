//! The forms of level 9 are spelled out as release 0.3.0 writes and reads them.

use bytes::BytesMut;
use keyval_messages::monitoring::ReportRequest;
use keyval_messages::node::clients::{ActOnClients, ClientEffect, ClientPage, SelectClients};
use keyval_messages::node::evidence::{Combination, EvidenceReport, Examples, GetKeyUses, KeyUse, Shape, Usage};
use keyval_messages::node::group_change::Pattern;
use keyval_messages::node::load::{
    GetGroupsReport, GetLoad, MoveProgress, NodeLoad, RangeLoad, ScopeUsage, ShardedLoad,
};
use keyval_messages::node::rule_edit::Scope;
use keyval_messages::node::secrets::{LinkProofs, SecretProofs};
use keyval_messages::node::timeseries::{BlockKey, Entry, GetBlocks, GetDetails, GetDigests, Point, Tier};
use keyval_messages::node::{Call, NodeMessage};
use keyval_messages::peer::Lane;
use keyval_messages::tasks::Task;
use keyval_types::{Database, Instant, NodeId, RangeId};

use super::*;
use crate::{envelope, legacy};

const ID: u64 = 9;
const BLOCK: BlockKey = BlockKey { tier: Tier::Medium, index: 4, series: NodeId(2) };
const BLOCK_JSON: &str = r#"{"tier":"Medium","index":4,"series":2}"#;

const LOAD_JSON: &str = concat!(
    r#"{"at":1,"memory_limit":2,"memory_used":3,"#,
    r#""scopes":[[{"Database":0},{"bytes":4,"evicted_keys":5}],[{"Group":40},{"bytes":4,"evicted_keys":5}]],"#,
    r#""sharded":{"ranges":6,"keys":7,"bytes":8,"commands":9},"#,
    r#""ranges":[{"range":40,"keys":10,"bytes":11,"commands":12,"multi_key":13}],"#,
    r#""forwarded":[[40,2,14]],"workers":15,"moves":[[40,{"permille":16,"keys_moved":17}]]}"#,
);

const EVIDENCE_JSON: &str = concat!(
    r#"{"usages":[{"combination":{"shape":"Related","families":[{"Prefix":[97,58]},{"Key":[98]}]},"#,
    r#""count":3,"examples":[[98]]}],"dropped":1}"#,
);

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

/// The point is 32 floats in Base64: a one, and zeros.
fn batch_json() -> String {
    format!(r#"{{"names":[[2,"b"]],"entries":[[2,"Fine",5,"AACAPw{}="]]}}"#, "A".repeat(165))
}

fn released(id: u64, json: &str) -> PeerMessage {
    PeerMessage::Monitoring(MonitoringMessage::Report { id, json: json.into() })
}

/// A call, with its two messages at level 9.
struct Case {
    request: ServiceRequest,
    response: ServiceResponse,
    released_request: PeerMessage,
    released_response: PeerMessage,
}

fn case<C: Call>(call: C, released_request: PeerMessage, response: ServiceResponse, json: &str) -> Case {
    assert!(C::response_from(response.clone()).is_some(), "{response:?} answers another request");
    Case { request: call.into_request(), response, released_request, released_response: released(ID, json) }
}

fn calls() -> Vec<Case> {
    let groups = |question| released(u64::MAX, &format!(r#"{{"Ask":{{"id":9,"question":"{question}"}}}}"#));
    let clients = |request| released(u64::MAX - 16, &format!("[9,{request}]"));
    let timeseries =
        |question: &str| released(u64::MAX - 600, &format!(r#"{{"Ask":{{"id":9,"question":{question}}}}}"#));
    let page = ClientPage { lines: "id=3\n".into(), ids: vec![3], effect: Some(ClientEffect::Kill), next: Some(4) };
    vec![
        case(
            ReportRequest::Activity,
            PeerMessage::Monitoring(MonitoringMessage::Request { id: ID, request: ReportRequest::Activity }),
            ServiceResponse::Report("{}".into()),
            "{}",
        ),
        Case {
            request: Task::Save.into_request(),
            response: ServiceResponse::TaskDone(Err("no".into())),
            released_request: PeerMessage::Ownership(OwnershipMessage::Task { id: ID, task: Task::Save }),
            released_response: PeerMessage::Ownership(OwnershipMessage::TaskDone { id: ID, result: Err("no".into()) }),
        },
        case(GetGroupsReport, groups("Groups"), ServiceResponse::GroupsReport(Some("{}".into())), "{}"),
        case(GetGroupsReport, groups("Groups"), ServiceResponse::GroupsReport(None), "null"),
        case(GetLoad, groups("Load"), ServiceResponse::Load(load()), LOAD_JSON),
        case(
            SelectClients { arguments: vec!["ab".into()], caller: 1, first: 2 },
            clients(r#"{"Select":{"arguments":[[97,98]],"caller":1,"first":2}}"#),
            ServiceResponse::ClientPage(page),
            r#"{"lines":"id=3\n","ids":[3],"effect":"Kill","next":4}"#,
        ),
        case(
            ActOnClients { effect: ClientEffect::Unblock { with_error: true }, ids: vec![3] },
            clients(r#"{"Act":{"effect":{"Unblock":{"with_error":true}},"ids":[3]}}"#),
            ServiceResponse::ClientCount(1),
            "1",
        ),
        case(
            GetDigests { after: Some(BLOCK) },
            timeseries(&format!(r#"{{"Digests":{{"after":{BLOCK_JSON}}}}}"#)),
            ServiceResponse::Digests(vec![(BLOCK, 7)]),
            &format!("[[{BLOCK_JSON},7]]"),
        ),
        case(
            GetBlocks(vec![BLOCK]),
            timeseries(&format!(r#"{{"Blocks":[{BLOCK_JSON}]}}"#)),
            ServiceResponse::Blocks(batch()),
            &batch_json(),
        ),
        case(GetDetails, timeseries(r#""Details""#), ServiceResponse::Details("{}".into()), "{}"),
    ]
}

/// Each notice with its form at level 9.
fn notices() -> Vec<(Notice, PeerMessage)> {
    let proofs = SecretProofs { links: vec![LinkProofs { id: [1; 32], proofs: vec![[2; 32]] }] };
    let proofs_json =
        format!(r#"{{"links":[{{"id":[{}],"proofs":[[{}]]}}]}}"#, ["1"; 32].join(","), ["2"; 32].join(","));
    vec![
        (
            Notice::GroupsStatus(GroupsStatus { load: load(), evidence: evidence() }),
            released(u64::MAX, &format!(r#"{{"Status":{{"load":{LOAD_JSON},"evidence":{EVIDENCE_JSON}}}}}"#)),
        ),
        (Notice::Secrets(proofs), released(u64::MAX - 53, &proofs_json)),
        (Notice::Samples(batch()), released(u64::MAX - 600, &format!(r#"{{"Sampled":{}}}"#, batch_json()))),
    ]
}

#[test]
fn requests_and_notices_are_read_in_their_form_of_level_9() {
    let requests = calls().into_iter().map(|case| {
        let request = ServiceMessage::Request { id: ID, request: case.request };
        (NodeMessage::Service(request), case.released_request)
    });
    let notices = notices().into_iter().map(|(notice, released)| (NodeMessage::from(notice), released));
    for (message, released) in requests.chain(notices) {
        assert_eq!(legacy::decode(released), Some(message));
    }
}

#[test]
fn responses_are_read_in_their_form_of_level_9() {
    for case in calls() {
        let Some(NodeMessage::Service(ServiceMessage::Response { id: ID, response })) =
            legacy::decode(case.released_response)
        else {
            panic!("the response to {:?} was not recognized", case.request);
        };
        let response = match response {
            ServiceResponse::Undecoded(json) => response_decoder(&case.request)(json),
            response => Some(response),
        };
        assert_eq!(response, Some(case.response));
    }
}

#[test]
fn key_uses_keep_their_bytes() {
    let response = ServiceResponse::KeyUses(vec![KeyUse { key: "k".into(), count: 3 }]);
    let request = ServiceMessage::Request { id: ID, request: GetKeyUses.into_request() };
    let cases: [(ServiceMessage, &[u8]); 2] = [
        (request, b"\xa1\x08\xa1gService\xa1\x00\xa2\x00\t\x01\x05"),
        (
            ServiceMessage::Response { id: ID, response },
            b"\xa1\x08\xa1gService\xa1\x01\xa2\x00\t\x01\xa1gKeyUses\x81\xa2\x00Ak\x01\x03",
        ),
    ];
    for (message, bytes) in cases {
        let message = NodeMessage::Service(message);
        let mut buffer = BytesMut::new();
        envelope::push(&message, &mut buffer).unwrap();
        let frame = buffer.freeze().slice(4..);
        assert_eq!(frame, bytes);
        assert_eq!(envelope::read(&frame, Lane::Control).unwrap(), Some(message));
    }
}

#[test]
fn malformed_json_is_ignored() {
    for id in [GROUPS_ID, CLIENTS_ID, SECRETS_ID, TIMESERIES_ID] {
        assert_eq!(legacy::decode(released(id, r#"{"Unknown":1}"#)), None);
    }
    assert_eq!(response_decoder(&GetLoad.into_request())("1".into()), None);
}

#[test]
fn frames_of_level_10_keep_their_bytes() {
    let calls = calls().into_iter().flat_map(|Case { request, response, .. }| {
        [ServiceMessage::Request { id: ID, request }, ServiceMessage::Response { id: ID, response }]
    });
    let notices = notices().into_iter().map(|(notice, _)| ServiceMessage::Notice(notice));
    let mut lines = String::new();
    for message in calls.chain(notices).map(NodeMessage::Service) {
        let mut buffer = BytesMut::new();
        envelope::push(&message, &mut buffer).unwrap();
        lines += &format!("{}\n", buffer.escape_ascii());
        assert_eq!(envelope::read(&buffer.freeze().slice(4..), Lane::Control).unwrap(), Some(message));
    }
    assert_eq!(lines, include_str!("level_10.txt"));
}
