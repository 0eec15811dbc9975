//! The push frames of `CLIENT MAINT_NOTIFICATIONS`: a client that follows only them has the right slot map.

pub mod fixed_roles;
mod steady_slots;
mod valkey_tools;

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::Duration;

use crate::client::Reply;
use crate::mesh::{Mesh, until};
use crate::placement::pinned::{plan, start};

const PATIENCE: Duration = Duration::from_secs(60);

/// A RESP3 connection that has asked for the frames.
pub struct Subscriber(BufReader<TcpStream>);

impl Subscriber {
    pub fn connect(address: &str) -> Self {
        let mut subscriber =
            Self::open(address, b"HELLO 3\r\nCLIENT MAINT_NOTIFICATIONS ON moving-endpoint-type none\r\n");
        while subscriber.line() != "+OK" {}
        subscriber
    }

    /// Connects, and sends these commands.
    fn open(address: &str, commands: &[u8]) -> Self {
        let mut stream = TcpStream::connect(address).expect("the node runs");
        stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
        stream.write_all(commands).expect("sent");
        Self(BufReader::new(stream))
    }

    pub fn line(&mut self) -> String {
        let mut line = String::new();
        assert!(self.0.read_line(&mut line).expect("a line in time") > 0, "the connection was closed");
        line.trim_end().into()
    }

    fn number(&mut self, prefix: char) -> usize {
        let line = self.line();
        line.strip_prefix(prefix).and_then(|digits| digits.parse().ok()).unwrap_or_else(|| panic!("{prefix}: {line}"))
    }

    fn text(&mut self) -> String {
        self.number('$');
        self.line()
    }

    /// The length, name and sequence number of the next frame.
    fn header(&mut self) -> ((usize, String), usize) {
        ((self.number('>'), self.text()), self.number(':'))
    }

    /// Reads a start and its end, and applies the moves. Returns their sequence number, unless nothing has moved.
    ///
    /// The first end may lack its start and repeat what `map` has, if its moves preceded the connection.
    fn follow(&mut self, map: &mut [String], is_first: bool) -> Option<usize> {
        let (mut end, mut sequence) = self.header();
        let has_start = end == (3, "SMIGRATING".into());
        assert!(has_start || is_first, "{end:?} without a start");
        if has_start {
            assert!(!slots(&self.text()).is_empty());
            (end, sequence) = self.header();
        }
        if end == (2, "MIGRATED".into()) {
            return None;
        }
        assert_eq!(end, (3, "SMIGRATED".into()));
        for _ in 0..self.number('*') {
            assert_eq!(self.number('*'), 3);
            let (from, to) = (self.text(), self.text());
            for slot in slots(&self.text()) {
                let known = std::mem::replace(&mut map[slot], to.clone());
                assert!(known == from || !has_start, "slot {slot} was on {known}, not on {from}");
            }
        }
        Some(sequence)
    }
}

fn slots(list: &str) -> Vec<usize> {
    let number = |text: &str| text.parse::<usize>().expect("a slot");
    let runs = list.split(',').map(|run| run.split_once('-').unwrap_or((run, run)));
    runs.flat_map(|(first, last)| number(first)..=number(last)).collect()
}

/// The address of each slot's primary, by `CLUSTER SLOTS`.
pub fn primaries(mesh: &Mesh, at: usize) -> Vec<String> {
    let Ok(Reply::Array(runs)) = mesh.ask(at, &["CLUSTER", "SLOTS"]) else { panic!("no slot map") };
    let map = runs.iter().flat_map(|run| {
        let Reply::Array(run) = run else { panic!("{run:?}") };
        let [Reply::Integer(first), Reply::Integer(last), Reply::Array(head), ..] = &run[..] else { panic!("{run:?}") };
        let [host, port] = [0, 1].map(|index| head[index].text().expect("an address"));
        vec![format!("{host}:{port}"); (last - first + 1) as usize]
    });
    map.collect()
}

#[test]
fn the_frames_alone_keep_a_slot_map_right_through_a_join_and_a_failover() {
    let mut mesh = start(plan(3, 2).with_spread("always"));
    mesh.until_settled(0, PATIENCE);
    let mut subscriber = Subscriber::connect(&mesh.nodes[0].cluster);
    let mut plain = Subscriber::connect(&mesh.nodes[0].client);
    let mut known = primaries(&mesh, 0);
    let mut sequences = BTreeSet::new();
    let mut catch_up = |mesh: &Mesh| {
        while known != primaries(mesh, 0) {
            assert!(subscriber.follow(&mut known, sequences.is_empty()).is_none_or(|number| sequences.insert(number)));
        }
    };
    let joiner = mesh.add(0);
    mesh.until_well(0, 4, PATIENCE);
    mesh.until_settled(0, PATIENCE);
    assert!(primaries(&mesh, 0).contains(&mesh.nodes[joiner].cluster));
    catch_up(&mesh);
    mesh.kill(1);
    until("the slots have new primaries", PATIENCE, || !primaries(&mesh, 0).contains(&mesh.nodes[1].cluster));
    catch_up(&mesh);
    plain.0.get_mut().write_all(b"PING\r\n").expect("sent");
    assert_eq!(plain.line(), "+PONG");
}
