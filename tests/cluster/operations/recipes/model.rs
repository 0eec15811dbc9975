//! Seeded disasters and their recipes. The application uses ids again, and the operator changes
//! libraries, indexes, users and settings. The recipe's command is killed in any of its phases.
//!
//! - After exit code 0, the mesh is what was asked for.
//! - After any other, it has all that it had before, or the printed command brings that back.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read};
use std::ops::Range;
use std::process::Stdio;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use keyval_messages::client::Reply;
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::site::{DELETION, DEPLOYMENT, FLUSH, LOST_MESH, Site, State, load_library, recipe, undo_command};
use crate::mesh::{until, until_every};
use crate::operations::{PATIENCE, small};

/// `#` is a new number, `&` one of a few, and `%` the application's next id.
const WRITES: [&str; 10] = [
    "HSET order:% total # f& #",
    "HSET order:& f& #",
    "LPUSH feed #",
    "LTRIM feed 0 5",
    "SET order:note:& # PXAT 4102444800000",
    "SADD tags:& #",
    "ZINCRBY scores # m&",
    "XADD events #-1 n #",
    "DEL order:&",
    "SET counter:& #",
];

const CHANGES: [&str; 13] = [
    "FT.CREATE index& PREFIX 1 order: SCHEMA f# TAG",
    "FT.CREATE index& PREFIX 1 order: SCHEMA total NUMERIC",
    "FT.DROPINDEX index&",
    "FUNCTION DELETE library&",
    "ACL SETUSER user& reset on >secret# ~k#:* +get",
    "ACL SETUSER user& +@all",
    "ACL DELUSER user&",
    "CONFIG SET hz 2&",
    "CONFIG SET timeout 900&",
    "MESH CONFIGURE backup.keep 1&",
    "MESH CONFIGURE backup.keep default",
    "MESH CONFIGURE node_expiry 9&m",
    "MESH MEMORY SET DATABASE 2 LIMIT 9&000000",
];

/// What an exact restore prints as each of its phases begins.
const PHASES: [&str; 4] = ["restoring ", "planned: ", "writing. ", "comparing "];

/// Stands for the moment at which the number of keys changes, which no restore prints.
const FIRST_KEY: &str = "the first key";

struct Episode {
    site: Site,
    random: ChaCha8Rng,
    counter: u64,
    /// What has happened, for the message of a failure.
    history: String,
    /// How each run has ended.
    endings: Vec<String>,
}

impl Episode {
    fn fill_in(&mut self, template: &str) -> String {
        self.counter += 1;
        template.replace('#', &self.counter.to_string()).replace('&', &self.random.gen_range(1..4).to_string())
    }

    /// A change may be refused, as for an index that does not exist.
    fn work(&mut self, writes: usize, changes: usize) {
        let client = &mut self.site.connect();
        for _ in 0..writes {
            client.call(&["SELECT", ["0", "0", "2"].choose(&mut self.random).unwrap()]).unwrap();
            let template = *WRITES.choose(&mut self.random).unwrap();
            let mut line = self.fill_in(template);
            if line.contains('%') {
                let Ok(Reply::Integer(id)) = client.call(&["INCR", "ids"]) else { panic!() };
                line = line.replace('%', &id.to_string());
            }
            client.call(&line.split(' ').collect::<Vec<_>>()).unwrap();
        }
        client.call(&["SELECT", "0"]).unwrap();
        for _ in 0..changes {
            if self.random.gen_bool(0.25) {
                let [library, function] = ["library&", "function&"].map(|template| self.fill_in(template));
                let _ = load_library(client, &library, &[&function], self.counter);
            } else {
                let template = *CHANGES.choose(&mut self.random).unwrap();
                let line = self.fill_in(template);
                let _ = client.call(&line.split(' ').collect::<Vec<_>>());
            }
        }
    }

