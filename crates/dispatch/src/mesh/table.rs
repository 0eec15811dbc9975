//! The table entries of `MESH`, for ACL rules and `COMMAND`. The handlers are in the other files of this folder.

use crate::spec::{DEFAULTS, Flags, Join, Route, Spec, Work};

const QUERY: Spec = Spec {
    arity: -2,
    flags: Flags::NOSCRIPT.and(Flags::LOADING).and(Flags::STALE),
    group: "mesh",
    since: "0.1.0",
    complexity: "O(N) in the number of nodes or ranges",
    work: Work::Mesh,
    ..DEFAULTS
};
/// The defaults of the subcommands that are routed to the heads of ranges, like reads.
const COPY: Spec = Spec { flags: Flags::READONLY.and(Flags::ADMIN).and(Flags::NOSCRIPT), ..QUERY };
const ORDER: Spec = Spec { flags: QUERY.flags.and(Flags::ADMIN), complexity: "O(1)", ..QUERY };
/// Shows keys and values, whatever key patterns the user has.
const REVEALING: Spec = Spec { flags: ORDER.flags, since: "0.2.0", ..QUERY };

/// This family's part of the table.
pub(crate) const COMMANDS: &[Spec] = &[Spec {
    name: "mesh",
    flags: Flags::NONE,
    summary: "A container for mesh administration commands.",
    complexity: "See the subcommands",
    work: Work::Subcommands,
    subcommands: &[
        Spec {
            name: "mesh|status",
            summary: "Returns the health of the mesh, its problems and what it is doing about them.",
            ..QUERY
        },
        Spec { name: "mesh|nodes", summary: "Lists the roster.", ..QUERY },
        Spec { name: "mesh|map", summary: "Returns the replicas of each range.", ..QUERY },
        Spec { name: "mesh|locate", arity: -3, summary: "Returns the replicas of a key.", complexity: "O(1)", ..QUERY },
        Spec { name: "mesh|explain", arity: -3, summary: "Explains the state of a range, slot or node.", ..QUERY },
        Spec {
            name: "mesh|verify",
            summary: "Checks that all replicas have the same data.",
            complexity: "O(N) in the number of keys",
            ..QUERY
        },
        Spec {
            name: "mesh|check",
            arity: 2,
            summary: "Checks the integrity of this node's archive.",
            complexity: "O(N) in the number of keys of the node",
            ..ORDER
        },
        Spec { name: "mesh|watch", summary: "Returns new events.", ..QUERY },
        Spec {
            name: "mesh|incidents",
            since: "0.3.0",
            summary: "Returns the failures and planned changes, or one of them with its events.",
            ..QUERY
        },
        Spec { name: "mesh|top", arity: 2, since: "0.2.0", summary: "Returns the counters of every node.", ..QUERY },
        Spec { name: "mesh|slowlog", summary: "Returns the slow log of every node.", ..REVEALING },
        Spec {
            name: "mesh|hotkeys",
            summary: "Returns the most used and the largest keys of every node.",
            ..REVEALING
        },
        Spec {
            name: "mesh|prefixes",
            since: "0.7.0",
            summary: "Returns the memory and the keys of the largest key prefixes that the user may read.",
            complexity: "O(N) in the number of keys, which are scanned in the background",
            ..ORDER
        },
        Spec {
            name: "mesh|load",
            since: "0.7.0",
            summary: "Returns the commands of the last minute, by client and by command.",
            complexity: "O(N) in the number of clients",
            ..ORDER
        },
        Spec { name: "mesh|stepdown", summary: "Transfers leadership, optionally to a given node.", ..ORDER },
        Spec {
            name: "mesh|takeover",
            arity: 3,
            summary: "Makes this node the only voter after a permanent loss of most voters.",
            ..ORDER
        },
        Spec {
            name: "mesh|drop",
            arity: -3,
            summary: "Removes a node whose process has exited from the roster.",
            ..ORDER
        },
        Spec { name: "mesh|drain", arity: -3, summary: "Moves all ranges off a node, then removes it.", ..ORDER },
        Spec { name: "mesh|abort", arity: 3, summary: "Cancels the drain of a node.", ..ORDER },
        Spec { name: "mesh|rebalance", summary: "Lists the moves in progress and retries postponed ones.", ..ORDER },
        Spec { name: "mesh|promote", arity: 3, summary: "Makes a node a voter.", ..ORDER },
        Spec { name: "mesh|demote", arity: 3, summary: "Makes a node a non-voter.", ..ORDER },
        Spec { name: "mesh|weight", arity: 4, summary: "Overrides the weight of a node.", ..ORDER },
        Spec { name: "mesh|zone", arity: 4, summary: "Overrides the zone of a node.", ..ORDER },
        Spec { name: "mesh|configure", arity: 4, summary: "Changes a mesh-wide setting.", ..ORDER },
        Spec {
            name: "mesh|settings",
            arity: 2,
            since: "0.3.0",
            summary: "Returns the mesh-wide settings, memory rules and key groups that a backup includes.",
            complexity: "O(N) in the number of settings and groups",
            ..REVEALING
        },
        Spec {
            name: "mesh|indexes",
            arity: 2,
            since: "0.4.0",
            summary: "Returns the database, definition and aliases of every search index.",
            complexity: "O(N) in the size of the definitions",
            ..REVEALING
        },
        Spec {
            name: "mesh|group",
            arity: -3,
            since: "0.3.0",
            summary: "Lists or changes the key groups, whose keys live in one range.",
            complexity: "O(N) in the number of groups; their keys move in the background",
            ..REVEALING
        },
        Spec {
            name: "mesh|memory",
            arity: -3,
            since: "0.3.0",
            summary: "Lists or changes the eviction policies and memory limits of databases and key groups.",
            complexity: "O(N) in the number of nodes",
            ..ORDER
        },
        Spec {
            name: "mesh|follow",
            arity: -3,
            summary: "Returns the next piece of a slot's range and the writes since a position.",
            complexity: "O(1) for a piece, O(N) in the number of keys for all",
            work: Work::Head(Route::Slot),
            ..COPY
        },
        Spec {
            name: "mesh|stamps",
            arity: 2,
            summary: "Returns the last write of each range, and whether its writes are paused.",
            complexity: "O(N) in the number of ranges",
            work: Work::Head(Route::Every(Join::Each)),
            ..COPY
        },
        Spec {
            name: "mesh|log",
            arity: -3,
            since: "0.4.0",
            summary: "Returns the recent writes of all shards, or their positions or changed keys at one instant.",
            ..REVEALING
        },
        Spec {
            name: "mesh|flushed",
            arity: -3,
            since: "0.4.0",
            summary: "Lists, reads or erases the flushed keys that this node keeps.",
            ..REVEALING
        },
        Spec {
            name: "mesh|mirror",
            arity: -3,
            since: "0.4.0",
            summary: "Records the progress of a mirror, or lets its connection write to a read-only mesh.",
            ..ORDER
        },
        Spec { name: "mesh|webhook", arity: 3, since: "0.6.0", summary: "Sends a test post to the webhook.", ..ORDER },
        Spec { name: "mesh|pause", arity: -2, summary: "Pauses client writes. Reads continue.", ..ORDER },
        Spec { name: "mesh|resume", arity: -2, summary: "Resumes client writes.", ..ORDER },
        Spec {
            name: "mesh|acceptloss",
            arity: 2,
            since: "0.8.0",
            summary: "Serves the damaged ranges, without their keys.",
            ..ORDER
        },
        Spec { name: "mesh|help", arity: 2, summary: "Lists the subcommands.", ..QUERY },
    ],
    ..QUERY
}];
