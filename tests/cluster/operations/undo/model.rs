//! Random writes, flushes and restores on one mesh, compared with a model: if a restore exits with
//! 0, the data is what was asked for. `UNDO_SEED` selects another sequence.

use std::collections::{BTreeMap, BTreeSet};

use keyval_client::Client;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::losses::next_millisecond;
use super::{ask, restore, start_packed};
use crate::copying::rdb::connect;
use crate::copying::rdb::data::run;
use crate::mesh::Mesh;
use crate::operations::tool;

const EPISODES: usize = 12;
const DATABASES: [u8; 2] = [0, 2];

/// Of a range's flushes, the nodes keep at least this many.
const KEPT_FLUSHES: usize = 2;

type Name = (u8, String);
type Data = BTreeMap<Name, Value>;

#[derive(Clone, Debug, PartialEq)]
enum Value {
    String(String),
    List(Vec<String>),
    /// A set, hash or sorted set with the name of its type. The members of a set have empty values.
    Members(String, BTreeMap<String, String>),
}

impl Value {
    fn is_hidden_by(&self, new: &Self) -> bool {
        let (Self::Members(_, old), Self::Members(_, new)) = (self, new) else { return false };
        old.iter().any(|(member, value)| new.get(member).is_some_and(|other| other != value))
    }

    fn merged_with(&self, new: &Self) -> Option<Self> {
        match (self, new) {
            _ if self.is_hidden_by(new) => None,
            (Self::List(old), Self::List(new)) if !old.iter().any(|element| new.contains(element)) => {
                Some(Self::List([&old[..], &new[..]].concat()))
            }
            (Self::Members(kind, old), Self::Members(other, new)) if kind == other => {
                Some(Self::Members(kind.clone(), old.clone().into_iter().chain(new.clone()).collect()))
            }
            _ => None,
        }
    }
}

fn read(client: &mut Client) -> Data {
    let mut data = Data::new();
    for database in DATABASES {
        run(client, &format!("SELECT {database}"));
        for key in ask(client, "KEYS *").split_whitespace() {
            let kind = ask(client, &format!("TYPE {key}"));
            let mut words = |line: String| ask(client, &line).split(' ').map(String::from).collect::<Vec<_>>();
            let pairs = |words: Vec<String>| words.chunks(2).map(|it| (it[0].clone(), it[1].clone())).collect();
            let value = match kind.as_str() {
                "string" => Value::String(words(format!("GET {key}")).remove(0)),
                "list" => Value::List(words(format!("LRANGE {key} 0 -1"))),
                "hash" => Value::Members(kind, pairs(words(format!("HGETALL {key}")))),
                "zset" => Value::Members(kind, pairs(words(format!("ZRANGE {key} 0 -1 WITHSCORES")))),
                _ => {
                    let members = words(format!("SMEMBERS {key}")).into_iter();
                    Value::Members(kind, members.map(|member| (member, String::new())).collect())
                }
            };
            data.insert((database, key.to_owned()), value);
        }
    }
    data
}

#[derive(Debug, Default)]
struct Options {
    over: bool,
    keep_existing: bool,
    merge: bool,
    prefix: Option<String>,
    /// The start of the names that `--match` chooses.
    start: Option<&'static str>,
    database: Option<u8>,
    first_flush: usize,
}

impl Options {
    fn arguments(&self, since_ms: u64) -> String {
        let flags = [
            self.over.then(|| "--over".to_owned()),
            self.keep_existing.then(|| "--keep-existing".to_owned()),
            self.merge.then(|| "--merge".to_owned()),
            self.prefix.as_ref().map(|prefix| format!("--rename-prefix {prefix}")),
            self.start.map(|start| format!("--match {start}*")),
            self.database.map(|database| format!("--database {database}")),
        ];
        format!("--flushed --since {since_ms} {}", flags.into_iter().flatten().collect::<Vec<_>>().join(" "))
    }

    fn chooses(&self, (database, key): &Name) -> bool {
        self.database.is_none_or(|chosen| chosen == *database) && self.start.is_none_or(|start| key.starts_with(start))
    }
}

/// The flushes since the nodes last erased theirs.
#[derive(Default)]
struct Model {
    /// A time just before each flush, and what it deleted.
    flushes: Vec<(u64, Data)>,
    /// The keys that have been restored, by flush.
    restored: BTreeSet<(usize, Name)>,
}

impl Model {
    /// Changes `data` as a restore should. Returns whether it should succeed.
    fn restore(&mut self, data: &mut Data, options: &Options) -> bool {
        let mut keys = Vec::new();
        for (number, (_, flushed)) in self.flushes.iter().enumerate().skip(options.first_flush) {
            keys.extend(flushed.iter().filter(|(name, _)| options.chooses(name)).map(|key| (number, key)));
        }
        if !options.over {
            keys.reverse();
        }
        let mut is_complete = !keys.is_empty();
        for (number, (name, old)) in keys {
            let id = (number, name.clone());
            if !options.over && self.restored.contains(&id) {
                continue;
            }
            let restored = match data.get(name) {
                _ if options.over => Some(old.clone()),
                Some(new) if new != old => old.merged_with(new).filter(|_| options.merge),
                _ => Some(old.clone()),
            };
            let is_whole = restored.is_some();
            if let Some(value) = restored {
                data.insert(name.clone(), value);
            }
            match &options.prefix {
                _ if is_whole => {}
                Some(prefix) => {
                    let mut names = (1..).map(|count| (name.0, prefix.repeat(count) + &name.1));
                    let free = names.find(|other| data.get(other).is_none_or(|value| value == old));
                    data.insert(free.expect("there is no last name"), old.clone());
                }
                None => {
                    is_complete &= options.keep_existing;
                    continue;
                }
            }
            self.restored.insert(id);
        }
        is_complete
    }
}

