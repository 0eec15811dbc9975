//! Reads a value in pages: a string by offset, a collection as rows of shortened cells, and one long cell by offset.

use actix_web::web::{Json, Query};
use bytes::Bytes;
use keyval_messages::activity::KeyName;
use serde::{Deserialize, Serialize};

use super::caller::Caller;
use super::error::{ApiError, ApiResult};
use super::keys::{KeyParameters, OpenKey, no_such_key};
use super::session::{self, command};

/// How many bytes of a string value, or of one long collection element, the console fetches at a time.
const PAGE_BYTES: usize = 16 << 10;

/// How many bytes of each element, field or value the table of a collection shows.
const CELL_BYTES: usize = 256;

const MAX_ROWS: u64 = 100;

/// The most columns in one row of the table: enough for a stream entry's id and its first 100 field-value pairs.
const MAX_CELLS: usize = 201;

/// Selects a page. The cursor is a byte offset, an index, a scan cursor or an entry id, depending on the type.
#[derive(Deserialize)]
pub struct Position {
    cursor: Option<String>,
    count: Option<u64>,
}

/// Selects one cell of a collection's table by row and column, and the byte offset from which to read it.
#[derive(Deserialize)]
pub struct CellPosition {
    row: usize,
    cell: usize,
    #[serde(default)]
    offset: usize,
}

#[derive(Serialize)]
pub struct Page {
    #[serde(rename = "type")]
    kind: String,
    rows: Vec<Row>,
    next: Option<String>,
}

#[derive(Serialize)]
struct Row {
    cells: Vec<Excerpt>,
    omitted: usize,
}

/// Some of the bytes of a string or a cell.
#[derive(Serialize)]
pub struct Excerpt {
    #[serde(flatten)]
    shown: KeyName,
    /// The length in bytes of the whole string or element, of which `shown` is a part.
    length: usize,
}

type Rows = (Vec<Vec<Bytes>>, Option<String>);

impl Excerpt {
    /// At most `limit` bytes from the start of `bytes`. A longer input is not cut inside a UTF-8 character.
    fn new(bytes: &[u8], limit: usize, length: usize) -> Self {
        let is_boundary = |end: &usize| bytes.get(*end).is_none_or(|byte| byte & 0xc0 != 0x80);
        let end = (limit - 3..=limit).rev().find(is_boundary).unwrap_or(limit);
        Self { shown: KeyName::new(&bytes[..end.min(bytes.len())]), length }
    }
}

impl Row {
    fn new(cells: &[Bytes]) -> Self {
        let shown = cells.iter().take(MAX_CELLS).map(|cell| Excerpt::new(cell, CELL_BYTES, cell.len()));
        Self { cells: shown.collect(), omitted: cells.len().saturating_sub(MAX_CELLS) }
    }
}

impl Position {
    fn count(&self) -> u64 {
        self.count.unwrap_or(MAX_ROWS).clamp(1, MAX_ROWS)
    }

    fn index(&self) -> ApiResult<u64> {
        let index = self.cursor.as_ref().map_or(Ok(0), |cursor| cursor.parse::<u32>());
        index.map(u64::from).map_err(|_| ApiError::invalid("cursor is not one that this key returned"))
    }
}

pub async fn page(caller: Caller, key: Query<KeyParameters>, position: Query<Position>) -> ApiResult<Json<Page>> {
    let mut key = key.open(&caller).await?;
    let kind = kind(&mut key).await?;
    if kind == "string" {
        return Ok(Json(string_page(&mut key, position.index()?).await?));
    }
    let (rows, next) = rows(&caller, &mut key, &kind, &position).await?;
    Ok(Json(Page { kind, rows: rows.iter().map(|cells| Row::new(cells)).collect(), next }))
}

/// Returns part of one long element of a collection. Redis has no command for that, so this reads the element's whole page again.
pub async fn element(
    caller: Caller,
    key: Query<KeyParameters>,
    position: Query<Position>,
    at: Query<CellPosition>,
) -> ApiResult<Json<Excerpt>> {
    let mut key = key.open(&caller).await?;
    let kind = kind(&mut key).await?;
    let (rows, _) = rows(&caller, &mut key, &kind, &position).await?;
    let cell = rows.get(at.row).and_then(|row| row.get(at.cell));
    let cell = cell.ok_or_else(|| ApiError::not_found("the page has no such element"))?;
    Ok(Json(Excerpt::new(cell.get(at.offset..).unwrap_or_default(), PAGE_BYTES, cell.len())))
}

