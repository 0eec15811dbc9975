//! Compares the commands that run in pages with their handlers on one keyspace, and counts what they send and receive.

use std::cell::Cell;

use keyval_messages::pubsub::Publication;
use keyval_types::Address;

use super::*;
use crate::commands::KeyMap;

const EVENTS: KeyspaceEvents =
    KeyspaceEvents::ALL.and(KeyspaceEvents::KEYSPACE).and(KeyspaceEvents::NEW_KEY).and(KeyspaceEvents::KEY_MISS);

/// More than two pages.
const LARGE: usize = 5_000;

/// The same data in a mesh and in one keyspace.
#[derive(Default)]
struct Pair {
    mesh: Mesh,
    single: Keyspace,
}

/// What has crossed [`Ranges::run`] for one command.
#[derive(Clone, Copy, Debug, Default)]
struct Traffic {
    rounds: usize,
    pauses: usize,
    bytes: usize,
    /// The bytes of the largest round that only reads.
    largest_read: usize,
}

struct Meter<'a> {
    mesh: &'a Mesh,
    traffic: Cell<Traffic>,
}

impl Ranges for Meter<'_> {
    fn run(&self, work: Vec<Work>) -> Result<Vec<Results>, Failure> {
        let steps = || work.iter().flat_map(|work| &work.steps);
        let sent: usize = steps().map(RangeStep::bytes).sum();
        let only_reads = steps().all(|step| matches!(step, RangeStep::Read(_) | RangeStep::Probe(_)));
        let results = self.mesh.run(work)?;
        let bytes = sent + results.iter().flat_map(|it| &it.results).map(StepResult::bytes).sum::<usize>();
        let old = self.traffic.get();
        let largest_read = old.largest_read.max(if only_reads { bytes } else { 0 });
        self.traffic.set(Traffic { rounds: old.rounds + 1, bytes: old.bytes + bytes, largest_read, ..old });
        Ok(results)
    }

    fn pause(&self) -> Result<(), Failure> {
        self.traffic.update(|old| Traffic { pauses: old.pauses + 1, ..old });
        Ok(())
    }
}

fn arguments(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|argument| Bytes::from(argument.to_owned())).collect()
}

fn run_on(keyspace: &mut Keyspace, line: &str) -> (Reply, Vec<Publication>) {
    let (arguments, mut log) = (arguments(line), ChangeLog::default());
    let mut txn = Txn::new(keyspace, &mut log, NOW);
    txn.configure(Options { pinned: Some(Database::ZERO), events: EVENTS, ..Options::default() });
    let result = (txn.call(Args(&arg_list(&arguments))), log.outbox.take());
    log.commit_to(keyspace);
    result
}

impl Pair {
    /// Runs a command on one key directly, in both places.
    fn both(&mut self, line: &str) -> [Reply; 2] {
        let range = KeyMap::Sharded(RANGES).range_of(&arguments(line)[1]);
        [self.mesh.keyspaces.get_mut().entry(range).or_default(), &mut self.single].map(|it| run_on(it, line).0)
    }

    fn fill(&mut self, command: &str, numbers: impl Iterator<Item = usize>, element: impl Fn(usize) -> String) {
        let [reply, _] = self.both(&format!("{command} {}", numbers.map(element).collect::<Vec<_>>().join(" ")));
        assert!(!matches!(reply, Reply::Error(_)), "{command}: {reply:?}");
    }

    fn set(&mut self, key: &str, numbers: impl Iterator<Item = usize>) {
        self.fill(&format!("SADD {key}"), numbers, |number| number.to_string());
    }

    /// Sums of these scores depend on the order of addition.
    fn sorted_set(&mut self, key: &str, numbers: impl Iterator<Item = usize>) {
        let score =
            |number: usize| if number == 6 { f64::INFINITY } else { (number % 97) as f64 / (key.len() + 5) as f64 };
        self.fill(&format!("ZADD {key}"), numbers, |number| format!("{} {number}", score(number)));
    }

    /// Asserts that a command has the same reply, notifications and effect on its keys in both places.
    fn check(&mut self, line: &str) -> Traffic {
        let arguments = arguments(line);
        let range = Address::Coordinator(Database::ZERO);
        let request = RangeRequest::command(range, arguments.iter().cloned().collect(), true);
        let scripting = &|| Scripting::on_coordinator(Arc::default(), None, false);
        let layout = Layout { events: EVENTS, ..LAYOUT };
        let job = Job { layout, now: NOW, seed: 1, limits: ScriptLimits::default(), clock: None, scripting };
        let meter = Meter { mesh: &self.mesh, traffic: Cell::default() };
        let Executed { mut transactions, unused } = execute(&[request], &job, &meter).expect("it goes through");
        let (traffic, mut messages) = (meter.traffic.get(), Vec::new());
        for (range, draft) in self.mesh.drafts.take().into_iter().filter(|(range, _)| !unused.contains(range)) {
            let (keyspace, mut log) = (self.mesh.keyspaces.get_mut().entry(range).or_default(), ChangeLog::default());
            apply(&draft.changes, &[], keyspace, &mut log);
            log.commit_to(keyspace);
            messages.extend(draft.messages);
        }
        // The debug form tells a negative zero from zero.
        let (actual, expected) = ((transactions.remove(0).reply, messages), run_on(&mut self.single, line));
        assert!(format!("{actual:?}") == format!("{expected:?}"), "{line}: {actual:?} instead of {expected:?}");
        for key in ["out", "{small}out", "small", "zsmall"] {
            for command in ["DUMP", "PTTL"] {
                let [actual, expected] = self.both(&format!("{command} {key}"));
                assert!(actual == expected, "{command} {key} differs after {line}");
            }
        }
        traffic
    }
}

