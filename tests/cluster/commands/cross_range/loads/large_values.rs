//! Commands that read a part of a large value, or move all of it.

use super::bystander::with_bystander;
use super::{Size, connect, fill, texts};
use crate::client::Client;
use crate::commands::cross_range::expect;
use crate::mesh::Mesh;

/// How many elements one command reads back.
const PAGE: usize = 10_000;

/// Creates the sorted set `board`, and returns its size.
pub fn fill_board(client: &mut Client, size: Size) -> usize {
    let members = size.pick(10_000, 1_000_000);
    fill(client, "ZADD board", members, |number| format!("{number} m{number}"));
    members
}

/// Asserts that `key` has exactly the members and scores of [`fill_board`].
pub fn assert_is_board(client: &mut Client, key: &str, members: usize) {
    expect(client, &[(&format!("ZCARD {key}"), &members.to_string())]);
    assert_elements(client, ["ZRANGE", key], &["WITHSCORES"], members, |number| {
        vec![format!("m{number}"), number.to_string()]
    });
}

/// Reads a collection by rank, and compares each element with what `element` gives for its rank.
fn assert_elements(
    client: &mut Client,
    command: [&str; 2],
    options: &[&str],
    count: usize,
    element: fn(usize) -> Vec<String>,
) {
    for first in (0..count).step_by(PAGE) {
        let (start, stop) = (first.to_string(), (first + PAGE - 1).to_string());
        let page =
            texts(&client.ask(&[&command[..], &[start.as_str(), stop.as_str()], options].concat()).expect("a reply"));
        let expected: Vec<String> = (first..count.min(first + PAGE)).flat_map(element).collect();
        assert!(page == expected, "{command:?} {start} {stop} differs");
    }
}

pub fn zrangestore(mesh: &Mesh, size: Size) {
    let client = &mut connect(mesh, 0);
    let members = fill_board(client, size);
    with_bystander(mesh, &format!("ZRANGESTORE of 10 from {members} members"), || {
        expect(client, &[("ZRANGESTORE top board 0 9", "10")]);
    });
    assert_is_board(client, "top", 10);
    expect(client, &[("ZCARD board", &members.to_string())]);
}

/// The value replaces one of another type, and keeps its expiry.
pub fn rename(mesh: &Mesh, size: Size) {
    let client = &mut connect(mesh, 0);
    let members = fill_board(client, size);
    expect(client, &[("EXPIREAT board 9000000000;SET renamed old", "1 OK")]);
    with_bystander(mesh, &format!("RENAME of {members} members"), || expect(client, &[("RENAME board renamed", "OK")]));
    let reader = &mut connect(mesh, 1);
    expect(reader, &[("EXISTS board;EXPIRETIME renamed", "0 9000000000")]);
    assert_is_board(reader, "renamed", members);
}

/// A list is copied within its range, and the copy is then renamed into another.
pub fn copy(mesh: &Mesh, size: Size) {
    let (client, length) = (&mut connect(mesh, 0), size.pick(10_000, 5_000_000));
    fill(client, "RPUSH list", length, |number| format!("e{number}"));
    with_bystander(mesh, &format!("COPY of {length} elements within a range"), || {
        expect(client, &[("COPY list {list}:copy", "1")]);
    });
    expect(client, &[("LPOP list;LLEN list", &format!("e0 {}", length - 1))]);
    with_bystander(mesh, &format!("RENAME of {length} elements"), || {
        expect(client, &[("RENAME {list}:copy moved", "OK")]);
    });
    let reader = &mut connect(mesh, 1);
    expect(reader, &[("EXISTS {list}:copy;LLEN moved", &format!("0 {length}"))]);
    assert_elements(reader, ["LRANGE", "moved"], &[], length, |number| vec![format!("e{number}")]);
}