async fn kind(key: &mut OpenKey) -> ApiResult<String> {
    let kind = session::text(key.session.call(command!["TYPE", key.name]).await?)?;
    if kind == "none" { Err(no_such_key()) } else { Ok(kind) }
}

async fn string_page(OpenKey { session, name, .. }: &mut OpenKey, offset: u64) -> ApiResult<Page> {
    // The range includes one more byte, which shows whether the page ends inside a character.
    let range = command!["GETRANGE", name, offset.to_string(), (offset + PAGE_BYTES as u64).to_string()];
    let bytes = session::bytes(session.call(range).await?)?;
    let length = session::count(&session.call(command!["STRLEN", name]).await?).unwrap_or_default();
    let excerpt = Excerpt::new(&bytes, PAGE_BYTES, length as usize);
    let end = offset + excerpt.shown.hex.len() as u64 / 2;
    let rows = vec![Row { cells: vec![excerpt], omitted: 0 }];
    Ok(Page { kind: "string".into(), rows, next: (end < length).then(|| end.to_string()) })
}

async fn rows(caller: &Caller, key: &mut OpenKey, kind: &str, position: &Position) -> ApiResult<Rows> {
    match kind {
        "hash" => hash_rows(caller, key, position).await,
        "set" => scanned_rows(key, "SSCAN", 1, position).await,
        "list" => indexed_rows(key, "LRANGE", &[], position).await,
        "zset" => indexed_rows(key, "ZRANGE", &command!["WITHSCORES"], position).await,
        "stream" => stream_rows(key, position).await,
        _ => Err(ApiError::invalid(format!("a key of type {kind} has no elements"))),
    }
}

async fn scanned_rows(key: &mut OpenKey, scan: &str, width: usize, position: &Position) -> ApiResult<Rows> {
    let cursor = position.cursor.as_deref().unwrap_or("0");
    let reply = key.session.call(command![scan, key.name, cursor, "COUNT", position.count().to_string()]).await?;
    let (next, elements) = session::scan_step(reply)?;
    Ok((elements.chunks(width).map(<[Bytes]>::to_vec).collect(), next))
}

/// One page of a hash. Each row has a field and its value, then the field's TTL in milliseconds if it has one.
async fn hash_rows(caller: &Caller, key: &mut OpenKey, position: &Position) -> ApiResult<Rows> {
    let (mut rows, next) = scanned_rows(key, "HSCAN", 2, position).await?;
    let mut ttls = command!["HPTTL", key.name, "FIELDS", rows.len().to_string()];
    ttls.extend(rows.iter().map(|row| row[0].clone()));
    if !rows.is_empty() && caller.may(&ttls, key.database) {
        for (row, ttl) in rows.iter_mut().zip(session::array(key.session.call(ttls).await?)?) {
            row.extend(session::count(&ttl).map(|ttl| ttl.to_string().into()));
        }
    }
    Ok((rows, next))
}

/// One page of a list or sorted set. Each row has the index and the element, then the score if `options` is `WITHSCORES`.
async fn indexed_rows(key: &mut OpenKey, range: &str, options: &[Bytes], position: &Position) -> ApiResult<Rows> {
    let (start, end) = position.index().map(|start| (start, start + position.count()))?;
    let command = [&command![range, key.name, start.to_string(), (end - 1).to_string()], options].concat();
    let elements = session::strings(key.session.call(command).await?)?;
    let row = |(index, cells): (u64, &[Bytes])| [&command![index.to_string()], cells].concat();
    let rows = (start..).zip(elements.chunks(1 + options.len())).map(row).collect();
    let length = key.session.call(command![if options.is_empty() { "LLEN" } else { "ZCARD" }, key.name]).await?;
    Ok((rows, (session::count(&length) > Some(end)).then(|| end.to_string())))
}

/// One page of a stream, newest entry first. Each row has the entry's id, then its fields and values.
async fn stream_rows(key: &mut OpenKey, position: &Position) -> ApiResult<Rows> {
    let end = position.cursor.as_ref().map_or("+".into(), |id| format!("({id}"));
    let range = command!["XREVRANGE", key.name, end, "-", "COUNT", position.count().to_string()];
    let row = |entry| session::labelled_list(entry).map(|(id, fields)| [vec![id], fields].concat());
    let rows: Vec<_> =
        session::array(key.session.call(range).await?)?.into_iter().map(row).collect::<ApiResult<_>>()?;
    let last = rows.last().filter(|_| rows.len() as u64 == position.count());
    let next = last.map(|row| String::from_utf8_lossy(&row[0]).into_owned());
    Ok((rows, next))
}
