//! Compares transactions over several keyspaces with the same commands on one.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_messages::client::{CommandArgs, CommandArgsVec};
use keyval_messages::cross_range::LockSet;
use keyval_messages::request::RangeRequest;
use keyval_messages::response::Rejection;
use keyval_types::{Address, RangeId};
use keyval_types::{Database, FeatureLevel, KeyspaceEvents, Now};
use proptest::prelude::*;

use super::*;
use crate::commands::scripting::{ScriptLimits, Scripting};
use crate::commands::transaction::exec_call;
use crate::commands::{Args, Call, CallContext, ChangeLog, Options, ReplyWriter, Txn, arg_list};
use crate::keyspace::{Amount, Keyspace, Ledger};

mod algebra;
mod documents;
mod groups;
mod lookahead;
mod removals;
mod shard;
mod staging;

const RANGES: usize = 4;
/// So few that the small collections of these tests are staged.
const PAGE_ELEMENTS: usize = 2;
const LAYOUT: Layout<'static> = Layout {
    follows_redis_8: false,
    sharded: RANGES,
    total: RANGES + 2,
    pin_zero: false,
    events: KeyspaceEvents::NONE,
    level: FeatureLevel::HIGHEST,
    groups: None,
};
const NOW: Now = Now { instant: keyval_types::Instant(0), wall_ms: 1_000 };

/// The ranges of a mesh, without locks or failures.
#[derive(Default)]
struct Mesh {
    keyspaces: RefCell<BTreeMap<RangeId, Keyspace>>,
    drafts: RefCell<BTreeMap<RangeId, Draft>>,
    rounds: RefCell<usize>,
    /// The most changes in one write so far.
    largest_write: Cell<usize>,
    /// No other client writes between the steps.
    is_undisturbed: bool,
    /// Replaces [`LAYOUT`].
    layout: Option<Layout<'static>>,
    /// How often a transaction has run, also in vain.
    runs: Cell<usize>,
}

fn context() -> StepContext<'static> {
    StepContext {
        calls: CallContext { now: NOW, ..CallContext::default() },
        out_of_memory: None,
        is_unchanged: &|_, _| true,
        page_elements: PAGE_ELEMENTS,
    }
}

/// What other clients and the head may do between two steps: they take collection ids, and free some.
fn disturb(keyspace: &mut Keyspace, draft: &Draft, round: usize) {
    let (long, mut log) = ("x".repeat(2_000), ChangeLog::default());
    let command: [&[u8]; 3] = [if round.is_multiple_of(3) { b"DEL" } else { b"RPUSH" }, b"other", long.as_bytes()];
    Txn::new(keyspace, &mut log, NOW).call(Args(&command));
    log.commit_to(keyspace);
    let deletions = Garbage::of(keyspace, [draft].into_iter()).sweep(Amount { keys: 100, bytes: usize::MAX });
    deletions.iter().for_each(|change| keyspace.apply(change));
}

impl Ranges for Mesh {
    fn run(&self, work: Vec<Work>) -> Result<Vec<Results>, Failure> {
        let (mut keyspaces, mut drafts) = (self.keyspaces.borrow_mut(), self.drafts.borrow_mut());
        let round = self.rounds.replace_with(|rounds| *rounds + 1);
        let run = |Work { range, steps, plan }| {
            let (keyspace, draft) = (keyspaces.entry(range).or_default(), drafts.entry(range).or_default());
            draft.lock(draft.missing(locks_of(&steps)), keyspace);
            let (mut log, before) = (ChangeLog::default(), (keyspace.digest(), keyspace.record_count()));
            let options =
                Options { pinned: range.pinned_database(self.layout.unwrap_or(LAYOUT).sharded), ..Options::default() };
            let context = StepContext { calls: CallContext { options, ..context().calls }, ..context() };
            let results = draft.run((&steps, plan.expect("a plan")), (keyspace, &mut log), context);
            assert_eq!((keyspace.digest(), keyspace.record_count()), before, "a draft changed the keyspace");
            self.commit(log, keyspace);
            assert_eq!(keyspace.digest(), before.0, "staged elements are visible");
            let other = LockSet::Keys(["other".into()].into());
            if !self.is_undisturbed && draft.missing(other.clone()) == other {
                disturb(keyspace, draft, round);
            }
            Ok(Results { results, draft_bytes: draft.bytes(), allocated: 0 })
        };
        work.into_iter().map(run).collect()
    }

    fn pause(&self) -> Result<(), Failure> {
        self.rounds.replace_with(|rounds| *rounds + 1);
        Ok(())
    }
}

impl Mesh {
    fn commit(&self, mut log: ChangeLog, keyspace: &mut Keyspace) {
        self.largest_write.set(self.largest_write.get().max(log.len()));
        log.commit_to(keyspace);
    }

