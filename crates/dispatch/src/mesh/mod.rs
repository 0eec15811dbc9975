//! `MESH`: the queries and orders of operators, which any node accepts on its client port.
//!
//! A node answers a query at once from the committed state that it knows, without contacting other nodes. If two nodes disagree,
//! the one with the higher version is right. Replies are JSON (`messages::status`). Orders go to the ownership machine, which
//! forwards them to the commander. Everything here is a pure function of a [`View`]. The calling actor assembles the view, and
//! does the waiting for `MESH WATCH`.

mod describe;
mod explain;
mod groups;
mod incidents;
mod indexes;
mod memory;
mod problems;
mod removal;
mod reports;
mod settings;
mod stalls;
mod table;
pub mod usage;
mod watch;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;

use crate::clearance::Clearance;
use keyval_control::backups::{BackupStatus, FullStatus};
use keyval_control::data_size::DataSize;
use keyval_control::spread::ShardsStatus;
use keyval_dictionary::Leases;
use keyval_dictionary::Published;
use keyval_dictionary::event_log::EventLog;
use keyval_dictionary::groups::GroupChange;
use keyval_dictionary::log_entry::is_reserved_setting;
use keyval_messages::client::Reply;
use keyval_messages::heartbeat::{FullNodes, Progress};
use keyval_messages::monitoring::ReportRequest;
use keyval_messages::node::{Forecast, HealthProblem};
use keyval_messages::ownership::{NodeDescriptor, Order};
use keyval_messages::status::{ArchiveCheck, Problem, Status, TlsStatus, Verification};
use keyval_types::{MeshId, NodeId, Now, RangeId, Version};

pub use crate::configuration::unset_value;
pub use describe::{locate, map, nodes};
pub use explain::explain;
pub use groups::{groups_reply, lists_groups};
pub use incidents::recent_losses;
pub use memory::{lists_memory, memory_reply};
pub use problems::problems;
pub use removal::{MapReplicas, drain_warning, drop_warning};
pub use reports::{MAX_REPORT_ENTRIES, count_and_rescan, report_count, reports_reply};
pub use settings::{SavedGroup, SavedRule, SettingsReport};
pub(super) use table::COMMANDS;
pub use watch::{has_new_events, watch_reply};

/// How long a `MESH WATCH` may be held until something happens.
pub const WATCH_TIMEOUT: Duration = Duration::from_secs(1);

/// The state of a node from which it answers `MESH` commands.
#[derive(Clone, Copy)]
pub struct View<'a> {
    /// The current time.
    pub now: Now,
    /// This node, as it announces itself.
    pub me: &'a NodeDescriptor,
    /// The committed state, corrected by what this node observes; none before this node knows a dictionary.
    pub published: Option<&'a Published>,
    /// The leases that this node holds, if it tracks any.
    pub leases: Option<&'a Leases>,
    /// The faults that each node has reported, as far as this node knows.
    pub ailing: &'a BTreeMap<NodeId, Vec<HealthProblem>>,
    /// The last reported progress of range moves.
    pub progress: Option<Progress>,
    /// What the commander expects from the nodes' loads, if anything.
    pub forecast: Option<&'a Forecast>,
    /// The nodes that have reported reaching their memory limit, and their usage in thousandths.
    pub full: &'a FullNodes,
    /// Whether the eviction policy of any database or key group evicts keys at the memory limit.
    pub evicts: bool,
    /// The peer addresses through which this node is trying to join, while it has no mesh.
    pub asking: &'a [String],
    /// Other meshes that have keys in the shared archive and are not writing to it.
    pub idle_meshes: &'a [MeshId],
    /// What is wrong with this node's peer authentication or certificate.
    pub security_problems: &'a [Problem],
    /// The size of this node's data.
    pub data_size: Option<&'a DataSize>,
    /// Advice about this node, which does not count among the problems.
    pub notices: &'a [Problem],
    /// This node's TLS state, if it has a certificate.
    pub tls: Option<&'a TlsStatus>,
    /// The nodes whose wall clocks are far from the commander's, and by how many milliseconds each is ahead.
    pub skewed_clocks: &'a BTreeMap<NodeId, i64>,
    /// The event history.
    pub chronicle: &'a EventLog,
    /// What the reader may learn. [`View::read_with`] lowers it.
    pub clearance: Clearance,
}

