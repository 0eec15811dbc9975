//! Drives searches through the router, and builds their rows and replies in slices between which other clients are served.
//!
//! Whatever a step holds while it waits has a [`Reservation`], and every wait can be interrupted.

use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::sleep;
use keyval_dictionary::Dictionary;
use keyval_dictionary::indexes::StoredIndex;
use keyval_dispatch::errors;
use keyval_messages::client::Reply;
use keyval_messages::request::RangeRequest;
use keyval_meter::{OutOfMemory, Reservation};
use keyval_search::{Budget, Protocol, Rows};
use keyval_store::search::{Assembly, Findings, MeshSearch, Round, SearchStep};
use keyval_types::Database;
use tokio::sync::mpsc::unbounded_channel;
use tokio::task::yield_now;

use super::interruption::Interruption;
use super::{Searcher, outdated};
use crate::actors::client::router;
use crate::actors::runtime::mailbox::deliver;
use crate::actors::state::cursors::PreparedQuery;

/// The pause after a round in which no head could do anything, and the one in which keys move on.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
const MOVE_PAUSE: Duration = Duration::from_millis(500);

/// A search waits this long for a move that has too many of its keys left.
const MOVE_PATIENCE: Duration = Duration::from_secs(60);

/// Runs the searches of one command.
pub(super) struct Runner<'a> {
    searcher: &'a Searcher,
    interruption: Interruption,
}

pub(super) fn out_of_memory(_: OutOfMemory) -> Reply {
    Reply::error(OutOfMemory::MESSAGE)
}

impl<'a> Runner<'a> {
    /// For a command that ends when its client has gone, or after `timeout`.
    pub fn for_query(searcher: &'a Searcher, timeout: Option<Duration>) -> Self {
        Self { searcher, interruption: Interruption::new(&searcher.node, Some(searcher.deadline.clone()), timeout) }
    }

    /// For a command that runs to its end.
    pub fn for_change(searcher: &'a Searcher) -> Self {
        Self { searcher, interruption: Interruption::new(&searcher.node, None, None) }
    }

    pub fn reserve(&self, bytes: usize) -> Result<Reservation, Reply> {
        let mut memory = Reservation::new(&self.searcher.node.clients.buffers.budget);
        memory.resize(bytes).map_err(out_of_memory)?;
        Ok(memory)
    }

    /// Runs a query, and notes its statistics in `prepared`. With `loads_late`, the rows may have missing keys.
    pub async fn find_rows(&self, prepared: &mut PreparedQuery, loads_late: bool) -> Result<Rows, Reply> {
        let PreparedQuery { database, index, text, query, statistics } = prepared;
        let plan = |search: MeshSearch, _: &Dictionary| search.query(query, text.clone()).loading_late(loads_late);
        let found = self.ask_heads(*database, index, query.memory(), plan).await?;
        *statistics = found.term_statistics;
        self.assemble(Assembly::new(query.clone(), found.parts)).await
    }

    /// Loads the documents that some rows of a query lack.
    pub async fn complete(&self, prepared: &PreparedQuery, rows: Rows) -> Result<Rows, Reply> {
        let keys = rows.missing_keys();
        if keys.is_empty() {
            return Ok(rows);
        }
        let PreparedQuery { database, index, text, statistics, .. } = prepared;
        let plan = |search: MeshSearch, dictionary: &Dictionary| {
            search.load(dictionary, text.clone(), statistics.clone(), &keys)
        };
        let found = self.ask_heads(*database, index, 2 * rows.memory(), plan).await?;
        self.assemble(Assembly::completing(rows, found.parts)).await
    }

    pub async fn assemble(&self, mut assembly: Assembly) -> Result<Rows, Reply> {
        let mut memory = self.reserve(0)?;
        let error = loop {
            match assembly.step(&mut Budget::slice()) {
                Ok(Some(rows)) => return Ok(rows),
                Ok(None) => {}
                Err(error) => break error,
            }
            if let Err(error) = self.pause(&mut memory, assembly.memory()).await {
                break error;
            }
        };
        while !assembly.reclaim(&mut Budget::slice()) {
            yield_now().await;
        }
        Err(error)
    }