    /// Runs transactions as one group, and commits it.
    fn transact(&self, group: &[CommandArgs], now: Now, limits: ScriptLimits) -> Vec<Reply> {
        let range = Address::Coordinator(Database::ZERO);
        let requests: Vec<_> = group.iter().map(|it| RangeRequest::command(range, it.clone(), true)).collect();
        let scripting = &|| {
            self.runs.set(self.runs.get() + 1);
            Scripting::on_coordinator(Arc::default(), None, false)
        };
        let job = Job { layout: self.layout.unwrap_or(LAYOUT), now, seed: 1, limits, clock: None, scripting };
        let Executed { transactions, unused } = execute(&requests, &job, self).expect("the attempt goes through");
        for (range, draft) in self.drafts.take().into_iter().filter(|(range, _)| !unused.contains(range)) {
            let (mut keyspaces, mut log) = (self.keyspaces.borrow_mut(), ChangeLog::default());
            let keyspace = keyspaces.entry(range).or_default();
            apply(&draft.changes, &[], keyspace, &mut log);
            self.commit(log, keyspace);
        }
        transactions.into_iter().map(|finished| finished.reply).collect()
    }

    /// The replies to a group of transactions, and the number of its round trips.
    fn exec_group(&self, group: &[Vec<String>]) -> (Vec<Reply>, usize) {
        let (requests, before): (Vec<_>, _) = (group.iter().map(|lines| exec(lines)).collect(), *self.rounds.borrow());
        let replies = self.transact(&requests, NOW, ScriptLimits::default());
        (replies, *self.rounds.borrow() - before)
    }

    fn exec(&self, lines: &[impl AsRef<str>]) -> Reply {
        self.transact(&[exec(lines)], NOW, ScriptLimits::default()).remove(0)
    }
}

/// `LONG` stands for a value that makes a collection large.
fn exec(lines: &[impl AsRef<str>]) -> CommandArgs {
    let word = |word: &str| Bytes::from(word.replace("LONG", &"v".repeat(600)).replace('~', " "));
    let command = |line: &str| line.split(' ').map(word).collect::<CommandArgsVec>();
    exec_request(Vec::new(), lines.iter().map(|line| command(line.as_ref())).collect())
}

fn exec_alone(keyspace: &mut Keyspace, lines: &[impl AsRef<str>]) -> Reply {
    let (words, mut log, mut reply) = (exec(lines), ChangeLog::default(), ReplyWriter::building());
    let mut txn = Txn::new(keyspace, &mut log, NOW);
    txn.configure(Options { pinned: Some(Database::ZERO), ..Options::default() });
    exec_call(Args(&arg_list(&words))).expect("an EXEC").run(&mut txn, &mut reply).expect("it is admitted");
    log.commit_to(keyspace);
    reply.take_value().expect("a reply")
}

const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "{a}f"];

/// Each `K` is a key, and each `N` a digit.
const TEMPLATES: &[&str] = &[
    "SET K N",
    "INCR K",
    "APPEND K LONG",
    "DEL K K",
    "MSET K N K LONG",
    "MSET K N K",
    "MSETNX K N K N",
    "MGET K K K",
    "EXISTS K K",
    "EXPIRE K 1N",
    "RENAME K K",
    "RENAMENX K K",
    "COPY K K",
    "COPY K K REPLACE",
    "LCS K K",
    "BITOP OR K K K",
    "RPUSH K N N",
    "RPUSH K NLONG NLONG N",
    "LPOP K 9",
    "LMOVE K K LEFT RIGHT",
    "BLMOVE K K RIGHT LEFT 0",
    "RPOPLPUSH K K",
    "LMOVE K K UP LEFT",
    "BLPOP K K K 0",
    "BRPOP K K x",
    "LMPOP 2 K K RIGHT COUNT 2",
    "LMPOP 3 K K LEFT",
    "SADD K N N",
    "SADD K NLONG NLONG N",
    "SMOVE K K N",
    "SINTERSTORE K K K",
    "SUNIONSTORE K K K",
    "SDIFF K K",
    "SINTERCARD 2 K K",
    "ZADD K N N N NLONG N NLONG",
    "ZUNIONSTORE K 2 K K",
    "ZINTER 2 K K WITHSCORES",
    "BZPOPMIN K K 0",
    "ZMPOP 2 K K MAX",
    "ZRANGESTORE K K 0 -1",
    "HSET K N LONG NN LONG",
    "HEXPIRE K 100 FIELDS 1 N",
    "BF.INSERT K CAPACITY 2 ERROR 1e-300 ITEMS N LONG NN",
    "BF.MEXISTS K N LONG",
    "PFADD K N",
    "PFMERGE K K K",
    "PFCOUNT K K",
    "RPUSH K a b c",
    "SORT K BY * ALPHA GET * GET #",
    "SORT K ALPHA STORE K",
    "XADD K 1-* f LONG",
    "XGROUP CREATE K g 0 MKSTREAM",
    "XREAD COUNT 2 STREAMS K K 0 0",
    "XREADGROUP GROUP g c STREAMS K K > >",
    "XREADGROUP GROUP g d CLAIM 0 STREAMS K K > >",
    "XNACK K g FAIL IDS 1 1-0 FORCE",
    "XADD K IDMP p N * f LONG",
    "ZUNIONSTORE K 2 K K WEIGHTS 2 3 AGGREGATE COUNT",
    "EVAL redis.call('lpush',KEYS[1],'LONG')~return~redis.pcall('lmove',KEYS[1],ARGV[1],'left','left') 1 K K",
    "EVAL if~redis.call('exists',KEYS[1])==0~then~redis.call('del',KEYS[2])~end~return~redis.pcall('incr',KEYS[2]) 2 K K",
    "EVAL while~redis.pcall('rpop',KEYS[1])=='0'~do~redis.pcall('append',KEYS[2],'x')~end 2 K K",
];

