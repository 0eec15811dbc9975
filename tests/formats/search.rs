//! The definitions of search indexes in the Raft log and its snapshots, and the messages of a search.

use keyval_dictionary::Dictionary;
use keyval_dictionary::indexes::{IndexChange, IndexEdit};
use keyval_dictionary::log_entry;
use keyval_messages::node::{LogEntry, MeshOrder, Proposal};
use keyval_search::{IndexStatistics, Loading, QueryKind, TermStatistics};
use keyval_store::search::protocol::{KeyFilter, QueryText, ShardReply, ShardRequest, Task};
use keyval_types::{Database, FeatureLevel};

use super::golden::{Golden, case, wrap};
use super::samples::*;

fn change(token: u64, edit: IndexEdit) -> IndexChange {
    IndexChange { token, database: Database::new(3).unwrap(), edit }
}

#[test]
fn indexes_and_searches_keep_their_bytes() {
    let definition = || vec![KEY, "SCHEMA".into(), "t".into(), "TEXT".into()];
    let edits = variants!(IndexEdit:
        Create(definition()),
        Alter(1, definition()),
        Drop(1),
        DropAll,
        SetAlias { alias: DATA, index: 1, replaces: true },
        DeleteAlias(DATA),
    );
    let mut dictionary = Dictionary::bootstrap_at(FeatureLevel::SEARCH, MESH, settings(), candidate(A));
    let alias = IndexEdit::SetAlias { alias: DATA, index: 1, replaces: false };
    for change in [change(8, IndexEdit::Create(definition())), change(9, alias)] {
        let entry = LogEntry { wall_ms: Some(1), observations: Vec::new(), proposal: Some(Proposal::Indexes(change)) };
        log_entry::replay(&log_entry::encode(entry), &mut dictionary).unwrap();
    }
    assert_eq!(dictionary.indexes().revision(), 2);
    let text = || QueryText { kind: QueryKind::Aggregate, arguments: vec!["*".into()] };
    let filters = variants!(KeyFilter: All, Departing, Staying([KEY].into()));
    let tasks = variants!(Task: Describe, Count(text()), Collect(text(), TermStatistics::default(), KeyFilter::All));
    let request = |task| ShardRequest {
        id: (5, 2),
        index: 1,
        groups: 7,
        ranges: [RANGE].into_iter().collect(),
        task,
        loading: Loading::Eager,
        cancels: false,
    };
    let loadings = variants!(Loading: Eager, Late, Keys(vec![(3, KEY)]));
    let replies = variants!(ShardReply:
        Running,
        Again,
        Crowded,
        Failed("why".into()),
        Described(IndexStatistics { documents: 4, last_failure: Some((KEY, "why".into())), ..Default::default() }),
        Counted(TermStatistics::default()),
        Collected([KEY].into()),
    );
    Golden::open("search.txt")
        .cbor(wrap(edits, |edit| Proposal::Indexes(change(8, edit))))
        .cbor(case("MeshOrder::Indexes", MeshOrder::Indexes(Some(change(8, IndexEdit::DropAll)))))
        .cbor(case("Dictionary/indexes", dictionary))
        .cbor(filters)
        .cbor(wrap(tasks, request))
        .cbor(replies)
        .cbor(wrap(loadings, |loading| ShardRequest { loading, ..request(Task::Describe) }))
        .cbor(case("ShardRequest/cancels", ShardRequest { cancels: true, ..request(Task::Describe) }))
        .finish();
}
