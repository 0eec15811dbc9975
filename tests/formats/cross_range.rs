//! What coordinators and heads exchange in a cross-range transaction, and the records that heads store.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use keyval_engine::commands::cross_range::batch::{
    self, Action, Prepare, ReadOptions, Resolve, Share, Snapshot, Verdict,
};
use keyval_engine::commands::cross_range::{
    Copies, Division, Draft, IntentHeader, Job, Layout, Page, ParticipantReply, ParticipantRequest, Participants, Plan,
    RangeStep as Step, StepResult, StoredIntent,
};
use keyval_engine::commands::scripting::{ScriptLimits, Scripting};
use keyval_engine::commands::{ChangeLog, KeyMap};
use keyval_engine::keyspace::Keyspace;
use keyval_engine::keyspace::Ledger;
use keyval_messages::changes::{put_change, read_all};
use keyval_messages::client::Reply;
use keyval_messages::cross_range::{AttemptId, Decision, Intent, LockSet, LockToken};
use keyval_messages::node::DataLink;
use keyval_messages::pubsub::Publication;
use keyval_messages::request::{BatchKind, RangeRequest};
use keyval_types::{Address, Database, FeatureLevel, KeyspaceEvents, Now, RangeId, ShardId};
use keyval_wire::codec;

use super::golden::{Golden, case, wrap};
use super::samples::*;

const ID: AttemptId = AttemptId { node: A, incarnation: LIFE, worker: 3, serial: 900 };
const TOKEN: LockToken = LockToken { epoch: EPOCH, serial: 12 };

fn messages() -> Vec<Publication> {
    vec![Publication { is_sharded: true, channel: KEY, message: DATA }]
}

fn others() -> Vec<RangeId> {
    vec![RangeId(7), RANGE]
}

#[test]
fn requests_and_replies_keep_their_bytes() {
    let requests = variants!(ParticipantRequest:
        Run { id: ID, priority: 77, token: Some(TOKEN), steps: Vec::new(), plan: None, groups: 0 },
        Renew(ID),
        Validate(ID, TOKEN),
    );
    let steps = variants!(Step:
        Command { arguments: vec!["GET".into(), KEY], needs_memory: true, is_scripted: false },
        Probe(vec!["SCARD".into(), KEY]),
        Unchanged(KEY, TOKEN),
        Export { key: KEY, with_value: true },
        ExportAll,
        Write { changes: all_changes(), messages: messages(), needs_memory: true },
        ExportPage { key: KEY, from: 256 },
        Stage { key: KEY, is_first: true, elements: all_changes(), ignores_limit: false },
        Adopt { header: all_changes().remove(0), messages: messages() },
        Read(codec::decode(&codec::encode(&(KEY, [DATA], 3, 4))).expect("a key, a selection and two counts")),
        LargeKeys,
        Cleared(vec![KEY]),
        Inspect(KEY),
        CountSlots { sharded: 16, ranges: [RangeId(3)].into() },
        CountKeys,
    );
    let whole = codec::decode(&codec::encode(&(KEY, [DATA], 3, 4, 5))).expect("a key, a selection and three counts");
    let replies = variants!(ParticipantReply:
        Ran { token: TOKEN, results: Vec::new(), writes: true, clock: 78, waited_ns: Some(1_500_000), draft_bytes: None },
        Done,
        Lost,
        Retired,
        Paused,
        Refused(Reply::error("OOM full")),
        Stale,
    );
    let page = Page { records: all_changes(), next: Some(256) };
    let results = variants!(StepResult: Reply(Reply::Bulk(DATA)), Records(all_changes()), Refused(Reply::error("OOM full")), Page(page));
    let mut golden = Golden::open("cross-range.txt").cbor(requests).cbor(steps).cbor(replies).cbor(results);
    let plan = Some(Plan { keep: 3, certain: 1, write_room: 1 << 20, reply_room: 1 << 21 });
    let planned = ParticipantRequest::Run { id: ID, priority: 77, token: None, steps: Vec::new(), plan, groups: 0 };
    let grouped = ParticipantRequest::Run { id: ID, priority: 77, token: None, steps: Vec::new(), plan, groups: 5 };
    let (results, draft_bytes) = (Vec::new(), Some(640));
    let ran = ParticipantReply::Ran { token: TOKEN, results, writes: true, clock: 78, waited_ns: None, draft_bytes };
    golden = golden
        .cbor(case("Run-with-plan", planned))
        .cbor(case("Ran-with-plan", ran))
        .cbor(case("Run-with-groups", grouped))
        .cbor(case("Read/whole", Step::Read(whole)));
    golden.finish();
}

