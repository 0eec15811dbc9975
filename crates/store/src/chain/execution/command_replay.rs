//! Replicates a command instead of the values that it produced.
//!
//! Appending ten bytes to a plain string produces a whole new value. A serving replica has the same data as its predecessor before
//! each write (guard G6 in docs/internals/protocol.md), so it can run the command again with the head's wall clock. Each replica keeps the
//! resulting values in its backlog. A replica that missed writes is always sent values, and so is a joiner, which may lack the keys
//! (guard G9).
//!
//! Such a command with its clock is a `ReplicatedCommand`. With `replication.mode = command`, the string commands of the first feature level
//! have one while they write plain strings. In any mode, so has a command that offers itself to the change log, such as `HEXPIRE` of a
//! long field. Other commands may be random, and replicate just the elements that they change anyway.
//!
//! A replicated command (*recipe*) carries a digest of the head's changes. A replica that gets another result, because it runs
//! another version or its copy is damaged, applies nothing and asks for the values.

use bytes::Bytes;
use twox_hash::XxHash3_64;

use crate::chain::context::Context;
use keyval_engine::commands::{self, Args, Call, ChangeLog, Options, RangeChanges, arg_list};
use keyval_engine::keyspace::Keyspace;
use keyval_messages::chain::{ChangeRef, DataRef, ReplicatedCommand, Write};
use keyval_messages::ownership::ReplicationMode;
use keyval_replication::{Replication, command_bytes};
use keyval_types::Now;

/// The approximate wire overhead of a change.
const CHANGE_BYTES: usize = 10;

/// The command to replicate in place of its changes, if the mesh is set to do so, the successor can replay it, and it is shorter.
#[inline]
pub(super) fn recipe(
    replication: &Replication,
    Call { command, args }: Call<'_>,
    log: &ChangeLog,
    ctx: &Context,
) -> Option<ReplicatedCommand> {
    let wanted = ctx.shared.env.mesh.mode() == ReplicationMode::Command
        && command.work.is_replayable
        && !log.changes().any(ChangeRef::needs_data_types)
        && replication.downstream().has_serving_successor()
        && command_bytes(&args) < log.changes().map(|change| CHANGE_BYTES + change.data_bytes()).sum();
    let copied = || args.iter().map(|argument| Bytes::copy_from_slice(argument)).collect();
    wanted.then(|| ReplicatedCommand { words: copied(), wall_ms: ctx.now.wall_ms, digest: digest(log.changes()) })
}

/// The command that has offered itself in place of a range's changes, if the successor can replay it.
#[inline]
pub(super) fn offered_recipe(
    replication: &Replication,
    entry: RangeChanges<'_>,
    ctx: &Context,
) -> Option<ReplicatedCommand> {
    let arguments = entry.shorter_command().filter(|_| replication.downstream().has_serving_successor())?;
    Some(ReplicatedCommand { words: arguments.to_vec(), wall_ms: ctx.now.wall_ms, digest: digest(entry.changes()) })
}

/// Replays a replicated command on this copy, and returns the resulting write. None if the result differs from the head's.
pub(super) fn replay(keyspace: &mut Keyspace, recipe: &ReplicatedCommand, ctx: &Context) -> Option<Write> {
    let now = Now { wall_ms: recipe.wall_ms, ..ctx.now };
    let options = match commands::resolve(Args(&arg_list(&recipe.words)))?.work.is_replayable {
        // The head replicates a string command only if it wrote plain strings, so no string becomes blocks in the replay.
        true => Options { packed_bytes: usize::MAX, ..Options::default() },
        false => {
            Options { packed_bytes: ctx.shared.env.limits.packed_bytes, follows_redis_8: true, ..Options::default() }
        }
    };
    let changes = commands::execute_with(options, keyspace, now, &recipe.words).changes;
    (digest(changes.iter().map(ChangeRef::from)) == recipe.digest)
        .then(|| Write { changes, recipe: Some(recipe.clone()) })
}

/// A digest of the changes: XXH3, with each hash seeding the next.
fn digest<'a>(changes: impl Iterator<Item = ChangeRef<'a>>) -> u64 {
    let hash = XxHash3_64::oneshot_with_seed;
    let expiry = |expires_ms: Option<u64>| expires_ms.unwrap_or(u64::MAX).to_le_bytes();
    let put = |seed, key, data: DataRef<'_>, expires_ms| hash(hash(hash(seed, key), &expiry(expires_ms)), data.slice());
    changes.fold(0, |seed, change| match change {
        ChangeRef::Put(key, data, expires_ms) => put(seed ^ 1, key, data, expires_ms),
        ChangeRef::Delete(key) => hash(seed ^ 2, key),
        ChangeRef::Expire(key, expires_ms) => hash(hash(seed ^ 3, key), &expiry(expires_ms)),
        ChangeRef::Clear => hash(seed ^ 4, &[]),
        ChangeRef::PutCollection(key, data, expires_ms) => put(seed ^ 5, key, data, expires_ms),
        ChangeRef::PutElement(key, data, expires_ms) => put(seed ^ 6, key, data, expires_ms),
        ChangeRef::DeleteElement(key) => hash(seed ^ 7, key),
    })
}
