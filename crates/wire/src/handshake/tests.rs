//! Tests of successful handshakes and of each kind of refusal.

use proptest::prelude::*;

use super::*;
use keyval_messages::joining::JoinMessage;
use keyval_messages::node::{ControlMessage, LivenessMessage, NodeMessage};
use keyval_messages::peer::PROTOCOL;

const MESH: MeshId = MeshId(u128::MAX - 77);
const A: NodeId = NodeId(0xa);
const B: NodeId = NodeId(0xb);

fn known(node: NodeId) -> LocalState {
    LocalState {
        versions: PROTOCOL,
        mesh: Some(MESH),
        node,
        incarnation: Incarnation(5),
        secret: b"hush".to_vec(),
        keys: Vec::new(),
        keyless_refusal: None,
        version: Version(9),
        roster: Some(BTreeMap::from([(A, Incarnation(5)), (B, Incarnation(5))])),
        gone: BTreeSet::new(),
        expired: BTreeSet::new(),
        living: BTreeMap::new(),
    }
}

fn without_mesh(node: NodeId) -> LocalState {
    LocalState { mesh: None, roster: None, version: Version(0), ..known(node) }
}

type HandshakeResult = Result<Option<Peer>, Refused>;

struct Results {
    caller: HandshakeResult,
    called: HandshakeResult,
}

/// Passes bytes between the two sides until both have finished or stalled.
fn handshake(caller: &LocalState, called: &LocalState, to: Option<NodeId>, lane: Lane) -> Results {
    let (mut outbound, mut inbound) = (BytesMut::new(), BytesMut::new());
    let mut calling = Caller::new(caller, to, lane, [1; 16], &mut outbound);
    let mut answering = Called::new([2; 16]);
    let mut handshake = Results { caller: Ok(None), called: Ok(None) };
    for _ in 0..4 {
        if handshake.called == Ok(None) {
            handshake.called = answering.receive(called, &mut outbound, &mut inbound);
        }
        if handshake.caller == Ok(None) {
            handshake.caller = calling.receive(caller, &mut inbound, &mut outbound);
        }
    }
    handshake
}

/// Asserts that the called side refused and that the caller received the refusal, and returns the reason.
fn refused_by_called(handshake: Results) -> PeerRefusal {
    let why = handshake.called.expect_err("the called side refuses").why;
    assert_eq!(handshake.caller, Err(Refused { by: Side::Theirs, why: why.clone() }));
    why
}

fn refused_by_caller(handshake: Results) -> PeerRefusal {
    let refused = handshake.caller.expect_err("the caller refuses");
    assert_eq!((refused.by, handshake.called), (Side::Ours, Ok(None)));
    refused.why
}

fn answer_to(bytes: &[u8]) -> (HandshakeResult, BytesMut) {
    let (mut input, mut output) = (BytesMut::from(bytes), BytesMut::new());
    let result = Called::new([2; 16]).receive(&known(B), &mut input, &mut output);
    (result, output)
}

fn greeting() -> Greeting {
    let LocalState { mesh, node, incarnation, version, .. } = known(A);
    Greeting { versions: PROTOCOL, mesh, node, incarnation, to: Some(B), lane: Lane::Control, nonce: [1; 16], version }
}

fn after_magic<T: serde::Serialize>(value: &T) -> BytesMut {
    let mut bytes = BytesMut::from(&MAGIC[..]);
    send(value, &mut bytes);
    bytes
}

#[test]
fn two_roster_members_identify_each_other() {
    for lane in [Lane::Control, Lane::Data, Lane::Bulk] {
        let handshake = handshake(&known(A), &known(B), Some(B), lane);
        let peer = |node| Peer {
            node,
            incarnation: Incarnation(5),
            mesh: Some(MESH),
            lane,
            version: PROTOCOL.1,
            joining: false,
            shares_key: false,
        };
        assert_eq!(handshake.caller, Ok(Some(peer(B))));
        assert_eq!(handshake.called, Ok(Some(peer(A))));
    }
}

#[test]
fn without_a_secret_the_flow_is_the_same() {
    let open = |node| LocalState { secret: Vec::new(), ..known(node) };
    assert!(matches!(handshake(&open(A), &open(B), Some(B), Lane::Data).called, Ok(Some(_))));
}

