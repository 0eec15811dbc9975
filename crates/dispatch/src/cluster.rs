//! `CLUSTER`: presents the dictionary to Redis Cluster clients.
//!
//! `roles` decides which nodes are shown as replicas. While every node is a primary, `CLUSTER
//! SLOTS` after `READONLY` still adds a slot's other replicas if they serve reads. Adjacent ranges
//! with the same head form one run. Addresses are those of the cluster ports, whichever port was
//! asked, and are spelled as in `MOVED`. A node without an address is left out.
//!
//! A reply depends only on the dictionary and the asked node, so it may be cached until either changes.

pub(crate) mod roles;

use std::collections::BTreeMap;

use bytes::Bytes;

use self::roles::{OFFSET, Roles, future_primaries};
pub use self::roles::{has_single_head, heads_a_slot};
use super::action::{CommandOutcome, ran};
use super::errors;
use super::help::help;
use super::spec::{DEFAULTS, Flags, Spec, Work, data_subcommand};
use super::view::View;
use keyval_control::availability::Availability;
use keyval_control::election::Published;
use keyval_messages::client::Reply;
use keyval_messages::ownership::{Member, MemberState, Role};
use keyval_types::{MeshId, NodeId, SLOTS, Slot};

const CLUSTER: Spec = Spec { group: "cluster", since: "3.0.0", flags: Flags::STALE, ..DEFAULTS };
const MAP: Spec = Spec {
    arity: 2,
    flags: Flags::LOADING.and(Flags::STALE),
    tips: &["nondeterministic_output"],
    complexity: "O(N) in the number of ranges",
    ..CLUSTER
};
const NOT_OURS: Spec = Spec {
    arity: -2,
    flags: Flags::STALE.and(Flags::ADMIN).and(Flags::NO_ASYNC_LOADING),
    summary: "Not needed in Keyval. The error reply names the alternative.",
    work: Work::Connection(|_, _, arguments| refuse_administration(arguments)),
    ..CLUSTER
};
const REPLICAS: Spec = Spec {
    arity: 3,
    flags: Flags::STALE.and(Flags::ADMIN),
    tips: MAP.tips,
    summary: "Returns the replicas of a node, which has some only if it heads all slots.",
    complexity: "O(N) in the number of nodes",
    work: Work::Connection(|_, view, args| ran(replicas(view, &args[2]))),
    ..CLUSTER
};

/// This family's part of the table.
pub(super) const COMMANDS: &[Spec] = &[Spec {
    name: "cluster",
    arity: -2,
    flags: Flags::NONE,
    summary: "A container for cluster commands.",
    complexity: "See the subcommands",
    subcommands: SUBCOMMANDS,
    ..CLUSTER
}];