impl View<'_> {
    /// Calls `read` with what a user of this clearance may see. For a restricted user, the dictionary has only the public names of key
    /// groups, so no reply that is worded from it can have another.
    pub fn read_with<T>(&self, clearance: Clearance, read: impl FnOnce(&View<'_>) -> T) -> T {
        let public = self.published.filter(|_| clearance == Clearance::Restricted).map(|published| Published {
            dictionary: published.dictionary.with_public_names().into(),
            ..published.clone()
        });
        read(&View { published: public.as_ref().or(self.published), clearance, ..*self })
    }
}

/// What the caller must do for a `MESH` command.
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// Send this reply.
    Reply(Reply),
    /// Pass this to the ownership machine (`Input::Order`), and reply with [`order_reply`] of its result.
    Order(Order),
    /// Have the ownership machine (`Input::Verify`) compare the replicas of this range, or of all ranges, and reply with
    /// [`verify_reply`] of its result.
    Verify(Option<RangeId>),
    /// Read this node's whole archive, and reply with [`check_reply`] of the result.
    Check,
    /// Collect this report from every node, and reply with [`reports_reply`].
    Collect(ReportRequest),
    /// Wait for an event or for [`WATCH_TIMEOUT`], and then reply with [`watch_reply`].
    Watch {
        /// The client's cursor, after which there is no event yet.
        after: u64,
    },
}

const HELP: &[&str] = &[
    "MESH <subcommand> [<arg> ...]. Subcommands are:",
    "STATUS",
    "    Return the health of the mesh: its problems and what it is doing about them.",
    "NODES",
    "    Return the roster: roles, states, shares and addresses.",
    "MAP",
    "    Return the replicas of each range of slots, pinned database and key group, and their states.",
    "LOCATE <key>",
    "    Return the slot, range, replicas and key group of a key.",
    "EXPLAIN <range:N|slot:N|db:N|group:NAME|key:KEY|keys:KEY KEY ...|node:NAME|N|NAME>",
    "    Return the state and recent history of a range, key group, key or node. A bare number is a slot.",
    "VERIFY [<range:N|slot:N|db:N|group:NAME>]",
    "    Compare the replicas of one range, or of all ranges. Clients are served meanwhile.",
    "CHECK",
    "    Check the integrity of this node's archive.",
    "STEPDOWN [<node>]",
    "    Transfer leadership to <node>, or to the most suitable voter.",
    "TAKEOVER <version>",
    "    After a permanent loss of most voters, make this node the only voter, at this dictionary version.",
    "DROP <node>",
    "    Remove a node whose process has exited permanently from the roster.",
    "DRAIN <node> [DRYRUN]",
    "    Move all ranges off a node, then remove it. DRYRUN only lists the moves.",
    "ABORT <node>",
    "    Cancel the drain of a node.",
    "REBALANCE [DRYRUN]",
    "    Retry postponed moves now and list them. DRYRUN only lists them.",
    "PROMOTE <node>",
    "    Make a node a voter, replacing another voter if necessary.",
    "DEMOTE <node>",
    "    Make a node a non-voter.",
    "WEIGHT <node> <number|own>",
    "    Override the weight of a node. With own, the node's own setting applies again.",
    "ZONE <node> <name|none|own>",
    "    Override the zone of a node. With own, the node's own setting applies again.",
    "CONFIGURE <key> <value>",
    "    Change a mesh-wide setting, if it can be changed at runtime.",
    "INDEXES",
    "    Return the database, definition and aliases of every search index.",
    "SETTINGS",
    "    Return the mesh-wide settings, memory rules and key groups that a backup includes.",
    "GROUP ADD <name> <PREFIX <prefix>|KEY <key>> [...]",
    "    Keep these keys of database 0 in one range. They move while clients are served.",
    "GROUP REMOVE <name>",
    "    Spread the keys of a group again. A learned group is also forbidden.",
    "GROUP LIST",
    "    Return the key groups with their sizes and moves, and the cross-range work that has no group.",
    "GROUP KEEP <name>",
    "    Keep the commander from changing or dissolving a learned group.",
    "GROUP <FORBID|ALLOW> <PREFIX <prefix>|KEY <key>> [...]",
    "    Dissolve the learned groups of these keys and learn no others, or withdraw that.",
    "MEMORY SET <DATABASE <number>|GROUP <name>> [POLICY <policy|default>] [LIMIT <bytes|none>]",
    "    Set the eviction policy of a database or key group, or the most that it may take on each node.",
    "MEMORY LIST",
    "    Return those rules, the policies in effect, the memory on the fullest node and the evicted keys.",
    "PAUSE [<milliseconds>]",
    "    Pause client writes in the whole mesh, optionally with a timeout. Reads continue.",
    "RESUME [BRIEF]",
    "    Resume client writes. With BRIEF, only if the pause has a timeout.",
    "ACCEPTLOSS",
    "    Serve the ranges that were damaged in every archive, without their keys.",
    "FOLLOW level:<level>:<range> [<epoch> <sequence> [AFTER <key>|UNTIL <sequence>]]",
    "    Return the next piece of a range and the writes since a position, as CBOR.",
    "STAMPS",
    "    Return the last write of each range, and whether its writes are paused.",
    "LOG <READ <cursors>|CUT>",
    "    Return the writes of all shards after these cursors, or their last writes at one instant, as CBOR.",
    "FLUSHED <LIST|ERASE|READ <worker> <range> <id> [KEY|ELEMENT <key>]|MARK <marks>|MARKS|COMMANDS>",
    "    List the flushes that this node remembers, erase or read their keys, or note which are restored.",
    "MIRROR <REPORT <name> <lag in milliseconds|none>|FORGET <name>|WRITE>",
    "    Record or remove the progress of a mirror, or let this connection write although read_only is set.",
    "WATCH [<after>]",
    "    Return the events after this event number. Waits up to a second for one.",
    "INCIDENTS [<id>]",
    "    Return each failure or planned change with its cause, duration and repair, or one of them with its events.",
    "WEBHOOK TEST",
    "    Send a test post from this node to alerts.webhook.",
    "TOP",
    "    Return every node's counters: commands, errors, hits, latency, clients, memory, CPU and traffic.",
    "SLOWLOG [<count>] [SLOWEST]",
    "    Return the newest entries of every node's slow log (default 10, at most 128 per node), or the slowest of a day.",
    "HOTKEYS [<count>] [RESCAN]",
    "    Return every node's most used and largest keys. RESCAN looks for large keys even if a recent result exists.",
    "PREFIXES [<count>] [RESCAN]",
    "    Return the memory and the keys of the largest key prefixes, and their growth in the last hour.",
    "LOAD [<count>]",
    "    Return the commands of the last minute, by client and by command.",
    "Specify a node by name or id. Replies are JSON.",
];