#[test]
fn the_ledger_keeps_its_records() {
    let intent = |locks| Intent { primary: RANGE, locks, changes: all_changes(), messages: messages() };
    let intents = wrap(variants!(LockSet: Keys([KEY].into()), All), intent);
    let mut golden = Golden::open("ledger.txt").cbor(intents).cbor(case("Decision", Decision { others: others() }));
    assert_eq!(AttemptId::from_name(&golden.bytes("attempt-name", &ID.to_name())), Some(ID));
    for (name, table) in variants!(Ledger: Intents, Locks, Decisions, Fences) {
        let (mut log, mut bytes, mut loaded) = (ChangeLog::default(), Vec::new(), Keyspace::new());
        log.put_ledger(table, &KEY, &DATA);
        log.to_changes().iter().for_each(|change| put_change(&mut bytes, change.into()));
        let recorded = read_all(Bytes::from(golden.bytes(&name, &bytes))).expect("changes");
        recorded.iter().for_each(|change| loaded.apply(change));
        assert_eq!((loaded.ledger_get(table, &KEY), loaded.len()), (Some(&DATA[..]), 0));
    }
    golden.finish();
}

fn participants() -> Vec<u8> {
    let mut participants = Vec::new();
    Participants::put(RANGE, [RANGE].into_iter(), &others(), &mut participants);
    participants
}

#[test]
fn an_intent_of_level_10_keeps_its_bytes_and_reads_like_an_older_one() {
    let mut golden = Golden::open("parallel-commit-intent.txt");
    let mut draft = Draft::default();
    draft.lock(LockSet::Keys([KEY].into()), &Keyspace::new());
    (draft.changes, draft.messages) = (all_changes(), messages());
    let record = |participants| {
        let mut record = Vec::new();
        draft.put_intent(IntentHeader { parent: RANGE, participants }, &mut record);
        record
    };
    let participants = participants();
    let anchor = golden.bytes("anchor", &record(&participants));
    let anchor = StoredIntent::parse(RANGE, &anchor).filter(StoredIntent::is_intact).expect("an intent").home();
    assert_eq!((anchor.header.parent, anchor.locked().collect()), (RANGE, vec![Some(&KEY[..])]));
    assert_eq!(anchor.participants().expect("an anchor").ranges.iter().collect::<Vec<_>>(), others());
    let older =
        Intent { primary: RANGE, locks: LockSet::Keys([KEY].into()), changes: all_changes(), messages: messages() };
    assert_eq!(StoredIntent::upgrade(&codec::encode(&older))[..], golden.bytes("other", &record(&[])));
    golden.finish();
}

#[test]
fn an_intent_of_level_11_keeps_its_bytes_and_has_a_share_for_each_range() {
    let mut golden = Golden::open("shard-intent.txt");
    let participants = participants();
    let mut draft = Draft::default();
    let mut record = Vec::new();
    let header = IntentHeader { parent: RANGE, participants: &participants };
    StoredIntent::put_share(RangeId(7), &mut record, |record| draft.put_intent(header, record));
    draft.lock(LockSet::Keys([KEY].into()), &Keyspace::new());
    draft.changes = all_changes();
    let header = IntentHeader { parent: RangeId(7), participants: &[] };
    StoredIntent::put_share(RANGE, &mut record, |record| draft.put_intent(header, record));
    let record = golden.bytes("intent", &record);
    let intent = StoredIntent::parse(RangeId(7), &record).filter(StoredIntent::is_intact).expect("an intent");
    let shares: Vec<_> = intent.shares.iter().map(|it| (it.range, it.header.parent, it.locked().count())).collect();
    assert_eq!(shares, [(RangeId(7), RANGE, 0), (RANGE, RangeId(7), 1)]);
    assert!(StoredIntent::parse(RANGE, &record).is_none(), "only the anchor stores the record");
    golden.finish();
}

