//! Encodes what a client receives without asking: an array in RESP2, and a push in RESP3.

use bytes::{Bytes, BytesMut};
use keyval_broker::Push;
use keyval_messages::client::Reply;
use keyval_messages::pubsub::{Publication, Topic};
use keyval_resp::{self as resp, Protocol};

use crate::view::ConnectionState;

/// Appends a push, unless the connection has no way to receive it.
pub fn encode_push(push: Push, state: &ConnectionState, out: &mut BytesMut) {
    let (protocol, bulk) = (state.protocol, Reply::Bulk);
    match push {
        Push::Message(Publication { channel, message, .. }, Some(pattern)) => {
            encode("pmessage", &[bulk(pattern), bulk(channel), bulk(message)], protocol, out);
        }
        Push::Message(Publication { is_sharded, channel, message }, None) => {
            encode(if is_sharded { "smessage" } else { "message" }, &[bulk(channel), bulk(message)], protocol, out);
        }
        Push::Subscription { topic, is_added, name, count } => {
            let items = [name.map_or(Reply::Null, bulk), Reply::Integer(count as i64)];
            encode(subscription_kind(topic, is_added), &items, protocol, out);
        }
        Push::Invalidate(keys) | Push::Redirected(keys) if protocol == Protocol::Resp3 => {
            encode("invalidate", &[key_list(keys)], protocol, out);
        }
        Push::Redirected(keys) if state.subscriptions.any() => {
            encode("message", &[Reply::bulk("__redis__:invalidate"), key_list(keys)], protocol, out);
        }
        Push::Invalidate(_) | Push::Redirected(_) => {}
        Push::Monitor(line) => [&b"+"[..], &line, b"\r\n"].iter().for_each(|part| out.extend_from_slice(part)),
    }
}

/// Appends the notice that the client which should receive this one's invalidations has gone. RESP2 has none.
pub fn encode_redirect_broken(target: u64, protocol: Protocol, out: &mut BytesMut) {
    if protocol == Protocol::Resp3 {
        encode("tracking-redir-broken", &[Reply::Integer(target as i64)], protocol, out);
    }
}

fn subscription_kind(topic: Topic, is_added: bool) -> &'static str {
    let kinds = match topic {
        Topic::Pattern => ["punsubscribe", "psubscribe"],
        Topic::ShardChannel => ["sunsubscribe", "ssubscribe"],
        _ => ["unsubscribe", "subscribe"],
    };
    kinds[usize::from(is_added)]
}

fn key_list(keys: Option<Vec<Bytes>>) -> Reply {
    keys.map_or(Reply::Null, |keys| Reply::Array(keys.into_iter().map(Reply::Bulk).collect()))
}

fn encode(kind: &str, items: &[Reply], protocol: Protocol, out: &mut BytesMut) {
    let start = out.len();
    resp::encode_array(1 + items.len(), out);
    if protocol == Protocol::Resp3 {
        out[start] = b'>';
    }
    resp::encode_bytes(Some(kind.as_bytes()), protocol, out);
    items.iter().for_each(|item| resp::encode(item, protocol, out));
}