#[test]
fn a_node_without_a_mesh_may_connect_to_join() {
    let result = handshake(&without_mesh(NodeId(0xc)), &known(B), None, Lane::Control);
    let (caller, called) = (result.caller.unwrap().unwrap(), result.called.unwrap().unwrap());
    assert!(caller.joining && called.joining);
    assert_eq!((caller.mesh, called.mesh), (Some(MESH), None));
    // Two nodes without a mesh can also connect to each other.
    assert!(matches!(handshake(&without_mesh(A), &without_mesh(B), None, Lane::Control).called, Ok(Some(_))));
}

#[test]
fn bytes_after_the_welcome_stay_in_the_input() {
    let (mut outbound, mut inbound) = (BytesMut::new(), BytesMut::new());
    let mut caller = Caller::new(&known(A), Some(B), Lane::Control, [1; 16], &mut outbound);
    let mut called = Called::new([2; 16]);
    called.receive(&known(B), &mut outbound, &mut inbound).unwrap();
    caller.receive(&known(A), &mut inbound, &mut outbound).unwrap();
    called.receive(&known(B), &mut outbound, &mut inbound).unwrap().unwrap();
    inbound.extend_from_slice(b"more");
    assert!(caller.receive(&known(A), &mut inbound, &mut outbound).unwrap().is_some());
    assert_eq!(&inbound[..], b"more");
}

#[test]
fn another_protocol_is_refused() {
    let (result, output) = answer_to(b"PING\r\n");
    assert_eq!(result, Err(PeerRefusal::BadMagic.into()));
    // The refusal is a RESP error line, since this client cannot read frames.
    assert!(output.starts_with(b"-ERR BadMagic: ") && output.ends_with(b"\r\n"));
    // The caller also refuses another protocol at the first wrong byte.
    let mut caller = Caller::new(&known(A), Some(B), Lane::Control, [1; 16], &mut BytesMut::new());
    let result = caller.receive(&known(A), &mut BytesMut::from("H"), &mut BytesMut::new());
    assert_eq!(result, Err(PeerRefusal::BadMagic.into()));
}

#[test]
fn a_peer_without_a_common_version_is_refused() {
    let newer = Greeting { versions: (PROTOCOL.1 + 1, PROTOCOL.1 + 3), ..greeting() };
    assert_eq!(answer_to(&after_magic(&newer)).0, Err(PeerRefusal::BadVersion { mine: PROTOCOL }.into()));
    assert_eq!(common_version((1, 3), (2, 4)), Some(3));
    assert_eq!(common_version((1, 1), (2, 3)), None);
}

#[test]
fn a_node_of_another_mesh_is_refused() {
    let other = LocalState { mesh: Some(MeshId(1)), ..known(B) };
    let why = refused_by_called(handshake(&known(A), &other, Some(B), Lane::Control));
    assert_eq!(why, PeerRefusal::WrongMesh { mine: Some(MeshId(1)) });
    // A node without a mesh refuses a member of any mesh.
    let why = refused_by_called(handshake(&known(A), &without_mesh(B), Some(B), Lane::Control));
    assert_eq!(why, PeerRefusal::WrongMesh { mine: None });
}

#[test]
fn a_call_meant_for_another_node_is_refused() {
    let why = refused_by_called(handshake(&known(A), &known(B), Some(NodeId(0xc)), Lane::Control));
    assert_eq!(why, PeerRefusal::WrongNode { mine: B });
    // A node that dials itself recognizes its own id in the refusal.
    let why = refused_by_called(handshake(&without_mesh(B), &without_mesh(B), None, Lane::Control));
    assert_eq!(why, PeerRefusal::WrongNode { mine: B });
}

#[test]
fn a_second_process_with_the_same_id_is_refused() {
    let in_use = |caller: LocalState, called: LocalState| {
        assert_eq!(refused_by_called(handshake(&caller, &called, Some(B), Lane::Control)), PeerRefusal::NodeIdInUse);
    };
    let older = LocalState { incarnation: Incarnation(4), ..known(A) };
    let newer = LocalState { incarnation: Incarnation(6), ..known(A) };
    // A caller is refused if the roster lists a newer incarnation of its node.
    in_use(older, known(B));
    // A newer incarnation is refused while the old one is connected. Otherwise it is a normal restart.
    in_use(newer.clone(), LocalState { living: BTreeMap::from([(A, Incarnation(5))]), ..known(B) });
    assert!(matches!(handshake(&newer, &known(B), Some(B), Lane::Control).called, Ok(Some(_))));
    // The caller has the called node's own id, with another incarnation.
    in_use(LocalState { incarnation: Incarnation(6), ..known(B) }, known(B));
    // The caller reaches a stale process at the old address of a node that has restarted elsewhere.
    let stale = LocalState { incarnation: Incarnation(4), ..known(B) };
    assert_eq!(refused_by_caller(handshake(&known(A), &stale, Some(B), Lane::Control)), PeerRefusal::NodeIdInUse);
}

