//! `keyval migrate --check`: reports what would not carry over, and estimates the memory. It needs no mesh.

use std::collections::BTreeMap;

use bytes::Bytes;
use indicatif::HumanBytes;
use keyval_acl::DEFAULT_USER;
use keyval_client::{Client, command};
use keyval_engine::values::Kind;
use keyval_messages::client::Reply;
use keyval_os::output::say;
use serde::Serialize;

use super::left_behind::LeftBehind;
use super::selection::Selection;
use super::server_state::Events;
use super::source::Source;
use super::source::info::item;
use super::{Error, Result, libraries, users};
use crate::backup::scalars::Blob;
use crate::transfer::kind_named;

/// keyval stores a larger collection as one record for each element, which takes more memory than a single packed value.
const MAX_PACKED_ELEMENTS: u64 = 128;

/// Commands that only operators and replicas send. Applications do not need them, so they are not reported as unsupported.
const ADMINISTRATIVE: &str = "acl bgrewriteaof bgsave cluster config debug failover ft._list latency memory migrate module \
    pfdebug pfselftest psync replconf replicaof restore-asking slaveof sync trimslots";

/// What no inspection of a server reveals, or a migration never copies.
const NEVER_CHECKED: [&str; 4] = [
    "the options of commands, because the source counts only their names; see docs/commands.md",
    "the calls inside scripts and functions, and the Lua libraries that they use",
    "commands that only replicas serve, or that have not run since the source's last restart or CONFIG RESETSTAT",
    "settings other than notify-keyspace-events; `keyval config from-redis` converts them",
];

#[derive(Default, Serialize)]
struct Findings {
    source: String,
    shards: usize,
    /// Why the source would refuse to let the migration attach as a replica.
    replication_refused: Option<String>,
    /// Whether the source did not reveal if the user may replicate.
    replication_unknown: bool,
    /// The number of keys in each database.
    keys: BTreeMap<u64, u64>,
    types: BTreeMap<String, u64>,
    libraries: usize,
    /// The estimated memory that one replica of all keys takes in keyval.
    estimated_bytes: u64,
    unsupported_types: BTreeMap<String, Examples>,
    /// The commands that the source has run and keyval lacks, each with its number of calls.
    unsupported_commands: BTreeMap<String, u64>,
    unmapped_databases: Vec<String>,
    /// The users that a migration copies.
    users: Vec<Blob>,
    notify_keyspace_events: Option<String>,
    /// The users and settings that keyval cannot have, each with the reason.
    unsupported_settings: Vec<String>,
    /// The names of the search indexes.
    search_indexes: Vec<Blob>,
    #[serde(skip)]
    left_behind: LeftBehind,
    not_copied: Vec<String>,
    not_checked: Vec<String>,
}

#[derive(Serialize)]
struct Examples {
    keys: u64,
    example: Blob,
}

/// Inspects the source and prints the findings. Returns whether it found no problem.
pub fn run(source: &mut Source, mut selection: Selection, copies_users: bool, json: bool) -> Result<bool> {
    let primaries = source.primaries();
    let mut findings = Findings { source: source.product.clone(), shards: primaries.len(), ..Findings::default() };
    for primary in &primaries {
        findings.inspect_server(source, primary)?;
    }
    findings.libraries = libraries::of_source(source)?.len();
    findings.not_checked.extend(NEVER_CHECKED.map(str::to_owned));
    findings.inspect_users(source, copies_users);
    findings.inspect_events(source);
    findings.inspect_left_behind(source);
    for database in source.databases()? {
        findings.unmapped_databases.extend(selection.databases.target(database).err().map(|why| why.to_string()));
        source.scan(database, &selection.patterns, |source, at, keys| {
            findings.inspect_keys(source, at, database, keys)
        })?;
    }
    if json {
        say(serde_json::json!(findings))
    } else {
        say(findings.render())
    }
    Ok(findings.problems().is_empty())
}