    /// Runs the command, and kills it soon after it has printed `phase`. Returns its exit code and its errors.
    fn attempt(&mut self, command: &str, phase: Option<&str>) -> (Option<i32>, String) {
        let client = &mut self.site.connect();
        let size = client.call(&["DBSIZE"]).ok();
        let mut shell = self.site.shell(&format!("exec {command}"));
        let mut child = shell.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("it starts");
        let mut errors = BufReader::new(child.stderr.take().expect("a pipe"));
        let mut output = String::new();
        if let Some(phase) = phase {
            if phase == FIRST_KEY {
                until_every(Duration::from_millis(2), "a key is written", PATIENCE, || {
                    client.call(&["DBSIZE"]).ok() != size || child.try_wait().expect("it is ours").is_some()
                });
            } else {
                while !output.contains(phase) && errors.read_line(&mut output).expect("text") > 0 {}
            }
            let limit_ms = *[2, 20, 200].choose(&mut self.random).unwrap();
            thread::sleep(Duration::from_millis(self.random.gen_range(0..limit_ms))); // deliberate delay: until the kill
            child.kill().expect("it is ours");
        }
        errors.read_to_string(&mut output).expect("text");
        let code = child.wait().expect("it ends").code();
        self.history += &format!("\n{command}: {code:?}\n{output:.900}");
        let printed = PHASES.into_iter().rfind(|phase| output.contains(phase));
        let reached = phase.filter(|phase| *phase == FIRST_KEY).or(printed).unwrap_or("start");
        self.endings.push(code.map_or_else(|| format!("killed at {}", reached.trim()), |code| format!("exit {code}")));
        until("the nodes have read its last commands", PATIENCE, || {
            let clients = client.text(&["CLIENT", "LIST"]).unwrap_or_default();
            clients.lines().filter(|line| !line.contains(" addr=127.0.0.1:0 ")).count() == 1
        });
        (code, output)
    }

    /// The state without what a killed run leaves until it expires.
    fn state(&self) -> State {
        let mut state = self.site.state();
        state.keys.retain(|(_, name), _| !name.starts_with(b"keyval-staging:"));
        state
    }

    fn recover(&mut self, script: &str, expected: &State) {
        let mut command = script.lines().last().expect("a command").to_owned();
        let is_exact = command.contains("--exact");
        for _ in 0..self.random.gen_range(1..3) {
            let before = self.state();
            let phases: &[&str] = if is_exact { &PHASES } else { &["", FIRST_KEY, FIRST_KEY] };
            let phase = *phases.choose(&mut self.random).unwrap();
            let (code, output) = self.attempt(&command, Some(phase));
            match (code, undo_command(&output)) {
                (Some(0), _) => return assert_eq!(&self.state(), expected, "{}", self.history),
                // The operator may as well run the recipe again.
                (None, Some(_)) if self.random.gen_bool(0.3) => {}
                (_, Some(undo)) => {
                    assert_eq!(self.attempt(undo, None).0, Some(0), "{}", self.history);
                    assert_eq!(self.state(), before, "{}", self.history);
                }
                (_, None) => assert!(has_all_of(&self.state(), &before), "{}", self.history),
            }
        }
        let (mut code, output) = self.attempt(&command, None);
        if code == Some(1) && !is_exact && output.contains("--again") {
            command += " --again";
            code = self.attempt(&command, None).0;
        }
        assert_eq!((code, &self.state()), (Some(0), expected), "{}", self.history);
    }
}

fn has_all_of(state: &State, earlier: &State) -> bool {
    let has_key = |(name, value): (&(Option<u8>, Bytes), &Vec<String>)| match name.0 {
        Some(_) => state.keys.get(name) == Some(value),
        None => value.iter().all(|library| state.keys[name].contains(library)),
    };
    earlier.keys.iter().all(has_key)
        && earlier.indexes.iter().all(|(name, index)| state.indexes.get(name) == Some(index))
        && (&state.users, &state.settings) == (&earlier.users, &earlier.settings)
}

