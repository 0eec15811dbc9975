//! The names that ACL rules may use.

use keyval_acl::NameKind;
use keyval_engine::commands::category_names;

use crate::table::lookup;

/// Valkey's commands that are missing from the table. Rules may name them, so that an existing ACL file loads.
const VALKEY_COMMANDS: &str = "\
    clusterscan cluster|bumpepoch cluster|cancelslotmigrations cluster|flushslot cluster|flushslots \
    cluster|migrateslots cluster|saveconfig cluster|syncslots debug failover migrate move \
    pfdebug pfselftest psync replconf replicaof restore-asking slaveof swapdb sync";

/// Likewise the commands of Redis 8, and the prefixes of those of its modules.
const REDIS_COMMANDS: &str = "\
    cluster|migration hotkeys hotkeys|get hotkeys|help hotkeys|reset hotkeys|start hotkeys|stop trimslots \
    vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim \
    arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset arnext arop \
    arring arscan arseek arset";
const MODULE_PREFIXES: [&str; 5] = ["ts.", "cf.", "cms.", "topk.", "tdigest."];

fn is_of_other_servers(name: &str) -> bool {
    VALKEY_COMMANDS.split(' ').chain(REDIS_COMMANDS.split(' ')).any(|known| known == name)
        || MODULE_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// The [`Catalog`](keyval_acl::Catalog) of the command table.
pub fn find_name(name: &str) -> Option<NameKind> {
    if let Some(category) = name.strip_prefix('@') {
        return category_names().any(|known| known == category).then_some(NameKind::Simple);
    }
    let spec = match name.split_once('|') {
        Some((parent, own)) => lookup(parent.as_bytes()).and_then(|parent| parent.subcommand(own.as_bytes())),
        None => lookup(name.as_bytes()),
    };
    match spec {
        Some(spec) if !spec.subcommands.is_empty() => Some(NameKind::Container),
        Some(_) => Some(NameKind::Simple),
        None => is_of_other_servers(name).then_some(NameKind::Simple),
    }
}
