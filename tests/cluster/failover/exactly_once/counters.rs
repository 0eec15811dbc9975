//! Clients that know the reply to each of their commands, so that a write shows if it is lost, repeated or out of order.

use std::collections::{BTreeMap, BTreeSet};

use super::crowd::{self, Connection, Failures, Progress, Worker, describe};
use crate::mesh::Mesh;

/// The counter that all clients of [`Workload::HotKey`] in one database share.
const HOT_KEY: &str = "hot";

/// The counters of one client. In database 0 they lie in several ranges.
const KEYS: usize = 8;

const INCREMENT_ONE: &str = "return(redis.call('INCR',KEYS[1]))";
const INCREMENT_TWO: &str = "return{redis.call('INCR',KEYS[1]),redis.call('INCR',KEYS[2])}";

/// A command and its expected reply.
type Exchange = (String, String);

#[derive(Clone, Copy)]
pub struct Load {
    pub clients: usize,
    /// The increments in a pipeline.
    pub depth: usize,
    /// Clients take these in turn. The length has no factor in common with the number of workloads, so that all pairs occur.
    pub databases: &'static [usize],
}

#[derive(Clone, Copy)]
enum Workload {
    Single,
    Pipeline,
    HotKey,
    TransactionInOneSlot,
    TransactionAcrossRanges,
    Scripts,
    Pops,
}

const WORKLOADS: [Workload; 7] = [
    Workload::Single,
    Workload::Pipeline,
    Workload::HotKey,
    Workload::TransactionInOneSlot,
    Workload::TransactionAcrossRanges,
    Workload::Scripts,
    Workload::Pops,
];

struct Counter {
    connection: Connection,
    number: usize,
    database: usize,
    depth: usize,
    rounds: usize,
    /// The increments that were sent for each of the client's own keys.
    sent: BTreeMap<String, usize>,
    /// The replies to its increments of the hot key.
    hot_values: Vec<usize>,
}

/// Runs the load through the nodes `homes` during `faults`, and then checks every counter.
pub fn run(mesh: &mut Mesh, homes: &[usize], load: Load, faults: impl FnOnce(&mut Mesh, &Progress)) {
    let Load { clients, depth, databases } = load;
    let counter = |number: usize| {
        let database = databases[number % databases.len()];
        let home = homes[number / (WORKLOADS.len() * databases.len()) % homes.len()];
        let connection = Connection::open(mesh, home, database);
        Counter { connection, number, database, depth, rounds: 0, sent: BTreeMap::new(), hot_values: Vec::new() }
    };
    let mut counters: Vec<Counter> = (0..clients).map(counter).collect();
    crowd::run(&mut counters, |progress| faults(mesh, progress));

    let failures: Failures = counters.iter_mut().filter_map(|counter| counter.audit().err()).flatten().collect();
    crowd::assert_none(&failures);
    for &database in BTreeSet::from_iter(databases) {
        audit_hot_key(Connection::open(mesh, homes[0], database), database, &counters);
    }
}

/// The replies to all increments are the numbers from 1 to the key's value, each once.
fn audit_hot_key(mut connection: Connection, database: usize, counters: &[Counter]) {
    let of_database = counters.iter().filter(|counter| counter.database == database);
    let mut values: Vec<usize> = of_database.flat_map(|counter| &counter.hot_values).copied().collect();
    values.sort_unstable();
    let wrong = values.iter().copied().zip(1_usize..).find(|(value, expected)| value != expected);
    assert_eq!(wrong, None, "an increment of the hot key in database {database} is lost or repeated");
    assert_eq!(connection.ask(format!("GET {HOT_KEY}")), Ok(values.len().to_string()), "database {database}");
}

impl Worker for Counter {
    fn round(&mut self) -> Result<(), Failures> {
        self.rounds += 1;
        let exchanges = match WORKLOADS[self.number % WORKLOADS.len()] {
            Workload::Single => return self.one_by_one(),
            Workload::HotKey => return self.increment_hot_key(),
            Workload::Pipeline => self.pipeline(),
            Workload::TransactionInOneSlot => self.transaction(&[self.tagged("a"), self.tagged("b")]),
            Workload::TransactionAcrossRanges => {
                self.transaction(&[0, 1, 2].map(|index| self.key(self.rounds + index)))
            }
            Workload::Scripts => self.scripts(),
            Workload::Pops => self.pops(),
        };
        self.connection.expect(exchanges)
    }
}

