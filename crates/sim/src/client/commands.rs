//! Random commands on a pair of collections, as text in which `A` and `B` stand for the keys.
//!
//! Members, indexes and ids come from small pools, so that commands touch the same elements.

mod json;

use rand::Rng;
use rand_chacha::ChaCha8Rng;

use super::{chance, values};
use crate::checker::{KEY_A, KEY_B};
use keyval_engine::keyspace::Kind;

/// The number of distinct members that most commands use.
const MEMBERS: u32 = 6;

/// The most elements that one multi-element write adds to a collection.
const BULK: u32 = 30;

/// The length of the one long member. It exceeds the small chunk sizes with which simulated meshes stream replicas.
const LONG_MEMBER_BYTES: usize = 600;

/// Partial writes to a string begin below this offset, so that the engine stores the string in up to three blocks.
const STRING_BYTES: u32 = 2_000;

/// An expiry that no simulated clock reaches, in Unix milliseconds.
const FAR_FUTURE_MS: u64 = 100_000_000_000_000;

/// Generates one random command on a pair of collection keys.
pub(crate) struct Generator<'a> {
    /// A number that no other command writes, from which this command's values are made.
    pub unique: u64,
    /// The percentage of written values that are padded to be long.
    pub long: u32,
    pub random: &'a mut ChaCha8Rng,
}

