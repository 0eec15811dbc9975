//! The multi-key commands of every type, on many small values together with a large one.

use super::bystander::with_bystander;
use super::{Size, connect, fill, write_all};
use crate::client::Client;
use crate::commands::cross_range::pipeline;
use crate::mesh::Mesh;

/// The operands of the commands, and a client that runs them.
struct Operands<'a> {
    mesh: &'a Mesh,
    client: Client,
    /// The number of small values of each type.
    keys: usize,
    /// The elements or bytes of a large value.
    large: usize,
}

pub fn all_types(mesh: &Mesh, size: Size) {
    let mut operands =
        Operands { mesh, client: connect(mesh, 0), keys: size.pick(100, 500), large: size.pick(2_000, 1_000_000) };
    operands.strings();
    operands.sets();
    operands.bitmaps_and_hyperloglogs();
    operands.pops_and_streams();
}

impl Operands<'_> {
    /// What `text` gives for the number of each small value, separated by spaces.
    fn each(&self, text: impl Fn(usize) -> String) -> String {
        (0..self.keys).map(text).collect::<Vec<_>>().join(" ")
    }

    fn names(&self, prefix: &str) -> String {
        self.each(|number| format!("{prefix}:{number}"))
    }

    #[track_caller]
    fn expect(&mut self, lines: &str, expected: impl ToString) {
        let reply = with_bystander(self.mesh, &format!("{lines:.40}"), || pipeline(&mut self.client, lines));
        assert_eq!(reply, expected.to_string(), "{lines:.100}");
    }

    fn strings(&mut self) {
        let (keys, names) = (self.keys, self.names("string"));
        let pairs = self.each(|number| format!("string:{number} {number}"));
        self.expect(&format!("MSETNX {pairs};MSETNX absent 1 {pairs}"), "1 0");
        self.expect(&format!("MGET {names} absent"), format!("[{} nil]", self.each(|number| number.to_string())));
        self.expect(&format!("MSET {}", self.each(|number| format!("string:{number} new"))), "OK");
        self.expect(&format!("MGET {names}"), format!("[{}]", self.each(|_| "new".into())));
        self.expect(&format!("EXISTS {names} absent;TOUCH {names} absent"), format!("{keys} {keys}"));
        self.expect(&format!("DEL {names} absent;EXISTS {names}"), format!("{keys} 0"));
    }

    /// Each small set shares `m0` with the large one, and has one member of its own.
    fn sets(&mut self) {
        let (keys, large, small) = (self.keys, self.large, self.names("set"));
        fill(&mut self.client, "SADD large", large, |number| format!("m{number}"));
        write_all(&mut self.client, (0..keys).map(|number| format!("SADD set:{number} m0 own{number}")));
        let (all, count) = (format!("large {small}"), keys + 1);
        self.expect(&format!("SINTER {all};SINTERCARD {count} {all}"), "[m0] 1");
        self.expect(&format!("SINTERSTORE out {small} large;SMEMBERS out"), "1 [m0]");
        self.expect("SDIFF set:0 large;ZDIFF 2 set:1 large", "[own0] [own1]");
        self.expect(&format!("SDIFFSTORE out {all};SISMEMBER out m0"), format!("{} 0", large - 1));
        self.expect(&format!("SUNIONSTORE out {all};SCARD out"), format!("{0} {0}", large + keys));
        self.expect(&format!("ZUNIONSTORE sorted {count} {all};ZSCORE sorted m0"), format!("{} {count}", large + keys));
        self.expect(&format!("ZINTERSTORE out {count} sorted {small};ZSCORE out m0"), format!("1 {}", count + keys));
        self.expect(&format!("ZDIFFSTORE out {count} sorted {small}"), large - 1);
        self.expect("SORT large ALPHA LIMIT 0 2 STORE out;LRANGE out 0 -1", "2 [m0 m1]");
        self.expect("SMOVE large set:0 m1;SCARD large;SCARD set:0", format!("1 {} 3", large - 1));
        self.expect(&format!("UNLINK sorted {all};EXISTS sorted {all}"), format!("{} 0", count + 1));
    }

    fn bitmaps_and_hyperloglogs(&mut self) {
        let (keys, large, bitmaps, counters) = (self.keys, self.large, self.names("bits"), self.names("hll"));
        let small =
            (0..keys).map(|number| format!("SETBIT bits:{number} {number} 1;PFADD hll:{number} {}", number % 5));
        write_all(&mut self.client, small.chain([format!("SETBIT bits:large {} 1", 8 * large - 1)]));
        self.expect(&format!("BITOP OR out bits:large {bitmaps};BITCOUNT out"), format!("{large} {}", keys + 1));
        self.expect(&format!("PFCOUNT {counters};PFMERGE merged {counters};PFCOUNT merged"), "5 OK 5");
    }

    /// Only the last key of each command exists.
    fn pops_and_streams(&mut self) {
        let (count, large, empty) = (self.keys + 1, self.large, self.names("empty"));
        fill(&mut self.client, "RPUSH list", large, |number| format!("e{number}"));
        fill(&mut self.client, "ZADD board", large, |number| format!("{number} m{number}"));
        self.expect(&format!("LMPOP {count} {empty} list LEFT;BLPOP {empty} list 0"), "[list [e0]] [list e1]");
        self.expect("LMOVE list moved LEFT LEFT;BLMOVE list moved LEFT LEFT 0;LLEN moved", "e2 e3 2");
        self.expect(
            &format!("ZMPOP {count} {empty} board MIN;BZPOPMIN {empty} board 0"),
            "[board [[m0 0]]] [board m1 1]",
        );
        self.expect(&format!("BLPOP {empty} 0.05"), "nil");
        let read = format!("XREAD BLOCK 0 STREAMS {empty} stream {} 0", self.each(|_| "0".into()));
        write_all(&mut self.client, ["XADD stream 1 f v".to_owned()]);
        self.expect(&read, "[[stream [[1-0 [f v]]]]]");
    }
}