fn any_command() -> impl Strategy<Value = String> {
    (prop::sample::select(TEMPLATES), prop::collection::vec(0..60_usize, 12)).prop_map(|(template, choices)| {
        let mut choices = choices.into_iter().cycle();
        let mut next = || choices.next().expect("it cycles");
        let word = |word: &str| match word {
            "K" => KEYS[next() % KEYS.len()].to_owned(),
            "N" | "NN" | "1N" | "NLONG" => word.replacen('N', &(next() % 4).to_string(), 1),
            other => other.to_owned(),
        };
        template.split(' ').map(word).collect::<Vec<_>>().join(" ")
    })
}

fn contents() -> Vec<String> {
    KEYS.iter().flat_map(|key| [format!("DUMP {key}"), format!("PTTL {key}")]).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, failure_persistence: None, rng_seed: proptest::test_runner::RngSeed::Fixed(8), ..ProptestConfig::default() })]

    #[test]
    fn transactions_over_several_ranges_behave_as_on_one_keyspace(
        transactions in prop::collection::vec(prop::collection::vec(any_command(), 1..12), 1..12),
    ) {
        let (mesh, mut single) = (Mesh::default(), Keyspace::new());
        for commands in transactions {
            prop_assert_eq!(mesh.exec(&commands), exec_alone(&mut single, &commands), "{:?}", commands);
            prop_assert_eq!(mesh.exec(&contents()), exec_alone(&mut single, &contents()), "{:?}", commands);
        }
    }

    #[test]
    fn a_group_behaves_as_its_transactions_one_after_the_other(
        groups in prop::collection::vec(prop::collection::vec(prop::collection::vec(any_command(), 1..4), 1..8), 1..5),
    ) {
        let (mesh, mut single) = (Mesh::default(), Keyspace::new());
        for group in groups {
            let expected: Vec<Reply> = group.iter().map(|commands| exec_alone(&mut single, commands)).collect();
            prop_assert_eq!(mesh.exec_group(&group).0, expected, "{:?}", group);
            prop_assert_eq!(mesh.exec(&contents()), exec_alone(&mut single, &contents()), "{:?}", group);
        }
    }
}

#[test]
fn a_script_with_many_writes_to_one_range_goes_on_in_a_private_copy() {
    let script = "for~i=1,300~do~redis.call('rpush','a',i..'LONG')~redis.call('sadd','{a}'..i%7,i..'LONG')~\
                  if~i%50==0~then~redis.call('rename','{a}1','{a}f')~redis.call('lpop','b')~end~end";
    let commands =
        ["RPUSH a LONG LONG".to_owned(), "RPUSH b LONG LONG 1 2 3 4 5".to_owned(), format!("EVAL {script} 0")];
    let (mesh, mut single) = (Mesh::default(), Keyspace::new());
    for commands in [&commands[..2], &commands[2..], &contents()] {
        assert_eq!(mesh.exec(commands), exec_alone(&mut single, commands));
    }
}

#[test]
fn a_coordinator_whose_clock_is_ahead_expires_no_key() {
    let mesh = Mesh::default();
    mesh.exec(&["SET a 1 PX 10"]);
    let (words, ahead) = (exec(&["RENAME a b", "PTTL b"]), Now { wall_ms: NOW.wall_ms + 500, ..NOW });
    let replies = mesh.transact(&[words], ahead, ScriptLimits::default());
    assert_eq!(replies, [Reply::Array(vec![Reply::ok(), Reply::Integer(10)])]);
}

#[test]
fn a_long_computation_pauses() {
    let mesh = Mesh::default();
    let reply = mesh.exec(&["EVAL local~n=0~for~i=1,2000000~do~n=n+1~end~return~n 0"]);
    assert_eq!(reply, Reply::Array(vec![Reply::Integer(2_000_000)]));
    assert!(*mesh.rounds.borrow() >= 4, "{:?} pauses", mesh.rounds);
}