const SUBCOMMANDS: &[Spec] = &[
    Spec {
        name: "cluster|slots",
        summary: "Returns the mapping of slots to their heads.",
        work: Work::Connection(|state, view, _| ran(slots(view, state.readonly))),
        ..MAP
    },
    Spec {
        name: "cluster|shards",
        since: "7.0.0",
        summary: "Returns each head with its slots.",
        work: Work::Connection(|_, view, _| ran(shards(view))),
        ..MAP
    },
    Spec {
        name: "cluster|nodes",
        summary: "Returns the nodes and their slots, one node per line.",
        work: Work::Connection(|_, view, _| ran(nodes(view))),
        ..MAP
    },
    Spec {
        name: "cluster|info",
        summary: "Returns the state of the cluster.",
        work: Work::Connection(|_, view, _| Reply::Verbatim(info(view)).into()),
        ..MAP
    },
    Spec {
        name: "cluster|myid",
        arity: 2,
        flags: MAP.flags,
        summary: "Returns the ID of this node.",
        work: Work::Connection(|_, view, _| Reply::text(own_hex(view)).into()),
        ..CLUSTER
    },
    Spec {
        name: "cluster|keyslot",
        arity: 3,
        summary: "Returns the hash slot of a key.",
        complexity: "O(N) in the length of the key",
        work: Work::Connection(|_, _, arguments| Reply::Integer(Slot::of_key(&arguments[2]).0.into()).into()),
        ..CLUSTER
    },
    data_subcommand("cluster|countkeysinslot"),
    data_subcommand("cluster|getkeysinslot"),
    data_subcommand("cluster|slot-stats"),
    Spec {
        name: "cluster|myshardid",
        since: "7.2.0",
        summary: "Returns the ID of this node, or of its primary if it is shown as a replica.",
        work: Work::Connection(|_, view, _| Reply::text(shard_hex(view)).into()),
        ..MAP
    },
    Spec { name: "cluster|replicas", since: "5.0.0", ..REPLICAS },
    Spec { name: "cluster|slaves", deprecated: Some(("5.0.0", "`CLUSTER REPLICAS`")), ..REPLICAS },
    Spec {
        name: "cluster|count-failure-reports",
        summary: "Returns 1 if a node is suspect, and otherwise 0.",
        work: Work::Connection(|_, view, args| {
            ran(find_node(view, &args[2])
                .map(|member| Reply::Integer((member.standing == MemberState::Suspect).into())))
        }),
        ..REPLICAS
    },
    Spec {
        name: "cluster|links",
        arity: 2,
        tips: MAP.tips,
        since: "7.0.0",
        summary: "Returns no links, because there is no cluster bus.",
        work: Work::Connection(|_, _, _| Reply::Array(Vec::new()).into()),
        ..CLUSTER
    },
    Spec {
        name: "cluster|getslotmigrations",
        arity: 2,
        since: "9.0.0",
        summary: "Returns no migrations, because clients never see one.",
        work: Work::Connection(|_, _, _| Reply::Array(Vec::new()).into()),
        ..NOT_OURS
    },
    Spec { name: "cluster|meet", arity: -4, ..NOT_OURS },
    Spec { name: "cluster|addslots", arity: -3, ..NOT_OURS },
    Spec { name: "cluster|addslotsrange", arity: -4, since: "7.0.0", ..NOT_OURS },
    Spec { name: "cluster|delslots", arity: -3, ..NOT_OURS },
    Spec { name: "cluster|delslotsrange", arity: -4, since: "7.0.0", ..NOT_OURS },
    Spec { name: "cluster|setslot", arity: -4, ..NOT_OURS },
    Spec { name: "cluster|set-config-epoch", arity: 3, ..NOT_OURS },
    Spec { name: "cluster|replicate", arity: -3, ..NOT_OURS },
    Spec { name: "cluster|failover", ..NOT_OURS },
    Spec { name: "cluster|forget", arity: 3, ..NOT_OURS },
    Spec { name: "cluster|reset", flags: Flags::STALE.and(Flags::ADMIN).and(Flags::NOSCRIPT), ..NOT_OURS },
    Spec {
        name: "cluster|help",
        arity: 2,
        flags: Flags::LOADING.and(Flags::STALE),
        since: "5.0.0",
        summary: "Lists the subcommands.",
        work: Work::Connection(|_, _, _| help(SUBCOMMANDS)),
        ..CLUSTER
    },
];

/// A run of slots, first and last.
type Run = (u16, u16);

/// A node's id in the 40 hexadecimal digits that clients expect: 24 of the mesh's, then the node's own.
pub fn node_hex(mesh: MeshId, node: NodeId) -> String {
    format!("{:024x}{:016x}", mesh.0 >> 32, node.0)
}

/// Host and port of an address. An IPv6 host loses its brackets.
pub fn host_and_port(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    Some((host, port.parse().ok()?)).filter(|(host, _)| !host.is_empty())
}

/// The target of `MOVED` for a slot: the cluster port of its head, if there is a head with an address.
pub fn head_address(published: &Published, slot: Slot) -> Option<&str> {
    let dictionary = &published.dictionary;
    let head = dictionary.chain(slot.range(dictionary.sharded_ranges())).head()?;
    let address = dictionary.roster.get(&head.node)?.node.addresses.cluster.as_str();
    host_and_port(address).map(|_| address)
}