#[test]
fn a_node_that_is_not_on_the_roster_is_refused() {
    let c = NodeId(0xc);
    let why = refused_by_called(handshake(&known(c), &known(B), Some(B), Lane::Data));
    assert_eq!(why, PeerRefusal::NotOnRoster { version: Version(9), removed: false });
    let after_drop = LocalState { gone: BTreeSet::from([c]), ..known(B) };
    let removed = PeerRefusal::NotOnRoster { version: Version(9), removed: true };
    assert_eq!(refused_by_called(handshake(&known(c), &after_drop, Some(B), Lane::Data)), removed);
    // A removed node learns of its removal even when it expected another node, since all nodes that it knows may be gone.
    assert_eq!(refused_by_called(handshake(&known(c), &after_drop, Some(A), Lane::Control)), removed);
    let elsewhere = LocalState { mesh: Some(MeshId(1)), ..known(c) };
    let why = refused_by_called(handshake(&elsewhere, &after_drop, Some(A), Lane::Control));
    assert_eq!(why, PeerRefusal::WrongNode { mine: B }, "an id of another mesh");
    // A removed node cannot join again under the same id.
    assert_eq!(refused_by_called(handshake(&without_mesh(c), &after_drop, None, Lane::Control)), removed);
    // An unlisted caller is accepted if its dictionary is newer, because it may have joined in that version.
    let newer = LocalState { version: Version(10), ..known(c) };
    assert!(matches!(handshake(&newer, &known(B), Some(B), Lane::Data).called, Ok(Some(_))));
    // A node without a dictionary accepts any node of its mesh.
    let empty = LocalState { roster: None, version: Version(0), ..known(B) };
    assert!(matches!(handshake(&known(c), &empty, Some(B), Lane::Data).called, Ok(Some(_))));
}

#[test]
fn an_expired_caller_learns_why() {
    let c = NodeId(0xc);
    let called = LocalState { gone: BTreeSet::from([c]), expired: BTreeSet::from([c]), ..known(B) };
    let refusal = |caller: &LocalState| refused_by_called(handshake(caller, &called, Some(B), Lane::Control));
    assert_eq!(refusal(&known(c)), PeerRefusal::Expired { version: Version(9) });
}

#[test]
fn a_wrong_secret_is_refused() {
    let guess = LocalState { secret: b"guess".to_vec(), ..known(A) };
    assert_eq!(refused_by_caller(handshake(&guess, &known(B), Some(B), Lane::Control)), PeerRefusal::BadSecret);
    // A caller that skips verification is still refused, even if it reflects the called side's own proof.
    let (mut input, mut output) = (after_magic(&greeting()), BytesMut::new());
    let mut called = Called::new([2; 16]);
    assert_eq!(called.receive(&known(B), &mut input, &mut output), Ok(None));
    output.advance(MAGIC.len());
    let Ok(Some(HandshakeReply::Challenge { proof, .. })) = take(&mut output) else { panic!("challenged") };
    send(&Proof(proof), &mut input);
    assert_eq!(called.receive(&known(B), &mut input, &mut output), Err(PeerRefusal::BadSecret.into()));
    assert_eq!(take::<HandshakeReply>(&mut output), Ok(Some(HandshakeReply::Refused(PeerRefusal::BadSecret))));
}

/// The bytes that a caller with these states sends to node B, and its result.
fn call_with(accepted: &[LocalState], called: &LocalState) -> (Vec<u8>, HandshakeResult) {
    let (mut outbound, mut inbound) = (BytesMut::new(), BytesMut::new());
    let mut calling = Caller::new(&accepted[0], Some(B), Lane::Control, [1; 16], &mut outbound);
    let (mut answering, mut sent, mut result) = (Called::new([2; 16]), Vec::new(), Ok(None));
    while result == Ok(None) {
        sent.extend_from_slice(&outbound);
        let _ = answering.receive(called, &mut outbound, &mut inbound);
        result = calling.receive_any(accepted, &mut inbound, &mut outbound);
    }
    sent.extend_from_slice(&outbound);
    (sent, result)
}

