//! Seeded restores into a mesh whose keys an application keeps changing. The runs have random flags,
//! and are repeated and killed. The clock is corrected, and the log moves to another directory.
//!
//! After each run that exits with 0, and unless a flag has chosen otherwise:
//!
//! - Every chosen old item is under its key's name or a renamed one, or the application has removed it.
//! - Every item that the application has added since is there, unless it has removed that too.
//! - No item that the application has removed is back.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::process::Stdio;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::time::Instant;

use keyval_client::command;
use rand::seq::{IteratorRandom, SliceRandom};

use super::host::{Host, can_set_clock};
use super::*;

const DATABASES: [u8; 2] = [0, 2];
const KEYS_PER_TYPE: u64 = 6;
const RANDOM_RUNS: usize = 5;
const PREFIX: &str = "old:";

/// The commands for one type. `K` is the key, `#` a new number, and `@` one of a few.
struct Type {
    name: &'static str,
    read: &'static str,
    /// The first only adds, or else replaces the whole value.
    changes: &'static [&'static str],
}

const TYPES: [Type; 8] = [
    Type { name: "string", read: "GET K", changes: &["SET K v#"] },
    Type { name: "json", read: "JSON.GET K", changes: &["JSON.SET K $ [#]"] },
    Type { name: "list", read: "LRANGE K 0 -1", changes: &["RPUSH K a# b#", "LPOP K"] },
    Type { name: "set", read: "SMEMBERS K", changes: &["SADD K a# b#", "SPOP K"] },
    Type { name: "hash", read: "HGETALL K", changes: &["HSET K f# #", "HINCRBY K count #", "HDEL K count"] },
    Type { name: "zset", read: "ZRANGE K 0 -1 WITHSCORES", changes: &["ZADD K # m#", "ZINCRBY K # top", "ZPOPMIN K"] },
    Type { name: "stream", read: "XRANGE K - +", changes: &["XADD K * f #", "XTRIM K MAXLEN 1"] },
    Type { name: "bloom", read: "BF.MEXISTS K 0 1 2 3 4 5", changes: &["BF.INSERT K ERROR 0.000001 ITEMS @"] },
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    database: u8,
    type_index: usize,
    number: u64,
}

/// A string, an element, or a field with its value.
type Item = (Key, String);

impl Key {
    fn all() -> impl Iterator<Item = Self> {
        let of_database = |database| {
            (0..TYPES.len())
                .flat_map(move |type_index| (0..KEYS_PER_TYPE).map(move |number| Self { database, type_index, number }))
        };
        DATABASES.into_iter().flat_map(of_database)
    }

    fn name(self) -> String {
        format!("{}:{}", self.number, TYPES[self.type_index].name)
    }

    fn items(self, reply: &Reply) -> BTreeSet<Item> {
        let texts: Vec<String> = match (TYPES[self.type_index].name, reply) {
            (_, Reply::Null) => Vec::new(),
            ("hash" | "zset", Reply::Array(pairs)) => pairs.chunks(2).map(|pair| format!("{pair:?}")).collect(),
            ("bloom", Reply::Array(bits)) => {
                (0..bits.len()).filter(|at| bits[*at] == Reply::Integer(1)).map(|at| at.to_string()).collect()
            }
            (_, Reply::Array(elements)) => elements.iter().map(|element| format!("{element:?}")).collect(),
            (_, Reply::Bulk(_)) => vec![format!("{reply:?}")],
            _ => panic!("{self:?}: {reply:?}"),
        };
        texts.into_iter().map(|text| (self, text)).collect()
    }
}

/// Sends the lines together, and returns their replies.
fn send(client: &mut Client, lines: &[String]) -> Vec<Reply> {
    let encoded = lines.iter().flat_map(|line| command(&line.split(' ').collect::<Vec<_>>()));
    client.send(&encoded.collect::<Vec<u8>>()).expect("it is sent");
    lines.iter().map(|_| client.receive().expect("a reply")).collect()
}