/// What the caller must do for a `MESH` command, including what an [`Answer`] cannot express.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Do what the answer says.
    Answer(Answer),
    /// Order this change, and reply with [`order_reply`] of the result.
    ChangeGroups(GroupChange),
}

/// Handles a `MESH` command. The arguments start with `MESH` itself.
pub fn dispatch(view: &View<'_>, words: &[Bytes]) -> Action {
    let name = words.get(1).map(|word| word.to_ascii_uppercase()).unwrap_or_default();
    let arguments = words.get(2..).unwrap_or_default();
    let change = match (&name[..], arguments) {
        (b"GROUP", [action, rest @ ..]) => groups::change(action, rest),
        (b"MEMORY", [action, rest @ ..]) => memory::change(action, rest),
        _ => return Action::Answer(answer(view, words)),
    };
    change.map_or_else(|why| Action::Answer(refusal(&why)), Action::ChangeGroups)
}

/// As [`dispatch`], for any subcommand but `GROUP` and `MEMORY`.
pub fn answer(view: &View<'_>, words: &[Bytes]) -> Answer {
    let name = words.get(1).map(|word| word.to_ascii_uppercase()).unwrap_or_default();
    let arguments = words.get(2..).unwrap_or_default();
    match (&name[..], arguments) {
        (b"STATUS", []) => {
            let shards = view.published.map(|published| ShardsStatus::of(&published.dictionary));
            let index_count = view.published.map(|published| published.dictionary.indexes().iter().count());
            let search_indexes = index_count.filter(|count| *count > 0);
            let followers = view.published.map(|it| it.dictionary.operations().followers(view.now.wall_ms));
            let followers = followers.unwrap_or_default();
            json(&FullStatus {
                status: status(view),
                backup: backup_status(view),
                shards,
                search_indexes,
                followers,
                notices: [&incidents::notices(view), view.notices].concat(),
                memory: view.data_size.cloned(),
                last_loss_ms: incidents::last_loss_ms(view),
            })
        }
        (b"NODES", []) => json(&nodes(view)),
        (b"MAP", []) => or_refusal(map(view)),
        (b"LOCATE", [key]) => or_refusal(explain::locate_with_group(view, key)),
        (b"EXPLAIN", [what]) => or_refusal(text(what).and_then(|what| explain::explain_with_group(view, what))),
        (b"VERIFY", []) => match view.published {
            Some(_) => Answer::Verify(None),
            None => refusal(describe::NO_MESH),
        },
        (b"VERIFY", [what]) => match text(what).and_then(|what| explain::range(view, what)) {
            Ok(range) => Answer::Verify(Some(range)),
            Err(why) => refusal(&why),
        },
        (b"CHECK", []) => Answer::Check,
        (b"TAKEOVER", [version]) => match text(version).ok().and_then(|version| version.parse().ok()) {
            Some(version) => Answer::Order(Order::TakeOver { version: Version(version) }),
            None => refusal("ERR value is not an integer or out of range"),
        },
        (b"STEPDOWN", []) => Answer::Order(Order::StepDown { to: None }),
        (b"STEPDOWN", [node]) => order(view, node, |node| Order::StepDown { to: Some(node) }),
        (b"DROP", [node]) => order(view, node, |node| Order::Drop { node }),
        (b"DRAIN", [node]) => order(view, node, |node| Order::Drain { node }),
        (b"DRAIN", [node, word]) if is_dry_run(word) => order(view, node, |node| Order::Preview { drain: Some(node) }),
        (b"ABORT", [node]) => order(view, node, |node| Order::Abort { node }),
        (b"PROMOTE", [node]) => order(view, node, |node| Order::Promote { node }),
        (b"WEIGHT", [node, said]) => match weight(said) {
            Ok(weight) => order(view, node, |node| Order::Weigh { node, weight }),
            Err(why) => refusal(&why),
        },
        (b"ZONE", [node, said]) => match text(said).map(zone) {
            Ok(zone) => order(view, node, |node| Order::Zone { node, zone }),
            Err(why) => refusal(&why),
        },
        (b"CONFIGURE", [key, value]) => configure(key, value).map_or_else(|why| refusal(&why), Answer::Order),
        (b"SETTINGS", []) => or_refusal(settings::report(view)),
        (b"INDEXES", []) => match view.published {
            Some(published) => Answer::Reply(indexes::list(published.dictionary.indexes())),
            None => refusal(describe::NO_MESH),
        },
        (b"DEMOTE", [node]) => order(view, node, |node| Order::Demote { node }),
        (b"REBALANCE", []) => Answer::Order(Order::Rebalance),
        (b"REBALANCE", [word]) if is_dry_run(word) => Answer::Order(Order::Preview { drain: None }),
        (b"PAUSE", []) => Answer::Order(Order::Pause { since_ms: view.now.wall_ms, for_ms: None }),
        (b"PAUSE", [span]) => match text(span).ok().and_then(|span| span.parse().ok()) {
            Some(span) => Answer::Order(Order::Pause { since_ms: view.now.wall_ms, for_ms: Some(span) }),
            None => refusal("ERR value is not an integer or out of range"),
        },
        (b"ACCEPTLOSS", []) => match view.published.map(|it| it.dictionary.operations().damaged_ranges()) {
            Some(ranges) if !ranges.is_empty() => Answer::Order(Order::AcceptLoss(ranges.iter().copied().collect())),
            Some(_) => refusal("REFUSED no range is damaged"),
            None => refusal(describe::NO_MESH),
        },
        (b"RESUME", []) => Answer::Order(Order::Resume),
        (b"RESUME", [word]) if word.eq_ignore_ascii_case(b"brief") => Answer::Order(Order::GoOn),
        (b"WATCH", []) => watch(view, 0),
        (b"WATCH", [after]) => match text(after).ok().and_then(|after| after.parse().ok()) {
            Some(after) => watch(view, after),
            None => refusal("ERR value is not an integer or out of range"),
        },
        (b"INCIDENTS", []) => or_refusal(incidents::list(view)),
        (b"INCIDENTS", [id]) => or_refusal(incidents::details(view, id)),
        (b"TOP", []) => Answer::Collect(ReportRequest::Activity),
        (b"SLOWLOG", [] | [_]) => reports::slow_commands(arguments),
        (b"HOTKEYS", [] | [_] | [_, _]) => reports::keys(arguments),
        (b"HELP", []) | (b"", _) => {
            Answer::Reply(Reply::Array(HELP.iter().map(|line| Reply::Simple((*line).into())).collect()))
        }
        _ => refusal("ERR unknown subcommand or wrong number of arguments for 'MESH'. Try MESH HELP."),
    }
}

