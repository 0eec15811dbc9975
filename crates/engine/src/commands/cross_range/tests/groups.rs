//! Transactions while keys join a group or leave it.

use super::*;
use crate::commands::groups::{Group, GroupOrigin, GroupTable, Pattern, Rule, RuleState, group_range};
use crate::commands::transaction::WatchToken;
use keyval_messages::request::RangeOperation;
use keyval_types::{Address, RangeId};

/// A table whose one group has the keys that begin with `a`, `b` or `c`.
fn table(state: RuleState) -> GroupTable {
    let rules = ["a", "b", "c"].map(|prefix| Rule { pattern: Pattern::Prefix(prefix.into()), state, since: 0 }).into();
    let group = Group { name: "g".into(), range: group(), rules, origin: GroupOrigin::Operator, reason: String::new() };
    GroupTable::default().with_groups(vec![group])
}

fn group() -> RangeId {
    group_range(RANGES, 0)
}

fn command(line: &str) -> CommandArgs {
    line.split(' ').map(|word| Bytes::from(word.to_owned())).collect()
}

/// A mesh that notes the keys that it is told are cleared.
#[derive(Default)]
struct Grouped {
    mesh: Mesh,
    cleared: RefCell<Vec<Bytes>>,
    /// The ranges that took part in the last commit.
    committed: RefCell<Vec<RangeId>>,
    /// The ranges that were locked whole.
    locked: RefCell<Vec<RangeId>>,
}

impl Ranges for Grouped {
    fn run(&self, work: Vec<Work>) -> Result<Vec<Results>, Failure> {
        for step in work.iter().flat_map(|work| &work.steps) {
            if let RangeStep::Cleared(keys) = step {
                self.cleared.borrow_mut().extend(keys.iter().cloned());
            }
        }
        let whole = work.iter().filter(|work| locks_of(&work.steps) == LockSet::All);
        self.locked.borrow_mut().extend(whole.map(|work| work.range));
        self.mesh.run(work)
    }

    fn pause(&self) -> Result<(), Failure> {
        Ok(())
    }
}

impl Grouped {
    fn transact(&self, state: RuleState, members: &[CommandArgs], write: bool) -> Vec<Finished> {
        let request =
            |words: &CommandArgs| RangeRequest::command(Address::Coordinator(Database::ZERO), words.clone(), write);
        self.commit(state, &members.iter().map(request).collect::<Vec<_>>())
    }

    fn operate(&self, operation: RangeOperation, write: bool) -> Reply {
        let request = RangeRequest::without_command(Address::Coordinator(Database::ZERO), operation, write);
        self.commit(RuleState::Joining, &[request]).remove(0).reply
    }

    fn pull(&self, keys: &str) -> Reply {
        self.operate(RangeOperation::Pull(command(keys).to_vec()), true)
    }

    fn commit(&self, state: RuleState, requests: &[RangeRequest]) -> Vec<Finished> {
        let (table, write) = (table(state), requests[0].write);
        let scripting = &|| Scripting::on_coordinator(Arc::default(), None, false);
        let layout = Layout { groups: Some(&table), total: usize::from(group().0) + 1, ..LAYOUT };
        let job = Job { layout, now: NOW, seed: 1, limits: ScriptLimits::default(), clock: None, scripting };
        let Executed { transactions, unused } = execute(requests, &job, self).expect("the attempt goes through");
        self.committed.borrow_mut().clear();
        for (range, draft) in self.mesh.drafts.take().into_iter().filter(|(range, _)| !unused.contains(range)) {
            assert!(write || !draft.writes(), "a transaction of reads has written");
            let (mut keyspaces, mut log) = (self.mesh.keyspaces.borrow_mut(), ChangeLog::default());
            let keyspace = keyspaces.entry(range).or_default();
            apply(&draft.changes, &[], keyspace, &mut log);
            log.commit_to(keyspace);
            self.committed.borrow_mut().push(range);
        }
        transactions
    }

