//! What the differential test cannot compare with Valkey: time, approximate trimming, limits, costs and damaged data.

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_messages::config::{ConfigChange, RuntimeConfig};
use keyval_types::Now;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::commands::{ChangeLog, Executed, Options, Txn, execute_with};
use crate::keyspace::{Keyspace, Kind};
use crate::values::stream::{EntrySnapshot, NodeLimits, StreamId, StreamSnapshot};
use keyval_resp::{self as resp, Protocol};

#[derive(Default)]
pub(super) struct Server {
    pub keyspace: Keyspace,
    pub wall_ms: u64,
    pub options: Options,
}

impl Server {
    /// A server whose stream `s` has the entries `1-0` to `length-0`.
    pub fn with_entries(length: u64) -> Self {
        let id = |ms| StreamId { ms, seq: 0 };
        let entries =
            (1..=length).map(|ms| EntrySnapshot { id: id(ms), fields: vec![("f".into(), "v".into())] }).collect();
        let stream =
            StreamSnapshot { entries, last_id: id(length), entries_added: length, ..StreamSnapshot::default() };
        Self::prepared(|txn| stream.store(txn, b"s"))
    }

    fn configured(mut self, name: &str, value: u64) -> Self {
        let change = ConfigChange::Remember { name: name.into(), value: value.to_string() };
        self.options.stream_nodes = NodeLimits::of(&RuntimeConfig::default().with(&[change]));
        self
    }

