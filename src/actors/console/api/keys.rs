//! Searches, describes, expires and deletes keys.

use actix_web::web::{Json, Query};
use bytes::Bytes;
use keyval_dispatch::KeyMap;
use keyval_engine::values::Kind;
use keyval_messages::activity::{KeyName, escape};
use keyval_messages::client::Reply;
use keyval_types::Database;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::caller::Caller;
use super::error::{ApiError, ApiResult};
use super::session::{self, Command, Session, command};

/// A key search returns once it has found this many keys, or has made `MAX_SCAN_STEPS` calls of `SCAN`.
const KEYS_PER_SEARCH: usize = 100;
const MAX_SCAN_STEPS: usize = 32;

/// The `COUNT` of each `SCAN` call when a pattern or type filter may discard most keys.
const FILTERED_SCAN_COUNT: usize = 1000;

/// The longest key that the console can open. The hexadecimal form of a longer one would not fit into a URL.
const MAX_KEY_BYTES: usize = 8 << 10;

/// How many bytes are shown of a key that is longer than `MAX_KEY_BYTES`.
const LONG_KEY_PREFIX_BYTES: usize = 256;

const MAX_GROUPS: usize = 1000;

/// Names a key, as text or as the hexadecimal form of its bytes.
#[derive(Deserialize)]
pub struct KeyParameters {
    #[serde(default)]
    db: i64,
    key: Option<String>,
    hex: Option<String>,
}

#[derive(Deserialize)]
pub struct Search {
    #[serde(default)]
    db: i64,
    pattern: Option<String>,
    #[serde(rename = "type")]
    kind: Option<String>,
    #[serde(default)]
    cursor: u64,
}

/// The body of a request to delete a key. It repeats the fields of `KeyParameters`, because serde cannot combine `flatten` with
/// `deny_unknown_fields`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Deletion {
    #[serde(default)]
    db: i64,
    key: Option<String>,
    hex: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TtlChange {
    #[serde(default)]
    db: i64,
    key: Option<String>,
    hex: Option<String>,
    /// The key's new TTL in milliseconds. JSON null removes the expiry. The field is required, so that leaving it out cannot do
    /// that by mistake.
    #[serde(deserialize_with = "Option::deserialize")]
    ttl_ms: Option<u64>,
}

#[derive(Default, Serialize)]
pub struct Found {
    keys: Vec<Summary>,
    next: Option<String>,
    /// The number of keys in the database. Only the first page of a search has it.
    total: Option<u64>,
}

#[derive(Serialize)]
pub struct Summary {
    text: String,
    hex: Option<String>,
    #[serde(rename = "type")]
    kind: String,
    ttl_ms: Option<u64>,
    bytes: Option<u64>,
}

#[derive(Serialize)]
pub struct Description {
    #[serde(flatten)]
    summary: Summary,
    length: Option<u64>,
    groups: Option<Vec<Value>>,
}

/// A key's name, with a client session that has selected the key's database.
pub struct OpenKey {
    pub session: Session,
    pub database: Database,
    pub name: Bytes,
}

impl KeyParameters {
    pub async fn open(&self, caller: &Caller) -> ApiResult<OpenKey> {
        let name = match (&self.key, &self.hex) {
            (Some(key), None) => Bytes::from(key.clone()),
            (None, Some(hex)) => decode_hex(hex).ok_or_else(|| ApiError::invalid("hex is not hexadecimal"))?,
            _ => return Err(ApiError::invalid("name the key with either key or hex")),
        };
        let database = used_database(caller, self.db)?.ok_or_else(no_such_key)?;
        Ok(OpenKey { session: caller.session(database).await?, database, name })
    }
}

pub async fn search(caller: Caller, search: Query<Search>) -> ApiResult<Json<Found>> {
    let Some(database) = used_database(&caller, search.db)? else {
        return Ok(Json(Found { total: Some(0), ..Found::default() }));
    };
    let mut session = caller.session(database).await?;
    let (mut names, mut next) = (Vec::new(), Some(search.cursor.to_string()));
    for _ in 0..MAX_SCAN_STEPS {
        let Some(cursor) = next.as_ref().filter(|_| names.len() < KEYS_PER_SEARCH) else { break };
        let (cursor, step) = session::scan_step(session.call(search.scan_command(cursor)).await?)?;
        // A selector may give access to a key without allowing the `TYPE` that describes it.
        names.extend(step.into_iter().filter(|name| caller.may(&command!["TYPE", name], database)));
        next = cursor;
    }
    let keys = summarize(&caller, &mut session, database, &names).await?;
    let size = command!["DBSIZE"];
    // `DBSIZE` fails while any range is unavailable. Return the keys that were found anyway.
    let total = if search.cursor == 0 && caller.may(&size, database) { session.call(size).await.ok() } else { None };
    Ok(Json(Found { keys, next, total: total.as_ref().and_then(session::count) }))
}

impl Search {
    fn scan_command(&self, cursor: &str) -> Command {
        let filters = [("MATCH", &self.pattern), ("TYPE", &self.kind)];
        let given = |(name, value): (&str, &Option<String>)| {
            value.as_ref().filter(|value| !value.is_empty()).map(|value| command![name, value])
        };
        let filters: Command = filters.into_iter().filter_map(given).flatten().collect();
        let count = if filters.is_empty() { KEYS_PER_SEARCH } else { FILTERED_SCAN_COUNT };
        [command!["SCAN", cursor, "COUNT", count.to_string()], filters].concat()
    }
}