fn mixed_operands() -> Pair {
    let mut pair = Pair::default();
    for (name, count, step) in [("small", 10, 3), ("medium", 300, 2), ("large", LARGE, 1), ("sparse", LARGE, 3)] {
        pair.set(name, (0..count).map(|number| number * step));
        pair.sorted_set(&format!("z{name}"), (0..count).map(|number| number * step));
    }
    pair.both("SET text 1");
    pair
}

#[test]
fn set_algebra_on_operands_of_mixed_sizes_behaves_as_on_one_keyspace() {
    let mut pair = mixed_operands();
    for keys in ["large small", "small large", "sparse medium large", "medium none small", "large sparse large"] {
        for name in ["SINTER", "SUNION", "SDIFF"] {
            pair.check(&format!("{name} {keys}"));
            pair.check(&format!("{name}STORE out {keys}"));
        }
        let count = keys.split(' ').count();
        pair.check(&format!("SINTERCARD {count} {keys}"));
        pair.check(&format!("SINTERCARD {count} {keys} LIMIT 7"));
    }
}

#[test]
fn scores_are_combined_as_on_one_keyspace() {
    let mut pair = mixed_operands();
    for keys in ["zlarge zmedium zsparse", "zsparse small zlarge", "zsmall none large", "zmedium zsmall zmedium"] {
        for name in ["ZINTER", "ZUNION"] {
            pair.check(&format!("{name} 3 {keys} WEIGHTS 0.1 -7 0.3 WITHSCORES"));
            pair.check(&format!("{name} 3 {keys} WEIGHTS 0 -1 -inf AGGREGATE MAX WITHSCORES"));
            pair.check(&format!("{name}STORE out 3 {keys} WEIGHTS 1 -1 0"));
        }
        pair.check(&format!("ZDIFF 3 {keys}"));
        pair.check(&format!("ZDIFFSTORE out 3 {keys}"));
        pair.check(&format!("ZINTERCARD 3 {keys} LIMIT 120"));
    }
}

#[test]
fn errors_come_in_the_order_of_the_handlers() {
    let mut pair = mixed_operands();
    for line in [
        "SINTER none large text",
        "SUNIONSTORE out large zlarge",
        "SINTERCARD 2 text large LIMIT -1",
        "SINTERCARD 9 text large",
        "ZUNION 2 zlarge text WEIGHTS 1 x",
        "ZINTERSTORE out 2 zlarge large WEIGHTS 1 x",
        "ZINTERSTORE out 0 zlarge",
        "ZDIFF 2 zlarge small AGGREGATE MIN",
        "ZRANGESTORE out text x 1",
        "ZRANGESTORE out large 0 1",
        "GEOSEARCHSTORE out text FROMLONLAT 999 0 BYRADIUS 1 km",
        "GEOSEARCHSTORE out zlarge FROMMEMBER nobody BYRADIUS 1 km",
        "SORT text BY w* STORE out",
        "BITOP NOT out text small",
        "PFMERGE out text",
    ] {
        pair.check(line);
    }
}

#[test]
fn a_command_on_whole_values_reports_its_misses_although_it_changes_nothing() {
    let mut pair = Pair::default();
    pair.both("SET a text");
    pair.check("LCS a b");
    pair.check("PFCOUNT b c");
}

#[test]
fn a_destination_loses_its_expiry_and_may_be_an_operand() {
    let mut pair = mixed_operands();
    for line in [
        "SUNIONSTORE {small}out small",
        "SDIFFSTORE small large small",
        "SINTERSTORE small small medium",
        "ZUNIONSTORE zsmall 2 zsmall zlarge",
        "ZRANGESTORE zsmall zsmall 5 -5",
        "ZRANGESTORE zsmall none 0 -1",
        "SORT small DESC STORE small",
    ] {
        pair.both("PEXPIRE small 500");
        pair.both("PEXPIRE zsmall 500");
        pair.check(line);
    }
}

