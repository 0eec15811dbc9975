//! One key of each type with numbered elements, and a check of their whole content through ordinary commands.
//!
//! `tests/fixtures/generate-collections.sh` writes the same keys.

use std::ops::Range;

use super::{TIMEOUT, connect};
use crate::client::{Client, Reply};
use crate::mesh::{Mesh, until};

/// The expiry of the list, and of the first field of a large hash.
const EXPIRY_MS: i64 = 4_102_444_800_000;

/// Elements in one command or pipeline.
const BATCH: usize = 500;

/// Bytes of the string for each element.
const STRIDE: usize = 10;

pub const TYPES: [&str; 6] = ["hash", "list", "set", "zset", "stream", "string"];

/// The keys are `{tag}hash` and so on, so they share a range.
pub struct Sample {
    pub tag: &'static str,
    /// The number of elements in each key.
    pub length: usize,
}

/// Sends a command that must succeed. Its arguments are separated by spaces.
#[track_caller]
pub fn call(client: &mut Client, command: &str) -> Reply {
    let mut reply = Reply::Null;
    until("the command is applied", TIMEOUT, || {
        reply = client.ask(&command.split(' ').collect::<Vec<_>>()).expect("a reply");
        !matches!(&reply, Reply::Error(why) if why.starts_with("TRYAGAIN"))
    });
    assert!(!matches!(reply, Reply::Error(_)), "{command:.100}: {reply:?}");
    reply
}

/// All scalars in a reply, depth first.
pub fn flatten(reply: Reply) -> Vec<String> {
    match reply {
        Reply::Array(items) => items.into_iter().flat_map(flatten).collect(),
        scalar => vec![scalar.text().unwrap_or_else(|| "null".into())],
    }
}

impl Sample {
    /// Creates the keys. The stream has a group with two pending entries, of which the first was deleted.
    pub fn write(mesh: &Mesh, tag: &'static str, length: usize) -> Self {
        let (mut sample, client) = (Self { tag, length: 0 }, &mut connect(mesh, 0));
        let stream = sample.key("stream");
        call(client, &format!("XADD {stream} 0-1 field deleted"));
        while sample.length < length {
            let numbers = sample.length..length.min(sample.length + BATCH);
            sample.add_in_bulk(client, numbers.clone());
            for number in numbers.clone() {
                client.send(&sample.add_entry(number).split(' ').collect::<Vec<_>>()).expect("it is sent");
            }
            numbers.for_each(|_| assert!(matches!(client.reply(), Ok(Reply::Bulk(_)))));
        }
        call(client, &format!("XGROUP CREATE {stream} readers 0"));
        call(client, &format!("XREADGROUP GROUP readers alice COUNT 2 STREAMS {stream} >"));
        call(client, &format!("XDEL {stream} 0-1"));
        if sample.has_field_expiry() {
            call(client, &format!("HPEXPIREAT {} {EXPIRY_MS} FIELDS 1 field:0", sample.key("hash")));
        }
        call(client, &format!("PEXPIREAT {} {EXPIRY_MS}", sample.key("list")));
        sample
    }

    pub fn key(&self, type_name: &str) -> String {
        format!("{{{}}}{type_name}", self.tag)
    }

    /// A hash with field expiry is never packed, so a small one has none.
    fn has_field_expiry(&self) -> bool {
        self.length >= BATCH
    }

    /// Adds one element to each key.
    pub fn grow(&mut self, client: &mut Client) {
        call(client, &self.add_entry(self.length));
        self.add_in_bulk(client, self.length..self.length + 1);
    }

    fn add_entry(&self, number: usize) -> String {
        format!("XADD {} {}-0 field value:{number}", self.key("stream"), number + 1)
    }