#[test]
fn a_caller_with_two_secrets_sends_what_a_caller_with_the_right_one_would() {
    let with = |node, secret: &str| LocalState { secret: secret.as_bytes().to_vec(), ..known(node) };
    let both = [with(A, "old"), with(A, "new")];
    for (secret, single) in [("old", "old"), ("new", "new"), ("other", "old"), ("", "old")] {
        let outcome = call_with(&both, &with(B, secret));
        assert_eq!(outcome.1.is_ok(), secret == single);
        assert_eq!(outcome, call_with(&[with(A, single)], &with(B, secret)));
    }
}

#[test]
fn a_caller_that_also_accepts_no_secret_still_requires_a_peer_key() {
    let keyed = |node| LocalState {
        secret: Vec::new(),
        keys: vec![PeerKey([7; 32])],
        keyless_refusal: Some(PeerRefusal::BadSecret),
        ..known(node)
    };
    let both = [known(A), keyed(A)];
    assert!(call_with(&both, &known(B)).1.is_ok() && call_with(&both, &keyed(B)).1.is_ok());
    let stranger = LocalState { secret: Vec::new(), ..known(B) };
    assert_eq!(call_with(&both, &stranger).1, Err(PeerRefusal::BadSecret.into()));
}

/// The handshake state of a node that has peer keys but no mesh secret.
fn keyed(node: NodeId, keys: &[u8], requires_key: bool) -> LocalState {
    LocalState {
        secret: Vec::new(),
        keys: keys.iter().map(|key| PeerKey([*key; 32])).collect(),
        keyless_refusal: requires_key.then_some(PeerRefusal::BadSecret),
        ..known(node)
    }
}

#[test]
fn one_shared_key_is_enough() {
    for (callers, calleds) in [(&[1, 2][..], &[1, 3][..]), (&[2], &[1, 2]), (&[1, 2], &[2])] {
        let handshake = handshake(&keyed(A, callers, true), &keyed(B, calleds, true), Some(B), Lane::Data);
        let (caller, called) = (handshake.caller.unwrap().unwrap(), handshake.called.unwrap().unwrap());
        assert!(caller.shares_key && called.shares_key);
    }
}

#[test]
fn a_caller_without_a_required_key_can_neither_join_nor_pass_as_a_member() {
    for keys in [&[][..], &[9]] {
        let member = keyed(A, keys, false);
        let newer = LocalState { node: NodeId(0xc), version: Version(99), ..member.clone() };
        let joiner = LocalState { mesh: None, roster: None, ..newer.clone() };
        for caller in [member, newer, joiner] {
            let handshake = handshake(&caller, &keyed(B, &[1, 2], true), None, Lane::Control);
            assert_eq!(refused_by_called(handshake), PeerRefusal::BadSecret);
        }
    }
}

#[test]
fn a_caller_without_a_key_may_only_ask_to_join_even_where_none_is_required() {
    let called = keyed(B, &[1], false);
    for lane in [Lane::Control, Lane::Data, Lane::Bulk] {
        assert_eq!(refused_by_called(handshake(&keyed(A, &[], false), &called, Some(B), lane)), PeerRefusal::BadSecret);
    }
    let joiner = LocalState { secret: Vec::new(), ..without_mesh(A) };
    assert!(handshake(&joiner, &called, None, Lane::Control).called.unwrap().unwrap().joining);
}

#[test]
fn a_joiner_learns_why_it_needs_a_key_in_a_form_that_its_release_reads() {
    let called = LocalState { keyless_refusal: Some(PeerRefusal::Protected), ..keyed(B, &[1], false) };
    let joiner = LocalState { secret: Vec::new(), ..without_mesh(A) };
    assert_eq!(refused_by_called(handshake(&joiner, &called, None, Lane::Control)), PeerRefusal::Protected);
    let older = LocalState { versions: (PROTOCOL.0, FeatureLevel::STEADY_ENDPOINTS.protocol_version()), ..joiner };
    let text = PeerRefusal::Malformed(PeerRefusal::Protected.to_string());
    assert_eq!(refused_by_called(handshake(&older, &called, None, Lane::Control)), text);
}

#[test]
fn a_caller_that_requires_a_key_refuses_a_welcome_without_one() {
    let handshake = handshake(&keyed(A, &[1], true), &keyed(B, &[], false), Some(B), Lane::Data);
    assert_eq!(handshake.caller, Err(PeerRefusal::BadSecret.into()));
}