/// The health of the mesh, as this node sees it.
pub fn status(view: &View<'_>) -> Status {
    let problems = problems(view);
    let (mesh, term, version) = match view.published {
        Some(published) => {
            (Some(published.dictionary.mesh.to_string()), published.term.0, published.dictionary.version.0)
        }
        None => (None, 0, 0),
    };
    Status {
        me: describe::me(view),
        state: describe::own_state(view).to_owned(),
        mesh,
        term,
        version,
        commander: view.published.and_then(describe::commander),
        nodes: view.published.map(|published| describe::count_nodes(view, published)).unwrap_or_default(),
        ranges: view.published.map(|published| describe::count_ranges(view, published)).unwrap_or_default(),
        progress: view.progress,
        well: !problems.iter().any(|problem| problem.grave),
        problems,
        feature_level: view.published.map(|published| describe::feature_level(&published.dictionary)),
        tls: view.tls.cloned(),
    }
}

fn backup_status(view: &View<'_>) -> Option<BackupStatus> {
    BackupStatus::of(view.published?, view.now.wall_ms)
}

/// The reply for the result of an order.
pub fn order_reply(result: Result<Vec<String>, String>) -> Reply {
    match result {
        Ok(lines) => json_reply(&keyval_messages::status::OrderDone { lines }),
        Err(why) => Reply::error(format!("REFUSED {why}")),
    }
}