impl Counter {
    fn key(&self, index: usize) -> String {
        format!("counter:{}:{}", self.number, index % KEYS)
    }

    /// A key in the client's own slot.
    fn tagged(&self, name: &str) -> String {
        format!("{{{}}}{name}", self.number)
    }

    /// Counts an increment, and returns the value that it must give.
    fn next_value(&mut self, key: &str) -> String {
        let count = self.sent.entry(key.to_owned()).or_default();
        *count += 1;
        count.to_string()
    }

    fn increment(&mut self, key: &str) -> Exchange {
        (format!("INCR {key}"), self.next_value(key))
    }

    fn read(&self, key: &str) -> Exchange {
        (format!("GET {key}"), self.sent.get(key).map_or("nil".to_owned(), usize::to_string))
    }

    fn one_by_one(&mut self) -> Result<(), Failures> {
        for index in 0..KEYS {
            let exchange = self.increment(&self.key(index));
            self.connection.expect(vec![exchange])?;
        }
        Ok(())
    }

    /// A read that is sent again must not see the increment behind it.
    fn pipeline(&mut self) -> Vec<Exchange> {
        let mut exchanges = Vec::new();
        for index in 0..self.depth {
            let key = self.key(index);
            exchanges.extend([self.read(&key), self.increment(&key), self.read(&key)]);
        }
        exchanges
    }

    fn increment_hot_key(&mut self) -> Result<(), Failures> {
        let line = format!("INCR {HOT_KEY}");
        self.connection.send(&vec![line.clone(); self.depth])?;
        let mut failures = Vec::new();
        for _ in 0..self.depth {
            let (reply, last) = (self.connection.receive()?, self.hot_values.last().copied().unwrap_or(0));
            match reply.parse::<usize>() {
                Ok(value) if value > last => self.hot_values.push(value),
                _ => failures.push(describe(&line, &reply, &format!("more than {last}"))),
            }
        }
        if failures.is_empty() { Ok(()) } else { Err(failures) }
    }

    fn transaction(&mut self, keys: &[String]) -> Vec<Exchange> {
        let values: Vec<String> = keys.iter().map(|key| self.next_value(key)).collect();
        let mut exchanges = vec![("MULTI".to_owned(), "OK".to_owned())];
        exchanges.extend(keys.iter().map(|key| (format!("INCR {key}"), "QUEUED".to_owned())));
        exchanges.push(("EXEC".to_owned(), format!("[{}]", values.join(" "))));
        exchanges
    }

    fn scripts(&mut self) -> Vec<Exchange> {
        let (one, other) = (self.key(self.rounds), self.key(self.rounds + 1));
        let on_one_key = (format!("EVAL {INCREMENT_ONE} 1 {one}"), self.next_value(&one));
        let values = format!("[{} {}]", self.next_value(&one), self.next_value(&other));
        vec![on_one_key, (format!("EVAL {INCREMENT_TWO} 2 {one} {other}"), values)]
    }

    /// Fills a list and empties it again, with moves within its slot and to another one.
    fn pops(&self) -> Vec<Exchange> {
        let (list, near, far) = (self.tagged("list"), self.tagged("near"), self.key(self.rounds));
        let [a, b, c, d] = ["a", "b", "c", "d"].map(|name| format!("{name}{}", self.rounds));
        vec![
            (format!("RPUSH {list} {a} {b} {c} {d}"), "4".to_owned()),
            (format!("LPOP {list}"), a),
            (format!("LMOVE {list} {near} LEFT RIGHT"), b.clone()),
            (format!("LMOVE {list} {far} LEFT RIGHT"), c.clone()),
            (format!("BLPOP {list} 40"), format!("[{list} {d}]")),
            (format!("LPOP {near} 2"), format!("[{b}]")),
            (format!("BLPOP {list} {far} 40"), format!("[{far} {c}]")),
            (format!("LLEN {far}"), "0".to_owned()),
        ]
    }

    /// Each counter equals the number of increments that were sent.
    fn audit(&mut self) -> Result<(), Failures> {
        let exchanges = self.sent.keys().map(|key| self.read(key)).collect();
        self.connection.expect(exchanges)
    }
}
