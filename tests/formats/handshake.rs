//! The handshake and the join request.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BytesMut;
use keyval_messages::joining::{JoinAnswer, JoinMessage};
use keyval_messages::peer::{Credentials, HandshakeReply, Lane, PeerRefusal, Proof};
use keyval_types::{Incarnation, NodeId};
use keyval_wire::handshake::{Called, Caller, LocalState, key_of_password};

use super::golden::{Golden, case, wrap};
use super::samples::*;

fn known(node: NodeId, incarnation: Incarnation, versions: (u16, u16)) -> LocalState {
    LocalState {
        versions,
        mesh: Some(MESH),
        node,
        incarnation,
        secret: b"secret".to_vec(),
        keys: Vec::new(),
        keyless_refusal: None,
        version: VERSION,
        roster: None,
        gone: BTreeSet::new(),
        expired: BTreeSet::new(),
        living: BTreeMap::new(),
    }
}

/// Plays a handshake in which each side receives the recorded bytes of the other. Returns the negotiated version.
fn play(golden: &mut Golden, name: &str, lane: Lane, calling: (u16, u16), called: (u16, u16)) -> u16 {
    let (a, b) = (known(A, LIFE, calling), known(B, Incarnation(2), called));
    let mut transmit = |step: &str, output: &mut BytesMut| {
        BytesMut::from(&golden.bytes(&format!("{name}/{step}"), &output.split())[..])
    };
    let output = &mut BytesMut::new();
    let (mut caller, mut callee) = (Caller::new(&a, Some(B), lane, [1; 16], output), Called::new([2; 16]));
    assert_eq!(callee.receive(&b, &mut transmit("greeting", output), output), Ok(None));
    assert_eq!(caller.receive(&a, &mut transmit("challenge", output), output), Ok(None));
    let at_b = callee.receive(&b, &mut transmit("proof", output), output).expect("accepted").expect("complete");
    let at_a = caller.receive(&a, &mut transmit("welcome", output), output).expect("accepted").expect("complete");
    assert_eq!((at_b.node, at_b.incarnation, at_b.lane, at_b.version), (A, LIFE, lane, at_a.version));
    assert_eq!((at_a.node, at_a.incarnation, at_a.mesh), (B, Incarnation(2), Some(MESH)));
    at_a.version
}

#[test]
fn handshakes_keep_their_bytes() {
    let mut golden = Golden::open("handshake.txt");
    for (name, lane) in variants!(Lane: Control, Data, Bulk) {
        assert_eq!(play(&mut golden, &name, lane, (3, 3), (3, 3)), 3);
    }
    assert_eq!(play(&mut golden, "4-calls-3", Lane::Control, (3, 4), (3, 3)), 3);
    assert_eq!(play(&mut golden, "4-calls-4", Lane::Control, (4, 4), (3, 4)), 4);
    let refusals = variants!(PeerRefusal:
        BadMagic,
        BadVersion { mine: (3, 4) },
        WrongMesh { mine: Some(MESH) },
        WrongNode { mine: A },
        NodeIdInUse,
        NotOnRoster { version: VERSION, removed: true },
        BadSecret,
        Malformed("why".into()),
        Unexpected,
        Expired { version: VERSION },
        Protected,
        SecretRequired,
    );
    let answers = variants!(HandshakeReply as Answer:
        Challenge { version: 3, mesh: None, node: A, incarnation: LIFE, nonce: [1; 16], proof: [2; 32] },
        Welcome,
        Refused(PeerRefusal::BadSecret),
        KeyedWelcome { proof: [2; 32], is_required: true },
    );
    golden.cbor(answers).cbor(wrap(refusals, HandshakeReply::Refused)).finish();
}

#[test]
fn peer_keys_keep_their_bytes() {
    let credentials = variants!(Credentials:
        Secret(Proof([1; 32])),
        Keyed { secret: Proof([1; 32]), keys: vec![Proof([2; 32])] },
    );
    Golden::open("peer-keys.txt")
        .cbor(credentials)
        .cbor(case("key_of_password", key_of_password(b"password")))
        .finish();
}

#[test]
fn join_messages_keep_their_bytes() {
    let answers = variants!(JoinAnswer:
        Admitted { mesh: MESH, settings: settings() },
        Elsewhere { peer: "h:1".into(), term: TERM },
        Later { mesh: MESH },
        NoMesh,
        Refused("why".into()),
        Founding { node: A },
    );
    Golden::open("join.txt")
        .cbor(variants!(JoinMessage: Ask(candidate(A)), Answer(JoinAnswer::NoMesh)))
        .cbor(wrap(answers, JoinMessage::Answer))
        .finish();
}
