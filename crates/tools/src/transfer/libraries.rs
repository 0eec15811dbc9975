//! The function libraries of a server or a mesh.

use std::collections::BTreeMap;

use bytes::Bytes;
use keyval_engine::rdb;
use keyval_messages::client::Reply;

use crate::backup::libraries::name;

/// The code of each library, by name.
pub type Code = BTreeMap<Bytes, Bytes>;

/// Decodes a reply to `FUNCTION DUMP`.
pub fn decode(reply: &Reply) -> Result<Code, String> {
    let sources = if let Reply::Bulk(dump) = reply { rdb::decode_libraries(dump, usize::MAX).ok() } else { None };
    let sources = sources.ok_or("a reply to FUNCTION DUMP is malformed")?;
    Ok(sources.into_iter().map(|code| (name(&code), code)).collect())
}