impl Findings {
    fn inspect_server(&mut self, source: &mut Source, primary: &str) -> Result<()> {
        for (name, statistics) in source.info(primary, "commandstats")?.with_prefix("cmdstat_") {
            let calls = item(statistics, "calls").and_then(|calls| calls.parse().ok()).unwrap_or(0);
            if calls > 0 && !is_supported(name) {
                *self.unsupported_commands.entry(name.to_uppercase().replace('|', " ")).or_default() += calls;
            }
        }
        // Without arguments, these commands start nothing, and their errors show whether the source offers them.
        for reply in source.pipeline(primary, 0, &[command(&["PSYNC"]), command(&["REPLCONF"])])? {
            match reply {
                Reply::Error(why) if !why.contains("wrong number") => self.replication_refused = Some(why.into_owned()),
                _ => {}
            }
        }
        if self.replication_refused.is_none() {
            match psync_permission(&mut source.access.connect(primary)?)? {
                Permission::Granted => {}
                Permission::Denied(why) => self.replication_refused = Some(why),
                Permission::Unknown => self.replication_unknown = true,
            }
        }
        Ok(())
    }

    fn inspect_users(&mut self, source: &mut Source, are_copied: bool) {
        let found = match users::of_source(source) {
            Ok(found) => found,
            Err(error) => return self.not_checked.push(format!("the users, which will not be copied ({error})")),
        };
        self.not_copied.extend(users::default_user_advice(&found).map(str::to_owned));
        for (name, user) in found.into_iter().filter(|(name, _)| name != DEFAULT_USER) {
            let name = Blob(name);
            match user {
                _ if !are_copied => self.not_copied.push(format!("the user {name} is copied only with --users=true")),
                Ok(_) => self.users.push(name),
                Err(why) => self.unsupported_settings.push(format!("the user {name} cannot be copied: {why}")),
            }
        }
    }

    fn inspect_events(&mut self, source: &mut Source) {
        match Events::of_source(source) {
            Ok(events) => {
                self.notify_keyspace_events = Some(events.known.to_string());
                self.unsupported_settings.extend(events.problem());
            }
            Err(error) => self.not_checked.push(format!("notify-keyspace-events, which will not be copied ({error})")),
        }
    }

    fn inspect_left_behind(&mut self, source: &mut Source) {
        self.left_behind = LeftBehind::of(source);
        self.search_indexes = self.left_behind.index_names().cloned().map(Blob).collect();
        self.not_copied.extend(self.left_behind.notes.iter().cloned());
        self.not_checked.extend(self.left_behind.unknown.iter().cloned());
    }

    fn inspect_keys(&mut self, source: &mut Source, primary: &str, database: u64, keys: Vec<Bytes>) -> Result<()> {
        let commands: Vec<_> = keys.iter().map(|key| command(&[b"TYPE", &key[..]])).collect();
        let (mut commands_for_size, mut element_sizes) = (Vec::new(), Vec::new());
        for (key, reply) in keys.into_iter().zip(source.pipeline(primary, database, &commands)?) {
            let type_name = match reply {
                Reply::Simple(name) if name != "none" => name.into_owned(),
                Reply::Error(why) => return Err(Error::refusal(&why)),
                _ => continue,
            };
            *self.keys.entry(database).or_default() += 1;
            let Some(descriptor) = kind_named(&type_name).map(Kind::descriptor) else {
                self.unsupported_types.entry(type_name).or_insert(Examples { keys: 0, example: Blob(key) }).keys += 1;
                continue;
            };
            *self.types.entry(type_name).or_default() += 1;
            let length = descriptor.length_command;
            commands_for_size.extend([command(&[&b"MEMORY"[..], b"USAGE", &key]), command(&[length.as_bytes(), &key])]);
            element_sizes.push(descriptor.extra_element_bytes);
        }
        let replies = source.pipeline(primary, database, &commands_for_size)?;
        self.estimated_bytes +=
            replies.chunks(2).zip(element_sizes).map(|(pair, size)| estimate(pair, size)).sum::<u64>();
        Ok(())
    }

    fn problems(&self) -> Vec<String> {
        let types = self.unsupported_types.iter().map(|(name, Examples { keys, example })| {
            format!("{keys} keys have the unsupported type {name}, such as {example}")
        });
        let commands = self.unsupported_commands.iter();
        let commands = commands.map(|(name, calls)| format!("the unsupported command {name} was called {calls} times"));
        let others = self.unmapped_databases.iter().chain(&self.unsupported_settings).cloned();
        types.chain(commands).chain(self.left_behind.problems()).chain(others).collect()
    }

