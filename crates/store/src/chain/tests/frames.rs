//! Tests that the frames which arrive together share one step.

use keyval_messages::chain::ChainMessage;

use super::*;

/// Gives B all frames that A has sent. Returns the messages that B sends.
fn receive_together(mesh: &mut TestMesh) -> Vec<ChainMessage> {
    let (now, mut effects) = (mesh.now_of(B), Vec::new());
    let sent = mesh.links.remove(&(A, B, false)).expect("A has sent frames").into_iter().map(|(_, frame)| frame);
    let store = &mut mesh.nodes.get_mut(&B).expect("a node").store;
    for frame in sent {
        store.take_frame(now, (A, Incarnation(1)), frame, &mut effects);
    }
    store.step(now, Input::Timer, &mut effects);
    let message = |effect| if let Effect::Send { frame, .. } = effect { Some(frame.message) } else { None };
    effects.into_iter().filter_map(message).collect()
}

#[test]
fn forwards_that_arrive_together_get_one_acknowledgement() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    for line in ["SET a 1", "SET b 2", "SET c 3"] {
        mesh.submit(A, line);
    }
    assert_eq!(mesh.links[&(A, B, false)].len(), 3);
    let sequence = mesh.inspect(A).applied.sequence;
    assert_eq!(receive_together(&mut mesh), [ChainMessage::Ack { sequence, unkept: 0 }]);
}

#[test]
fn a_mark_does_not_overtake_the_writes_that_arrived_with_it() {
    let mut mesh = TestMesh::chain_of(&[A, B, C], 3, 3);
    mesh.submit(A, "SET a 1");
    let epoch = mesh.chain().epoch;
    mesh.step(A, Input::Count { asker: A, id: 1, range: R, epoch, from: 0 });
    let sent = receive_together(&mut mesh);
    assert!(matches!(sent[..], [.., ChainMessage::Forward { .. }, ChainMessage::Mark { .. }]), "{sent:?}");
}

#[test]
fn a_busy_head_collects_small_writes_until_its_last_batch_is_acknowledged() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    let in_flight = |mesh: &TestMesh| mesh.links[&(A, B, false)].len();
    (0..3).for_each(|_| _ = mesh.submit(A, "SET k 1"));
    assert_eq!(in_flight(&mesh), 3, "single writes never wait");
    mesh.submit_batch(A, &["SET k 2"; 4]);
    (0..63).for_each(|_| _ = mesh.submit(A, "SET k 3"));
    assert_eq!(in_flight(&mesh), 4);
    mesh.submit(A, "SET k 4");
    assert_eq!(in_flight(&mesh), 5, "a full batch does not wait");

    let last = mesh.submit(A, "SET k 5");
    mesh.break_link(A, B);
    mesh.restore_link(A, B);
    mesh.deliver();
    assert!(mesh.ok(last));
    mesh.submit_batch(A, &["SET k 6"; 4]);
    let last = mesh.submit(A, "SET k 7");
    mesh.deliver();
    assert!(mesh.ok(last));
    mesh.assert_equal(&[A, B]);
}
