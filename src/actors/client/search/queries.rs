//! Answers `FT.SEARCH`, `FT.AGGREGATE` and `FT.HYBRID`, and lists the keys of an index for the commands that change it.

use std::sync::Arc;

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_messages::request::RangeRequest;
use keyval_search::limits::MAX_REPLY_ROWS;
use keyval_search::{Error, HybridQuery, Protocol, Query, QueryKind, Rows, TermStatistics};
use keyval_store::search::protocol::QueryText;
use keyval_store::search::to_reply;
use keyval_types::Address;

use super::runner::Runner;
use super::{OpenIndex, Searcher, refusal};
use crate::actors::state::cursors::PreparedQuery;

/// How often a query loads its page late. If a document has changed each time, the heads load all their rows as they find them.
const LATE_TRIES: usize = 2;

/// `FT.DROPINDEX DD` deletes this many keys with one command.
const DELETION_KEYS: usize = 1_000;

/// It lists one key at a time for so many bytes of `client.memory_limit`, because the head of every shard keeps that many rows.
const BYTES_PER_DELETED_KEY: usize = 16 << 10;

impl Searcher {
    fn prepared(&self, index: &OpenIndex, query: Arc<Query>, text: QueryText) -> PreparedQuery {
        PreparedQuery {
            database: self.database,
            index: index.stored.clone(),
            text,
            query,
            statistics: TermStatistics::default(),
        }
    }

    fn parse(&self, index: &OpenIndex, text: QueryText) -> Result<PreparedQuery, Reply> {
        let query = Query::parse(&index.definition, text.kind, &text.arguments).map_err(|error| refusal(&error))?;
        Ok(self.prepared(index, query, text))
    }

    pub(super) async fn answer_query(&self, index: &OpenIndex, text: QueryText) -> Result<Reply, Reply> {
        let prepared = self.parse(index, text)?;
        let runner = Runner::for_query(self, prepared.query.timeout());
        if let Some(options) = prepared.query.cursor() {
            return self.open_cursor(&runner, prepared, options).await;
        }
        let rows = complete_rows(&runner, prepared).await?;
        Ok(to_reply(runner.prepare(rows, self.protocol).await?.into_reply(self.protocol)))
    }

    pub(super) async fn answer_hybrid(&self, index: &OpenIndex, arguments: &[Bytes]) -> Result<Reply, Reply> {
        let started = self.node.now().instant;
        let hybrid = HybridQuery::parse(&index.definition, arguments).map_err(|error| refusal(&error))?;
        let runner = Runner::for_query(self, hybrid.timeout());
        let [text, vector] = hybrid
            .queries()
            .clone()
            .map(|(query, arguments)| self.prepared(index, query, QueryText { kind: QueryKind::Aggregate, arguments }));
        if let Some(options) = text.query.cursor() {
            return self.open_hybrid_cursors(&runner, [text, vector], options).await;
        }
        let text_rows = complete_rows(&runner, text).await?;
        let text_memory = runner.reserve(text_rows.memory())?;
        let vector_rows = complete_rows(&runner, vector).await?;
        drop(text_memory);
        let rows = runner.assemble(hybrid.fuse([text_rows, vector_rows]).into()).await?;
        let rows = runner.prepare(rows, self.protocol).await?;
        Ok(to_reply(rows.into_hybrid_reply(self.node.now().instant.since(started), self.protocol)))
    }

    /// At most `count` of the keys that an index has.
    pub(super) async fn first_keys(&self, index: &OpenIndex, count: usize) -> Result<Vec<Bytes>, Reply> {
        let arguments = ["*", "NOCONTENT", "LIMIT", "0", &count.to_string()];
        let arguments = arguments.map(|argument| Bytes::copy_from_slice(argument.as_bytes())).into();
        let runner = Runner::for_change(self);
        let rows = complete_rows(&runner, self.parse(index, QueryText { kind: QueryKind::Search, arguments })?).await?;
        let reply = runner.prepare(rows, Protocol::Resp2).await?.into_reply(Protocol::Resp2);
        let Reply::Array(found) = to_reply(reply) else { unreachable!("rows are an array") };
        Ok(found.into_iter().filter_map(|item| if let Reply::Bulk(key) = item { Some(key) } else { None }).collect())
    }

    /// Deletes the keys that an index has, in rounds.
    pub(super) async fn delete_documents(&self, index: &OpenIndex) -> Result<(), Reply> {
        if index.definition.skips_initial_scan() && !self.first_keys(index, 1).await?.is_empty() {
            return Err(Reply::error(
                "ERR DD would also delete the keys that SKIPINITIALSCAN was meant to skip; \
                drop the index without DD, and delete the keys with UNLINK",
            ));
        }
        let runner = Runner::for_change(self);
        let round_keys = (self.node.settings.client.memory_limit / BYTES_PER_DELETED_KEY).clamp(1, MAX_REPLY_ROWS);
        loop {
            let keys = self.first_keys(index, round_keys).await?;
            for batch in keys.chunks(DELETION_KEYS) {
                let command = std::iter::once(Bytes::from_static(b"UNLINK")).chain(batch.iter().cloned()).collect();
                let request = RangeRequest::command(Address::Coordinator(self.database), command, true);
                if let Some(error @ Reply::Error(_)) =
                    runner.send(vec![request], &mut runner.reserve(0)?, 0).await?.pop()
                {
                    return Err(error);
                }
            }
            if keys.len() < round_keys {
                return Ok(());
            }
        }
    }
}

/// The rows of a query without a cursor, with all their values.
async fn complete_rows(runner: &Runner<'_>, mut prepared: PreparedQuery) -> Result<Rows, Reply> {
    let late_tries = if prepared.query.loads_late() { LATE_TRIES } else { 0 };
    for _ in 0..late_tries {
        let rows = runner.find_rows(&mut prepared, true).await?;
        match runner.complete(&prepared, rows).await {
            Err(error) if error == refusal(&Error::RowChanged) => {}
            outcome => return outcome,
        }
    }
    let rows = runner.find_rows(&mut prepared, false).await?;
    runner.complete(&prepared, rows).await
}
