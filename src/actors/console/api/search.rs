//! Lists the search indexes, and runs a query.

use actix_web::web::{Json, Query};
use keyval_messages::activity::escape;
use keyval_messages::client::Reply;
use serde::{Deserialize, Serialize};

use super::caller::Caller;
use super::error::ApiResult;
use super::keys::database_of;
use super::session::{self, command};

const PAGE_ROWS: usize = 20;

/// How much of a value is shown. The key browser shows all of it.
const MAX_VALUE_BYTES: usize = 200;
const MAX_FIELDS: usize = 32;

#[derive(Deserialize)]
pub struct Selection {
    #[serde(default)]
    db: i64,
}

#[derive(Deserialize)]
pub struct SearchParameters {
    #[serde(default)]
    db: i64,
    index: String,
    query: String,
    #[serde(default)]
    offset: u32,
}

#[derive(Serialize)]
pub struct IndexList {
    indexes: Vec<IndexSummary>,
}

#[derive(Serialize)]
struct IndexSummary {
    name: String,
    key_type: String,
    prefixes: Vec<String>,
    /// The name and the type of each field.
    fields: Vec<[String; 2]>,
    documents: Option<f64>,
    failures: Option<f64>,
    bytes: Option<f64>,
    /// How much of the backfill is done, from 0 to 1.
    indexed: Option<f64>,
}

#[derive(Serialize)]
pub struct Matches {
    total: Option<u64>,
    rows: Vec<Match>,
    /// The offset of the next page, if there is one.
    next: Option<u64>,
}

#[derive(Serialize)]
struct Match {
    key: String,
    /// The names and the values.
    fields: Vec<[String; 2]>,
}

/// Leaves out the indexes that the user may not read, or that were just dropped.
pub async fn indexes(caller: Caller, selection: Query<Selection>) -> ApiResult<Json<IndexList>> {
    let mut session = caller.session(database_of(selection.db)?).await?;
    let mut indexes = Vec::new();
    for name in session::strings(session.call(command!["FT._LIST"]).await?)? {
        match session.call(command!["FT.INFO", &name]).await {
            Ok(info) => indexes.push(summarize(&name, &info)),
            Err(error) if error.is_temporary() => return Err(error),
            Err(_) => {}
        }
    }
    Ok(Json(IndexList { indexes }))
}

pub async fn search(caller: Caller, parameters: Query<SearchParameters>) -> ApiResult<Json<Matches>> {
    let SearchParameters { db, index, query, offset } = parameters.into_inner();
    let mut session = caller.session(database_of(db)?).await?;
    let search =
        command!["FT.SEARCH", index, query, "LIMIT", offset.to_string(), PAGE_ROWS.to_string(), "DIALECT", "2"];
    let reply = session::array(session.call(search).await?)?;
    let total = reply.first().and_then(session::count);
    let row = |row: &[Reply]| {
        let fields = items(&row[1]).chunks_exact(2).take(MAX_FIELDS).map(|pair| [shown(&pair[0]), shown(&pair[1])]);
        Match { key: shown(&row[0]), fields: fields.collect() }
    };
    let rows = reply.get(1..).unwrap_or_default().chunks_exact(2).map(row).collect();
    let next = Some(u64::from(offset) + PAGE_ROWS as u64).filter(|next| Some(*next) < total);
    Ok(Json(Matches { total, rows, next }))
}

fn summarize(name: &[u8], info: &Reply) -> IndexSummary {
    let definition = value_of(info, "index_definition");
    let number = |label| shown(value_of(info, label)).parse::<f64>().ok();
    let field = |field| ["attribute", "type"].map(|label| shown(value_of(field, label)));
    IndexSummary {
        name: String::from_utf8_lossy(name).into_owned(),
        key_type: shown(value_of(definition, "key_type")),
        prefixes: items(value_of(definition, "prefixes")).iter().map(shown).collect(),
        fields: items(value_of(info, "attributes")).iter().map(field).collect(),
        documents: number("num_docs"),
        failures: number("hash_indexing_failures"),
        bytes: number("total_index_memory_sz_mb").map(|megabytes| megabytes * f64::from(1 << 20)),
        indexed: number("percent_indexed"),
    }
}

fn items(reply: &Reply) -> &[Reply] {
    if let Reply::Array(items) = reply { items } else { &[] }
}

/// The value of a label in a list of labels and values.
fn value_of<'a>(pairs: &'a Reply, label: &str) -> &'a Reply {
    let pair = items(pairs).chunks_exact(2).find(|pair| matches!(&pair[0], Reply::Bulk(name) if name == label));
    pair.map_or(&Reply::Null, |pair| &pair[1])
}

fn shown(reply: &Reply) -> String {
    let bytes = session::bytes(reply.clone()).unwrap_or_default();
    let ellipsis = if bytes.len() > MAX_VALUE_BYTES { "…" } else { "" };
    escape(&bytes[..bytes.len().min(MAX_VALUE_BYTES)]) + ellipsis
}
