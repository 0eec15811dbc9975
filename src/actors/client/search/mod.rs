//! Runs the `FT.*` commands for a session, which is suspended meanwhile.
//!
//! `definitions` has the commander change the indexes, `queries` answers queries, and `cursors` keeps the rows of an aggregation.
//! Both ask the heads through a `runner`, which an `interruption` can stop.

mod cursors;
pub mod definitions;
mod interruption;
mod permissions;
mod queries;
mod runner;

use std::sync::Arc;

use actix::Addr;
use bytes::Bytes;
use keyval_acl::KeyAccess;
use keyval_dictionary::Dictionary;
use keyval_dictionary::indexes::{IndexEdit, OUTDATED, StoredIndex};
use keyval_dictionary::redis_version::RedisVersion;
use keyval_dispatch::errors;
use keyval_engine::documents::is_valid_path;
use keyval_messages::client::Reply;
use keyval_search::{Command, Definition, Error, Protocol, QueryKind, describe_settings};
use keyval_store::search::protocol::QueryText;
use keyval_store::search::to_reply;
use keyval_types::Database;

pub use self::interruption::{ClientDeadline, QueryControl};
pub use self::permissions::Permissions;
use self::runner::Runner;
use super::router::Router;
use crate::actors::runtime::sync::lock;
use crate::actors::state::node::Node;

/// How often a command starts over because other clients keep altering its index.
const MAX_TRIES: usize = 16;

/// The client for which a command runs.
pub struct Searcher {
    pub node: Arc<Node>,
    pub router: Addr<Router>,
    pub client: u64,
    pub database: Database,
    pub protocol: Protocol,
    pub user_name: Bytes,
    pub permissions: Permissions,
    pub deadline: ClientDeadline,
}

/// An index that the client may use.
struct OpenIndex {
    stored: Arc<StoredIndex>,
    definition: Arc<Definition>,
}

fn refusal(error: &Error) -> Reply {
    Reply::error(error.to_string())
}

/// The error that makes a command look its index up again.
fn outdated() -> Reply {
    Reply::error(OUTDATED)
}

impl Searcher {
    /// Runs a command, and returns its reply.
    pub async fn run(&self, arguments: &[Bytes]) -> Reply {
        let command = match Command::parse(&arguments[0], &arguments[1..]) {
            Ok(command) => command,
            Err(error) => return refusal(&error),
        };
        for _ in 0..MAX_TRIES {
            match self.try_once(command).await {
                Err(error) if error == outdated() => definitions::catch_up(&self.node).await,
                Ok(reply) | Err(reply) => return reply,
            }
        }
        outdated()
    }

    async fn try_once(&self, command: Command<'_>) -> Result<Reply, Reply> {
        self.dictionary()?;
        let edit = match command {
            Command::List => return self.list().await,
            Command::Info { index } => return self.info(index).await,
            Command::Query { kind: QueryKind::TagValues, index, arguments } => {
                return self.tag_values(index, arguments).await;
            }
            Command::Query { kind, index, arguments } => {
                let index = self.open_for_query(index).await?;
                return self.answer_query(&index, QueryText { kind, arguments: arguments.to_vec() }).await;
            }
            Command::Hybrid { index, arguments } => {
                let index = self.open_for_query(index).await?;
                return self.answer_hybrid(&index, arguments).await;
            }
            Command::GetSettings { name } => return Ok(to_reply(describe_settings(name, self.protocol))),
            Command::ReadCursor { cursor, count, .. } => return self.read_cursor(cursor, count).await,
            Command::DeleteCursor { cursor, .. } => return self.delete_cursor(cursor),
            Command::Create { arguments } => return self.create(arguments).await,
            Command::Alter { index, arguments } => {
                let index = self.open(index, KeyAccess::READ, Error::UnknownIndex).await?;
                let altered = index.definition.alter(arguments, &is_valid_path).map_err(|error| refusal(&error))?;
                IndexEdit::Alter(index.stored.id, altered.to_arguments())
            }
            Command::Drop { index, delete_documents } => {
                let access = if delete_documents { KeyAccess::FULL } else { KeyAccess::READ };
                let index = self.open(index, access, Error::UnknownIndexToDrop).await?;
                if delete_documents {
                    self.delete_documents(&index).await?;
                }
                IndexEdit::Drop(index.stored.id)
            }
            Command::SetAlias { alias, index, replace } => {
                let index = self.open(index, KeyAccess::READ, Error::UnknownIndex).await?;
                self.check_alias(alias, Some(&index.definition))?;
                IndexEdit::SetAlias { alias: Bytes::copy_from_slice(alias), index: index.stored.id, replaces: replace }
            }
            Command::DeleteAlias { alias } => {
                self.check_alias(alias, None)?;
                IndexEdit::DeleteAlias(Bytes::copy_from_slice(alias))
            }
        };
        definitions::commit(&self.node, self.database, edit).await.map(|()| Reply::ok())
    }

