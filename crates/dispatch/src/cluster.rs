//! `CLUSTER`: presents the dictionary to Redis Cluster clients.
//!
//! `roles` decides which endpoints are shown as replicas, and `maps` builds the slot maps.
//!
//! A reply depends only on the dictionary and the asked endpoint, so it may be cached until either changes.

mod maps;
pub(crate) mod roles;

use bytes::Bytes;

use self::maps::{Map, own_id, runs_by_node, shard_id};
use super::action::{CommandOutcome, ran};
use super::help::help;
use super::spec::{DEFAULTS, Flags, Spec, Work, data_subcommand};
use super::view::View;
use keyval_control::availability::Availability;
use keyval_messages::client::Reply;
use keyval_messages::ownership::MemberState;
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
    summary: "Returns the endpoints that are shown as the replicas of a primary.",
    complexity: "O(N) in the number of nodes",
    work: Work::Connection(|_, view, args| ran(Map::of(view).and_then(|map| map.replicas(&args[2])))),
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
        summary: "Returns the mapping of slots to their primaries.",
        work: Work::Connection(|_, view, _| ran(Map::of(view).map(|map| map.slots()))),
        ..MAP
    },
    Spec {
        name: "cluster|shards",
        since: "7.0.0",
        summary: "Returns each primary with its slots.",
        work: Work::Connection(|_, view, _| ran(Map::of(view).map(|map| map.shards()))),
        ..MAP
    },
    Spec {
        name: "cluster|nodes",
        summary: "Returns the nodes and their slots, one node per line.",
        work: Work::Connection(|_, view, _| ran(Map::of(view).map(|map| map.nodes()))),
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
        work: Work::Connection(|_, view, _| Reply::text(own_id(view)).into()),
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
        work: Work::Connection(|_, view, _| Reply::text(shard_id(view)).into()),
        ..MAP
    },
    Spec { name: "cluster|replicas", since: "5.0.0", ..REPLICAS },
    Spec { name: "cluster|slaves", deprecated: Some(("5.0.0", "`CLUSTER REPLICAS`")), ..REPLICAS },
    Spec {
        name: "cluster|count-failure-reports",
        summary: "Returns 1 if a node is suspect, and otherwise 0.",
        work: Work::Connection(|_, view, args| {
            let found = Map::of(view).and_then(|map| map.find(&args[2]));
            ran(found.map(|endpoint| Reply::Integer((endpoint.member.standing == MemberState::Suspect).into())))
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
    let replica_ports = dictionary.roster.keys().filter(|node| roles::replica_address(dictionary, **node).is_some());
    let known = dictionary.roster.len() + replica_ports.count();
    info_lines(state, ok, pfail, fail, known, size, dictionary.version.0)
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
