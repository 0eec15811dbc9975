//! Drives a search through the router, and builds its reply in slices between which other clients are served.

use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::sleep;
use bytes::Bytes;
use keyval_commands::errors;
use keyval_machines::search::protocol::QueryText;
use keyval_machines::search::{Assembly, Findings, MeshSearch, Round, Step, to_reply};
use keyval_messages::client::Reply;
use keyval_messages::request::RangeRequest;
use keyval_search::limits::MAX_REPLY_ROWS;
use keyval_search::{Budget, Protocol, Query, QueryKind, Rows};
use tokio::sync::mpsc::unbounded_channel;
use tokio::task::yield_now;

use super::{OpenIndex, Searcher, outdated, refusal};
use crate::actors::client::router;
use crate::actors::runtime::mailbox::deliver;

/// The pause after a round in which no head could do anything, and the one in which keys move on.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
const MOVE_PAUSE: Duration = Duration::from_millis(500);

/// A search fails once it has made no progress for this many times `client.park`, like a cross-range transaction.
const PATIENCE_PARKS: u32 = 4;

/// A search waits this long for a move that has too many of its keys left.
const MOVE_PATIENCE: Duration = Duration::from_secs(60);

/// `FT.DROPINDEX DD` deletes this many keys with one command.
const DELETION_KEYS: usize = 1_000;

impl Searcher {
    pub(super) async fn answer_query(&self, index: &OpenIndex, text: QueryText) -> Result<Reply, Reply> {
        let (query, rows) = self.find_rows(index, text).await?;
        match query.cursor() {
            Some(options) => self.open_cursor(index.stored.id, rows, options),
            None => Ok(reply_of(rows, self.protocol).await),
        }
    }

    async fn find_rows(&self, index: &OpenIndex, text: QueryText) -> Result<(Arc<Query>, Rows), Reply> {
        let query = Query::parse(&index.definition, text.kind, &text.arguments).map_err(|error| refusal(&error))?;
        let found = self.ask_heads(index, Some((&query, &text))).await?;
        let mut assembly = Assembly::new(query.clone(), found.parts);
        loop {
            if let Some(rows) = assembly.step(&mut Budget::slice())? {
                return Ok((query, rows));
            }
            yield_now().await;
        }
    }

    /// Runs a query on all shards, or without one adds up the figures of the index.
    pub(super) async fn ask_heads(
        &self,
        index: &OpenIndex,
        query: Option<(&Query, &QueryText)>,
    ) -> Result<Findings, Reply> {
        let start = || {
            let id = u64::from_le_bytes(self.node.environment.random());
            let search = MeshSearch::describe(id, &*self.dictionary()?, self.database, index.stored.clone());
            Ok::<_, Reply>(match query {
                Some((query, text)) => search.query(query, text.clone()),
                None => search,
            })
        };
        let started = self.node.now().instant;
        let mut advanced = started;
        let mut search = start()?;
        loop {
            let dictionary = self.dictionary()?;
            match search.advance(&dictionary) {
                Step::Finish(found) => return Ok(found),
                Step::IndexChanged => return Err(outdated()),
                Step::GroupsChanged => search = start()?,
                Step::AwaitMove if self.node.now().instant.since(started) > MOVE_PATIENCE => {
                    return Err(Reply::error("TRYAGAIN too many keys of the index are moving to or from a key group"));
                }
                Step::AwaitMove => {
                    sleep(MOVE_PAUSE).await; // deliberate delay: each try costs the heads much work
                    search = start()?;
                }
                Step::Send(requests) => match search.take_replies(self.send(requests).await) {
                    Round::Advanced => advanced = self.node.now().instant,
                    Round::Failed(error) => return Err(error),
                    Round::Stalled(error) => {
                        if self.node.now().instant.since(advanced) >= PATIENCE_PARKS * self.node.settings.park() {
                            return Err(error);
                        }
                        sleep(RETRY_PAUSE).await; // polling interval
                    }
                },
            }
        }
    }

    /// The replies to some requests, in their order.
    async fn send(&self, requests: Vec<RangeRequest>) -> Vec<Reply> {
        let mut replies = vec![errors::try_again(); requests.len()];
        let (reply_to, mut answers) = unbounded_channel();
        // `deliver` ignores the mailbox capacity, but a client waits for one such query at a time.
        deliver(&self.router, router::Query { client: self.client, requests, reply_to });
        while let Some(answers) = answers.recv().await {
            answers.into_iter().for_each(|(place, reply)| replies[place as usize] = reply);
        }
        replies
    }

    /// At most `count` of the keys that an index has.
    pub(super) async fn first_keys(&self, index: &OpenIndex, count: usize) -> Result<Vec<Bytes>, Reply> {
        let arguments = ["*", "NOCONTENT", "LIMIT", "0", &count.to_string()];
        let arguments = arguments.map(|argument| Bytes::copy_from_slice(argument.as_bytes())).into();
        let (_, rows) = self.find_rows(index, QueryText { kind: QueryKind::Search, arguments }).await?;
        let Reply::Array(found) = reply_of(rows, Protocol::Resp2).await else { unreachable!("rows are an array") };
        Ok(found.into_iter().filter_map(|item| if let Reply::Bulk(key) = item { Some(key) } else { None }).collect())
    }

    /// Deletes the keys that an index has, a reply's worth at a time.
    pub(super) async fn delete_documents(&self, index: &OpenIndex) -> Result<(), Reply> {
        if index.definition.skips_initial_scan() && !self.first_keys(index, 1).await?.is_empty() {
            return Err(Reply::error(
                "ERR DD would also delete the keys that SKIPINITIALSCAN was meant to skip; \
                drop the index without DD, and delete the keys with UNLINK",
            ));
        }
        loop {
            let keys = self.first_keys(index, MAX_REPLY_ROWS).await?;
            for batch in keys.chunks(DELETION_KEYS) {
                let command = std::iter::once(Bytes::from_static(b"UNLINK")).chain(batch.iter().cloned()).collect();
                let request = RangeRequest::command(self.database.spanning_range(), command, true);
                if let Some(error @ Reply::Error(_)) = self.send(vec![request]).await.pop() {
                    return Err(error);
                }
            }
            if keys.len() < MAX_REPLY_ROWS {
                return Ok(());
            }
        }
    }
}

async fn reply_of(mut rows: Rows, protocol: Protocol) -> Reply {
    while !rows.prepare(protocol, &mut Budget::slice()) {
        yield_now().await;
    }
    to_reply(rows.into_reply(protocol))
}
