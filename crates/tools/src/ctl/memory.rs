//! `keyval ctl memory`: lists and changes the eviction policies and memory limits of databases and key groups.

use clap::{ArgGroup, Args, Subcommand};
use keyval_client::ClientError;
use keyval_dictionary::memory_rules::{MemoryReport, ScopeReport};
use keyval_os::output::{escape_field, table};

use super::Session;
use super::reports::{header, size};

#[derive(Debug, Subcommand)]
pub(super) enum Action {
    /// Give a database or key group an eviction policy, a memory limit or both. What is not given stays as it is. A learned group is
    /// kept from then on.
    #[command(group(ArgGroup::new("rule").required(true).multiple(true)))]
    Set {
        #[command(flatten)]
        scope: Scope,
        /// A policy as for memory.policy, such as allkeys-lru or noeviction, or "default" to inherit it.
        #[arg(long, group = "rule")]
        policy: Option<String>,
        /// The most that the keys may take on each node, replicas included, such as 512MiB, or "none". At least 1MiB.
        #[arg(long, group = "rule", value_name = "SIZE", value_parser = parse_limit)]
        limit: Option<String>,
    },
    /// Remove the policy and the limit of a database or key group.
    Unset {
        #[command(flatten)]
        scope: Scope,
    },
    /// List the rules, the policies in effect, the memory on the fullest node and the evicted keys. Exits with 1 if a drone does not
    /// answer.
    List,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(super) struct Scope {
    /// The database's number.
    #[arg(long, value_name = "N")]
    database: Option<String>,
    /// The key group's name.
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
}

/// Converts a size to the argument of `LIMIT`.
fn parse_limit(text: &str) -> Result<String, String> {
    if text.eq_ignore_ascii_case("none") {
        return Ok(text.into());
    }
    keyval_settings::parse_size(text).map(|bytes| bytes.to_string())
}

pub(super) fn run(session: &mut Session<'_>, action: &Action) -> Result<bool, ClientError> {
    match action {
        Action::Set { scope, policy, limit } => session.order(&set(scope, policy.as_deref(), limit.as_deref()), false),
        Action::Unset { scope } => session.order(&set(scope, Some("default"), Some("none")), false),
        Action::List => session.query(&["MESH", "MEMORY", "LIST"], list, |it: &MemoryReport| it.missing.is_empty()),
    }
}

/// The arguments behind `MESH`.
fn set<'a>(scope: &'a Scope, policy: Option<&'a str>, limit: Option<&'a str>) -> Vec<&'a str> {
    let (database, group) = (scope.database.as_deref(), scope.group.as_deref());
    let options = [("DATABASE", database), ("GROUP", group), ("POLICY", policy), ("LIMIT", limit)];
    let given = options.into_iter().filter_map(|(name, value)| Some([name, value?]));
    ["MEMORY", "SET"].into_iter().chain(given.flatten()).collect()
}

fn list(report: &MemoryReport) -> String {
    let mut rows = vec![header("scope policy limit effective memory fullest evicted")];
    rows.extend(report.scopes.iter().map(row));
    let default = format!("the default policy is {} (memory.policy)", escape_field(&report.default_policy));
    let missing = report.missing.iter().map(|name| format!("no figures from {}", escape_field(name)));
    [table(&rows), default].into_iter().chain(missing).collect::<Vec<_>>().join("\n")
}

fn row(scope: &ScopeReport) -> Vec<String> {
    let known = |text: Option<String>| text.unwrap_or_else(|| "-".into());
    vec![
        scope.label(),
        known(scope.policy.clone()),
        known(scope.limit.map(|limit| size(limit as f64))),
        scope.effective_policy.clone(),
        size(scope.bytes as f64),
        known(scope.fullest_node.clone()),
        scope.evicted_keys.to_string(),
    ]
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(subcommand)]
        action: Action,
    }

    fn parse(line: &str) -> Option<Action> {
        Line::try_parse_from(line.split(' ')).ok().map(|line| line.action)
    }

    #[test]
    fn set_needs_one_scope_and_a_policy_or_a_limit() {
        let Some(Action::Set { scope, policy, limit }) = parse("memory set --group jobs --limit 2MiB") else {
            panic!("a valid line");
        };
        let arguments = set(&scope, policy.as_deref(), limit.as_deref());
        assert_eq!(arguments, ["MEMORY", "SET", "GROUP", "jobs", "LIMIT", "2097152"]);
        assert!(parse("memory set --database 1 --policy default --limit none").is_some());
        for line in [
            "memory set --database 1",
            "memory set --policy noeviction",
            "memory set --database 1 --limit much",
            "memory unset --database 1 --group jobs",
        ] {
            assert!(parse(line).is_none(), "{line}");
        }
    }

    #[test]
    fn the_list_has_a_row_for_each_scope_and_names_silent_nodes() {
        let scope = ScopeReport {
            group: Some("jobs".into()),
            limit: Some(2 << 20),
            effective_policy: "allkeys-lru".into(),
            bytes: 1536,
            fullest_node: Some("one".into()),
            evicted_keys: 7,
            ..ScopeReport::default()
        };
        let text = list(&MemoryReport { scopes: vec![scope], missing: vec!["two".into()], ..MemoryReport::default() });
        let cells: Vec<&str> = text.lines().nth(1).unwrap().split_whitespace().collect();
        assert_eq!(cells, ["group:jobs", "-", "2.0MiB", "allkeys-lru", "1.5KiB", "one", "7"]);
        assert!(text.ends_with("no figures from two"), "{text}");
    }
}