#[test]
fn a_fetch_and_checked_commands_keep_their_bytes() {
    let mut golden =
        Golden::open("optimistic-script.txt").cbor(variants!(BatchKind: Resolve, Prepare, Snapshot, Fetch));
    let words = ["EVAL", "return redis.call('incr', KEYS[1])", "1", "a"].map(Bytes::from);
    let requests = [RangeRequest::command(Address::Coordinator(Database::ZERO), words.into_iter().collect(), true)];
    let copies = Copies::new(&requests, KeyMap::Sharded(16).into()).expect("a script");
    let mut item = BytesMut::new();
    copies.put_fetch(|_| true, &mut item);
    assert_eq!(batch::fetched_keys(&golden.bytes("fetch", &item)).collect::<Vec<_>>(), [(RangeId(15), &b"a"[..])]);

    let layout = Layout {
        follows_redis_8: false,
        sharded: 16,
        total: 16,
        pin_zero: false,
        events: KeyspaceEvents::NONE,
        level: FeatureLevel::OLDEST_LIVE,
        groups: None,
    };
    let scripting = &|| Scripting::on_worker(Arc::default(), None, false);
    let job = Job { layout, now: Now::default(), seed: 1, limits: ScriptLimits::default(), clock: None, scripting };
    let (division, finished) =
        copies.run(&requests, &job, |_| Some(ShardId::starting_at(RangeId(0)))).expect("it uses its declared key");
    assert_eq!(finished[0].reply, Reply::Integer(1));
    item.clear();
    Prepare::put_header(ID, 0, &participants(), &mut item);
    Share::put_anchor(RangeId(0), &mut item);
    division.put_shares(0, &mut item);
    let recorded = golden.bytes("prepare-checked", &item);
    let shares = Prepare::parse(&recorded).expect("a prepare").shares.iter();
    assert!(matches!(shares.last(), Some((RangeId(15), Share::Commands(commands))) if commands.is_checked));
    golden.finish();
}

#[test]
fn batches_keep_their_bytes() {
    let mut golden =
        Golden::open("parallel-commit.txt").cbor(variants!(DataLink: Shared, Worker { worker: 1, workers: 4 }));
    let mut recorded = |name: &str, fill: &dyn Fn(&mut BytesMut)| {
        let mut encoded = BytesMut::new();
        batch::put_item(&mut encoded, fill);
        let recorded = Bytes::from(golden.bytes(name, &encoded));
        recorded.slice_ref(batch::items(&recorded).next().expect("an item"))
    };
    let divided = |words: &[&'static str], is_snapshot: bool| {
        let words: Vec<Bytes> = words.iter().copied().map(Bytes::from).collect();
        let request = RangeRequest::command(Address::Coordinator(Database::ZERO), words.into(), !is_snapshot);
        Division::new(
            [&request].into_iter(),
            is_snapshot,
            |_| KeyMap::Sharded(16).into(),
            |_| Some(ShardId::starting_at(RANGE)),
        )
        .expect("parts")
    };
    let drafts = recorded("prepare-drafts", &|item| {
        Prepare::put_header(ID, 5, &participants(), item);
        Share::put_draft(RANGE, TOKEN, item);
    });
    let drafts = Prepare::parse(&drafts).expect("a prepare");
    assert_eq!((drafts.id, drafts.groups, drafts.primary), (ID, 5, RANGE));
    assert!(matches!(drafts.shares.iter().next(), Some((RANGE, Share::Draft(TOKEN)))));
    let commands = recorded("prepare-commands", &|item| {
        Prepare::put_header(ID, 0, &participants(), item);
        divided(&["MSET", "a", "1", "b", "2"], false).put_shares(0, item);
    });
    assert_eq!(
        Prepare::parse(&commands).expect("a prepare").shares.ranges().collect::<Vec<_>>(),
        [RangeId(3), RangeId(15)]
    );
    let read = recorded("snapshot", &|item| {
        Snapshot::put_header(
            5,
            ReadOptions { is_first: true, is_no_touch: false, waits: true, leaves_lookups: false },
            item,
        );
        divided(&["MGET", "a", "b"], true).put_shares(0, item);
    });
    assert!(Snapshot::parse(&read).is_some_and(|read| read.options.waits && !read.options.is_no_touch));
    for (name, action) in variants!(Action: Apply, Abort, Forget, Renew, Status, Probe, Cancel) {
        let item = recorded(&name, &|item| Resolve::put(action, ID, &[RANGE], item));
        assert!(Resolve::parse(&item).is_some_and(|it| (it.action, it.id) == (action, ID)));
    }
    let age = Duration::from_micros(1_500);
    for (name, verdict) in variants!(Verdict: Prepared(DATA), Read(age, DATA), Committed, Aborted, Pending, Declined, Paused, Elsewhere, Fetched(DATA))
    {
        let item = recorded(&name, &|item| verdict.put(item));
        assert_eq!(Verdict::parse(&item, &item), Some(verdict));
    }
    golden.finish();
}
