//! Removes the names that a user has no access to from the replies and messages that list keys or channels.
//!
//! Heads and brokers answer all users alike. The session, or the host of a script, filters afterwards, and only for a restricted user.

use keyval_acl::{KeyAccess, User};
use keyval_messages::client::Reply;
use keyval_messages::pubsub::Publication;
use keyval_types::Database;

/// Whether one of the user's patterns matches a key, for reading or for writing. None stands for any database.
pub fn sees_key(user: &User, key: &[u8], database: Option<Database>) -> bool {
    user.selectors().any(|selector| {
        database.is_none_or(|database| selector.allows_database(database))
            && selector.allows_key(key, KeyAccess::default())
    })
}

/// Whether a command lists keys, and may find some that the user has no access to.
pub fn needs_filter(user: &User, command: &str, database: Database) -> bool {
    matches!(command, "keys" | "scan" | "randomkey" | "cluster|getkeysinslot")
        && !user.selectors().any(|it| it.allows_database(database) && it.allows_prefix(b"", KeyAccess::default()))
}

/// Refuses a `RANDOMKEY` in a transaction or script that would need a filter. It picks only once there, so it could report a database
/// with keys of the user as empty.
///
/// # Errors
/// The error reply.
pub fn check_nested(user: &User, command: &str, database: Database) -> Result<(), Reply> {
    if command == "randomkey" && needs_filter(user, command, database) {
        return Err(Reply::error("NOPERM RANDOMKEY in a transaction or script needs access to all keys"));
    }
    Ok(())
}

/// Filters a key, an array of keys, or a page of `SCAN`.
pub fn filter_keys(user: &User, database: Database, reply: &mut Reply) {
    let is_hidden = |item: &Reply| matches!(item, Reply::Bulk(key) if !sees_key(user, key, Some(database)));
    match reply {
        Reply::Array(items) => match &mut items[..] {
            [_cursor, Reply::Array(keys)] => keys.retain(|key| !is_hidden(key)),
            _ => items.retain(|key| !is_hidden(key)),
        },
        key if is_hidden(key) => *key = Reply::Null,
        _ => {}
    }
}

/// Filters the reply to a subcommand of `PUBSUB`, if that lists channels.
pub fn filter_channels(user: &User, command: &str, reply: &mut Reply) {
    let is_visible = |channel: &[u8]| {
        user.selectors().any(|selector| selector.allows_channel(channel, false))
            && sees_notification(user, channel, None)
    };
    if let ("pubsub|channels" | "pubsub|shardchannels", Reply::Array(channels)) = (command, reply) {
        channels.retain(|channel| matches!(channel, Reply::Bulk(channel) if is_visible(channel)));
    }
}

/// Whether a subscriber gets a message. It gets all but the keyspace notifications of keys that it has no access to.
pub fn sees_message(user: &User, publication: &Publication) -> bool {
    sees_notification(user, &publication.channel, Some(&publication.message))
}

/// False if `__keyspace@<db>__:<key>`, or the message on `__keyevent@<db>__:<event>`, names a key that the user has no access to.
fn sees_notification(user: &User, channel: &[u8], message: Option<&[u8]>) -> bool {
    let Some((prefix, rest)) = channel.split_at_checked("__keyspace@".len()) else { return true };
    let (number, rest) = rest.split_at(rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
    let key = match (prefix, rest.strip_prefix(b"__:"), message) {
        (b"__keyspace@", Some(key), _) | (b"__keyevent@", Some(_), Some(key)) => key,
        _ => return true,
    };
    sees_key(user, key, keyval_resp::integer(number).and_then(Database::new))
}
