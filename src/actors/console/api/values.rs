//! Reads a value in pages, as its type's `Pager` says: text by offset, a collection as rows of shortened cells, and one long cell
//! by offset.

use actix_web::web::{Json, Query};
use bytes::Bytes;
use keyval_engine::values::{Descriptor, Kind, Pager};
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
    kind: &'static str,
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

/// The cells of each row, and the cursor of the next page.
type Rows = (Vec<Vec<Bytes>>, Option<String>);

/// The same once the cells are shortened.
type ShownRows = (Vec<Row>, Option<String>);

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
    let descriptor = descriptor(&mut key).await?;
    let (rows, next) = match descriptor.view.pager {
        Pager::Bytes(range) => string_page(&mut key, range, descriptor.length_command, position.index()?).await?,
        Pager::Document(get) => document_page(&mut key, get, position.index()?).await?,
        _ => {
            let (rows, next) = rows(&caller, &mut key, descriptor, &position).await?;
            (rows.iter().map(|cells| Row::new(cells)).collect(), next)
        }
    };
    Ok(Json(Page { kind: descriptor.name, rows, next }))
}

/// Returns part of one long element of a collection. Redis has no command for that, so this reads the element's whole page again.
pub async fn element(
    caller: Caller,
    key: Query<KeyParameters>,
    position: Query<Position>,
    at: Query<CellPosition>,
) -> ApiResult<Json<Excerpt>> {
    let mut key = key.open(&caller).await?;
    let descriptor = descriptor(&mut key).await?;
    let (rows, _) = rows(&caller, &mut key, descriptor, &position).await?;
    let cell = rows.get(at.row).and_then(|row| row.get(at.cell));
    let cell = cell.ok_or_else(|| ApiError::not_found("the page has no such element"))?;
    Ok(Json(Excerpt::new(cell.get(at.offset..).unwrap_or_default(), PAGE_BYTES, cell.len())))
}

async fn descriptor(key: &mut OpenKey) -> ApiResult<&'static Descriptor> {
    let name = session::text(key.session.call(command!["TYPE", key.name]).await?)?;
    match Kind::named(&name) {
        Some(kind) => Ok(kind.descriptor()),
        None if name == "none" => Err(no_such_key()),
        None => Err(no_elements(&name)),
    }
}

fn no_elements(type_name: &str) -> ApiError {
    ApiError::invalid(format!("a key of type {type_name} has no elements"))
}

async fn string_page(key: &mut OpenKey, range: &str, length: &str, offset: u64) -> ApiResult<ShownRows> {
    // The range includes one more byte, which shows whether the page ends inside a character.
    let range = command![range, key.name, offset.to_string(), (offset + PAGE_BYTES as u64).to_string()];
    let bytes = session::bytes(key.session.call(range).await?)?;
    let length = session::count(&key.session.call(command![length, key.name]).await?).unwrap_or_default();
    Ok(text_page(&bytes, offset, length))
}

async fn document_page(key: &mut OpenKey, get: &str, offset: u64) -> ApiResult<ShownRows> {
    let bytes = session::bytes(key.session.call(command![get, key.name]).await?)?;
    Ok(text_page(bytes.get(offset as usize..).unwrap_or_default(), offset, bytes.len() as u64))
}

/// One page of a text of `length` bytes, given its bytes from `offset` on.
fn text_page(bytes: &[u8], offset: u64, length: u64) -> ShownRows {
    let excerpt = Excerpt::new(bytes, PAGE_BYTES, length as usize);
    let end = offset + excerpt.shown.hex.len() as u64 / 2;
    (vec![Row { cells: vec![excerpt], omitted: 0 }], (end < length).then(|| end.to_string()))
}