    fn write(&self, state: RuleState, words: CommandArgs) -> Reply {
        self.transact(state, &[words], true).remove(0).reply
    }

    fn ranges_with(&self, key: &str) -> Vec<RangeId> {
        let keyspaces = self.mesh.keyspaces.borrow();
        keyspaces.iter().filter(|(_, it)| it.peek(key.as_bytes()).is_some()).map(|(range, _)| *range).collect()
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, failure_persistence: None, rng_seed: proptest::test_runner::RngSeed::Fixed(9), ..ProptestConfig::default() })]

    #[test]
    fn transactions_behave_as_on_one_keyspace_while_keys_move_back_and_forth(
        batches in prop::collection::vec(prop::collection::vec(prop::collection::vec(any_command(), 1..4), 1..6), 1..8),
    ) {
        let (grouped, mut single) = (Grouped::default(), Keyspace::new());
        for (batch, state) in batches.iter().zip([RuleState::Leaving, RuleState::Joining].into_iter().cycle()) {
            let expected: Vec<Reply> = batch.iter().map(|commands| exec_alone(&mut single, commands)).collect();
            let members: Vec<_> = batch.iter().map(|commands| exec(commands)).collect();
            let replies: Vec<Reply> = grouped.transact(state, &members, true).into_iter().map(|it| it.reply).collect();
            prop_assert_eq!(replies, expected, "{:?}", batch);
            let read = grouped.transact(state, &[exec(&contents())], false).remove(0).reply;
            prop_assert_eq!(read, exec_alone(&mut single, &contents()), "{:?}", batch);
            prop_assert!(KEYS.iter().all(|key| grouped.ranges_with(key).len() <= 1));
        }
    }
}

#[test]
fn only_keys_that_their_sources_lack_are_cleared() {
    let grouped = Grouped::default();
    grouped.mesh.exec(&["SET a 1"]);
    grouped.transact(RuleState::Joining, &[command("DEL a"), command("INCR b"), command("INCR a")], true);
    assert_eq!(grouped.cleared.take(), ["b"]);
    assert_eq!([grouped.ranges_with("a"), grouped.ranges_with("b")], [[group()], [group()]]);
}

#[test]
fn a_key_that_the_transaction_has_flushed_is_not_cleared() {
    let grouped = Grouped::default();
    grouped.mesh.exec(&["SET a 1"]);
    grouped.write(RuleState::Joining, exec(&["FLUSHDB", "EVAL return~redis.call('get','a') 0"]));
    assert!(grouped.cleared.take().is_empty());
    assert!(grouped.ranges_with("a").is_empty());
}

#[test]
fn sources_without_the_keys_take_no_part_in_the_commit() {
    let grouped = Grouped::default();
    let finished = grouped.transact(RuleState::Joining, &[exec(&["SET a 1", "SET b 2"])], true);
    assert_eq!(grouped.committed.take(), [group()]);
    assert_eq!(finished[0].joined, None);
}

#[test]
fn reads_find_keys_on_both_sides_and_move_none() {
    let grouped = Grouped::default();
    grouped.mesh.exec(&["SADD a 1 2", "SADD b 2 3"]);
    assert_eq!(grouped.pull("a c d"), Reply::Integer(1));
    assert!(grouped.cleared.take().is_empty());
    let replies = grouped.transact(RuleState::Joining, &[command("SINTERCARD 2 a b"), command("EXISTS a b c")], false);
    assert_eq!(replies[1].unmoved, ["b"]);
    assert_eq!(replies.into_iter().map(|it| it.reply).collect::<Vec<_>>(), [1, 2].map(Reply::Integer));
    assert_ne!(grouped.ranges_with("b"), [group()]);
}

