//! The error replies that several layers send. Each begins with a code that clients act on (docs/errors.md). `MOVED`, `TRYAGAIN` and
//! `CLUSTERDOWN` invite a retry, so they are sent only for a command that was certainly not applied.

use bytes::Bytes;

use super::{CommandError, CommandSpec};
pub use keyval_keymap::cross_slot;
use keyval_messages::client::Reply;
use keyval_messages::response::{ErrorCode, Rejection};
use keyval_types::Slot;

/// How many bytes of a client's input an error quotes.
const ECHO: usize = 128;

/// No command has this name.
pub fn unknown_command(words: &[Bytes]) -> Reply {
    let name = words.first().map(|name| shown(name, ECHO)).unwrap_or_default();
    let mut arguments = String::new();
    for word in words.iter().skip(1) {
        if arguments.len() >= ECHO {
            break;
        }
        arguments += &format!("'{}' ", shown(word, ECHO - arguments.len()));
    }
    Reply::error(format!("ERR unknown command '{name}', with args beginning with: {arguments}"))
}

/// The command cannot be queued after `MULTI`.
pub fn not_in_transaction(name: &str) -> Reply {
    Reply::error(format!("ERR Command '{name}' not allowed inside a transaction"))
}

/// The text of the error for an `EXEC` that applied nothing because of another error.
pub fn exec_aborted_by(cause: &Reply) -> String {
    let cause = if let Reply::Error(text) = cause { text.strip_prefix("ERR ").unwrap_or(text) } else { "an error" };
    format!("EXECABORT Transaction discarded because of: {cause}")
}

/// The command has no such subcommand.
pub fn unknown_subcommand<W>(spec: &CommandSpec<W>, name: &[u8]) -> Reply {
    let parent = spec.name.to_ascii_uppercase();
    Reply::error(format!("ERR unknown subcommand '{}'. Try {parent} HELP.", shown(name, ECHO)))
}

/// Too few or too many arguments.
pub fn wrong_number(name: &str) -> Reply {
    Reply::error(format!("ERR wrong number of arguments for '{name}' command"))
}

/// Unknown or contradictory options.
pub fn syntax() -> Reply {
    CommandError::Syntax.into()
}

/// Not a 64-bit integer.
pub fn not_an_integer() -> Reply {
    CommandError::NotAnInteger.into()
}

/// An expiry that is not positive or overflows.
pub fn invalid_expire(name: &str) -> Reply {
    Reply::error(format!("ERR invalid expire time in '{name}' command"))
}

/// The client has not authenticated.
pub fn no_auth() -> Reply {
    Reply::error("NOAUTH Authentication required.")
}

/// Authentication failed.
pub fn wrong_pass() -> Reply {
    Reply::error("WRONGPASS invalid username-password pair or user is disabled.")
}

/// Protected mode refuses a client of another host. The connection is closed.
pub fn protected() -> Reply {
    Reply::error(
        "DENIED Keyval has no password, and client.protected does not admit your address. Either set client.password on \
         every node, or, if everyone there may use the data, set client.protected to \"private\" (private networks) or false \
         (any address), and restart; or connect through loopback on the node's own host.",
    )
}

/// The limit on connections is reached. The connection is closed.
pub fn max_clients() -> Reply {
    Reply::error("ERR max number of clients reached")
}

/// Another node heads the slot. An IPv6 host is sent without brackets, as in `CLUSTER SLOTS`: clients split at the last colon.
pub fn moved(slot: Slot, host_port: &str) -> Reply {
    Reply::error(format!("MOVED {slot} {}", host_port.replace(['[', ']'], "")))
}

/// A command on a whole database, in a transaction or script of the sharded database.
pub fn needs_pinned_database(name: &str) -> Reply {
    Reply::error(format!(
        "ERR '{name}' is not allowed in a transaction or script of the sharded database; send it alone, or use a pinned \
         database (SELECT 1)"
    ))
}

/// [`cross_slot`] as the client port words it. Its clients know nothing of slots.
pub fn cross_slot_with_advice() -> Reply {
    Reply::error(
        "CROSSSLOT Keys in request don't hash to the same slot. To use them together, \
         give the keys a common {hash tag}, or use one of the pinned databases 1 to 15",
    )
}

/// A command was routed by an outdated value of `databases.pin_zero`.
pub fn database_moved() -> Reply {
    Rejection::DatabaseMoved.error()
}

/// More keys than one command may have.
pub fn too_many_keys(most: usize) -> Reply {
    Reply::error(format!(
        "ERR too many keys: a command names at most {most}; nothing was applied, send fewer at a time"
    ))
}

/// Not applied: the range was unavailable for longer than commands are held.
pub fn try_again() -> Reply {
    Reply::error("TRYAGAIN The range of this key is temporarily unavailable; nothing was applied, try again")
}

/// Not applied: an earlier command of the pipeline timed out.
pub fn behind_refused() -> Reply {
    Rejection::BehindFailure.error()
}

/// Whether a reply reports a timeout, either for the range or for the outcome.
pub fn is_for_waiting(reply: &Reply) -> bool {
    ErrorCode::of(reply).is_some_and(ErrorCode::is_for_waiting)
}

/// Not applied: this node is not in a mesh yet.
pub fn joining() -> Reply {
    Reply::error("CLUSTERDOWN This node is joining and belongs to no mesh yet; nothing was applied, try again")
}

/// Not applied: too many commands are in flight.
pub fn busy() -> Reply {
    Reply::error("TRYAGAIN Too many commands are in flight; nothing was applied, try again")
}

/// Not applied: a replica of the range is out of memory. The first sentence is the one that Redis clients know.
pub fn out_of_memory(node: &str) -> Reply {
    Reply::error(format!(
        "OOM command not allowed when used memory > 'maxmemory'. {node} is full: delete keys, raise its memory.max, enable \
         eviction (memory.policy), or add a drone"
    ))
}

/// The reply to a command that may need memory while its database or key group is at its own limit on a node.
pub fn scope_out_of_memory(scope: &str, node: &str) -> Reply {
    Reply::error(format!(
        "OOM command not allowed when used memory > 'maxmemory'. {scope} is at its memory limit on {node}: delete keys, or \
         change its limit or policy (keyval ctl memory set)"
    ))
}

/// The reply when the wait for an outcome is abandoned.
pub fn given_up(writes: bool) -> Reply {
    if writes { uncertain() } else { try_again() }
}

/// The command may or may not have been applied. No client retries this by itself.
pub fn uncertain() -> Reply {
    Reply::error(
        "UNCERTAIN The command may or may not have been applied: its head did not confirm it; read the key before you retry",
    )
}

/// Only some parts of a split command were applied.
pub fn partly(rest: &str) -> Reply {
    Reply::error(format!("UNCERTAIN The command was applied to some of its keys, and not to others: {rest}"))
}

/// At most `limit` bytes as text.
fn shown(bytes: &[u8], limit: usize) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(limit)]).into_owned()
}