#[test]
fn collections_keep_their_elements_across_a_flush_and_between_databases() {
    let mesh = Mesh::default();
    mesh.exec(&["RPUSH a LONG LONG 1", "SELECT 1", "SADD s LONG1 LONG2", "SELECT 2", "HSET h f LONG g LONG"]);
    mesh.exec(&[
        "MOVE a 1",
        "SWAPDB 1 2",
        "SELECT 2",
        "COPY a b DB 0",
        "RPUSH c LONG LONG",
        "SELECT 1",
        "SADD t LONG1 LONG2",
    ]);
    let sizes = mesh.exec(&[
        "EXISTS a", "LLEN b", "SELECT 1", "HLEN h", "SCARD t", "EXISTS s", "SELECT 2", "LLEN a", "SCARD s", "LLEN c",
    ]);
    assert_eq!(sizes, Reply::Array([0, 3, 2, 2, 0, 3, 2, 2].map(Reply::Integer).into()));
}

#[test]
fn swapping_databases_moves_large_values_in_pages() {
    let (mesh, elements) = (Mesh::default(), |count| " LONG".repeat(count));
    mesh.exec(&["SELECT 1", &format!("RPUSH both{}", elements(40)), "SET small 1", "RPUSH short LONG LONG"]);
    mesh.exec(&["SELECT 2", &format!("RPUSH both{}", elements(30)), &format!("RPUSH other{}", elements(20))]);
    mesh.exec(&["SWAPDB 1 2"]);
    let sizes = |database| mesh.exec(&[database, "LLEN both", "LLEN other", "LLEN short", "EXISTS small", "DBSIZE"]);
    assert_eq!(sizes("SELECT 1"), Reply::Array([30, 20, 0, 0, 2].map(Reply::Integer).into()));
    assert_eq!(sizes("SELECT 2"), Reply::Array([40, 0, 2, 1, 3].map(Reply::Integer).into()));
}

#[test]
fn a_flush_keeps_the_ledger() {
    let (mut keyspace, mut log) = (Keyspace::new(), ChangeLog::default());
    log.put_ledger(Ledger::Decisions, b"id", b"value");
    log.commit_to(&mut keyspace);
    exec_alone(&mut keyspace, &["SET a 1", "FLUSHDB"]);
    assert_eq!((keyspace.len(), keyspace.orphan_count()), (0, 0));
    assert_eq!(keyspace.ledger_get(Ledger::Decisions, b"id"), Some(&b"value"[..]));
}

#[test]
fn a_script_is_confined_only_after_a_run_and_never_after_an_escape() {
    let (confinement, script) = (Confinement::default(), Args(&[b"EVALSHA", b"abc", b"1", b"{a}"]));
    let locator = crate::commands::KeyMap::Sharded(16).into();
    assert!(!confinement.is_confined(script, locator));
    confinement.record(Args(&[b"EVALSHA", b"abc@7", b"1", b"{b}"]), locator, &Reply::ok().into());
    assert!(confinement.is_confined(script, locator));
    assert!(!confinement.is_confined(Args(&[b"EVALSHA", b"abc", b"1", b"a"]), locator));
    confinement.record(script, locator, &Rejection::Escaped.into());
    confinement.forget_escapes();
    confinement.record(script, locator, &Reply::ok().into());
    assert!(!confinement.is_confined(script, locator));
}

#[test]
fn an_escape_from_a_group_counts_until_it_is_forgotten() {
    use crate::commands::groups::{Group, GroupOrigin, GroupTable, Locator, Pattern, Rule, RuleState, group_range};

    let rules = vec![Rule { pattern: Pattern::Prefix("q:".into()), state: RuleState::Settled, since: 0 }];
    let group = Group {
        name: "q".into(),
        range: group_range(16, 0),
        rules,
        origin: GroupOrigin::Operator,
        reason: String::new(),
    };
    let table = GroupTable::default().with_groups(vec![group]);
    let locator = Locator::new(crate::commands::KeyMap::Sharded(16), &table);
    let (confinement, script) = (Confinement::default(), Args(&[b"EVALSHA", b"abc", b"1", b"q:1"]));
    confinement.record(script, locator, &Rejection::Escaped.into());
    confinement.record(script, locator, &Reply::ok().into());
    assert!(!confinement.is_confined(script, locator));
    confinement.forget_escapes();
    assert!(!confinement.is_confined(script, locator));
    confinement.record(script, locator, &Reply::ok().into());
    confinement.forget_escapes();
    assert!(confinement.is_confined(script, locator));
    assert!(!confinement.is_confined(Args(&[b"EVALSHA", b"abc", b"1", b"{a}"]), locator));
}