/// The present state with the old keys that begin with `start`. One that has another value now gets the prefix, if there is one.
fn with_old_keys(mut state: State, old: &State, start: &str, prefix: Option<&str>) -> State {
    for ((database, name), value) in &old.keys {
        if database.is_none() || !name.starts_with(start.as_bytes()) {
            continue;
        }
        let present = state.keys.entry((*database, name.clone())).or_insert_with(|| value.clone());
        if let Some(prefix) = prefix.filter(|_| present != value) {
            state.keys.insert((*database, [prefix.as_bytes(), name].concat().into()), value.clone());
        }
    }
    state
}

/// The time that a restore of the newest data offers instead.
fn offered_time(site: &Site) -> String {
    let output = site.expect(1, "keyval restore backups --before now --exact");
    let (_, offer) = output.split_once("; --before ").unwrap_or_else(|| panic!("{output}"));
    offer.split(' ').next().expect("a time").to_owned()
}

fn run_episode(seed: u64) -> Vec<String> {
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let site = Site::start(small(if random.gen_bool(0.25) { 2 } else { 1 }));
    let mut episode = Episode { site, random, counter: 0, history: format!("seed {seed}"), endings: Vec::new() };
    episode.site.run("HSET order:0 total 1");
    episode.work(60, 12);
    let time = if seed.is_multiple_of(5) { String::new() } else { episode.site.await_log() };
    let old = episode.state();
    let mut id = String::new();
    match seed % 5 {
        0 => episode.site.run("FLUSHALL"),
        1 => episode.site.run("DEL order:0 order:1 order:2 order:4 ids\nSELECT 2\nDEL order:1 order:note:1"),
        2 => {}
        3 => id = episode.site.reinstall(),
        _ => episode.site.lose_all_copies(),
    }
    episode.work(if seed % 5 == 3 { 0 } else { 20 }, 8);
    let present = episode.state();
    let rolled_back = State { users: present.users.clone(), settings: present.settings.clone(), ..old.clone() };
    let (script, expected) = match seed % 5 {
        0 => {
            let mut expected = with_old_keys(present, &old, "", Some("flushed:"));
            expected.indexes = old.indexes.into_iter().chain(expected.indexes).collect();
            (recipe(FLUSH, "", ""), expected)
        }
        1 => (recipe(DELETION, &time, ""), with_old_keys(present, &old, "order:", None)),
        2 if episode.random.gen_bool(0.5) => (recipe(DEPLOYMENT, &time, "") + " --all", old),
        2 => (recipe(DEPLOYMENT, &time, ""), rolled_back),
        3 => (recipe(LOST_MESH, "", &id), old),
        _ => {
            episode.site.await_log();
            (recipe(DEPLOYMENT, &offered_time(&episode.site), ""), rolled_back)
        }
    };
    episode.recover(&script, &expected);
    episode.endings
}

fn run_episodes(seeds: Range<u64>) {
    const THREADS: usize = 5;
    let next = AtomicU64::new(seeds.start);
    let counts: Mutex<BTreeMap<String, usize>> = Mutex::default();
    let work = || {
        while let Some(seed) = Some(next.fetch_add(1, Ordering::Relaxed)).filter(|seed| *seed < seeds.end) {
            for ending in run_episode(seed) {
                *counts.lock().expect("no panic").entry(ending).or_default() += 1;
            }
        }
    };
    thread::scope(|scope| (0..THREADS).for_each(|_| _ = scope.spawn(work)));
    eprintln!("the runs of seeds {seeds:?}: {:?}", counts.lock().expect("no panic"));
}

#[test]
fn each_recipe_gives_what_was_asked_for_or_loses_nothing() {
    run_episodes(0..5);
}

/// `RECIPE_SEEDS=7..8` repeats a seed, though not its timing.
#[test]
#[ignore = "alone: make test-long"]
fn the_recipes_of_many_seeds_give_what_was_asked_for_or_lose_nothing() {
    let seeds = std::env::var("RECIPE_SEEDS").unwrap_or_else(|_| "5..205".into());
    let (first, end) = seeds.split_once("..").expect("a range");
    run_episodes(first.parse().expect("a number")..end.parse().expect("a number"));
}
