//! Compares transactions on a shard with the same commands on one keyspace, and on a coordinator.

use super::*;
use crate::commands::groups::GroupTable;
use crate::commands::{KeyMap, Keyspaces, Shard};

/// All ranges of a mesh as one shard, with a replica that gets only the changes.
#[derive(Debug)]
struct Packed {
    keyspaces: Vec<Keyspace>,
    replica: Vec<Keyspace>,
    groups: GroupTable,
    /// A range that belongs to another shard.
    foreign: Option<RangeId>,
    keys_a_step: usize,
}

impl Keyspaces for Packed {
    fn keyspace(&self, range: RangeId) -> &Keyspace {
        &self.keyspaces[usize::from(range.0)]
    }

    fn keyspace_mut(&mut self, range: RangeId) -> &mut Keyspace {
        &mut self.keyspaces[usize::from(range.0)]
    }
}

impl Shard for Packed {
    fn open_key(&mut self, database: Database, key: &[u8]) -> Option<RangeId> {
        Some(self.key_map(database).range_of(key)).filter(|range| self.open_range(*range))
    }

    fn open_range(&mut self, range: RangeId) -> bool {
        self.foreign != Some(range)
    }

    fn key_map(&self, database: Database) -> KeyMap {
        KeyMap::of_database(database, RANGES, false)
    }

    fn groups(&self) -> &GroupTable {
        &self.groups
    }

    fn mesh_ranges(&self) -> usize {
        self.keyspaces.len()
    }

    fn keys_a_step(&self) -> usize {
        self.keys_a_step
    }
}

fn fingerprints(keyspaces: &[Keyspace]) -> Vec<impl PartialEq + std::fmt::Debug + use<>> {
    keyspaces.iter().map(|keyspace| (keyspace.digest(), keyspace.record_count())).collect()
}

impl Packed {
    fn new() -> Self {
        let keyspaces = vec![Keyspace::new(); LAYOUT.total];
        Self { replica: keyspaces.clone(), keyspaces, groups: GroupTable::default(), foreign: None, keys_a_step: 256 }
    }

    /// Runs a command or an `EXEC` without committing it. No reply if it escapes.
    fn run(&mut self, words: &CommandArgs, events: KeyspaceEvents) -> (Option<Reply>, ChangeLog) {
        let args = arg_list(words);
        let call = exec_call(Args(&args)).or_else(|| Call::new(Args(&args))).expect("a command");
        let mut log = ChangeLog::default();
        let mut reply = ReplyWriter::building();
        let options = Options { events, ..Options::default() };
        let context = CallContext { now: NOW, options, ..CallContext::default() };
        let mut txn = Txn::on_shard(self, (RangeId(0), Database::ZERO), &mut log, context);
        txn.execute(call, &mut reply);
        let has_escaped = txn.has_escaped();
        if has_escaped {
            log.roll_back(self);
        }
        (reply.take_value().filter(|_| !has_escaped), log)
    }

    /// Runs a command twice: once to check its rollback, and once to commit and replicate it.
    fn commit(&mut self, words: &CommandArgs) -> Option<Reply> {
        let (_, mut log) = self.run(words, KeyspaceEvents::NONE);
        log.roll_back(self);
        assert_eq!(fingerprints(&self.keyspaces), fingerprints(&self.replica), "after a rollback");
        let (reply, mut log) = self.run(words, KeyspaceEvents::NONE);
        log.sort_by_range();
        for part in log.by_range() {
            let index = usize::from(part.range().0);
            part.apply(&mut self.keyspaces[index], drop);
            let mut buffer = Vec::new();
            part.as_write(&mut buffer).expect("small").changes().for_each(|change| self.replica[index].apply(change));
        }
        assert_eq!(fingerprints(&self.keyspaces), fingerprints(&self.replica), "after a commit");
        reply
    }

    fn exec(&mut self, lines: &[impl AsRef<str>]) -> Option<Reply> {
        self.commit(&exec(lines))
    }
}

