//! A per-worker cache of large encoded replies that change only with the dictionary.
//!
//! Every client asks for `COMMAND` (tens of kilobytes) and a slot map when it starts, and all ask for the map at once after a failover.
//! Each reply is encoded once per port, protocol and dictionary version.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;

use keyval_commands::view::Door;
use keyval_engine::resp::Protocol;
use keyval_machines::election::Published;

/// Which reply: the command by its name in the table, for which listener, to one that only reads or not, in which protocol.
type Label = (&'static str, Door, bool, Protocol);

/// The replies kept, each with the state of the dictionary that it tells.
#[derive(Debug, Default)]
pub struct ReplyCache {
    kept: HashMap<Label, (Option<Arc<Published>>, Bytes)>,
}

/// Whether the reply to these words is worth keeping: the command by its name in the table, and how many words there are.
pub fn is_cached(name: &str, words: usize) -> bool {
    match name {
        "command" => words == 1,
        "command|docs" | "cluster|slots" | "cluster|shards" | "cluster|nodes" => words == 2,
        _ => false,
    }
}

impl ReplyCache {
    /// The reply, if it was encoded for this very state of the dictionary; else what `encode` gives, which is kept.
    pub fn reply(&mut self, label: Label, published: Option<&Arc<Published>>, encode: impl FnOnce() -> Bytes) -> Bytes {
        let is_of = |other: &Option<Arc<Published>>| match (published, other) {
            (Some(one), Some(other)) => Arc::ptr_eq(one, other),
            (one, other) => one.is_none() && other.is_none(),
        };
        if let Some((_, bytes)) = self.kept.get(&label).filter(|(of, _)| is_of(of)) {
            return bytes.clone();
        }
        let bytes = encode();
        self.kept.insert(label, (published.cloned(), bytes.clone()));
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
            reply_cache.reply(("command", Door::Plain, false, protocol), None, || {
                encoded += 1;
                Bytes::from_static(b"*0\r\n")
            });
        }
        assert_eq!(encoded, 2);
        assert!(is_cached("cluster|slots", 2) && !is_cached("command", 2));
    }
}
