//! The other comparisons again, while key groups are added and removed, and database 0 is pinned and unpinned, at random.
//!
//! A move may fail a `WATCH` and make a `SCAN` repeat keys. No other reply may differ.

use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::generator::Random;
use crate::mesh::Mesh;
use crate::resp::Connection;
use crate::transactions::{self, Watches};
use crate::valkey::Valkey;
use crate::{ALL_RANGES, Client, NODES, runner, scripts, templates};

const NAMES: [&str; 3] = ["first", "second", "third"];

/// They cover the keys of the templates, of the script cases and of the sequences. Some overlap, and are then refused.
const PATTERNS: &[&str] = &[
    "PREFIX t:",
    "PREFIX t:",
    "PREFIX t:s",
    "PREFIX t:string KEY t:0",
    "PREFIX t:hash KEY t:1",
    "PREFIX t:list KEY t:2",
    "PREFIX t:set PREFIX t:zset",
    "PREFIX t:stream KEY t:",
    "KEY t:string0 KEY t:list1 KEY t:zset2 KEY t:set0",
    "KEY t:0 KEY t:1",
];

/// The most passes that a run takes to meet every kind of move.
const MAX_PASSES: usize = 8;

/// How often the operator has seen each of these.
#[derive(Debug, Default)]
struct Seen {
    joining: AtomicUsize,
    leaving: AtomicUsize,
    /// A group that holds keys, or whose sweep has moved some.
    moved_keys: AtomicUsize,
    pinned: AtomicUsize,
    unpinned: AtomicUsize,
}

impl Seen {
    fn is_complete(&self) -> bool {
        let counts = [&self.joining, &self.leaving, &self.moved_keys, &self.pinned, &self.unpinned];
        counts.iter().all(|count| count.load(Ordering::Relaxed) > 0)
    }
}

fn count_if(count: &AtomicUsize, condition: bool) {
    count.fetch_add(usize::from(condition), Ordering::Relaxed);
}

/// Changes the groups on a connection of its own.
struct Operator {
    connection: Connection<TcpStream>,
    random: Random,
    seen: Arc<Seen>,
}

impl Operator {
    fn run_cycle(&mut self) {
        for _ in 0..8 + self.random.below(12) {
            let name = NAMES[self.random.below(NAMES.len())];
            let line = match self.random.below(5) {
                0 | 1 => format!("GROUP REMOVE {name}"),
                _ => format!("GROUP ADD {name} {}", PATTERNS[self.random.below(PATTERNS.len())]),
            };
            if self.order(&line).is_some() {
                self.pause();
            }
        }
        for name in NAMES {
            self.order(&format!("GROUP REMOVE {name}"));
        }
        let is_pinned = self.set_pin(true);
        count_if(&self.seen.pinned, is_pinned);
        self.pause();
        let is_unpinned = self.set_pin(false);
        count_if(&self.seen.unpinned, is_pinned && is_unpinned);
    }

    /// Returns whether the move has ended. The reply waits a few seconds for that.
    fn set_pin(&mut self, value: bool) -> bool {
        let reply = self.order(&format!("CONFIGURE databases.pin_zero {value}"));
        reply.is_some_and(|reply| reply["lines"][0] == format!("databases.pin_zero is {value}"))
    }

    /// None if the mesh refuses the order.
    fn order(&mut self, line: &str) -> Option<serde_json::Value> {
        let reply = self.connection.call(&format!("MESH {line}"));
        assert!(!reply.is_error() || reply.bytes().starts_with(b"REFUSED"), "{line}: {reply:?}");
        serde_json::from_slice(reply.bytes()).ok()
    }

    fn pause(&mut self) {
        self.observe();
        // deliberate delay: some moves end, and others are reversed half way
        thread::sleep(Duration::from_millis(self.random.below(300) as u64));
        self.observe();
    }

    fn observe(&mut self) {
        let report = self.order("GROUP LIST").unwrap_or_default();
        for group in report["groups"].as_array().into_iter().flatten() {
            count_if(&self.seen.joining, group["state"] == "joining");
            count_if(&self.seen.leaving, group["state"] == "leaving");
            let keys = [&group["keys"], &group["progress"]["keys_moved"]];
            count_if(&self.seen.moved_keys, keys.iter().any(|keys| keys.as_u64().is_some_and(|keys| keys > 0)));
        }
    }
}

/// The operator's thread, which stops after its cycle when this is dropped.
struct Changes {
    is_over: Arc<AtomicBool>,
    seen: Arc<Seen>,
    thread: Option<JoinHandle<()>>,
}

impl Changes {
    fn start(mesh: &Mesh) -> Self {
        let (is_over, seen) = (Arc::new(AtomicBool::new(false)), Arc::new(Seen::default()));
        let random = Random(runner::setting("DIFFERENTIAL_SEED", 1) as u64);
        let mut operator = Operator { connection: mesh.connect(0), random, seen: Arc::clone(&seen) };
        let must_stop = Arc::clone(&is_over);
        let thread = thread::spawn(move || {
            while !must_stop.load(Ordering::Relaxed) {
                operator.run_cycle();
            }
        });
        Self { is_over, seen, thread: Some(thread) }
    }

    fn finish(mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        self.thread.take().expect("a thread").join().expect("the operator succeeds");
    }
}

impl Drop for Changes {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
    }
}

fn compare_during_moves(commands: usize, sequence_rounds: usize) {
    let Some(mut valkey) = Valkey::start() else { return };
    let mesh = Mesh::start(NODES).with_changing_ranges();
    let changes = Changes::start(&mesh);
    let mut client = Client { connection: mesh.connect(0), mesh };
    for _ in 0..MAX_PASSES {
        runner::run(&mut client, &mut valkey, templates(ALL_RANGES).path(), commands);
        client = transactions::compare_wrapped(client, &mut valkey, ALL_RANGES, commands / 2);
        scripts::compare_cases(&client.mesh, &mut valkey, ALL_RANGES);
        let (lines, watches) = (transactions::all_lines(), Watches::MayFail);
        transactions::compare_rounds(&client.mesh, &mut valkey, &lines, ALL_RANGES, sequence_rounds, watches);
        // A sequence can end inside a transaction, or in another database.
        valkey.connection.call("RESET");
        if changes.seen.is_complete() {
            break;
        }
    }
    assert!(changes.seen.is_complete(), "some kind of move never happened: {:?}", changes.seen);
    eprintln!("{:?}", changes.seen);
    changes.finish();
    client.mesh.verify();
}

#[test]
fn a_mesh_replies_like_valkey_while_its_keys_move() {
    compare_during_moves(4_000, 4);
}

#[test]
#[ignore = "weekly: make test-weekly"]
fn a_mesh_replies_like_valkey_through_hundreds_of_moves() {
    compare_during_moves(200_000, 200);
}