#[test]
fn a_small_result_of_a_large_operand_moves_few_bytes() {
    let mut pair = mixed_operands();
    for line in [
        "ZRANGESTORE out zlarge 0 9",
        "ZRANGESTORE out zlarge +inf -inf BYSCORE REV LIMIT 4000 10",
        "SINTER large small",
        "SDIFFSTORE out small sparse large",
        "ZINTERSTORE out 2 zlarge small",
        "SINTERCARD 2 large sparse LIMIT 5",
        "SORT zlarge BY nosort LIMIT 4000 5 STORE out",
        "MSETNX large 1 zlarge 2",
    ] {
        let traffic = pair.check(line);
        assert!(traffic.bytes < 32 << 10 && traffic.rounds <= 4, "{line}: {traffic:?}");
    }
}

#[test]
fn small_operands_take_at_most_two_rounds() {
    let mut pair = mixed_operands();
    assert!(pair.check("ZUNION 2 small zsmall").rounds <= 2);
    assert!(pair.check("ZINTERSTORE out 2 small zsmall").rounds <= 2);
}

#[test]
fn hundreds_of_operands_share_their_rounds() {
    let mut pair = Pair::default();
    let keys: Vec<_> = (0..300).map(|number| format!("k{number}")).collect();
    keys.iter().enumerate().for_each(|(number, key)| pair.sorted_set(key, (0..20).chain(number..number + 10)));
    for name in ["ZUNION", "ZINTER", "ZDIFF"] {
        let traffic = pair.check(&format!("{name} 300 {} WITHSCORES", keys.join(" ")));
        assert!(traffic.rounds <= 10, "{name}: {traffic:?}");
    }
}

#[test]
fn pages_are_bounded_in_elements_and_in_bytes() {
    let mut pair = mixed_operands();
    let traffic = pair.check("ZUNIONSTORE out 3 zlarge zsparse large");
    assert!(traffic.largest_read < 160 << 10 && traffic.pauses > 0, "{traffic:?}");
    pair.fill("ZADD wide", 0..400, |number| format!("{number} {number:010000}"));
    for line in ["ZRANGESTORE out wide 0 -1", "ZINTER 2 wide zlarge", "ZUNION 2 wide zsmall"] {
        let traffic = pair.check(line);
        assert!(traffic.largest_read < 1_200 << 10, "{line}: {traffic:?}");
    }
}

#[test]
fn a_geo_search_runs_at_its_source() {
    let mut pair = Pair::default();
    let place = |number: usize| format!("{} {} p{number}", (number % 71) as f64 / 100.0, (number / 71) as f64 / 100.0);
    pair.fill("GEOADD places", 0..LARGE, place);
    for options in ["", " STOREDIST", " COUNT 2500 ANY", " COUNT 2500 DESC STOREDIST"] {
        pair.check(&format!("GEOSEARCHSTORE out places FROMMEMBER p2500 BYRADIUS 45 km{options}"));
    }
    pair.check("GEOSEARCHSTORE out places BYPOLYGON 3 0 0 0.7 0 0 0.7");
    pair.check("GEORADIUSBYMEMBER none p1 1 km STORE out");
    for line in ["GEORADIUS places 0.3 0.3 100 km COUNT 5 STOREDIST out", "GEORADIUSBYMEMBER places p9 2 km STORE out"]
    {
        let traffic = pair.check(line);
        assert!(traffic.bytes < 8 << 10, "{line}: {traffic:?}");
    }
}

#[test]
fn sort_reads_single_fields_and_gets_only_what_it_returns() {
    let mut pair = mixed_operands();
    pair.fill("HSET h3", 0..LARGE, |number| format!("f{number} {number}"));
    pair.both("HSET h6 f7 -1");
    pair.both(&format!("SET v27 {}", "v".repeat(100_000)));
    let traffic = pair.check("SORT small BY h*->f7 LIMIT 0 4 GET # GET v* GET h*->f9");
    assert!(traffic.bytes < 16 << 10, "{traffic:?}");
    pair.fill("RPUSH list", 0..LARGE, |number| (number % 1_000).to_string());
    for options in ["DESC", "ALPHA LIMIT 10 3000", "BY nosort DESC LIMIT 100 3000", "BY h*->f7 GET v* GET #"] {
        pair.check(&format!("SORT list {options} STORE out"));
    }
}

#[test]
fn bitmaps_and_hyperloglogs_are_combined_in_slices() {
    let mut pair = Pair::default();
    let keys: Vec<_> = (0..100).map(|number| format!("k{number}")).collect();
    keys.iter().for_each(|key| drop(pair.both(&format!("PFADD {key} a {key}"))));
    pair.both(&format!("SET bits {}", "b".repeat(50_000)));
    for command in ["PFCOUNT none", "PFMERGE out", "BITOP XOR out bits"] {
        let traffic = pair.check(&format!("{command} {}", keys.join(" ")));
        assert!(traffic.pauses > 0, "{command}: {traffic:?}");
    }
}
