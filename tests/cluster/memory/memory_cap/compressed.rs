//! Nodes that are full of values which shrink tenfold, so that their plain data is several times the cap.
//! `KEYVAL_CAP_MIB` sets the cap.

use std::io;
use std::process::Command;
use std::time::{Duration, Instant};

use super::{Caps, NODES};
use crate::client::{Client, Reply};
use crate::copying::backup::back_up;
use crate::memory::plain_bytes::arguments;
use crate::mesh::{Mesh, binary, until_every};
use crate::number_from_environment;
use crate::values::job;

const PATIENCE: Duration = Duration::from_secs(900);
const POLL: Duration = Duration::from_millis(500);
const BATCH: usize = 100;
const VALUE_BYTES: usize = 2_000;

/// Where the values are. In a command, `#` stands for a value's number.
struct Shape {
    database: &'static str,
    /// The value follows.
    write: &'static str,
    read: &'static str,
    count: &'static str,
    /// Reads 400 values from this one on.
    read_many: fn(usize) -> String,
}

const KEYS: Shape = Shape {
    database: "0",
    write: "SET key:#",
    read: "GET key:#",
    count: "DBSIZE",
    read_many: |first| format!("MGET{}", arguments(first..first + 400, |number| format!("key:{number}"))),
};

struct Run {
    mesh: Mesh,
    caps: Caps,
    shape: Shape,
    count: usize,
    began: Instant,
}

impl Run {
    fn connect(&self, node: usize) -> io::Result<Client> {
        let mut client = Client::connect(&self.mesh.nodes[node].client, PATIENCE)?;
        client.ask(&["SELECT", self.shape.database])?;
        Ok(client)
    }

    fn call(&self, node: usize, line: &str) -> io::Result<Reply> {
        self.connect(node)?.ask(&line.split(' ').collect::<Vec<_>>())
    }

    #[track_caller]
    fn assert_no_kills(&self) {
        assert_eq!([0, 1, 2].map(|node| self.caps.kills(node)), [0; NODES], "nodes were killed");
    }

    #[track_caller]
    fn end_phase(&self, phase: &str) {
        self.assert_no_kills();
        let mib = |field| [0, 1, 2].map(|node| self.mesh.info(node, "memory", field) >> 20);
        let [plain, stored, resident] =
            ["used_memory_dataset_plain", "used_memory_dataset", "used_memory_rss"].map(mib);
        eprintln!(
            "{:.0?}, {phase}: {plain:?} MiB plain, {stored:?} stored, {resident:?} resident",
            self.began.elapsed()
        );
    }

    /// Writes until the mesh refuses. Values are numbered without gaps up to `count`.
    fn fill(&mut self) {
        let mut client = self.connect(0).expect("a connection");
        loop {
            // The transaction keeps a refusal from leaving a gap.
            let mut lines = vec!["MULTI".to_owned()];
            for number in self.count..self.count + BATCH {
                lines.push(format!(
                    "{} {}",
                    self.shape.write.replace('#', &number.to_string()),
                    job(number, VALUE_BYTES)
                ));
            }
            lines.push("EXEC".into());
            let replies = client.send_lines(&lines).and_then(|()| lines.iter().map(|_| client.reply()).collect());
            self.assert_no_kills();
            let replies: Vec<Reply> = replies.expect("the node replies");
            match replies.iter().find(|reply| matches!(reply, Reply::Error(_))) {
                None => self.count += BATCH,
                Some(Reply::Error(why)) if why.contains("OOM") => return,
                Some(Reply::Error(why)) if why.contains("TRYAGAIN") => {}
                Some(other) => panic!("{other:?}"),
            }
        }
    }

    /// A node may ask a reader to try again, or disconnect one that is slow, but must serve some.
    fn read_with_many_clients(&self) {
        let read = |number: usize| {
            let line = (self.shape.read_many)(number * 7_919 % (self.count - 400));
            matches!(self.call(number % NODES, &line), Ok(Reply::Array(values)) if values.len() == 400)
        };
        let served = std::thread::scope(|scope| {
            let readers: Vec<_> = (0..400).map(|number| scope.spawn(move || read(number))).collect();
            readers.into_iter().map(|reader| usize::from(reader.join().expect("no panic"))).sum::<usize>()
        });
        eprintln!("{served} of 400 readers were served");
        assert!(served > 0);
    }

