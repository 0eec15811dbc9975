//! The reply of `FT.CONFIG GET`: those settings of Redis that have a fixed value in keyval.

use crate::limits::{MAX_CURSOR_IDLE_MS, MAX_ROWS};
use crate::reply::{Protocol, Reply};

/// The setting with this name, or all for `*`. An unknown name has none.
pub fn describe_settings(name: &[u8], protocol: Protocol) -> Reply {
    let settings = [
        ("TIMEOUT", "0".to_owned()),
        ("ON_TIMEOUT", "fail".to_owned()),
        ("DEFAULT_DIALECT", "1".to_owned()),
        ("DEFAULT_SCORER", "BM25STD".to_owned()),
        ("MINPREFIX", "1".to_owned()),
        ("MAXSEARCHRESULTS", MAX_ROWS.to_string()),
        ("MAXAGGREGATERESULTS", MAX_ROWS.to_string()),
        ("CURSOR_MAX_IDLE", MAX_CURSOR_IDLE_MS.to_string()),
    ];
    let chosen = settings.into_iter().filter(|(known, _)| name == b"*" || name.eq_ignore_ascii_case(known.as_bytes()));
    let pairs = chosen.map(|(name, value)| (Reply::text(name), Reply::Bulk(value.into())));
    match protocol {
        Protocol::Resp2 => Reply::Array(pairs.map(|(name, value)| Reply::Array(vec![name, value])).collect()),
        Protocol::Resp3 => Reply::Map(pairs.collect()),
    }
}
