//! Compares a store's indexes with a scan of its keys, for the simulator.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use keyval_engine::documents::StoredDocument;
use keyval_search::{Budget, Error, Merge, Partitions, Protocol, Query, QueryKind, QueryRun, Reply, TermStatistics};
use keyval_types::RangeId;

use super::job::{FilteredKeys, Keys};
use crate::chain::indexes::WorkerIndex;
use crate::search::protocol::KeyFilter;
use crate::store::Store;

/// Runs an `FT.SEARCH` on the serving replicas of a store, with each index and without it. Describes the first difference.
/// `arguments` follow the name of the index. A store that has yet to index some keys is not checked.
pub fn find_divergence(store: &Store, arguments: &[Bytes], wall_ms: u64) -> Option<String> {
    if store.shared.indexes.has_work() || !store.shared.scripts.lent.is_empty() {
        return None;
    }
    store.shared.indexes.iter().find_map(|index| match both_replies(store, index, arguments, wall_ms) {
        Ok(Some([indexed, scanned])) if indexed != scanned => {
            Some(format!("the index finds {indexed:?}, and a scan {scanned:?}"))
        }
        Ok(_) => None,
        Err(error) => Some(error.to_string()),
    })
}

/// None if a moving key is in two ranges, because the replica of its source lags. Either copy could then make its row.
fn both_replies(
    store: &Store,
    index: &WorkerIndex,
    arguments: &[Bytes],
    wall_ms: u64,
) -> Result<Option<[Reply; 2]>, Error> {
    let definition = index.index.definition();
    let query = Query::parse(definition, QueryKind::Search, arguments)?;
    let is_of_database = |range: RangeId| store.shared.groups.database_of(range) == index.database;
    let replicas = || store.replicas.ranges().filter(|it| it.replication.serves() && is_of_database(it.id()));
    let budget = &mut Budget::new(u64::MAX);

    let partitions = replicas().map(|replica| u32::from(replica.id().0)).collect();
    let mut indexed = QueryRun::new(query.clone(), partitions, &TermStatistics::default());
    let keys = Keys { replicas: &store.replicas, shared: &store.shared, key_type: definition.key_type(), wall_ms };
    let source = FilteredKeys { keys, filter: &KeyFilter::All, departing: &RefCell::default() };
    while !indexed.step(&index.index, &source, wall_ms, budget)? {}

    let mut scanned = QueryRun::new(query.clone(), Partitions::default(), &TermStatistics::default());
    let mut seen = BTreeSet::new();
    for keyspace in replicas().map(|replica| replica.keyspace()) {
        for key in keyspace.keys().map(|entry| entry.key()).filter(|key| definition.covers(key)) {
            if !seen.insert(key) {
                return Ok(None);
            }
            if let Some(document) = StoredDocument::read(keyspace, key, definition.key_type(), wall_ms) {
                scanned.scan(key, &document, wall_ms, budget)?;
            }
        }
    }
    Ok(Some([reply_of(&query, indexed)?, reply_of(&query, scanned)?]))
}

fn reply_of(query: &Arc<Query>, run: QueryRun) -> Result<Reply, Error> {
    let mut merge = Merge::new(query.clone());
    run.finish().for_each(|partial| merge.add(partial));
    loop {
        if let Some(rows) = merge.step(&mut Budget::new(u64::MAX))? {
            return Ok(rows.into_reply(Protocol::Resp2));
        }
    }
}