/// The runs of slots in order, each with its head and, if `with_others`, the other replicas that serve reads.
fn runs(published: &Published, with_others: bool) -> Vec<(Run, Vec<&Member>)> {
    let dictionary = &published.dictionary;
    let ranges = dictionary.sharded_ranges();
    let mut runs: Vec<(Run, Vec<&Member>)> = Vec::new();
    for (range, chain) in dictionary.sharded() {
        let Some(head) = chain.head() else { continue };
        let others = chain.serving().filter(|other| with_others && other.node != head.node);
        let members = std::iter::once(head).chain(others).filter_map(|holder| dictionary.roster.get(&holder.node));
        let members: Vec<&Member> =
            members.filter(|member| host_and_port(&member.node.addresses.cluster).is_some()).collect();
        if members.first().is_none_or(|first| first.node.id != head.node) {
            continue;
        }
        let (Slot(first), Slot(last)) = range.slots(ranges);
        match runs.last_mut() {
            Some((run, before)) if are_same(before, &members) && run.1 + 1 == first => run.1 = last,
            _ => runs.push(((first, last), members)),
        }
    }
    runs
}

fn are_same(some: &[&Member], others: &[&Member]) -> bool {
    some.iter().map(|member| member.node.id).eq(others.iter().map(|member| member.node.id))
}

fn runs_by_node(published: &Published) -> BTreeMap<NodeId, Vec<Run>> {
    let mut by_node: BTreeMap<NodeId, Vec<Run>> = BTreeMap::new();
    for (run, members) in runs(published, false) {
        by_node.entry(members[0].node.id).or_default().push(run);
    }
    by_node
}

fn published(view: &View) -> Result<&Published, Reply> {
    view.published.as_deref().ok_or_else(errors::joining)
}

/// The node with this id, as `CLUSTER NODES` spells it.
fn find_node<'a>(view: &'a View, id: &[u8]) -> Result<&'a Member, Reply> {
    let dictionary = &published(view)?.dictionary;
    let found = dictionary.roster.values().find(|member| node_hex(dictionary.mesh, member.node.id).as_bytes() == id);
    found.ok_or_else(|| Reply::error(format!("ERR Unknown node {}", String::from_utf8_lossy(&id[..id.len().min(128)]))))
}

fn own_hex(view: &View) -> String {
    node_hex(view.mesh().unwrap_or(MeshId(0)), view.me.node)
}

fn shard_hex(view: &View) -> String {
    let primary = Roles::of(view).map_or(view.me.node, |roles| roles.primary.node.id);
    node_hex(view.mesh().unwrap_or(MeshId(0)), primary)
}

fn slots(view: &View, readonly: bool) -> Result<Reply, Reply> {
    let published = published(view)?;
    let mesh = published.dictionary.mesh;
    let node = |member: &Member| {
        let (host, port) = host_and_port(&member.node.addresses.cluster)?;
        Some(Reply::Array(vec![
            Reply::text(host),
            Reply::Integer(port.into()),
            Reply::text(node_hex(mesh, member.node.id)),
            Reply::Map(Vec::new()),
        ]))
    };
    let descriptions = match Roles::of(view) {
        Some(roles) => {
            let members = std::iter::once(roles.primary).chain(roles.available_replicas());
            vec![((0, SLOTS - 1), members.collect())]
        }
        None => {
            let mut runs = runs(published, readonly && published.dictionary.settings.read_any.is_some());
            for drone in future_primaries(&published.dictionary) {
                for (_, members) in &mut runs {
                    if members.iter().all(|member| member.node.id != drone.node.id) {
                        members.push(drone);
                    }
                }
            }
            runs
        }
    };
    let descriptions = descriptions.into_iter().map(|((first, last), members)| {
        let slots = [Reply::Integer(first.into()), Reply::Integer(last.into())];
        Reply::Array(slots.into_iter().chain(members.into_iter().filter_map(node)).collect())
    });
    Ok(Reply::Array(descriptions.collect()))
}

