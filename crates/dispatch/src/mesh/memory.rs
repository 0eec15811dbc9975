//! `MESH MEMORY`: its arguments and its report. The dictionary checks what depends on the key groups.

use bytes::Bytes;
use keyval_dictionary::groups::{GroupChange, show_bytes};
use keyval_dictionary::memory_rules::{MemoryReport, RuleEdit, Scope, Target, Update};
use keyval_messages::client::Reply;
use keyval_types::{Database, Eviction};

use super::{json_reply, order_reply, text};
use crate::configuration::values;

/// A scope with a lower limit would be full with a few keys, and such a number more likely lacks its unit.
const MIN_LIMIT: u64 = 1 << 20;

const SYNTAX: &str = "ERR syntax error: expected DATABASE <number> or GROUP <name>, and then POLICY <policy|default>, \
                      LIMIT <bytes|none> or both";

/// Whether a `MESH` command is `MESH MEMORY LIST`. Its figures come from other nodes, so the caller collects them instead of calling
/// [`dispatch`](super::dispatch), and replies with [`memory_reply`].
pub fn lists_memory(arguments: &[Bytes]) -> bool {
    matches!(arguments, [_, memory, list] if memory.eq_ignore_ascii_case(b"memory") && list.eq_ignore_ascii_case(b"list"))
}

/// The reply to `MESH MEMORY LIST`.
pub fn memory_reply(result: Result<MemoryReport, String>) -> Reply {
    result.map_or_else(|why| order_reply(Err(why)), |report| json_reply(&report))
}

/// Handles the arguments behind `MESH MEMORY`.
pub(super) fn change(action: &[u8], arguments: &[Bytes]) -> Result<GroupChange, String> {
    match (&action.to_ascii_uppercase()[..], arguments) {
        (b"SET", _) => edit(arguments).map(GroupChange::Memory),
        (b"LIST", []) => Err("ERR MESH MEMORY LIST needs a running node".into()),
        _ => Err("ERR unknown subcommand or wrong number of arguments for 'MESH MEMORY'. Try MESH HELP.".into()),
    }
}

fn edit(arguments: &[Bytes]) -> Result<RuleEdit, String> {
    let (kind, name, options) = match arguments {
        [kind, name, options @ ..] if !options.is_empty() => (kind, name, options),
        _ => return Err(SYNTAX.into()),
    };
    let mut edit = RuleEdit { target: target(kind, name)?, policy: Update::Keep, limit: Update::Keep };
    for option in options.chunks(2) {
        match (&option[0].to_ascii_uppercase()[..], option.get(1)) {
            (b"POLICY", Some(value)) if edit.policy == Update::Keep => edit.policy = policy(value)?,
            (b"LIMIT", Some(value)) if edit.limit == Update::Keep => edit.limit = limit(value)?,
            _ => return Err(SYNTAX.into()),
        }
    }
    Ok(edit)
}

fn target(kind: &[u8], name: &[u8]) -> Result<Target, String> {
    match &kind.to_ascii_uppercase()[..] {
        b"GROUP" => Ok(Target::Group(text(name)?.into())),
        b"DATABASE" => match text(name)?.parse::<i64>().ok().and_then(Database::new) {
            Some(database) => Ok(Target::Scope(Scope::Database(database))),
            None => Err(format!("ERR the database must be a number from 0 to {}", Database::COUNT - 1)),
        },
        _ => Err(SYNTAX.into()),
    }
}

fn policy(name: &[u8]) -> Result<Update<Eviction>, String> {
    if name.eq_ignore_ascii_case(b"default") {
        return Ok(Update::Clear);
    }
    let names = || Eviction::ALL.map(|(name, _)| name).join(", ");
    values::eviction(name).map(Update::Set).map_err(|_| format!("ERR unknown policy: choose {} or default", names()))
}

fn limit(size: &[u8]) -> Result<Update<u64>, String> {
    match values::memory(size) {
        Ok(bytes) if bytes >= MIN_LIMIT => Ok(Update::Set(bytes)),
        Ok(bytes) => Err(format!(
            "ERR a limit of {} is too small: it must be at least {}, or none",
            show_bytes(bytes),
            show_bytes(MIN_LIMIT)
        )),
        Err(_) if size.eq_ignore_ascii_case(b"none") => Ok(Update::Clear),
        Err(_) => Err("ERR the limit must be a size such as 1048576 or 64mb, or none".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arguments(line: &'static str) -> Vec<Bytes> {
        line.split(' ').map(Bytes::from).collect()
    }

    #[test]
    fn options_come_in_any_order_and_case_and_a_missing_one_keeps_its_value() {
        let zero = Target::Scope(Scope::Database(Database::ZERO));
        let both = RuleEdit { target: zero, policy: Update::Set(Eviction::Rarest), limit: Update::Set(64 << 20) };
        assert_eq!(edit(&arguments("database 0 limit 64MB Policy ALLKEYS-LFU")), Ok(both));
        let one = RuleEdit { target: Target::Group("Jobs".into()), policy: Update::Keep, limit: Update::Clear };
        assert_eq!(edit(&arguments("GROUP Jobs LIMIT none")), Ok(one));
        assert!(lists_memory(&arguments("mesh Memory list")) && !lists_memory(&arguments("MESH MEMORY LIST all")));
    }

    #[test]
    fn bad_arguments_are_refused_with_their_reason() {
        for (line, reason) in [
            ("DATABASE 1", "syntax error"),
            ("RANGE 1 LIMIT none", "syntax error"),
            ("DATABASE 1 LIMIT", "syntax error"),
            ("DATABASE 1 POLICY default POLICY noeviction", "syntax error"),
            ("DATABASE 16 LIMIT none", "from 0 to 15"),
            ("DATABASE -1 LIMIT none", "from 0 to 15"),
            ("DATABASE 1 POLICY lru", "allkeys-lru"),
            ("DATABASE 1 LIMIT 0", "too small"),
            ("DATABASE 1 LIMIT 1048575", "at least 1.0 MiB"),
            ("DATABASE 1 LIMIT -5", "a size such as"),
        ] {
            assert!(edit(&arguments(line)).is_err_and(|why| why.starts_with("ERR ") && why.contains(reason)), "{line}");
        }
    }
}
