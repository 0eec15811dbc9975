//! What a script needs from the node that runs it, beyond the data.

use keyval_acl::User;
use keyval_lua::Sha;
use keyval_messages::client::Reply;
use keyval_messages::scripts::{Script, Scripts};
use keyval_types::Database;

use crate::commands::Args;

/// The node that runs a script: the head of its range, or its coordinator.
pub trait Server: std::fmt::Debug + Send + Sync {
    /// The Unix time in microseconds. No two calls return the same, because scripts use the time as a unique member of a sorted set.
    fn time_us(&self) -> u64;

    /// The Redis version that the mesh reports, with a byte for each of its numbers.
    fn redis_version(&self) -> u32;

    /// Reports that one of the stored `scripts` runs, so that it is not evicted.
    fn note_use(&self, sha: Sha, script: &Script, scripts: &Scripts);

    /// Reports that a script calls `FLUSHDB` in a database, or with None `FLUSHALL`. `user` is the
    /// name of a restricted user.
    fn note_flush(&self, _database: Option<Database>, _user: Option<&[u8]>) {}

    /// Answers a command that reports on the node or the mesh, such as `INFO`. `caller` is a restricted user with its name. None if
    /// scripts may not call the command.
    fn query(&self, args: Args<'_>, database: Database, caller: Option<(&[u8], &User)>) -> Option<Reply>;
}

/// The reply to `TIME`.
pub fn time_reply(time_us: u64) -> Reply {
    Reply::Array([time_us / 1_000_000, time_us % 1_000_000].map(|part| Reply::text(part.to_string())).into())
}