struct Application {
    client: Client,
    random: ChaCha8Rng,
    counter: u64,
    /// What the mesh had at the time of the mistake, as far as the application has not removed it since.
    old: Option<BTreeSet<Item>>,
    /// What it has added and not removed, since the start or the mistake.
    added: BTreeSet<Item>,
    removed_before_mistake: BTreeSet<Item>,
    removed: BTreeSet<Item>,
    written_keys: BTreeSet<Key>,
}

impl Application {
    /// Changes a key in a transaction, which also tells what that has added and removed.
    fn change(&mut self, key: Key, template: &str) {
        self.counter += 1;
        // No counter or filter gets a value that it had on the other side of the mistake.
        let (scale, first_bit) = if self.old.is_none() { (1_000_000_000, 0) } else { (1, 3) };
        let line = template.replace('#', &(self.counter * scale).to_string());
        let line = line.replace('@', &(first_bit + self.counter % 3).to_string());
        let read = TYPES[key.type_index].read;
        let lines = [&format!("SELECT {}", key.database), "MULTI", read, &line, read, "EXEC"];
        let lines = lines.map(|line| line.replacen(" K", &format!(" {}", key.name()), 1));
        let mut replies = Vec::new();
        until("the transaction is applied", PATIENCE, || {
            replies = send(&mut self.client, &lines);
            !matches!(replies.last(), Some(Reply::Error(why)) if why.starts_with("TRYAGAIN"))
        });
        let Some(Reply::Array(replies)) = replies.last() else { panic!("{lines:?}: {replies:?}") };
        let before = key.items(&replies[0]);
        let after = key.items(&replies[2]);
        for item in before.difference(&after) {
            self.added.remove(item);
            self.old.iter_mut().for_each(|old| _ = old.remove(item));
            self.removed.insert(item.clone());
        }
        for item in after.difference(&before) {
            self.removed.remove(item);
            self.added.insert(item.clone());
            self.written_keys.insert(key);
        }
    }

    fn change_any(&mut self) {
        let key = Key::all().choose(&mut self.random).expect("there are keys");
        let template = TYPES[key.type_index].changes.choose(&mut self.random).expect("there are changes");
        let deletes = self.random.gen_bool(0.15);
        self.change(key, if deletes { "DEL K" } else { template });
    }

    fn work(&mut self, changes: usize) {
        (0..changes).for_each(|_| self.change_any());
    }

    fn make_mistake(&mut self, lines: &str) {
        run(&mut self.client, lines);
        self.old = Some(std::mem::take(&mut self.added));
        self.removed_before_mistake = std::mem::take(&mut self.removed);
        self.written_keys.clear();
    }

    /// The items under the keys' names with this prefix.
    fn read(&mut self, prefix: &str) -> BTreeSet<Item> {
        let lines = |key: Key| {
            let read = TYPES[key.type_index].read.replacen(" K", &format!(" {prefix}{}", key.name()), 1);
            [format!("SELECT {}", key.database), read]
        };
        let replies = send(&mut self.client, &Key::all().flat_map(lines).collect::<Vec<_>>());
        Key::all().zip(replies.chunks(2)).flat_map(|(key, replies)| key.items(&replies[1])).collect()
    }

    /// Takes account of what a run may do, whether or not it has succeeded.
    fn excuse(&mut self, flags: &Flags) {
        if flags.has("--dry-run") {
            return;
        }
        if flags.has("--over") {
            self.added.retain(|(key, _)| !flags.chooses(*key));
        }
        if flags.has("--over") || flags.has("--again") {
            self.removed.retain(|(key, _)| !flags.chooses(*key));
        }
    }

    fn check(&mut self, flags: &Flags, history: &str) {
        let present = self.read("");
        let renamed: BTreeSet<Item> = (1..=RANDOM_RUNS).flat_map(|count| self.read(&PREFIX.repeat(count))).collect();
        let is_missing = |item: &&Item| {
            let is_kept_out = flags.has("--keep-existing") && self.written_keys.contains(&item.0);
            flags.chooses(item.0) && !is_kept_out && !present.contains(item) && !renamed.contains(item)
        };
        let missing = self.old.iter().flatten().find(is_missing).filter(|_| !flags.has("--dry-run"));
        assert_eq!(missing, None, "an old item is missing: {history}");
        assert_eq!(self.added.difference(&present).next(), None, "a new item is missing: {history}");
        let back = self.removed.iter().chain(&self.removed_before_mistake).find(|item| present.contains(item));
        assert_eq!(back, None, "a removed item is back: {history}");
    }
}