    /// Builds the reply of complete rows, so that turning them into it is little work.
    pub async fn prepare(&self, mut rows: Rows, protocol: Protocol) -> Result<Rows, Reply> {
        let mut memory = self.reserve(0)?;
        while !rows.prepare(protocol, &mut Budget::slice()) {
            if let Err(error) = self.pause(&mut memory, rows.memory()).await {
                free(rows).await;
                return Err(error);
            }
        }
        Ok(rows)
    }

    /// Lets other clients be served while the command holds so many bytes.
    async fn pause(&self, memory: &mut Reservation, bytes: usize) -> Result<(), Reply> {
        memory.resize(bytes).map_err(out_of_memory)?;
        yield_now().await;
        self.interruption.check()
    }

    /// Runs the search that `plan` makes of one that describes the index. The caller holds `held` bytes meanwhile.
    pub async fn ask_heads(
        &self,
        database: Database,
        index: &Arc<StoredIndex>,
        held: usize,
        plan: impl Fn(MeshSearch, &Dictionary) -> MeshSearch,
    ) -> Result<Findings, Reply> {
        let node = &self.searcher.node;
        let start = || {
            let dictionary = self.searcher.dictionary()?;
            let id = u64::from_le_bytes(node.environment.random());
            let layout = node.search_cache.layout(&dictionary, database);
            Ok::<_, Reply>(plan(MeshSearch::describe(id, layout, index.clone()), &dictionary))
        };
        self.interruption.check()?;
        let mut memory = self.reserve(held)?;
        let started = node.now().instant;
        let mut advanced = started;
        let mut search = start()?;
        let error = loop {
            let dictionary = self.searcher.dictionary()?;
            let pause = match search.advance(&dictionary) {
                SearchStep::Finish(found) => return Ok(found),
                SearchStep::IndexChanged => break outdated(),
                SearchStep::GroupsChanged => {
                    self.cancel(std::mem::replace(&mut search, start()?));
                    continue;
                }
                SearchStep::AwaitMove if node.now().instant.since(started) > MOVE_PATIENCE => {
                    break Reply::error("TRYAGAIN too many keys of the index are moving to or from a key group");
                }
                SearchStep::AwaitMove => {
                    self.cancel(std::mem::replace(&mut search, start()?));
                    MOVE_PAUSE
                }
                SearchStep::Send(requests) => {
                    let replies = self.send(requests, &mut memory, held + search.memory()).await;
                    match replies.map_or_else(Round::Failed, |replies| search.take_replies(replies)) {
                        Round::Advanced => {
                            advanced = node.now().instant;
                            continue;
                        }
                        Round::Failed(error) => break error,
                        Round::Stalled(error) if node.now().instant.since(advanced) >= node.settings.park() => {
                            break error;
                        }
                        Round::Stalled(_) => RETRY_PAUSE,
                    }
                }
            };
            let slept = self.interruption.allow(sleep(pause)).await; // deliberate delay: each try costs the heads work
            if let Err(error) = slept {
                break error;
            }
        };
        self.cancel(search);
        Err(error)
    }

    fn cancel(&self, search: MeshSearch) {
        deliver(&self.searcher.router, router::Notify { client: self.searcher.client, requests: search.cancel() });
    }

    /// The replies to some requests, in their order. `memory` counts them on top of `held` bytes.
    pub async fn send(
        &self,
        requests: Vec<RangeRequest>,
        memory: &mut Reservation,
        mut held: usize,
    ) -> Result<Vec<Reply>, Reply> {
        memory.resize(held).map_err(out_of_memory)?;
        let mut replies = vec![errors::try_again(); requests.len()];
        let (reply_to, mut answers) = unbounded_channel();
        // `deliver` ignores the mailbox capacity, but a client waits for one such query at a time.
        deliver(&self.searcher.router, router::Query { client: self.searcher.client, requests, reply_to });
        while let Some(answers) = self.interruption.allow(answers.recv()).await? {
            for (place, reply) in answers {
                held += encoded_bytes(&reply);
                replies[place as usize] = reply;
            }
            memory.resize(held).map_err(out_of_memory)?;
        }
        Ok(replies)
    }
}

/// The size of the parts in a head's reply.
fn encoded_bytes(reply: &Reply) -> usize {
    match reply {
        Reply::Array(parts) => parts.iter().map(encoded_bytes).sum(),
        Reply::Bulk(part) => part.len(),
        _ => 0,
    }
}

pub(super) async fn free(mut rows: Rows) {
    while !rows.reclaim(&mut Budget::slice()) {
        yield_now().await;
    }
}