fn shards(view: &View) -> Result<Reply, Reply> {
    let published = published(view)?;
    let roles = Roles::of(view);
    let replicas = roles.as_ref().map_or(&[][..], |roles| roles.replicas.as_slice());
    let offset = if roles.is_some() { OFFSET } else { 0 };
    let descriptions = runs_by_node(published).into_iter().filter_map(|(node, runs)| {
        let member = published.dictionary.roster.get(&node)?;
        let slots = runs.into_iter().flat_map(|(first, last)| [first, last]);
        let slots = slots.map(|slot| Reply::Integer(slot.into())).collect();
        let mut nodes = vec![described(published, member, "master", offset)?];
        nodes.extend(replicas.iter().filter_map(|replica| described(published, replica, "replica", offset)));
        Some(Reply::Map(vec![(Reply::text("slots"), Reply::Array(slots)), (Reply::text("nodes"), Reply::Array(nodes))]))
    });
    Ok(Reply::Array(descriptions.collect()))
}

fn described(published: &Published, member: &Member, role: &str, offset: i64) -> Option<Reply> {
    let (host, port) = host_and_port(&member.node.addresses.cluster)?;
    let health = if member.serves() { "online" } else { "fail" };
    let fields = [
        ("id", Reply::text(node_hex(published.dictionary.mesh, member.node.id))),
        ("port", Reply::Integer(port.into())),
        ("ip", Reply::text(host)),
        ("endpoint", Reply::text(host)),
        ("role", Reply::text(role)),
        ("replication-offset", Reply::Integer(offset)),
        ("health", Reply::text(health)),
    ];
    Some(Reply::Map(fields.into_iter().map(|(name, value)| (Reply::text(name), value)).collect()))
}

/// `CLUSTER NODES`: every drone, with or without slots, and the asked node even if it is a witness.
fn nodes(view: &View) -> Result<Reply, Reply> {
    let published = published(view)?;
    let by_node = runs_by_node(published);
    let primary = Roles::of(view).map(|roles| roles.primary.node.id);
    let mut text = String::new();
    for member in published.dictionary.roster.values() {
        let is_me = member.node.id == view.me.node;
        if !is_me && member.node.role != Role::Drone {
            continue;
        }
        let line = match primary {
            Some(primary) if primary != member.node.id => replica_line(published, member, is_me, primary),
            _ => primary_line(published, member, is_me, by_node.get(&member.node.id).map_or(&[][..], |runs| runs)),
        };
        text.extend(line.map(|line| line + "\n"));
    }
    if view.member().is_none() {
        let (host, port) = host_and_port(&view.me.addresses.cluster).unwrap_or_default();
        let role = match primary {
            Some(primary) => format!("slave {}", node_hex(published.dictionary.mesh, primary)),
            None => "master -".to_owned(),
        };
        text += &format!("{} {host}:{port}@0 myself,{role} 0 0 0 connected\n", own_hex(view));
    }
    Ok(Reply::Verbatim(text))
}

/// `CLUSTER REPLICAS`: the lines of `CLUSTER NODES` for the replicas of a node.
fn replicas(view: &View, id: &[u8]) -> Result<Reply, Reply> {
    let node = find_node(view, id)?.node.id;
    let Some(roles) = Roles::of(view) else { return Ok(Reply::Array(Vec::new())) };
    if node != roles.primary.node.id {
        return Err(Reply::error("ERR The specified node is not a master"));
    }
    let published = published(view)?;
    let line = |replica: &&Member| replica_line(published, replica, replica.node.id == view.me.node, node);
    Ok(Reply::Array(roles.replicas.iter().filter_map(line).map(Reply::text).collect()))
}

/// The id and the addresses, with which a line of `CLUSTER NODES` begins.
fn line_start(published: &Published, member: &Member) -> Option<String> {
    let id = node_hex(published.dictionary.mesh, member.node.id);
    let (host, port) = host_and_port(&member.node.addresses.cluster)?;
    let bus = host_and_port(&member.node.addresses.peer).map_or(0, |(_, port)| port);
    Some(format!("{id} {host}:{port}@{bus}"))
}

