//! Tests of the secrets that a node accepts during a rotation.

use std::collections::BTreeSet;

use bytes::BytesMut;
use keyval_messages::peer::{Lane, PROTOCOL};
use keyval_types::{Incarnation, MeshId, Version};
use keyval_wire::handshake::{Called, Caller, LocalState};
use tokio::sync::oneshot::error::TryRecvError;

use super::*;

const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const NOW: Instant = Instant(1);

fn secrets(current: &str, next: &str, previous: &str) -> Secrets {
    let [current, next, previous] = [current, next, previous].map(|text| Secret(text.into()));
    Secrets { current, next, previous, is_optional: false }
}

fn known(node: NodeId, secret: &Secret) -> LocalState {
    LocalState {
        versions: PROTOCOL,
        mesh: Some(MeshId(1)),
        node,
        incarnation: Incarnation(1),
        secret: secret.bytes().to_vec(),
        keys: Vec::new(),
        keyless_refusal: None,
        version: Version(1),
        roster: None,
        gone: BTreeSet::new(),
        expired: BTreeSet::new(),
        living: BTreeMap::new(),
    }
}

/// Connects node A to node B under B's secret, and returns the signals that close the two ends.
fn connect(a: &MeshSecrets, b: &MeshSecrets, nonce: u8) -> [oneshot::Receiver<()>; 2] {
    let secret = b.current();
    let (of_a, of_b) = (known(A, &secret), known(B, &secret));
    let (mut outbound, mut inbound) = (BytesMut::new(), BytesMut::new());
    let mut caller = Caller::new(&of_a, Some(B), Lane::Data, [nonce; 16], &mut outbound);
    let mut called = Called::new([nonce; 16]);
    for _ in 0..2 {
        called.receive(&of_b, &mut outbound, &mut inbound).unwrap();
        caller.receive(&of_a, &mut inbound, &mut outbound).unwrap();
    }
    [
        a.track(B, Authentication { binding: caller.binding().unwrap().0, secret: secret.clone() }),
        b.track(A, Authentication { binding: called.binding(&of_b).unwrap(), secret }),
    ]
}

fn exchange(a: &MeshSecrets, b: &MeshSecrets) {
    b.receive(NOW, A, &a.announcement_for(B));
    a.receive(NOW, B, &b.announcement_for(A));
}

fn is_open(end: &mut oneshot::Receiver<()>) -> bool {
    end.try_recv() == Err(TryRecvError::Empty)
}

#[test]
fn each_step_is_reported_as_safe_only_when_every_node_has_taken_the_one_before() {
    let [a, b] = [(); 2].map(|()| MeshSecrets::new(secrets("old", "", "")));
    let mut ends = connect(&a, &b, 1);
    let step = |node: &MeshSecrets, secrets: Secrets| {
        node.replace(secrets).unwrap();
        exchange(&a, &b);
        a.progress(NOW, &[B])
    };
    assert_eq!(a.progress(NOW, &[B]), None);
    assert_eq!(step(&a, secrets("old", "new", "")), Some(RotationStage::NextMissing(vec![B])));
    assert_eq!(step(&b, secrets("old", "typo", "")), Some(RotationStage::NextMissing(vec![B])));
    assert_eq!(step(&b, secrets("old", "new", "")), Some(RotationStage::NextAccepted(vec![B])));
    assert_eq!(a.progress(NOW + ANNOUNCEMENT_LIFE, &[B]), Some(RotationStage::NextMissing(vec![B])));
    assert_eq!(step(&a, secrets("new", "new", "old")), Some(RotationStage::PreviousInUse(vec![B])));
    assert_eq!(step(&b, secrets("new", "", "old")), Some(RotationStage::PreviousUnused(vec![B])));
    assert_eq!(step(&a, secrets("new", "", "")), Some(RotationStage::Elsewhere(vec![B])));
    assert_eq!(step(&b, secrets("new", "", "")), None);
    assert!(ends.iter_mut().all(is_open));
}

#[test]
fn a_connection_that_poses_as_a_member_closes_with_the_old_secret() {
    let [a, b] = [(); 2].map(|()| MeshSecrets::new(secrets("old", "new", "")));
    let impostor = MeshSecrets::new(secrets("old", "", ""));
    let ([_, mut of_member], [_impostors_end, mut of_impostor]) = (connect(&a, &b, 1), connect(&impostor, &b, 2));
    b.receive(NOW, A, &impostor.announcement_for(B));
    b.receive(NOW, A, &a.announcement_for(B));
    // The node's own proofs do not count when they are sent back.
    b.receive(NOW, A, &b.announcement_for(A));
    b.replace(secrets("new", "", "old")).unwrap();
    assert!(is_open(&mut of_impostor));
    b.replace(secrets("new", "", "")).unwrap();
    assert!(is_open(&mut of_member) && !is_open(&mut of_impostor));
}

#[test]
fn a_proof_of_the_empty_secret_keeps_no_connection_open() {
    let (a, b) = (MeshSecrets::new(secrets("", "", "old")), MeshSecrets::new(secrets("old", "", "")));
    let [mut end, _other_end] = connect(&a, &b, 1);
    b.replace(Secrets { is_optional: true, ..secrets("old", "", "") }).unwrap();
    exchange(&a, &b);
    a.replace(secrets("", "", "")).unwrap();
    assert!(!is_open(&mut end));
}

#[test]
fn a_reload_never_drops_the_secret_in_use() {
    let node = MeshSecrets::new(secrets("old", "new", ""));
    for read in [Ok(secrets("new", "new", "")), Ok(secrets("other", "", "")), Err("unreadable".to_owned())] {
        node.reload(read);
        assert!(node.reload_error.get().is_some());
        assert_eq!(node.accepted(), secrets("old", "new", "").accepted());
    }
    node.reload(Ok(secrets("new", "", "old")));
    assert_eq!((node.reload_error.get(), node.current()), (None, Secret("new".into())));
}
