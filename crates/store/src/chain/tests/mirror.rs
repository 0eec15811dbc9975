//! What a head replies to a mirror, and when the mirror has to copy the range again.

use super::*;
use keyval_engine::keyspace::updates::{self, Cursor, Response, Update};
use keyval_messages::chain::Value;
use keyval_wire::codec;

fn submit_encoded(mesh: &mut TestMesh, at: NodeId, encoded: Vec<u8>) -> u64 {
    let mut words = [&b"MESH"[..], b"FOLLOW", b"level:13:0", updates::OPTION].map(Bytes::from_static).to_vec();
    words.push(encoded.into());
    let ticket = mesh.tickets;
    mesh.tickets += 1;
    let requests = vec![RangeRequest::command(R, words.into(), false)];
    mesh.step(at, Input::Batch { ticket, from: at, requests });
    ticket
}

/// Asks for the changes since the `last` response, and for a page.
fn submit(mesh: &mut TestMesh, at: NodeId, last: Option<&Response>) -> u64 {
    let position = last.map(|last| last.position.clone());
    submit_encoded(mesh, at, codec::encode(&updates::Request { position, takes_page: true, ..Default::default() }))
}

fn response(mesh: &TestMesh, ticket: u64) -> Response {
    let Some(Outcome::Replied(Reply::Bulk(bytes))) = mesh.outcome(ticket) else { panic!("a reply") };
    codec::decode(bytes).expect("what was encoded")
}

fn ask(mesh: &mut TestMesh, at: NodeId, last: Option<&Response>) -> Response {
    let ticket = submit(mesh, at, last);
    mesh.deliver();
    response(mesh, ticket)
}

fn string(key: &'static str, data: &'static str) -> (Bytes, Update) {
    (key.into(), Update::String(Value { data: data.into(), expires_ms: None }))
}

#[test]
fn a_mirror_gets_all_keys_and_then_the_present_state_of_the_changed_ones() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    mesh.execute(A, "SET gone 1");
    mesh.execute(A, "SET kept 1");
    let first = ask(&mut mesh, A, None);
    assert_eq!((first.starts_over, first.updates.len(), &first.position.cursor), (true, 2, &Cursor::End));
    for words in ["INCR hot", "INCR hot", "DEL gone"] {
        mesh.execute(A, words);
    }
    let second = ask(&mut mesh, A, Some(&first));
    assert_eq!(second.updates, [(Bytes::from("gone"), Update::Absent), string("hot", "2")]);
    assert_eq!((second.starts_over, second.position.applied), (false, mesh.inspect(A).applied));
    assert_eq!(ask(&mut mesh, A, Some(&first)), second, "a mirror that restarts asks again");
    assert!(ask(&mut mesh, A, Some(&second)).updates.is_empty());
}

#[test]
fn the_next_head_continues_a_mirror_without_copying_anything_again() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    let members: String = (0..1_000).map(|number| format!(" m{number}")).collect();
    mesh.execute(A, &format!("SADD set{members}"));
    let first = ask(&mut mesh, A, None);
    mesh.execute(A, "SADD set before");
    mesh.serving(&[B]);
    mesh.adopt_all();
    mesh.advance(2_000);
    mesh.lease_all();
    mesh.execute(B, "SADD set after");
    let second = ask(&mut mesh, B, Some(&first));
    assert_eq!((second.starts_over, second.position.begun), (false, first.position.begun));
    let [(_, Update::Patch(patch))] = &second.updates[..] else { panic!("{:?}", second.updates) };
    assert_eq!((patch.is_new, patch.elements().count(), patch.len), (false, 2, 1_002));
}

#[test]
fn unread_writes_are_kept_until_the_mirror_times_out() {
    let limits = Limits { backlog_writes: 3, ..unthrottled() };
    let mut mesh = TestMesh::with_limits(2, 2, limits).chained(&[A, B]);
    let first = ask(&mut mesh, A, None);
    mesh.overwrite(9, 9);
    let second = ask(&mut mesh, A, Some(&first));
    assert_eq!((second.starts_over, second.updates.len()), (false, 9));
    mesh.advance(61_000);
    mesh.lease_all();
    mesh.overwrite(1, 20);
    let third = ask(&mut mesh, A, Some(&second));
    assert_eq!((third.starts_over, third.updates.len()), (true, 9));
}

#[test]
fn a_flush_makes_a_mirror_start_over() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    mesh.execute(A, "SET old 1");
    let first = ask(&mut mesh, A, None);
    mesh.execute(A, "FLUSHALL");
    mesh.execute(A, "SET new 2");
    let second = ask(&mut mesh, A, Some(&first));
    assert_eq!((second.starts_over, second.updates), (true, vec![string("new", "2")]));
}

#[test]
fn a_mirror_gets_no_write_that_could_still_be_lost() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    mesh.submit(A, "SET a 1");
    let ticket = submit(&mut mesh, A, None);
    assert_eq!(mesh.outcome(ticket), None);
    mesh.deliver();
    assert_eq!(response(&mesh, ticket).updates, [string("a", "1")]);
}

#[test]
fn a_malformed_request_of_a_mirror_is_refused() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    let ticket = submit_encoded(&mut mesh, A, b"nonsense".to_vec());
    mesh.deliver();
    assert!(matches!(mesh.outcome(ticket), Some(Outcome::Replied(Reply::Error(_)))));
}