impl Generator<'_> {
    /// A random read whose reply the checker's reference model can predict.
    pub fn read(&mut self, kind: Kind) -> String {
        let (key, _) = self.keys();
        let (member, index) = (self.member(), self.below(4));
        match (kind, self.below(8)) {
            (_, 0) => format!("EXISTS {KEY_A} {KEY_B}"),
            (Kind::Bloom, 1) => format!("BF.EXISTS {key} {member}"),
            (Kind::Bloom, 2 | 3) => format!("BF.CARD {key}"),
            (Kind::Bloom, _) => format!("BF.MEXISTS {key} {member} {}", self.bulk(|member, _| member.into())),
            (Kind::Hash, 1) => format!("HGET {key} {member}"),
            (Kind::Hash, 2) => format!("HPEXPIRETIME {key} FIELDS 1 {member}"),
            (Kind::Hash, 3) => format!("HLEN {key}"),
            (Kind::Hash, _) => format!("HGETALL {key}"),
            (Kind::List, 1) => format!("LINDEX {key} {index}"),
            (Kind::List, 2) => format!("LLEN {key}"),
            (Kind::List, _) => format!("LRANGE {key} 0 -1"),
            (Kind::Set, 1) => format!("SISMEMBER {key} {member}"),
            (Kind::Set, 2) => format!("SCARD {key}"),
            (Kind::Set, _) => format!("SMEMBERS {key}"),
            (Kind::SortedSet, 1) => format!("ZSCORE {key} {member}"),
            (Kind::SortedSet, 2) => format!("ZRANK {key} {member}"),
            (Kind::SortedSet, _) => format!("ZRANGE {key} 0 -1 WITHSCORES"),
            (Kind::Stream, 1) => format!("XLEN {key}"),
            (Kind::Stream, 2..=4) => format!("XPENDING {key} group"),
            (Kind::Stream, _) => format!("XRANGE {key} - +"),
            (Kind::String, 1) => format!("STRLEN {key}"),
            (Kind::String, 2) => format!("GETRANGE {key} {} -1", self.below(STRING_BYTES)),
            (Kind::String, _) => format!("GET {key}"),
            (Kind::Json, _) => self.read_json(key),
        }
    }

    /// A random write whose effect the checker's reference model can predict.
    pub fn write(&mut self, kind: Kind) -> String {
        let (key, other) = self.keys();
        match (self.below(20), kind) {
            (0, _) => format!("DEL {key}"),
            (1, _) => format!("RENAME {key} {other}"),
            (2, _) => format!("COPY {key} {other} REPLACE"),
            (_, Kind::Bloom) => self.write_bloom(key),
            (_, Kind::Hash) => self.write_hash(key),
            (_, Kind::List) => self.write_list(key, other),
            (_, Kind::Set) => self.write_set(key, other),
            (_, Kind::SortedSet) => self.write_sorted_set(key, other),
            (_, Kind::Stream) => self.write_stream(key),
            (_, Kind::String) => self.write_string(key),
            (_, Kind::Json) => self.write_json(key, other),
        }
    }

    /// Any random write, including those that depend on the clock or on randomness, which the reference model cannot predict.
    pub fn unchecked_write(&mut self, kind: Kind) -> String {
        let (key, other) = self.keys();
        let (member, ttl_ms) = (self.member(), 1 + self.below(4_000));
        match (kind, self.below(16)) {
            (_, 0) => format!("PEXPIRE {key} {ttl_ms}"),
            (_, 1) => format!("SET {key} {} PX {ttl_ms}", self.value()),
            (Kind::Bloom, 2..=5) => format!("BF.INSERT {key} TIGHTENING 0.5 CAPACITY 20 ITEMS {}", self.unique),
            (Kind::Bloom, 6..=8) => format!("BF.MADD {key} {}", self.bulk(|_, unique| unique.to_string())),
            (Kind::Hash, 2..=5) => format!("HSETEX {key} PX {ttl_ms} FIELDS 2 {member} {} f{ttl_ms} v", self.value()),
            (Kind::Hash, 6 | 7) => format!("HPEXPIRE {key} {ttl_ms} FIELDS 2 {member} {}", self.member()),
            (Kind::Hash, 8) => format!("HGETEX {key} PX {ttl_ms} FIELDS 1 {member}"),
            (Kind::List, 2) => format!("LPOS {key} {member}"),
            (Kind::Set, 2..=4) => format!("SPOP {key} 2"),
            (Kind::SortedSet, 2) => format!("GEOADD {key} {} 48.5 {member}", self.below(180)),
            (Kind::SortedSet, 3) => format!("ZRANGESTORE {other} {key} 1 -1"),
            (Kind::Stream, 2..=4) => format!("XADD {key} MAXLEN ~ 5 * field {}", self.value()),
            (Kind::Stream, 5) => format!("XAUTOCLAIM {key} group {} {ttl_ms} 0", self.consumer()),
            (Kind::String, 2) => format!("BITOP XOR {other} {key} {other}"),
            (Kind::String, 3) => format!("BITFIELD {key} INCRBY u16 {} 7", self.below(STRING_BYTES * 8)),
            (Kind::String, 4) => format!("PFADD {key} {}", self.unique),
            _ => self.write(kind),
        }
    }

    /// In a layer of any of these sizes, each member has a bit that no other member sets. So there are no false positives, and the
    /// model can be a set. A filter that is reserved here outgrows its packed form when it scales.
    fn write_bloom(&mut self, key: &str) -> String {
        match self.below(12) {
            0 => format!("BF.RESERVE {key} 1e-40 8 NONSCALING"),
            1 => format!("BF.RESERVE {key} 1e-40 8"),
            2 | 3 => format!("BF.ADD {key} {}", self.member()),
            4 => format!("BF.MADD {key} {} {}", self.member(), self.member()),
            5 | 6 => format!("BF.INSERT {key} CAPACITY 8 ERROR 1e-40 ITEMS {}", self.bulk(|member, _| member.into())),
            _ => format!("BF.INSERT {key} CAPACITY 8 ERROR 1e-40 ITEMS m{}", 1 + self.below(BULK)),
        }
    }

    fn write_hash(&mut self, key: &str) -> String {
        let field = self.member();
        match self.below(12) {
            0 | 1 => format!("HDEL {key} {field} {}", self.member()),
            2..=4 => format!("HPEXPIREAT {key} {} FIELDS 1 {field}", FAR_FUTURE_MS + u64::from(self.below(1_000))),
            5 => format!("HPEXPIREAT {key} 1 FIELDS 1 {field}"),
            6 => format!("HPERSIST {key} FIELDS 1 {field}"),
            7 | 8 => format!("HSET {key} {}", self.bulk(|member, unique| format!("{member} {unique}"))),
            _ => format!("HSET {key} {field} {}", self.value()),
        }
    }

    fn write_list(&mut self, key: &str, other: &str) -> String {
        match self.below(14) {
            0 => format!("LPOP {key} {}", 1 + self.below(3)),
            1 => format!("RPOP {key}"),
            2 => format!("LSET {key} {} {}", self.below(4), self.value()),
            3 | 4 => format!("LINSERT {key} BEFORE {} {}", self.member(), self.value()),
            5 => format!("LREM {key} 0 {}", self.member()),
            6 => format!("LTRIM {key} {} {}", self.below(3), self.below(BULK)),
            7 => format!("LMOVE {key} {other} RIGHT LEFT"),
            8 | 9 => format!("RPUSH {key} {}", self.bulk(|member, _| member.into())),
            10 | 11 => format!("LPUSH {key} {} {}", self.member(), self.value()),
            _ => format!("RPUSH {key} {}", self.value()),
        }
    }

    fn write_set(&mut self, key: &str, other: &str) -> String {
        match self.below(11) {
            0 | 1 => format!("SREM {key} {} {}", self.member(), self.member()),
            2 => format!("SMOVE {key} {other} {}", self.member()),
            3 => format!("SUNIONSTORE {other} {key} {other}"),
            4 => format!("SINTERSTORE {other} {key} {other}"),
            5 | 6 => format!("SADD {key} {}", self.bulk(|member, _| member.into())),
            _ => format!("SADD {key} {} {}", self.member(), self.unique),
        }
    }

    fn write_sorted_set(&mut self, key: &str, other: &str) -> String {
        match self.below(12) {
            0 => format!("ZREM {key} {} {}", self.member(), self.member()),
            1 => format!("ZPOPMIN {key} {}", 1 + self.below(3)),
            2 => format!("ZREMRANGEBYRANK {key} {} {}", self.below(4), self.below(10)),
            3 => format!("ZUNIONSTORE {other} 2 {key} {other}"),
            4 | 5 => format!("ZADD {key} {}", self.bulk(|member, unique| format!("{} {member}", unique % 7))),
            6..=8 => format!("ZINCRBY {key} {} {}", i64::from(self.below(20)) - 10, self.member()),
            _ => format!("ZADD {key} {} {}", self.below(100), self.member()),
        }
    }

    fn write_stream(&mut self, key: &str) -> String {
        let (id, consumer) = (format!("1-{}", self.below(5)), self.consumer());
        match self.below(26) {
            0 => format!("XDEL {key} {id}"),
            1 => format!("XTRIM {key} MAXLEN {}", self.below(5)),
            2 => format!("XGROUP DESTROY {key} group"),
            3 => format!("XGROUP DELCONSUMER {key} group {consumer}"),
            4 | 5 => format!("XACK {key} group {id}"),
            6 | 7 => format!("XCLAIM {key} group {consumer} 0 {id} JUSTID"),
            8..=11 => format!("XGROUP CREATE {key} group 0 MKSTREAM"),
            12..=16 => format!("XREADGROUP GROUP group {consumer} COUNT 2 STREAMS {key} >"),
            _ => format!("XADD {key} 1-* field {}", self.value()),
        }
    }

    fn write_string(&mut self, key: &str) -> String {
        match self.below(10) {
            0 => format!("SET {key} {}", self.value()),
            1..=3 => format!("SETRANGE {key} {} {}", self.below(STRING_BYTES), self.value()),
            4..=6 => format!("SETBIT {key} {} {}", self.below(STRING_BYTES * 8), self.below(2)),
            _ => format!("APPEND {key} {}", self.value()),
        }
    }

    /// The placeholders for the command's main key, which is usually `A`, and for the other key of the pair.
    fn keys(&mut self) -> (&'static str, &'static str) {
        if self.random.gen_ratio(3, 4) { (KEY_A, KEY_B) } else { (KEY_B, KEY_A) }
    }

    fn member(&mut self) -> String {
        match self.below(MEMBERS) {
            0 => "m".repeat(LONG_MEMBER_BYTES),
            number => format!("m{number}"),
        }
    }

    fn consumer(&mut self) -> String {
        format!("c{}", self.below(2))
    }

    fn value(&mut self) -> String {
        String::from_utf8_lossy(&values::text(self.unique, chance(self.long, self.random))).into_owned()
    }

    /// The arguments of a multi-element write. `element` formats each from a member name and a number.
    fn bulk(&mut self, element: impl Fn(&str, u64) -> String) -> String {
        let numbers = 1..=u64::from(1 + self.below(BULK));
        numbers.map(|number| element(&format!("m{number}"), self.unique + number)).collect::<Vec<_>>().join(" ")
    }

    fn below(&mut self, bound: u32) -> u32 {
        self.random.gen_range(0..bound)
    }
}
