//! The table entries of `SENTINEL`.

use keyval_messages::client::Reply;

use super::{check_quorum, fail_over, list, own_id, primaries, primary, primary_address};
use crate::help::help;
use crate::spec::{DEFAULTS, Flags, Spec, Work};

const GROUP: &str = "sentinel";

/// Valkey flags these as `admin`. Here an application's own user runs them, and they reveal no more than `CLUSTER NODES`.
const DISCOVERY: Spec = Spec {
    arity: 3,
    flags: Flags::NOSCRIPT.and(Flags::LOADING).and(Flags::STALE),
    group: GROUP,
    since: "2.8.4",
    complexity: "O(N) in the number of nodes",
    ..DEFAULTS
};

const ADDRESS: Spec = Spec {
    summary: "Returns the host and client port of a healthy drone, for any service name.",
    work: Work::Connection(|_, view, _| primary_address(view).into()),
    ..DISCOVERY
};

const PRIMARY: Spec = Spec {
    summary: "Describes the drone that plays the primary, for any service name.",
    work: Work::Connection(|_, view, arguments| primary(view, &arguments[2]).into()),
    ..DISCOVERY
};

const PRIMARIES: Spec = Spec {
    arity: 2,
    summary: "Describes the drone that plays the primary, once for each name in sentinel.names.",
    work: Work::Connection(|_, view, _| primaries(view).into()),
    ..DISCOVERY
};

const REPLICAS: Spec = Spec {
    summary: "Lists the healthy drones other than the primary.",
    work: Work::Connection(|_, view, _| list(view, |report| report.replicas()).into()),
    ..DISCOVERY
};

const fn unsupported(name: &'static str) -> Spec {
    Spec {
        name,
        arity: -2,
        flags: DISCOVERY.flags.and(Flags::ADMIN),
        summary: "Not supported: the mesh monitors itself and fails over by itself.",
        complexity: "O(1)",
        work: Work::Connection(|_, _, arguments| refusal(&arguments[1]).into()),
        ..DISCOVERY
    }
}

fn refusal(subcommand: &[u8]) -> Reply {
    Reply::error(format!(
        "ERR SENTINEL {} is not supported: keyval answers only the discovery commands, because the mesh monitors itself and \
         fails over by itself. Manage it with keyval ctl.",
        String::from_utf8_lossy(subcommand).to_uppercase()
    ))
}

pub(crate) const COMMANDS: &[Spec] = &[Spec {
    name: "sentinel",
    arity: -2,
    flags: Flags::NONE,
    summary: "A container for Sentinel commands.",
    complexity: "See the subcommands",
    subcommands: SUBCOMMANDS,
    ..DISCOVERY
}];

const SUBCOMMANDS: &[Spec] = &[
    Spec { name: "sentinel|get-master-addr-by-name", ..ADDRESS },
    Spec { name: "sentinel|get-primary-addr-by-name", since: "8.0.0", ..ADDRESS },
    Spec { name: "sentinel|master", ..PRIMARY },
    Spec { name: "sentinel|primary", since: "8.0.0", ..PRIMARY },
    Spec { name: "sentinel|masters", ..PRIMARIES },
    Spec { name: "sentinel|primaries", since: "8.0.0", ..PRIMARIES },
    Spec { name: "sentinel|replicas", since: "5.0.0", ..REPLICAS },
    Spec { name: "sentinel|slaves", since: "2.8.0", ..REPLICAS },
    Spec {
        name: "sentinel|sentinels",
        summary: "Lists the healthy drones other than this node.",
        work: Work::Connection(|_, view, _| list(view, |report| report.sentinels()).into()),
        ..DISCOVERY
    },
    Spec {
        name: "sentinel|ckquorum",
        summary: "Checks that this node reaches a majority of the voters.",
        work: Work::Connection(|_, view, _| check_quorum(view).into()),
        ..DISCOVERY
    },
    Spec {
        name: "sentinel|myid",
        arity: 2,
        since: "6.2.0",
        summary: "Returns the ID of this node.",
        complexity: "O(1)",
        work: Work::Connection(|_, view, _| own_id(view).into()),
        ..DISCOVERY
    },
    unsupported("sentinel|config"),
    unsupported("sentinel|debug"),
    Spec {
        summary: "Makes another healthy drone the primary of Sentinel clients.",
        arity: -3,
        complexity: DISCOVERY.complexity,
        work: Work::Connection(|_, view, _| fail_over(view)),
        ..unsupported("sentinel|failover")
    },
    unsupported("sentinel|flushconfig"),
    unsupported("sentinel|info-cache"),
    unsupported("sentinel|is-master-down-by-addr"),
    unsupported("sentinel|is-primary-down-by-addr"),
    unsupported("sentinel|monitor"),
    unsupported("sentinel|pending-scripts"),
    unsupported("sentinel|remove"),
    unsupported("sentinel|reset"),
    unsupported("sentinel|set"),
    unsupported("sentinel|simulate-failure"),
    Spec {
        name: "sentinel|help",
        arity: 2,
        flags: Flags::LOADING.and(Flags::STALE),
        since: "6.2.0",
        summary: "Lists the subcommands.",
        complexity: "O(1)",
        work: Work::Connection(|_, _, _| help(SUBCOMMANDS)),
        ..DISCOVERY
    },
];

/// Whether this is a subcommand of `SENTINEL` that reports on the mesh.
pub fn is_discovery(spec: &Spec) -> bool {
    spec.group == GROUP && !spec.flags.has(Flags::ADMIN) && spec.name != "sentinel|help"
}

/// Whether this is `SENTINEL REPLICAS`, by either name.
pub fn lists_replicas(spec: &Spec) -> bool {
    matches!(spec.name, "sentinel|replicas" | "sentinel|slaves")
}