async fn rows(caller: &Caller, key: &mut OpenKey, descriptor: &Descriptor, position: &Position) -> ApiResult<Rows> {
    match descriptor.view.pager {
        Pager::Scan { command, width, ttl_command } => {
            let (mut rows, next) = scanned_rows(key, command, width, position).await?;
            if let Some(ttl_command) = ttl_command {
                add_ttls(caller, key, ttl_command, &mut rows).await?;
            }
            Ok((rows, next))
        }
        Pager::Index { command, options } => {
            indexed_rows(key, command, options, descriptor.length_command, position).await
        }
        Pager::Entries(range) => entry_rows(key, range, position).await,
        Pager::Facts(info) => fact_rows(key, info).await,
        Pager::Bytes(_) | Pager::Document(_) => Err(no_elements(descriptor.name)),
    }
}

async fn scanned_rows(key: &mut OpenKey, scan: &str, width: usize, position: &Position) -> ApiResult<Rows> {
    let cursor = position.cursor.as_deref().unwrap_or("0");
    let reply = key.session.call(command![scan, key.name, cursor, "COUNT", position.count().to_string()]).await?;
    let (next, elements) = session::scan_step(reply)?;
    Ok((elements.chunks(width).map(<[Bytes]>::to_vec).collect(), next))
}

/// Adds its TTL in milliseconds to each row that has one. The first cell of a row is its name.
async fn add_ttls(caller: &Caller, key: &mut OpenKey, ttl_command: &str, rows: &mut [Vec<Bytes>]) -> ApiResult<()> {
    let mut ttls = command![ttl_command, key.name, "FIELDS", rows.len().to_string()];
    ttls.extend(rows.iter().map(|row| row[0].clone()));
    if !rows.is_empty() && caller.may(&ttls, key.database) {
        for (row, ttl) in rows.iter_mut().zip(session::array(key.session.call(ttls).await?)?) {
            row.extend(session::count(&ttl).map(|ttl| ttl.to_string().into()));
        }
    }
    Ok(())
}

/// One page by index. Each row has the index and the element, then a cell for each option.
async fn indexed_rows(
    key: &mut OpenKey,
    range: &str,
    options: &[&str],
    length: &str,
    position: &Position,
) -> ApiResult<Rows> {
    let (start, end) = position.index().map(|start| (start, start + position.count()))?;
    let mut command = command![range, key.name, start.to_string(), (end - 1).to_string()];
    command.extend(options.iter().map(|option| Bytes::copy_from_slice(option.as_bytes())));
    let elements = session::strings(key.session.call(command).await?)?;
    let row = |(index, cells): (u64, &[Bytes])| [&command![index.to_string()], cells].concat();
    let rows = (start..).zip(elements.chunks(1 + options.len())).map(row).collect();
    let length = key.session.call(command![length, key.name]).await?;
    Ok((rows, (session::count(&length) > Some(end)).then(|| end.to_string())))
}

/// One page of entries, newest first. Each row has the entry's id, then its fields and values.
async fn entry_rows(key: &mut OpenKey, range: &str, position: &Position) -> ApiResult<Rows> {
    let end = position.cursor.as_ref().map_or("+".into(), |id| format!("({id}"));
    let range = command![range, key.name, end, "-", "COUNT", position.count().to_string()];
    let row = |entry| session::labelled_list(entry).map(|(id, fields)| [vec![id], fields].concat());
    let rows: Vec<_> =
        session::array(key.session.call(range).await?)?.into_iter().map(row).collect::<ApiResult<_>>()?;
    let last = rows.last().filter(|_| rows.len() as u64 == position.count());
    let next = last.map(|row| String::from_utf8_lossy(&row[0]).into_owned());
    Ok((rows, next))
}

/// The only page of a key's facts. Each row has a name and a value, which is empty if it is null.
async fn fact_rows(key: &mut OpenKey, info: &str) -> ApiResult<Rows> {
    let replies = session::array(key.session.call(command![info, key.name]).await?)?;
    let cells: Vec<Bytes> = replies.into_iter().map(|reply| session::bytes(reply).unwrap_or_default()).collect();
    Ok((cells.chunks(2).map(<[Bytes]>::to_vec).collect(), None))
}