/// Commands that leave their database, or concern all of it.
const WIDE: &[&str] = &[
    "SELECT 0",
    "SELECT 1",
    "SELECT 2",
    "MOVE a 1",
    "MOVE b 0",
    "MOVE c 2",
    "COPY a a DB 1",
    "COPY b d DB 0 REPLACE",
    "COPY c c DB 2",
    "DBSIZE",
    "KEYS *",
    "SCAN 0 COUNT 100",
    "FLUSHDB",
    "FLUSHDB NOW",
    "FLUSHALL",
    "EVAL redis.call('select',1)~redis.pcall('move','e',0)~return~redis.call('dbsize') 0",
];

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, failure_persistence: None, rng_seed: proptest::test_runner::RngSeed::Fixed(9), ..ProptestConfig::default() })]

    #[test]
    fn transactions_on_a_shard_behave_as_on_one_keyspace(
        transactions in prop::collection::vec(prop::collection::vec(any_command(), 1..12), 1..12),
    ) {
        let mut packed = Packed::new();
        let mut single = Keyspace::new();
        for commands in transactions {
            prop_assert_eq!(packed.exec(&commands), Some(exec_alone(&mut single, &commands)), "{:?}", commands);
            prop_assert_eq!(packed.exec(&contents()), Some(exec_alone(&mut single, &contents())), "{:?}", commands);
        }
    }

    /// Outside a transaction, changes are applied only at the commit.
    #[test]
    fn commands_on_a_shard_behave_as_on_one_keyspace(commands in prop::collection::vec(any_command(), 1..60)) {
        let mut packed = Packed::new();
        let mut single = Keyspace::new();
        for command in commands {
            let words = exec(&[&command])[4..].to_vec().into();
            let reply = packed.commit(&words).expect("no key is foreign");
            prop_assert_eq!(Reply::Array(vec![reply]), exec_alone(&mut single, &[&command]), "{}", command);
        }
        prop_assert_eq!(packed.exec(&contents()), Some(exec_alone(&mut single, &contents())));
    }

    #[test]
    fn transactions_over_databases_behave_as_on_a_coordinator(
        transactions in prop::collection::vec(
            prop::collection::vec(prop_oneof![any_command(), prop::sample::select(WIDE).prop_map(String::from)], 1..12),
            1..8,
        ),
    ) {
        let mut packed = Packed::new();
        let mesh = Mesh { is_undisturbed: true, ..Mesh::default() };
        let everything: Vec<String> = (0..3).flat_map(|number| [vec![format!("SELECT {number}")], contents()].concat()).collect();
        for commands in transactions {
            prop_assert_eq!(packed.exec(&commands), Some(mesh.exec(&commands)), "{:?}", commands);
            prop_assert_eq!(packed.exec(&everything), Some(mesh.exec(&everything)), "{:?}", commands);
        }
    }

    #[test]
    fn a_transaction_that_leaves_its_shard_changes_nothing(
        transactions in prop::collection::vec(prop::collection::vec(any_command(), 1..4), 1..30),
    ) {
        let mut packed = Packed { foreign: Some(RangeId::of_key(b"a", RANGES)), ..Packed::new() };
        let mut single = Keyspace::new();
        for commands in transactions {
            if let Some(reply) = packed.exec(&commands) {
                prop_assert_eq!(reply, exec_alone(&mut single, &commands), "{:?}", commands);
            }
        }
        packed.foreign = None;
        prop_assert_eq!(packed.exec(&contents()), Some(exec_alone(&mut single, &contents())));
    }
}

#[test]
fn a_large_collection_changes_its_range_only_through_a_coordinator() {
    let mut packed = Packed { keys_a_step: 1, ..Packed::new() };
    packed.exec(&[format!("RPUSH a{}", " LONG".repeat(40))]);
    assert_eq!(packed.exec(&["RENAME a b"]), None);
    assert_eq!(packed.exec(&["MOVE a 1"]), None);
    assert_eq!(packed.exec(&["RENAME a {a}f"]), Some(Reply::Array(vec![Reply::ok()])));
}

#[test]
fn notifications_name_the_database_of_their_key() {
    let mut packed = Packed::new();
    packed.exec(&["SET a 1"]);
    let (_, mut log) = packed.run(&exec(&["MOVE a 1", "DEL a"]), KeyspaceEvents::parse(b"Eg").expect("valid"));
    let channels: Vec<Bytes> = log.outbox.take().into_iter().map(|message| message.channel).collect();
    assert_eq!(channels, ["__keyevent@0__:move_from", "__keyevent@1__:move_to"]);
}
