//! `MESH GROUP`: its arguments and its report. The dictionary validates a change, so that all nodes refuse the same ones.

use bytes::Bytes;
use keyval_dictionary::groups::{GroupChange, GroupsReport};
use keyval_engine::commands::groups::{GroupOrigin, Pattern};
use keyval_messages::client::Reply;

use super::{json_reply, order_reply, text};

const PATTERN_SYNTAX: &str = "ERR syntax error: expected PREFIX <prefix> or KEY <key>, once or more";

/// Whether a `MESH` command is `MESH GROUP LIST`. Its figures come from other nodes, so the caller collects them instead of calling
/// [`dispatch`](super::dispatch), and replies with [`groups_reply`].
pub fn lists_groups(arguments: &[Bytes]) -> bool {
    matches!(arguments, [_, group, list] if group.eq_ignore_ascii_case(b"group") && list.eq_ignore_ascii_case(b"list"))
}

/// The reply to `MESH GROUP LIST`.
pub fn groups_reply(result: Result<GroupsReport, String>) -> Reply {
    result.map_or_else(|why| order_reply(Err(why)), |report| json_reply(&report))
}

/// Handles the arguments behind `MESH GROUP`.
pub(super) fn change(action: &[u8], arguments: &[Bytes]) -> Result<GroupChange, String> {
    let origin = GroupOrigin::Operator;
    Ok(match (&action.to_ascii_uppercase()[..], arguments) {
        (b"ADD", [name, rest @ ..]) => GroupChange::Add {
            name: text(name)?.into(),
            patterns: patterns(rest)?,
            origin,
            reason: "added by an operator".into(),
        },
        (b"REMOVE", [name]) => {
            GroupChange::Remove { name: text(name)?.into(), origin, reason: "removed by an operator".into() }
        }
        (b"KEEP", [name]) => GroupChange::Keep(text(name)?.into()),
        (b"FORBID", rest) => GroupChange::Forbid(patterns(rest)?),
        (b"ALLOW", rest) => GroupChange::Allow(patterns(rest)?),
        (b"LIST", []) => return Err("ERR MESH GROUP LIST needs a running node".into()),
        _ => return Err("ERR unknown subcommand or wrong number of arguments for 'MESH GROUP'. Try MESH HELP.".into()),
    })
}

fn patterns(arguments: &[Bytes]) -> Result<Vec<Pattern>, String> {
    let pattern = |pair: &[Bytes]| match pair {
        [kind, prefix] if kind.eq_ignore_ascii_case(b"prefix") => Some(Pattern::Prefix(prefix.clone())),
        [kind, key] if kind.eq_ignore_ascii_case(b"key") => Some(Pattern::Key(key.clone())),
        _ => None,
    };
    let patterns: Option<Vec<Pattern>> = arguments.chunks(2).map(pattern).collect();
    patterns.filter(|patterns| !patterns.is_empty()).ok_or_else(|| PATTERN_SYNTAX.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arguments(line: &'static str) -> Vec<Bytes> {
        line.split(' ').map(Bytes::from).collect()
    }

    fn parse(line: &'static str) -> Result<GroupChange, String> {
        let arguments = arguments(line);
        change(&arguments[0], &arguments[1..])
    }

    #[test]
    fn patterns_are_pairs_in_any_case() {
        let patterns = vec![Pattern::Prefix("q:".into()), Pattern::Key("prefix".into())];
        assert_eq!(parse("forbid prefix q: KEY prefix"), Ok(GroupChange::Forbid(patterns)));
        assert!(matches!(parse("ADD jobs PREFIX q:"), Ok(GroupChange::Add { origin: GroupOrigin::Operator, .. })));
        for line in
            ["ADD", "ADD jobs", "ADD jobs q:", "ADD jobs PREFIX q: KEY", "REMOVE", "KEEP a b", "ALLOW", "SETTLE a"]
        {
            assert!(parse(line).is_err_and(|why| why.starts_with("ERR ")), "{line}");
        }
        assert!(lists_groups(&arguments("mesh Group list")) && !lists_groups(&arguments("MESH GROUP LIST all")));
    }
}
