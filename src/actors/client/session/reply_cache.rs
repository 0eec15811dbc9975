//! A per-worker cache of large encoded replies that change only with the dictionary.
//!
//! Every client asks for `COMMAND` (tens of kilobytes) and a slot map when it starts, and all ask for the map at once after a failover.
//! Each reply is encoded once per port, protocol and dictionary version.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use keyval_dictionary::Published;
use keyval_resp::Protocol;

use crate::actors::state::clients::Endpoint;

/// The cache key: the command's name in the table, the port, and the protocol.
type CacheKey = (&'static str, Endpoint, Protocol);

/// The encoded replies, each with the snapshot of the mesh's state from which it was built.
#[derive(Debug, Default)]
pub struct ReplyCache {
    entries: HashMap<CacheKey, (Option<Arc<Published>>, Bytes)>,
}

/// Whether to cache the reply to a command, given its name in the table and its number of arguments including the name.
pub fn is_cached(name: &str, argument_count: usize) -> bool {
    match name {
        "command" => argument_count == 1,
        "command|docs" | "cluster|slots" | "cluster|shards" | "cluster|nodes" => argument_count == 2,
        _ => false,
    }
}

impl ReplyCache {
    /// Returns the cached reply if it was encoded for this `published` state. Otherwise calls `encode` and caches the result.
    pub fn reply(
        &mut self,
        key: CacheKey,
        published: Option<&Arc<Published>>,
        encode: impl FnOnce() -> Bytes,
    ) -> Bytes {
        let is_current = |other: &Option<Arc<Published>>| match (published, other) {
            (Some(one), Some(other)) => Arc::ptr_eq(one, other),
            (one, other) => one.is_none() && other.is_none(),
        };
        if let Some((_, bytes)) = self.entries.get(&key).filter(|(of, _)| is_current(of)) {
            return bytes.clone();
        }
        let bytes = encode();
        self.entries.insert(key, (published.cloned(), bytes.clone()));
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_is_encoded_once_for_each_protocol() {
        let mut reply_cache = ReplyCache::default();
        let mut encoded = 0;
        for protocol in [Protocol::Resp2, Protocol::Resp2, Protocol::Resp3, Protocol::Resp2] {
            reply_cache.reply(("command", Endpoint::Client, protocol), None, || {
                encoded += 1;
                Bytes::from_static(b"*0\r\n")
            });
        }
        assert_eq!(encoded, 2);
        assert!(is_cached("cluster|slots", 2) && !is_cached("command", 2));
    }
}