pub async fn describe(caller: Caller, key: Query<KeyParameters>) -> ApiResult<Json<Description>> {
    let OpenKey { mut session, database, name } = key.open(&caller).await?;
    let summaries = summarize(&caller, &mut session, database, std::slice::from_ref(&name)).await?;
    let summary = summaries.into_iter().next().ok_or_else(no_such_key)?;
    let allowed = |command: &Command| caller.may(command, database);
    let descriptor = Kind::named(&summary.kind).map(Kind::descriptor);
    let length = match descriptor.map(|it| command![it.length_command, name]).filter(allowed) {
        Some(command) => session::count(&session.call(command).await?),
        None => None,
    };
    let groups_command = descriptor.and_then(|it| it.view.groups_command);
    let groups = match groups_command.map(|[parent, verb]| command![parent, verb, name]).filter(allowed) {
        Some(command) => Some(groups(session.call(command).await?)?),
        None => None,
    };
    Ok(Json(Description { summary, length, groups }))
}

pub async fn delete(caller: Caller, deletion: Json<Deletion>) -> ApiResult<Json<Value>> {
    caller.require_admin()?;
    let Deletion { db, key, hex } = deletion.into_inner();
    let OpenKey { mut session, name, .. } = KeyParameters { db, key, hex }.open(&caller).await?;
    let deleted = session.call(command!["DEL", name]).await?;
    Ok(Json(json!({ "changed": deleted == Reply::Integer(1) })))
}

pub async fn set_ttl(caller: Caller, change: Json<TtlChange>) -> ApiResult<Json<Value>> {
    caller.require_admin()?;
    let TtlChange { db, key, hex, ttl_ms } = change.into_inner();
    let OpenKey { mut session, name, .. } = KeyParameters { db, key, hex }.open(&caller).await?;
    let command = match ttl_ms {
        Some(0) => return Err(ApiError::invalid("ttl_ms must be positive, or null to remove the expiry")),
        Some(ttl_ms) => command!["PEXPIRE", name, ttl_ms.to_string()],
        None => command!["PERSIST", name],
    };
    Ok(Json(json!({ "changed": session.call(command).await? == Reply::Integer(1) })))
}

pub fn database_of(number: i64) -> ApiResult<Database> {
    Database::new(number).ok_or_else(|| ApiError::invalid("db must be from 0 to 15"))
}

pub fn no_such_key() -> ApiError {
    ApiError::not_found("the key does not exist")
}

/// Validates a database number. Returns `None` for a pinned (single-range) database that has never been used, because any command
/// would create its range.
fn used_database(caller: &Caller, number: i64) -> ApiResult<Option<Database>> {
    let database = database_of(number)?;
    let is_unused = caller.node().observed().is_some_and(|published| {
        let dictionary = &published.dictionary;
        matches!(dictionary.key_map(database), KeyMap::Pinned(range) if usize::from(range.0) >= dictionary.chains.len())
    });
    Ok((!is_unused).then_some(database))
}

/// Fetches the type, TTL and size of each key. Leaves out keys that no longer exist, and values that the user may not query.
async fn summarize(
    caller: &Caller,
    session: &mut Session,
    database: Database,
    names: &[Bytes],
) -> ApiResult<Vec<Summary>> {
    let mut summaries = Vec::new();
    for names in names.chunks(KEYS_PER_SEARCH) {
        let kinds = session.pipeline(&Vec::from_iter(names.iter().map(|name| command!["TYPE", name]))).await?;
        let ttls = counts(caller, session, database, names.iter().map(|name| command!["PTTL", name])).await?;
        let sizes = counts(caller, session, database, names.iter().map(|it| command!["MEMORY", "USAGE", it])).await?;
        for (((name, kind), ttl_ms), bytes) in names.iter().zip(kinds).zip(ttls).zip(sizes) {
            let (text, hex) = display_name(name);
            summaries.push(Summary { text, hex, kind: session::text(kind)?, ttl_ms, bytes });
        }
    }
    summaries.retain(|summary| summary.kind != "none");
    Ok(summaries)
}

/// The number that each command returns. A command that the user may not run is not sent.
async fn counts(
    caller: &Caller,
    session: &mut Session,
    database: Database,
    commands: impl Iterator<Item = Command>,
) -> ApiResult<Vec<Option<u64>>> {
    let commands: Vec<_> = commands.map(|command| caller.may(&command, database).then_some(command)).collect();
    let mut replies = session.pipeline(&Vec::from_iter(commands.iter().flatten().cloned())).await?.into_iter();
    Ok(commands.iter().map(|command| command.as_ref().and_then(|_| session::count(&replies.next()?))).collect())
}

fn display_name(name: &[u8]) -> (String, Option<String>) {
    if name.len() > MAX_KEY_BYTES {
        return (format!("{}…", escape(&name[..LONG_KEY_PREFIX_BYTES])), None);
    }
    let KeyName { text, hex } = KeyName::new(name);
    (text, Some(hex))
}

/// The reply of `XINFO GROUPS`, as objects.
fn groups(reply: Reply) -> ApiResult<Vec<Value>> {
    let value = |reply: &Reply| match reply {
        Reply::Integer(number) => json!(number),
        Reply::Bulk(bytes) => json!(display_name(bytes).0),
        _ => Value::Null,
    };
    let group = |reply| {
        let fields = session::array(reply)?;
        let field = |pair: &[Reply]| Ok((session::text(pair[0].clone())?.replace('-', "_"), value(&pair[1])));
        fields.chunks_exact(2).map(field).collect::<ApiResult<Map<_, _>>>().map(Value::Object)
    };
    session::array(reply)?.into_iter().take(MAX_GROUPS).map(group).collect()
}

fn decode_hex(hex: &str) -> Option<Bytes> {
    hex::decode(hex).ok().map(Bytes::from)
}