struct Driver {
    mesh: Mesh,
    client: Client,
    random: ChaCha8Rng,
    /// Makes values and prefixes unique.
    counter: u64,
    /// The flags of the restores that have succeeded.
    successes: Vec<String>,
    failures: usize,
}

impl Driver {
    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.random.gen_range(0..choices.len())]
    }

    fn write(&mut self) {
        const WRITES: [&str; 8] =
            ["SET K #", "RPUSH K a# b#", "LPUSH K a#", "SADD K M", "HSET K M #", "ZADD K # M", "LPOP K", "DEL K"];
        for _ in 0..self.random.gen_range(0..12) {
            self.counter += 1;
            // A key mostly gets commands of one type.
            let usual = self.random.gen_range(0..6);
            let template = if self.random.gen_bool(0.7) { WRITES[usual] } else { self.pick(&WRITES) };
            let key = format!("{}{usual}", self.pick(&["cart:", "user:"]));
            let member = self.pick(&["x", "y", "z"]);
            let line = template.replace(" K", &format!(" {key}")).replace(" M", &format!(" {member}"));
            let line = line.replace('#', &self.counter.to_string());
            let database = self.pick(&DATABASES);
            run(&mut self.client, &format!("SELECT {database}"));
            if let Err(error) = self.client.call(&line.split(' ').collect::<Vec<_>>()) {
                assert!(error.to_string().starts_with("WRONGTYPE"), "{line}: {error}");
            }
        }
    }

    fn flush(&mut self, model: &mut Model) {
        let mut flushed = read(&mut self.client);
        let database = self.pick(&DATABASES);
        let lines =
            self.pick(&["FLUSHALL", "FLUSHDB", "MULTI\nFLUSHALL\nEXEC", "EVAL return(redis.call('flushdb')) 0"]);
        let since_ms = next_millisecond();
        run(&mut self.client, &format!("SELECT {database}\n{lines}"));
        flushed.retain(|(other, _), _| *other == database || lines.contains("FLUSHALL"));
        model.flushes.push((since_ms, flushed));
    }

    fn options(&mut self, flushes: usize) -> Options {
        self.counter += 1;
        let over = self.random.gen_bool(0.15);
        Options {
            over,
            keep_existing: !over && self.random.gen_bool(0.2),
            merge: !over && self.random.gen_bool(0.5),
            prefix: (!over && self.random.gen_bool(0.5)).then(|| format!("r{}:", self.counter)),
            start: self.pick(&[None, None, None, None, Some("cart:"), Some("user:1")]),
            database: self.pick(&[None, None, None, None, Some(0), Some(2)]),
            first_flush: if self.random.gen_bool(0.7) { 0 } else { self.random.gen_range(0..flushes) },
        }
    }

    /// Returns whether the model still knows what has been restored.
    fn restore(&mut self, model: &mut Model) -> bool {
        let options = self.options(model.flushes.len());
        let mut expected = read(&mut self.client);
        let should_succeed = model.restore(&mut expected, &options);
        let arguments = options.arguments(model.flushes[options.first_flush].0);
        let run = restore(&self.mesh, &arguments);
        if !run.has_succeeded && run.stderr.contains("were given up") {
            assert!(model.flushes.len() > KEPT_FLUSHES, "{options:?}: {run:?}");
            return false;
        }
        assert_eq!(read(&mut self.client), expected, "{options:?}: {run:?}");
        assert_eq!(run.has_succeeded, should_succeed, "{options:?}: {run:?}");
        match run.has_succeeded {
            true => self.successes.push(arguments),
            false => self.failures += 1,
        }
        true
    }

    fn run_episode(&mut self) {
        tool(&self.mesh.nodes[0].client, &["ctl", "flushed", "--erase"]).unwrap();
        let mut model = Model::default();
        self.write();
        self.write();
        self.flush(&mut model);
        for _ in 0..5 {
            self.write();
            if self.random.gen_bool(0.3) {
                self.flush(&mut model);
            } else if !self.restore(&mut model) {
                return;
            }
        }
    }
}

#[test]
fn a_restore_that_succeeds_has_written_what_was_asked_for() {
    let seed = std::env::var("UNDO_SEED").map_or(1, |seed| seed.parse().expect("a number"));
    let mesh = start_packed();
    let client = connect(&mesh.nodes[0].client);
    let random = ChaCha8Rng::seed_from_u64(seed);
    let mut driver = Driver { mesh, client, random, counter: 0, successes: Vec::new(), failures: 0 };
    (0..EPISODES).for_each(|_| driver.run_episode());
    let flags: BTreeSet<&str> = driver.successes.iter().flat_map(|arguments| arguments.split(' ')).collect();
    assert!(flags.contains("--merge") && flags.contains("--rename-prefix") && driver.failures > 0, "{flags:?}");
}