    #[track_caller]
    fn until_whole(&self, node: usize) {
        let last = self.count - 1;
        until_every(POLL, "the node has all values", PATIENCE, || {
            self.assert_no_kills();
            let has = |line: &str, expected| self.call(node, line).is_ok_and(|reply| reply == expected);
            has(self.shape.count, Reply::Integer(self.count as i64))
                && has(&self.shape.read.replace('#', &last.to_string()), Reply::Bulk(job(last, VALUE_BYTES)))
        });
    }

    fn restart(&mut self, node: usize) {
        self.mesh.restart(node);
        until_every(POLL, "the node has its copies", PATIENCE, || {
            self.assert_no_kills();
            let status = self.mesh.ctl(node, &["status"]).unwrap_or_default();
            // `rolling --check` would refuse, because a node is full.
            let ready = Command::new(binary()).args(["ctl", "--at", &self.mesh.nodes[node].client, "ready"]).output();
            status["nodes"]["up"] == NODES && ready.is_ok_and(|output| output.status.success())
        });
        self.until_whole(node);
    }
}

/// `wide` are commands that would hold much. They may be refused, and must leave the values where they are.
fn survives(shape: Shape, wide: &[String]) {
    let Some(caps) = Caps::create_or_skip((number_from_environment("KEYVAL_CAP_MIB", 256) as usize) << 20) else {
        return;
    };
    let mut run = Run { mesh: caps.start("noeviction"), caps, shape, count: 0, began: Instant::now() };
    run.fill();
    run.end_phase("fill");
    let limit = run.mesh.info(0, "memory", "maxmemory") as usize;
    assert!(run.count * VALUE_BYTES > 3 * limit, "{} values fill {limit} bytes", run.count);

    run.read_with_many_clients();
    run.end_phase("readers");
    for line in wide {
        let reply = run.call(0, line);
        run.end_phase(&format!("{line:.20} -> {:.60}", format!("{reply:?}")));
    }

    run.call(0, "BGREWRITEAOF").expect("a reply");
    back_up(&run.mesh, &run.mesh.folder().join("backup"));
    run.end_phase("compaction and backup");

    let head = run.mesh.holders(0, "values")[0];
    run.mesh.kill(head);
    run.mesh.ended(head);
    run.until_whole((head + 1) % NODES);
    run.restart(head);
    run.end_phase("failover");
    for node in 0..NODES {
        run.mesh.terminate(node);
        until_every(POLL, "the node has stopped", PATIENCE, || run.mesh.is_gone(node));
        run.mesh.ended(node);
        run.restart(node);
        run.end_phase("restart");
    }
}

#[test]
#[ignore = "alone: make test-long"]
fn no_node_is_killed_that_is_full_of_small_keys() {
    survives(KEYS, &[format!("MGET{}", arguments(0..40_000, |number| format!("key:{number}")))]);
}

#[test]
#[ignore = "alone: make test-long"]
fn no_node_is_killed_that_is_full_in_database_1() {
    survives(
        Shape { database: "1", ..KEYS },
        &[format!("MGET{}", arguments(0..40_000, |number| format!("key:{number}")))],
    );
}

#[test]
#[ignore = "alone: make test-long"]
fn no_node_is_killed_that_is_full_of_one_list() {
    let read_many = |first: usize| format!("LRANGE values {first} {}", first + 399);
    let shape =
        Shape { database: "0", write: "RPUSH values", read: "LINDEX values #", count: "LLEN values", read_many };
    let wide = ["LRANGE values 0 -1", "SORT_RO values ALPHA LIMIT 0 1", "LREM values 0 absent", "DUMP values"];
    survives(shape, &wide.map(String::from));
}

#[test]
#[ignore = "alone: make test-long"]
fn no_node_is_killed_that_is_full_of_one_hash() {
    let read_many =
        |first: usize| format!("HMGET values{}", arguments(first..first + 400, |number| number.to_string()));
    let shape = Shape { database: "0", write: "HSET values #", read: "HGET values #", count: "HLEN values", read_many };
    let absent = arguments(0..40_000, |number| format!("absent{number}"));
    let wide = [
        format!("HMGET values{absent}"),
        format!("HDEL values{absent}"),
        "HKEYS values".into(),
        "HGETALL values".into(),
    ];
    survives(shape, &wide);
}