    fn render(&self) -> String {
        let keys: Vec<_> = self.keys.iter().map(|(database, keys)| format!("{keys} in database {database}")).collect();
        let types: Vec<_> = self.types.iter().map(|(name, keys)| format!("{keys} {name}")).collect();
        let list = |items: Vec<String>| if items.is_empty() { "none".to_owned() } else { items.join(", ") };
        let [once, twice] = [1, 2].map(|replicas| HumanBytes(self.estimated_bytes * replicas));
        let mut lines = vec![
            format!("source: {}, {} shards, {} function libraries", self.source, self.shards, self.libraries),
            format!("keys: {}", list(keys)),
            format!("types: {}", list(types)),
            format!("memory: about {once} for each replica, so {twice} in a mesh with two"),
            match &self.replication_refused {
                Some(why) => format!("replication: forbidden, so the copy will not be live ({why})"),
                None if self.replication_unknown => {
                    "replication: unknown, because the user cannot run ACL DRYRUN".to_owned()
                }
                None => "replication: allowed".to_owned(),
            },
        ];
        lines.push(format!("users to copy: {}", list(self.users.iter().map(Blob::to_string).collect())));
        let events = self.notify_keyspace_events.iter().filter(|events| !events.is_empty());
        lines.extend(events.map(|events| format!("notify-keyspace-events: {events}")));
        lines.extend(self.not_copied.iter().map(|what| format!("note: {what}")));
        lines.extend(self.not_checked.iter().map(|what| format!("not checked: {what}")));
        lines.extend(self.problems().iter().map(|problem| format!("problem: {problem}")));
        lines.extend(self.problems().is_empty().then(|| "no problems found in what was checked".to_owned()));
        lines.join("\n")
    }
}

enum Permission {
    Granted,
    Denied(String),
    Unknown,
}

/// Whether the user's ACL rules allow `PSYNC`. A server checks them only for a command with the right number of arguments.
fn psync_permission(client: &mut Client) -> Result<Permission> {
    let mut ask = |arguments: &[&str]| client.ask(arguments).map_err(Error::source);
    if let Reply::Bulk(user) = ask(&["ACL", "WHOAMI"])? {
        match ask(&["ACL", "DRYRUN", &String::from_utf8_lossy(&user), "PSYNC", "?", "-1"])? {
            Reply::Bulk(why) => return Ok(Permission::Denied(format!("NOPERM {}", String::from_utf8_lossy(&why)))),
            Reply::Simple(_) => return Ok(Permission::Granted),
            _ => {}
        }
    }
    // PSYNC is sent only once the transaction is known to be open, so it cannot start a synchronization.
    if !matches!(ask(&["MULTI"])?, Reply::Simple(_)) {
        return Ok(Permission::Unknown);
    }
    let reply = ask(&["PSYNC", "?", "-1"])?;
    ask(&["DISCARD"])?;
    Ok(match reply {
        Reply::Error(why) if why.starts_with("NOPERM") => Permission::Denied(why.into_owned()),
        Reply::Simple(_) => Permission::Granted,
        // Since Redis 7.0, PSYNC is refused in a transaction before the ACL rules are checked, so the reply reveals nothing.
        _ => Permission::Unknown,
    })
}

/// Estimates a key's memory in keyval from the replies to `MEMORY USAGE` and its length command. If the source forbids `MEMORY
/// USAGE`, the length is used instead.
fn estimate(replies: &[Reply], element_bytes: u64) -> u64 {
    let [usage, length] =
        [0, 1].map(|index| if let Reply::Integer(number) = replies[index] { number as u64 } else { 0 });
    usage.max(length) + if length > MAX_PACKED_ELEMENTS { length * element_bytes } else { 0 }
}

/// Whether keyval has this command, or applications do not need it. `name` is as in `INFO commandstats`, such as `client|list`.
fn is_supported(name: &str) -> bool {
    let (name, subcommand) = name.split_once('|').map_or((name, None), |(name, subcommand)| (name, Some(subcommand)));
    let has_subcommand = |spec: &keyval_dispatch::Spec| {
        spec.subcommands.is_empty() || subcommand.is_none_or(|name| spec.subcommand(name.as_bytes()).is_some())
    };
    ADMINISTRATIVE.split_whitespace().any(|known| known.eq_ignore_ascii_case(name))
        || keyval_dispatch::lookup(name.as_bytes()).is_some_and(has_subcommand)
}