    fn dictionary(&self) -> Result<Arc<Dictionary>, Reply> {
        self.node.adopted().map(|published| published.dictionary.clone()).ok_or_else(errors::joining)
    }

    fn find(&self, name: &[u8], access: KeyAccess) -> Result<Option<OpenIndex>, Reply> {
        let dictionary = self.dictionary()?;
        let Some(stored) = dictionary.indexes().find(self.database, name).cloned() else { return Ok(None) };
        let definition = self.node.search_cache.definition(&dictionary, &stored).map_err(|error| refusal(&error))?;
        self.permissions.check(&[&definition], access)?;
        Ok(Some(OpenIndex { stored, definition }))
    }

    /// Fails with `missing` only if the commander does not know the name either.
    async fn open(&self, name: &[u8], access: KeyAccess, missing: Error) -> Result<OpenIndex, Reply> {
        if let Some(index) = self.find(name, access)? {
            return Ok(index);
        }
        definitions::catch_up(&self.node).await;
        self.find(name, access)?.ok_or_else(|| refusal(&missing))
    }

    async fn open_for_query(&self, name: &[u8]) -> Result<OpenIndex, Reply> {
        self.open(name, KeyAccess::READ, Error::no_such_index(name)).await
    }

    /// A user may change an alias only if it may read both its index and its new `target`.
    fn check_alias(&self, alias: &[u8], target: Option<&Definition>) -> Result<(), Reply> {
        let Some(current) = self.find(alias, KeyAccess::READ)? else { return Ok(()) };
        let indexes: Vec<_> = target.into_iter().chain([&*current.definition]).collect();
        self.permissions.check(&indexes, KeyAccess::READ)
    }

    async fn create(&self, arguments: &[Bytes]) -> Result<Reply, Reply> {
        let definition = Definition::parse(arguments, &is_valid_path).map_err(|error| refusal(&error))?;
        self.permissions.check(&[&definition], KeyAccess::READ)?;
        let canonical = definition.to_arguments();
        definitions::commit(&self.node, self.database, IndexEdit::Create(canonical.clone())).await?;
        // The tools send canonical arguments, to copy an index whose keys may arrive later.
        if definition.skips_initial_scan() && arguments != canonical {
            // The index is usable whatever happens here. If it keeps the option, it only refuses `DD`.
            let _ = self.drop_needless_skip(&definition).await;
        }
        Ok(Reply::ok())
    }

    /// Takes `SKIPINITIALSCAN` away from a new index that has no documents to skip, so that
    /// `FT.DROPINDEX DD` can delete the later ones.
    async fn drop_needless_skip(&self, created: &Definition) -> Result<(), Reply> {
        let index = self.find(created.name(), KeyAccess::READ)?;
        let Some(index) = index.filter(|index| *index.definition == *created) else { return Ok(()) };
        if self.first_keys(&index, 1).await?.is_empty() {
            let edit = IndexEdit::Alter(index.stored.id, created.with_initial_scan().to_arguments());
            definitions::commit(&self.node, self.database, edit).await?;
        }
        Ok(())
    }

    async fn list(&self) -> Result<Reply, Reply> {
        definitions::catch_up(&self.node).await;
        let dictionary = self.dictionary()?;
        let own = dictionary.indexes().iter().filter(|(database, _)| *database == self.database);
        let mut names = Vec::new();
        for (_, index) in own {
            let definition = self.node.search_cache.definition(&dictionary, index).map_err(|error| refusal(&error))?;
            names.extend(self.permissions.sees(&definition).then(|| Reply::Bulk(index.name())));
        }
        Ok(Reply::Set(names))
    }

    async fn tag_values(&self, name: &[u8], arguments: &[Bytes]) -> Result<Reply, Reply> {
        let index = self.open_for_query(name).await?;
        let text = QueryText { kind: QueryKind::TagValues, arguments: arguments.to_vec() };
        let Reply::Array(tags) = self.answer_query(&index, text).await? else { unreachable!("tags are an array") };
        Ok(Reply::Set(tags))
    }

    async fn info(&self, name: &[u8]) -> Result<Reply, Reply> {
        // Clients tell by this text whether an index exists, and expect that of the reported version.
        let is_redis_8 = RedisVersion::of(&*self.dictionary()?).major() >= 8;
        let missing = if is_redis_8 { Error::no_such_index(name) } else { Error::UnknownIndex };
        let index = self.open(name, KeyAccess::READ, missing).await?;
        let runner = Runner::for_query(self, None);
        let mut statistics = runner.ask_heads(self.database, &index.stored, 0, |search, _| search).await?.statistics;
        statistics.cursors = lock(&self.node.cursors).count(index.stored.id) as u64;
        Ok(to_reply(index.definition.info(&statistics, self.protocol)))
    }
}