#[test]
fn a_caller_refuses_its_own_key_proof_as_a_welcome() {
    let (a, mut outbound, mut inbound) = (keyed(A, &[1], true), BytesMut::new(), BytesMut::new());
    let mut caller = Caller::new(&a, Some(B), Lane::Control, [1; 16], &mut outbound);
    Called::new([2; 16]).receive(&keyed(B, &[], false), &mut outbound, &mut inbound).unwrap();
    caller.receive(&a, &mut inbound, &mut outbound).unwrap();
    let Ok(Some(Credentials::Keyed { keys, .. })) = take(&mut outbound) else { panic!("no key proofs") };
    send(&HandshakeReply::KeyedWelcome { proof: keys[0].0, is_required: true }, &mut inbound);
    assert_eq!(caller.receive(&a, &mut inbound, &mut outbound), Err(PeerRefusal::BadSecret.into()));
}

#[test]
fn a_caller_from_before_0_4_0_is_refused_although_it_has_the_key() {
    let old = LocalState { versions: (3, PROTOCOL.0 - 1), ..keyed(A, &[1], false) };
    let handshake = handshake(&old, &keyed(B, &[1], false), Some(B), Lane::Data);
    assert_eq!(refused_by_called(handshake), PeerRefusal::BadVersion { mine: PROTOCOL });
}

#[test]
fn malformed_frames_are_refused() {
    let is_malformed = |bytes: &[u8]| {
        let (result, mut output) = answer_to(&[&MAGIC[..], bytes].concat());
        assert!(matches!(result, Err(Refused { by: Side::Ours, why: PeerRefusal::Malformed(_) })), "{result:?}");
        output.advance(MAGIC.len());
        assert!(matches!(take(&mut output), Ok(Some(HandshakeReply::Refused(PeerRefusal::Malformed(_))))));
    };
    is_malformed(&[0, 0, 0, 2, 0xff, 0xff]);
    is_malformed(&[0, 0, 0, 0]);
    is_malformed(&[0x7f, 0, 0, 0]);
}

#[test]
fn messages_out_of_order_are_refused() {
    let unexpected = Err(PeerRefusal::Unexpected.into());
    let probe = NodeMessage::Control(ControlMessage::Heartbeat(LivenessMessage::Probe(1)));
    assert_eq!(answer_to(&after_magic(&probe)).0, unexpected);
    let answer = JoinMessage::Answer(keyval_messages::joining::JoinAnswer::NoMesh);
    assert_eq!(answer_to(&after_magic(&answer)).0, unexpected);
    assert_eq!(answer_to(&after_magic(&HandshakeReply::Welcome)).0, unexpected);
    // Only the proof may follow the greeting.
    let mut bytes = after_magic(&greeting());
    send(&probe, &mut bytes);
    assert_eq!(answer_to(&bytes).0, unexpected);
    // A node that has not joined a mesh may only open a control connection, not a data or bulk one.
    let why = refused_by_called(handshake(&without_mesh(A), &known(B), None, Lane::Data));
    assert_eq!(why, PeerRefusal::Unexpected);
}

#[test]
fn secrets_stay_out_of_logs() {
    assert!(!format!("{:?}", known(A)).contains("hush") && !format!("{:?}", known(A)).contains("104"));
}

proptest! {
    #[test]
    fn any_bytes_are_waited_for_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..300), magic in any::<bool>()) {
        let bytes = if magic { [&MAGIC[..], &bytes].concat() } else { bytes };
        prop_assert!(!matches!(answer_to(&bytes).0, Ok(Some(_))));
        let mut caller = Caller::new(&known(A), Some(B), Lane::Data, [1; 16], &mut BytesMut::new());
        let result = caller.receive(&known(A), &mut BytesMut::from(&bytes[..]), &mut BytesMut::new());
        prop_assert!(!matches!(result, Ok(Some(_))));
    }

    #[test]
    fn a_handshake_may_come_byte_by_byte(cut in 1usize..40) {
        let (mut outbound, mut inbound) = (BytesMut::new(), BytesMut::new());
        let (mut to_called, mut to_caller) = (BytesMut::new(), BytesMut::new());
        let mut caller = Caller::new(&known(A), Some(B), Lane::Data, [1; 16], &mut outbound);
        let mut called = Called::new([2; 16]);
        let mut welcomed = (None, None);
        for _ in 0..1000 {
            to_called.unsplit(outbound.split_to(cut.min(outbound.len())));
            to_caller.unsplit(inbound.split_to(cut.min(inbound.len())));
            welcomed.0 = welcomed.0.or(called.receive(&known(B), &mut to_called, &mut inbound).unwrap_or(None));
            if welcomed.1.is_none() {
                welcomed.1 = caller.receive(&known(A), &mut to_caller, &mut outbound).unwrap();
            }
        }
        prop_assert!(welcomed.0.is_some() && welcomed.1.is_some());
    }
}