fn primary_line(published: &Published, member: &Member, is_me: bool, runs: &[Run]) -> Option<String> {
    let (flags, link) = match (is_me, member.standing) {
        (true, _) => ("myself,master", "connected"),
        (false, MemberState::Suspect) => ("master,fail?", "disconnected"),
        (false, _) => ("master", "connected"),
    };
    let epoch = config_epoch(published, member.node.id);
    let mut line = format!("{} {flags} - 0 0 {epoch} {link}", line_start(published, member)?);
    for (first, last) in runs {
        line += &if first == last { format!(" {first}") } else { format!(" {first}-{last}") };
    }
    Some(line)
}

fn replica_line(published: &Published, member: &Member, is_me: bool, primary: NodeId) -> Option<String> {
    // Some clients insist on connecting to every replica that is not flagged `fail`.
    let (flags, link) = match (is_me, member.serves()) {
        (true, _) => ("myself,slave", "connected"),
        (false, true) => ("slave", "connected"),
        (false, false) => ("slave,fail", "disconnected"),
    };
    let epoch = config_epoch(published, primary);
    let primary = node_hex(published.dictionary.mesh, primary);
    Some(format!("{} {flags} {primary} 0 0 {epoch} {link}", line_start(published, member)?))
}

/// The node's `config-epoch`: the last dictionary version that changed a range that it heads.
fn config_epoch(published: &Published, node: NodeId) -> u64 {
    let headed = published.dictionary.sharded().filter(|(_, chain)| chain.head().is_some_and(|head| head.node == node));
    headed.map(|(_, chain)| chain.changed.0).max().unwrap_or(0)
}

/// A slot that is failing over counts as `pfail`. Any other slot that is not served counts as `fail`, and fails the cluster.
fn info(view: &View) -> String {
    let Some(published) = view.published.as_deref() else { return info_lines("fail", 0, 0, 0, 1, 0, 0) };
    let dictionary = &published.dictionary;
    let availability =
        Availability::new(published, view.facts.as_ref().is_some_and(|facts| facts.commander_lease_expired));
    let width = usize::from(SLOTS) / dictionary.sharded_ranges();
    let (mut ok, mut pfail, mut fail) = (0, 0, 0);
    for (_, chain) in dictionary.sharded() {
        if availability.is_served(chain) {
            ok += width;
        } else if availability.can_fail_over(chain) {
            pfail += width;
        } else {
            fail += width;
        }
    }
    let state = if fail == 0 { "ok" } else { "fail" };
    let size = runs_by_node(published).len();
    info_lines(state, ok, pfail, fail, dictionary.roster.len(), size, dictionary.version.0)
}

fn info_lines(state: &str, ok: usize, suspect: usize, fail: usize, nodes: usize, size: usize, epoch: u64) -> String {
    format!(
        "cluster_state:{state}\r\ncluster_slots_assigned:{}\r\ncluster_slots_ok:{ok}\r\ncluster_slots_pfail:{suspect}\r\n\
         cluster_slots_fail:{fail}\r\ncluster_known_nodes:{nodes}\r\ncluster_size:{size}\r\ncluster_current_epoch:{epoch}\r\n\
         cluster_my_epoch:{epoch}\r\ncluster_stats_messages_sent:0\r\ncluster_stats_messages_received:0\r\n\
         total_cluster_links_buffer_limit_exceeded:0\r\n",
        ok + suspect + fail,
    )
}

/// Refuses a subcommand that administers a Redis Cluster, and says how a mesh does that job.
fn refuse_administration(arguments: &[Bytes]) -> CommandOutcome {
    let name = String::from_utf8_lossy(&arguments[1]).to_ascii_uppercase();
    let instead = match name.as_str() {
        "MEET" => "nodes join automatically (mesh.join); `keyval ctl nodes` lists them",
        "REPLICATE" => "replicas are created according to replication.factor; `keyval ctl map` shows them",
        "FAILOVER" => "failover is automatic; `keyval ctl step-down` changes the commander",
        "FORGET" | "RESET" => "`keyval ctl drop NODE` removes a node from the roster",
        "SET-CONFIG-EPOCH" => "the dictionary manages epochs; `keyval ctl status` shows its version",
        _ => "the commander assigns slots automatically; `keyval ctl map` shows them",
    };
    Reply::error(format!("ERR CLUSTER {name} is not needed in Keyval: {instead}")).into()
}