    fn prepared(prepare: impl FnOnce(&mut Txn<'_>)) -> Self {
        let (mut server, mut log) = (Self::default(), ChangeLog::default());
        prepare(&mut Txn::new(&mut Keyspace::new(), &mut log, Now::default()));
        log.to_changes().iter().for_each(|change| server.keyspace.apply(change));
        server
    }

    pub fn execute(&mut self, line: &str) -> Executed {
        let arguments: Vec<Bytes> = line.split(' ').map(|argument| argument.to_owned().into()).collect();
        let now = Now { wall_ms: self.wall_ms, ..Now::default() };
        let executed = execute_with(self.options, &mut self.keyspace, now, &arguments);
        executed.changes.iter().for_each(|change| self.keyspace.apply(change));
        executed
    }

    /// Returns the strings and numbers of the reply, separated by spaces.
    pub fn run(&mut self, line: &str) -> String {
        let encoded = resp::encode_flat(&self.execute(line).reply, Protocol::Resp2);
        let text = String::from_utf8_lossy(&encoded);
        let values = text.lines().filter(|line| !line.starts_with(['*', '$']));
        values.map(|line| line.trim_start_matches([':', '+'])).collect::<Vec<_>>().join(" ")
    }

    /// Runs each command at its time, and compares the reply.
    #[track_caller]
    pub fn expect(&mut self, steps: &[(u64, &str, &str)]) {
        for &(wall_ms, line, expected) in steps {
            self.wall_ms = wall_ms;
            assert_eq!(self.run(line), expected, "{line} at {wall_ms}");
        }
    }
}

#[test]
fn automatic_ids_grow_when_the_clock_stands_still_or_goes_back() {
    Server::default().expect(&[
        (0, "XADD s * f v", "0-1"),
        (1000, "XADD s * f v", "1000-0"),
        (1000, "XADD s * f v", "1000-1"),
        (400, "XADD s MAXLEN 0 * f v", "1000-2"),
        (400, "XADD s * f v", "1000-3"),
        (1001, "XADD s * f v", "1001-0"),
        (1001, "XSETID s 2000-18446744073709551615", "OK"),
        (1001, "XADD s * f v", "2001-0"),
    ]);
}

#[test]
fn a_pending_entry_is_idle_since_its_last_delivery() {
    Server::with_entries(3).expect(&[
        (1000, "XGROUP CREATE s g 0", "OK"),
        (1000, "XREADGROUP GROUP g a COUNT 2 STREAMS s >", "s 1-0 f v 2-0 f v"),
        (1100, "XREADGROUP GROUP g a STREAMS s 1", "s 2-0 f v"),
        (1300, "XPENDING s g - + 9", "1-0 a 300 1 2-0 a 200 2"),
        (1300, "XPENDING s g IDLE 300 - + 9 a", "1-0 a 300 1"),
        (1300, "XCLAIM s g b 301 1 2", ""),
        (1300, "XCLAIM s g b 300 1 2 IDLE 50", "1-0 f v"),
        (1400, "XAUTOCLAIM s g c 300 0 JUSTID", "0-0 2-0"),
        (1410, "XPENDING s g - + 9", "1-0 b 160 2 2-0 c 10 2"),
        (1410, "XCLAIM s g c 0 1 TIME 9999 JUSTID", "1-0"),
        (1420, "XPENDING s g - + 1", "1-0 c 10 2"),
        // The clock goes back.
        (500, "XPENDING s g - + 9", "1-0 c 0 2 2-0 c 0 2"),
        (500, "XAUTOCLAIM s g a 1 0", "0-0"),
    ]);
}

#[test]
fn a_consumer_is_idle_since_its_last_attempt_and_inactive_since_its_last_success() {
    Server::with_entries(1).expect(&[
        (1000, "XGROUP CREATE s g 0", "OK"),
        (1000, "XGROUP CREATECONSUMER s g a", "1"),
        (1010, "XINFO CONSUMERS s g", "name a pending 0 idle 10 inactive -1"),
        (1100, "XREADGROUP GROUP g a STREAMS s >", "s 1-0 f v"),
        (1200, "XREADGROUP GROUP g a STREAMS s >", ""),
        (1230, "XINFO CONSUMERS s g", "name a pending 1 idle 30 inactive 130"),
        (1300, "XREADGROUP GROUP g a STREAMS s 0", "s 1-0 f v"),
        (1310, "XGROUP CREATECONSUMER s g a", "0"),
        (1330, "XINFO CONSUMERS s g", "name a pending 1 idle 30 inactive 230"),
        (1400, "XCLAIM s g a 0 1 JUSTID", "1-0"),
        (1500, "XAUTOCLAIM s g a 9999 0", "0-0"),
        (1530, "XINFO CONSUMERS s g", "name a pending 1 idle 30 inactive 130"),
        (500, "XINFO CONSUMERS s g", "name a pending 1 idle 0 inactive 0"),
    ]);
}

#[test]
fn approximate_trimming_removes_multiples_of_a_hundred_within_its_limit() {
    Server::with_entries(22_050).expect(&[
        (0, "XTRIM s MAXLEN ~ 21951", "0"),
        (0, "XTRIM s MAXLEN ~ 21950", "100"),
        (0, "XTRIM s MINID ~ 400", "200"),
        (0, "XTRIM s MAXLEN ~ 0 LIMIT 99", "0"),
        (0, "XTRIM s MAXLEN ~ 0 LIMIT 250", "200"),
        (0, "XTRIM s MAXLEN ~ 0", "10000"),
        (0, "XTRIM s MAXLEN ~ 100 LIMIT 0", "11400"),
        (0, "XADD s MAXLEN ~ 51 22051 f v", "22051-0"),
        (0, "XRANGE s - + COUNT 1", "22001-0 f v"),
        (0, "XTRIM s MINID ~ 30000", "51"),
        (0, "EXISTS s", "1"),
    ]);
}

#[test]
fn approximate_trimming_completes_a_node_that_exact_trimming_has_begun() {
    Server::with_entries(1000).expect(&[
        (0, "XTRIM s MAXLEN 555", "445"),
        (0, "XTRIM s MAXLEN ~ 501", "0"),
        (0, "XTRIM s MAXLEN ~ 0 LIMIT 54", "0"),
        (0, "XTRIM s MAXLEN ~ 444", "55"),
        (0, "XTRIM s MAXLEN ~ 400", "100"),
    ]);
}

#[test]
fn approximate_trimming_and_its_default_limit_follow_the_entries_of_a_node() {
    let with_nodes_of = |entries| Server::with_entries(250).configured(NodeLimits::ENTRIES_PARAMETER, entries);
    with_nodes_of(10).expect(&[(0, "XTRIM s MAXLEN ~ 205 LIMIT 35", "30"), (0, "XTRIM s MAXLEN ~ 205 LIMIT 35", "10")]);
    with_nodes_of(1).expect(&[(0, "XTRIM s MAXLEN ~ 1", "100"), (0, "XTRIM s MAXLEN ~ 1 LIMIT 0", "149")]);
    for entries in [0, u64::MAX] {
        with_nodes_of(entries).expect(&[(0, "XTRIM s MAXLEN ~ 1", "0"), (0, "XTRIM s MAXLEN ~ 0", "250")]);
    }
}

#[test]
fn a_capped_stream_of_large_entries_exceeds_its_length_by_less_than_a_node() {
    let add = format!("XADD s MAXLEN ~ 5 * f {}", "v".repeat(5000));
    let unlimited = Server::default().configured(NodeLimits::BYTES_PARAMETER, 0);
    for (mut server, length) in [(Server::default(), "5"), (unlimited, "20")] {
        for _ in 0..20 {
            server.run(&add);
        }
        assert_eq!(server.run("XLEN s"), length);
    }
}

#[test]
fn a_small_write_to_a_long_stream_changes_few_elements() {
    let mut server = Server::with_entries(3000);
    server.run("XGROUP CREATE s g 0");
    server.run("XREADGROUP GROUP g a COUNT 2000 STREAMS s >");
    for line in [
        "XADD s MAXLEN 3000 * f v",
        "XDEL s 1500",
        "XSETID s 5000",
        "XREADGROUP GROUP g b COUNT 1 STREAMS s >",
        "XREADGROUP GROUP g a COUNT 1 STREAMS s 700",
        "XACK s g 1000",
        "XCLAIM s g b 0 900",
        "XAUTOCLAIM s g b 0 800 COUNT 1",
        "XGROUP SETID s g 0",
    ] {
        let changes = server.execute(line).changes;
        assert!((1..=5).contains(&changes.len()), "{line}: {changes:?}");
    }
}

#[test]
fn the_handler_of_a_blocking_read_makes_one_attempt() {
    Server::with_entries(1).expect(&[
        (0, "XREAD BLOCK 0 STREAMS s 0", "s 1-0 f v"),
        (0, "XREAD BLOCK 0 STREAMS s $", ""),
        (0, "XGROUP CREATE s g $", "OK"),
        (0, "XREADGROUP GROUP g a BLOCK 5 STREAMS s >", ""),
        (0, "XREADGROUP GROUP g a BLOCK 5 STREAMS s 0", "s"),
    ]);
}

#[test]
fn names_and_repetitions_are_refused_beyond_their_limits() {
    let mut server = Server::with_entries(1);
    server.run("XGROUP CREATE s g 0");
    for (excess, is_refused) in [(0, false), (1, true)] {
        let (name, repeated) = ("n".repeat(1024 + excess), |word: &str| vec![word; 16 + excess].join(" "));
        for line in [
            format!("XGROUP CREATE s {name} 0"),
            format!("XGROUP CREATECONSUMER s g {name}"),
            format!("XREADGROUP GROUP g {name} STREAMS s >"),
            format!("XCLAIM s g {name} 0 1"),
            format!("XAUTOCLAIM s g {name} 0 0"),
            format!("XCLAIM s g a 0 2 {}", repeated("1")),
            format!("XREAD STREAMS t {} 0 {}", repeated("s"), repeated("0")),
        ] {
            assert_eq!(server.run(&line).contains("at most"), is_refused, "{line}");
        }
    }
}

/// Short byte strings, most of which resemble parts of a stream with the group and consumer `a`.
fn debris() -> impl Strategy<Value = Vec<u8>> {
    let id = [0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0];
    let pieces = vec![vec![0], vec![1], vec![1, b'a'], vec![b'a'], vec![0xff; 9], vec![0x80], id.to_vec()];
    vec(prop::sample::select(pieces), 0..4).prop_map(|pieces| pieces.concat())
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn every_command_answers_on_a_damaged_stream(meta in debris(), elements in vec((0..7_u8, debris(), debris()), 0..120)) {
        let mut server = Server::prepared(|txn| {
            let mut editor = txn.replace(b"s", Kind::Stream);
            editor.set_meta(&meta);
            editor.put(b"\x01a", b"");
            for (tag, subkey, value) in &elements {
                editor.put(&[&[*tag], &subkey[..]].concat(), value);
            }
            StreamSnapshot::of(editor.view());
            editor.save();
        });
        for line in [
            "XINFO STREAM s", "XINFO STREAM s FULL", "XINFO GROUPS s", "XINFO CONSUMERS s a", "XLEN s", "XREVRANGE s + -",
            "XREAD STREAMS s +", "XPENDING s a", "XPENDING s a - + 9 a", "XREADGROUP GROUP a a STREAMS s 0",
            "XREADGROUP GROUP a a STREAMS s >", "XCLAIM s a b 0 1 FORCE", "XAUTOCLAIM s a a 0 0", "XACK s a 1", "XDEL s 1",
            "XNACK s a FAIL IDS 1 1 FORCE", "XREADGROUP GROUP a a CLAIM 0 STREAMS s >", "XACKDEL s a ACKED IDS 1 1",
            "XDELEX s DELREF IDS 1 1", "XTRIM s MAXLEN 1 ACKED", "XTRIM s MAXLEN 0 DELREF", "XADD s IDMPAUTO a * f v",
            "XINFO STREAM s FULL", "XCFGSET s IDMP-MAXSIZE 1",
            "XGROUP DELCONSUMER s a a", "XTRIM s MINID 2", "XADD s MAXLEN 1 * f v", "XGROUP DESTROY s a",
        ] {
            let reply = server.execute(line).reply;
            prop_assert!(!matches!(&reply, Reply::Error(text) if !text.contains("exhausted")), "{}: {:?}", line, reply);
        }
    }
}
