//! `KEYS` and `RANDOMKEY` inside a transaction or script of a pinned database. Elsewhere the session runs them as rounds of `SCAN`.

use super::{Args, CommandError, DataCommand, DataWork, Flags, Join, ReplyWriter, Route, Txn, glob, scan};
use crate::keyspace::{CURSOR_BITS, Entry, Keyspace};

/// `KEYS` runs in one step here, so its pattern-matching steps are limited, to about a third of a second.
const MAX_MATCH_STEPS: usize = 16 * scan::MAX_MATCH_STEPS;

/// Visiting a key takes as long as this many of those steps.
const STEPS_PER_KEY: usize = 4;

/// The most keys that `KEYS` can visit within those steps.
pub(super) const MAX_LISTED_KEYS: usize = MAX_MATCH_STEPS / STEPS_PER_KEY;

/// How many keys are fetched at a time.
const PAGE_KEYS: usize = 64;

/// The keys from a position to the end of the keyspace that have not expired.
pub(super) fn live_entries(keyspace: &Keyspace, from: u64, wall_ms: u64) -> impl Iterator<Item = Entry<'_>> {
    let first = keyspace.scan(from, PAGE_KEYS);
    let pages = std::iter::successors(Some(first), |page| page.next.map(|next| keyspace.scan(next, PAGE_KEYS)));
    pages.flat_map(|page| page.entries).filter(move |entry| !entry.is_expired(wall_ms))
}

/// KEYS pattern
fn keys(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    if args[1].len() > glob::LONGEST {
        return Err(glob::too_long());
    }
    let wall_ms = txn.wall_ms();
    let mut found = Vec::new();
    let keyspace = txn.keyspace();
    let mut total_steps = keyspace.len() * STEPS_PER_KEY;
    for entry in live_entries(keyspace, 0, wall_ms) {
        if total_steps > MAX_MATCH_STEPS {
            return Err(CommandError::other("ERR too many keys for KEYS in a transaction or script; use SCAN"));
        }
        let (is_match, steps) = if args[1] == b"*" { (true, 0) } else { scan::matches(args[1], entry.key())? };
        total_steps += steps;
        found.extend(is_match.then_some(entry));
        keyval_meter::check()?;
    }
    reply.array(found.len());
    found.into_iter().for_each(|entry| reply.key(entry));
    Ok(())
}

/// RANDOMKEY
fn random_key(txn: &mut Txn<'_>, _: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (wall_ms, position) = (txn.wall_ms(), txn.random() >> (u64::BITS - CURSOR_BITS));
    let keyspace = txn.keyspace();
    match [position, 0].into_iter().find_map(|from| live_entries(keyspace, from, wall_ms).next()) {
        Some(entry) => reply.key(entry),
        None => reply.null(),
    }
    Ok(())
}

static COMMANDS: [DataCommand; 2] = [
    DataCommand {
        name: "keys",
        arity: 2,
        categories: &["keyspace", "dangerous"],
        flags: Flags::READONLY,
        work: DataWork::new(Route::Every(Join::Each), keys),
        ..DataCommand::DEFAULTS
    },
    DataCommand {
        name: "randomkey",
        categories: &["keyspace"],
        flags: Flags::READONLY,
        work: DataWork::new(Route::Every(Join::Each), random_key),
        ..DataCommand::DEFAULTS
    },
];

/// The one of these commands that the arguments name.
pub(super) fn lookup(args: Args<'_>) -> Option<&'static DataCommand> {
    COMMANDS.iter().find(|command| args.is(0, command.name))
}

#[cfg(test)]
mod tests {
    use keyval_messages::client::Reply;
    use keyval_types::Now;

    use super::*;
    use crate::commands::ChangeLog;

    #[test]
    fn keys_and_randomkey_see_the_writes_of_their_transaction() {
        let (mut keyspace, mut log) = (Keyspace::new(), ChangeLog::default());
        let mut txn = Txn::new(&mut keyspace, &mut log, Now::default());
        assert_eq!(txn.call(Args(&[b"RANDOMKEY"])), Reply::Null);
        txn.put(b"only", b"", None);
        assert_eq!(txn.call(Args(&[b"RANDOMKEY"])), Reply::text("only"));
        (0..1_000).for_each(|number| txn.put(format!("k{number}").as_bytes(), b"", None));
        assert!(matches!(txn.call(Args(&[b"KEYS", b"k??"])), Reply::Array(keys) if keys.len() == 90));
    }
}