/// The reply for the result of `MESH VERIFY`.
pub fn verify_reply(result: Result<Verification, String>) -> Reply {
    match result {
        Ok(verification) => json_reply(&verification),
        Err(why) => Reply::error(format!("REFUSED {why}")),
    }
}

/// The reply for the result of `MESH CHECK`.
pub fn check_reply(result: Result<ArchiveCheck, String>) -> Reply {
    match result {
        Ok(checked) => json_reply(&checked),
        Err(why) => Reply::error(format!("REFUSED {why}")),
    }
}

fn configure(key: &[u8], value: &[u8]) -> Result<Order, String> {
    let key = text(key)?;
    if is_reserved_setting(key) {
        return Err("REFUSED that is no setting".into());
    }
    Ok(Order::Configure { key: key.into(), value: text(value)?.into() })
}

/// Parses a weight. None stands for `own`, the node's own setting.
fn weight(said: &[u8]) -> Result<Option<u32>, String> {
    match text(said)? {
        said if said.eq_ignore_ascii_case("own") => Ok(None),
        said => said.parse().map(Some).map_err(|_| "ERR value is not an integer or out of range".to_owned()),
    }
}

/// Parses a zone. None stands for `own`, the node's own setting, and an empty string for `none`.
fn zone(said: &str) -> Option<String> {
    match said {
        said if said.eq_ignore_ascii_case("own") => None,
        said if said.eq_ignore_ascii_case("none") => Some(String::new()),
        said => Some(said.to_owned()),
    }
}

fn is_dry_run(word: &[u8]) -> bool {
    word.eq_ignore_ascii_case(b"dryrun")
}

fn watch(view: &View<'_>, after: u64) -> Answer {
    if has_new_events(view, after) { Answer::Reply(watch_reply(view, after)) } else { Answer::Watch { after } }
}

fn order(view: &View<'_>, node: &[u8], order: impl FnOnce(NodeId) -> Order) -> Answer {
    let node = text(node).and_then(|name| describe::find_node(view, name));
    node.map_or_else(|why| refusal(&why), |node| Answer::Order(order(node)))
}

fn text(word: &[u8]) -> Result<&str, String> {
    std::str::from_utf8(word).map_err(|_| "ERR the argument is not valid UTF-8".to_owned())
}

fn or_refusal<T: Serialize>(result: Result<T, String>) -> Answer {
    result.map_or_else(|why| refusal(&why), |value| json(&value))
}

fn refusal(why: &str) -> Answer {
    Answer::Reply(Reply::error(why.to_owned()))
}

fn json<T: Serialize>(value: &T) -> Answer {
    Answer::Reply(json_reply(value))
}

fn json_reply<T: Serialize>(value: &T) -> Reply {
    Reply::text(serde_json::to_string(value).expect("plain data always has an encoding"))
}

#[cfg(test)]
mod tests;