#[test]
fn a_pull_keeps_the_elements_the_expiry_and_the_idle_time() {
    let grouped = Grouped::default();
    let push = |key| format!("RPUSH {key}{}", " LONG".repeat(40));
    grouped.mesh.exec(&[push("a"), push("b"), "SET c 1 PX 500".to_owned()]);
    let source = grouped.ranges_with("c")[0];
    grouped.mesh.keyspaces.borrow_mut().entry(source).or_default().set_usage(b"c", 0, Some(77));
    assert_eq!(grouped.pull("a b c"), Reply::Integer(3));
    assert_eq!(grouped.mesh.keyspaces.borrow()[&group()].usage(b"c").map(|it| it.frequency), Some(77));
    let found = grouped.write(RuleState::Settled, exec(&["LLEN a", "LLEN b", "PTTL c"]));
    assert_eq!(found, Reply::Array([40, 40, 500].map(Reply::Integer).into()));
}

#[test]
fn a_pull_of_large_keys_moves_a_first_part() {
    let grouped = Grouped::default();
    let set = |key| format!("SET {key} {}", "x".repeat(3 << 20));
    grouped.mesh.exec(&[set("a"), set("b")]);
    let counts = [(); 3].map(|()| grouped.pull("a b"));
    assert_eq!(counts, [-1, 1, 0].map(Reply::Integer));
}

#[test]
fn commands_on_the_whole_database_see_each_key_once() {
    let grouped = Grouped::default();
    grouped.mesh.exec(&["MSET a 1 b 2"]);
    grouped.pull("a");
    let found = grouped.transact(RuleState::Joining, &[command("DBSIZE"), command("KEYS a*")], false);
    assert_eq!(found[0].reply, Reply::Integer(2));
    assert_eq!(found[1].reply, Reply::Array(vec![Reply::Bulk("a".into())]));
}

#[test]
fn a_count_during_a_move_is_exact_and_locks_every_range() {
    let grouped = Grouped::default();
    grouped.mesh.exec(&["MSET a 1 b 2 c 3 d 4"]);
    grouped.pull("a c");
    grouped.locked.take();
    assert_eq!(grouped.transact(RuleState::Joining, &[command("DBSIZE")], false)[0].reply, Reply::Integer(4));
    assert_eq!(grouped.locked.take(), (0..RANGES as u16).map(RangeId).chain([group()]).collect::<Vec<_>>());
}

#[test]
fn a_count_of_slots_has_their_keys_on_both_sides_of_a_move() {
    let grouped = Grouped::default();
    grouped.mesh.exec(&["MSET a 1 b 2 c 3 d 4"]);
    grouped.pull("a c");
    for range in (0..RANGES as u16).map(RangeId) {
        let keys = ["a", "b", "c", "d"].iter().filter(|key| RangeId::of_key(key.as_bytes(), RANGES) == range).count();
        let counted = grouped.operate(RangeOperation::CountSlots(vec![range]), false);
        assert_eq!(counted, Reply::Integer(keys as i64), "{range}");
    }
}

#[test]
fn the_destination_wins_over_a_leftover() {
    let grouped = Grouped::default();
    grouped.write(RuleState::Settled, command("SET a 10"));
    grouped.mesh.exec(&["SET a 1"]);
    assert_eq!(grouped.write(RuleState::Joining, command("INCR a")), Reply::Integer(11));
    assert_eq!(grouped.ranges_with("a"), [group()]);
}

#[test]
fn a_key_that_was_watched_in_its_old_range_counts_as_changed() {
    let (grouped, token) = (Grouped::default(), WatchToken { epoch: keyval_types::Epoch(1), serial: 1 });
    let watched = vec![(LAYOUT.locator(Database::ZERO).range_of(b"a"), Bytes::from("a"), token)];
    assert_eq!(grouped.write(RuleState::Joining, exec_request(watched, Vec::new())), Reply::NullArray);
}

#[test]
fn a_transaction_is_evidence_and_a_cache_is_not() {
    let grouped = Grouped::default();
    let finished = grouped.transact(RuleState::Settled, &[exec(&["INCR a", "INCR d"]), command("MSET a 1 d 2")], true);
    assert_eq!(finished[0].joined, Some(JoinedKeys { keys: vec!["a".into(), "d".into()], ranges: 2 }));
    assert_eq!(finished[1].joined, None);
}