struct Flags(Vec<&'static str>);

impl Flags {
    fn random(random: &mut ChaCha8Rng) -> Self {
        let mut chances = vec![("--dry-run", 0.1), ("--match=[0-2]:*", 0.2), ("--database=2", 0.15)];
        match random.gen_bool(0.1) {
            true => chances.push(("--over", 1.0)),
            false => chances.extend([
                ("--merge", 0.6),
                ("--rename-prefix=old:", 0.6),
                ("--keep-existing", 0.25),
                ("--resume", 0.6),
                ("--again", 0.1),
            ]),
        }
        Self(chances.into_iter().filter(|(_, chance)| random.gen_bool(*chance)).map(|(flag, _)| flag).collect())
    }

    fn has(&self, flag: &str) -> bool {
        self.0.contains(&flag)
    }

    fn chooses(&self, key: Key) -> bool {
        (!self.has("--match=[0-2]:*") || key.number <= 2) && (!self.has("--database=2") || key.database == 2)
    }
}

struct Episode {
    host: Host,
    application: Application,
    /// What has happened, for the message of a failure.
    history: String,
}

impl Episode {
    /// Runs a restore beside the application, and kills it after a time. Returns its exit code.
    fn restore(&mut self, source: &str, flags: &Flags, lifetime: Duration) -> Option<i32> {
        let errors = self.host.path("errors");
        let mut command = self.host.command(binary());
        command.arg("restore").args(source.split(' ')).args(&flags.0).stdout(Stdio::null());
        let mut child = command.stderr(std::fs::File::create(&errors).expect("a file")).spawn().expect("it starts");
        let start = Instant::now();
        let status = loop {
            self.application.change_any();
            if start.elapsed() >= lifetime {
                child.kill().expect("it is ours");
                break child.wait().expect("it ends");
            }
            if let Some(status) = child.try_wait().expect("it is ours") {
                break status;
            }
            thread::sleep(Duration::from_millis(4)); // deliberate delay: it bounds the rate
        };
        let errors = std::fs::read_to_string(errors).expect("a file");
        self.history += &format!("\nrestore {source} {}: {status}\n{errors:.600}", flags.0.join(" "));
        assert!(matches!(status.code(), None | Some(0 | 1)) && !errors.contains("internal error"), "{}", self.history);
        let application = &mut self.application;
        if status.code().is_none() {
            // The nodes may not have read its last commands yet.
            until("its connections are closed", PATIENCE, || {
                (0..self.host.mesh.nodes.len())
                    .all(|node| self.host.mesh.info(node, "clients", "connected_clients") <= 2)
            });
        }
        application.excuse(flags);
        if status.success() {
            application.check(flags, &self.history);
        }
        application.work(20);
        status.code()
    }
}

/// Returns the exit codes of the random runs. None stands for a kill.
fn run_episode(seed: u64) -> Vec<Option<i32>> {
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let is_fast = random.gen_bool(0.5) && can_set_clock();
    let plan = small(if random.gen_bool(0.2) { 3 } else { 1 });
    let host = Host::start(plan, if random.gen_bool(0.5) { "3s" } else { "@yearly" }, if is_fast { 600 } else { 0 });
    let mut application = Application {
        client: connect(host.at()),
        random: ChaCha8Rng::seed_from_u64(random.r#gen()),
        counter: 0,
        old: None,
        added: BTreeSet::new(),
        removed_before_mistake: BTreeSet::new(),
        removed: BTreeSet::new(),
        written_keys: BTreeSet::new(),
    };
    let mut history = format!("seed {seed}");
    application.work(100);
    host.await_log();
    // Test data that is flushed on purpose.
    run(&mut application.client, "FLUSHALL");
    application.removed.append(&mut application.added);
    Key::all().for_each(|key| application.change(key, TYPES[key.type_index].changes[0]));
    let is_corrected_early = is_fast && random.gen_bool(0.7);
    if is_corrected_early {
        history += ", the clock is corrected";
        host.set_lead(0);
    }
    let is_moved = random.gen_bool(0.5);
    if is_moved {
        history += ", the log moves";
        host.await_log();
        host.move_backups();
    }
    application.work(200);
    let time_ms = host.await_log();
    let source = match seed % 4 {
        0 => "--flushed --newest".to_owned(),
        1 => format!("backups --before {time_ms}"),
        2 => format!("backups --to {time_ms}"),
        _ => host.keyval("ctl backup manual").map(|_| "manual".to_owned()).expect("a backup"),
    };
    let names = Key::all().filter(|key| key.database == 0).map(Key::name).collect::<Vec<_>>().join(" ");
    let deletions = format!("SELECT 0\nDEL {names}\nSELECT 2\nDEL {names}");
    application.make_mistake(if seed.is_multiple_of(4) || random.gen_bool(0.5) { "FLUSHALL" } else { &deletions });
    application.work(random.gen_range(0..80));

    let mut episode = Episode { host, application, history };
    let mut codes = Vec::new();
    let mut usual = Duration::from_millis(300);
    let mut is_time_in_doubt = false;
    for _ in 0..RANDOM_RUNS {
        if is_fast && !is_corrected_early && random.gen_bool(0.3) {
            episode.history += "\nthe clock is corrected";
            episode.host.set_lead(0);
            is_time_in_doubt = source.starts_with("backups");
        }
        let source = if is_moved && random.gen_bool(0.3) { source.replace("backups", "first") } else { source.clone() };
        let lifetime = if random.gen_bool(0.3) { usual.mul_f64(random.gen_range(0.3..1.0)) } else { PATIENCE };
        let start = Instant::now();
        codes.push(episode.restore(&source, &Flags::random(&mut random), lifetime));
        usual = if codes.last() == Some(&None) { usual } else { start.elapsed().min(Duration::from_secs(1)) };
    }
    // These flags leave no question open, so a restore that only ever refuses does not pass.
    let mut flags = Flags(vec!["--merge", "--rename-prefix=old:", "--resume"]);
    flags.0.extend(codes.contains(&None).then_some("--again"));
    let code = episode.restore(&source, &flags, PATIENCE);
    assert!(code == Some(0) || is_time_in_doubt, "{}", episode.history);
    codes
}

fn run_episodes(seeds: Range<u64>) {
    const THREADS: usize = 4;
    if !can_set_clock() {
        eprintln!("skipped: the faults of the clock, which can be set only in this tree's debug build");
    }
    let next = AtomicU64::new(seeds.start);
    let counts: Mutex<BTreeMap<Option<i32>, usize>> = Mutex::default();
    let work = || {
        for seed in std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed)).take_while(|seed| *seed < seeds.end)
        {
            let codes = run_episode(seed);
            codes.into_iter().for_each(|code| *counts.lock().expect("no panic").entry(code).or_default() += 1);
        }
    };
    thread::scope(|scope| (0..THREADS).for_each(|_| _ = scope.spawn(work)));
    eprintln!("the exit codes of seeds {seeds:?}: {:?}", counts.lock().expect("no panic"));
}

#[test]
fn a_restore_beside_an_application_succeeds_only_with_the_right_data() {
    run_episodes(0..4);
}

/// `RESTORE_SEEDS=7..8` repeats a seed, though not its timing.
#[test]
#[ignore = "alone: make test-long"]
fn restores_of_many_seeds_succeed_only_with_the_right_data() {
    let seeds = std::env::var("RESTORE_SEEDS").unwrap_or_else(|_| "4..64".into());
    let (first, end) = seeds.split_once("..").expect("a range");
    run_episodes(first.parse().expect("a number")..end.parse().expect("a number"));
}