    /// Adds elements to each key but the stream.
    fn add_in_bulk(&mut self, client: &mut Client, numbers: Range<usize>) {
        let each = |element: fn(usize) -> String| numbers.clone().map(element).collect::<String>();
        call(client, &format!("HSET {}{}", self.key("hash"), each(|n| format!(" field:{n} value:{n}"))));
        call(client, &format!("RPUSH {}{}", self.key("list"), each(|n| format!(" value:{n}"))));
        call(client, &format!("SADD {}{}", self.key("set"), each(|n| format!(" member:{n}"))));
        call(client, &format!("ZADD {}{}", self.key("zset"), each(|n| format!(" {n}.5 member:{n}"))));
        let (offset, text) = (numbers.start * STRIDE, each(|n| format!("{n:0STRIDE$}")));
        call(client, &format!("SETRANGE {} {offset} {text}", self.key("string")));
        self.length = numbers.end;
    }

    /// Reads each key whole, with one command.
    #[track_caller]
    pub fn assert_served_by(&self, mesh: &Mesh, node: usize) {
        let client = &mut connect(mesh, node);
        let mut read = |command: &str, type_name: &str, rest: &str| {
            flatten(call(client, format!("{command} {} {rest}", self.key(type_name)).trim_end()))
        };
        self.assert_elements(read("HGETALL", "hash", ""), Order::Any, |n| format!("field:{n} value:{n}"));
        self.assert_elements(read("LRANGE", "list", "0 -1"), Order::Fixed, |n| format!("value:{n}"));
        self.assert_elements(read("SMEMBERS", "set", ""), Order::Any, |n| format!("member:{n}"));
        self.assert_elements(read("ZRANGE", "zset", "0 -1 WITHSCORES"), Order::Fixed, |n| format!("member:{n} {n}.5"));
        self.assert_elements(read("XRANGE", "stream", "- +"), Order::Fixed, |n| format!("{}-0 field value:{n}", n + 1));
        let string: String = (0..self.length).map(|n| format!("{n:0STRIDE$}")).collect();
        assert!(read("GET", "string", "") == [string], "the string differs");

        let expiry = EXPIRY_MS.to_string();
        let field_expiry = if self.has_field_expiry() { &expiry } else { "-1" };
        assert_eq!(read("HPEXPIRETIME", "hash", "FIELDS 2 field:0 field:1"), [field_expiry, "-1"]);
        for type_name in TYPES {
            let expected = if type_name == "list" { &expiry } else { "-1" };
            assert_eq!(read("PEXPIRETIME", type_name, ""), [expected], "{type_name}");
        }
        assert_eq!(read("XPENDING", "stream", "readers"), ["2", "0-1", "1-0", "alice", "2"]);
        let groups = read("XINFO GROUPS", "stream", "").join(" ");
        assert!(
            groups.starts_with("name readers consumers 1 pending 2 last-delivered-id 1-0 entries-read 2"),
            "{groups}"
        );
        let stream = read("XINFO STREAM", "stream", "").join(" ");
        assert!(stream.contains(&format!("max-deleted-entry-id 0-1 entries-added {} ", self.length + 1)), "{stream}");
    }

    #[track_caller]
    fn assert_elements(&self, scalars: Vec<String>, order: Order, element: fn(usize) -> String) {
        let mut expected: Vec<String> = (0..self.length).map(element).collect();
        let mut found: Vec<String> = scalars.chunks(element(0).split(' ').count()).map(|one| one.join(" ")).collect();
        if matches!(order, Order::Any) {
            expected.sort_unstable();
            found.sort_unstable();
        }
        let first_difference = found.iter().zip(&expected).find(|(found, expected)| found != expected);
        assert_eq!((found.len(), first_difference), (expected.len(), None), "elements like {}", element(0));
    }
}

enum Order {
    Fixed,
    Any,
}

/// A sample whose keys are packed, and one whose keys are not.
pub const BOTH_FORMS: [Sample; 2] = [Sample { tag: "small", length: 3 }, Sample { tag: "large", length: 1_200 }];

pub fn write_both_forms(mesh: &Mesh) {
    for sample in BOTH_FORMS {
        Sample::write(mesh, sample.tag, sample.length);
    }
}

/// The mesh has both samples and nothing else.
#[track_caller]
pub fn assert_both_forms(mesh: &Mesh) {
    for sample in BOTH_FORMS {
        sample.assert_served_by(mesh, 0);
    }
    assert_eq!(call(&mut connect(mesh, 0), "DBSIZE"), Reply::Integer(2 * TYPES.len() as i64));
}
