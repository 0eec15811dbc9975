//! What the reports about the mesh may tell a user of others' keys, clients and scripts.

use std::collections::BTreeMap;

use keyval_acl::User;
use keyval_engine::commands::permissions::reads_all_data;

/// The error codes of keyval itself, besides `ERR`.
const OWN_CODES: &str = "BUSY BUSYGROUP BUSYKEY CLUSTERDOWN CROSSSLOT DAMAGED DENIED EXECABORT INVALIDOBJ MISCONF MOVED NOAUTH \
    NOGOODSLAVE NOGROUP NOMESH NOPERM NOPROTO NOQUORUM NOSCRIPT NOTBUSY OOM READONLY REFUSED TRYAGAIN UNBLOCKED \
    UNCERTAIN WRONGPASS WRONGTYPE";

/// How much the reports about the mesh, such as its events and `INFO`, may tell a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clearance {
    /// No text that may come from keys, clients or scripts.
    Restricted,
    /// All but the commands, keys and clients of incidents.
    AllKeys,
    /// Everything, because the user may read the slow log.
    Admin,
}

impl Clearance {
    /// The clearance of a user.
    pub fn of(user: &User) -> Self {
        if user.selectors().any(|it| it.allows_command("mesh|slowlog", &["admin", "slow", "dangerous"], None)) {
            Self::Admin
        } else if user.selectors().any(reads_all_data) {
            Self::AllKeys
        } else {
            Self::Restricted
        }
    }
}

/// The counts of errors without the codes that scripts have made up, which may quote data. Those count as `ERR`.
pub fn public_error_counts(errors: &BTreeMap<String, u64>) -> BTreeMap<&str, u64> {
    let mut counts = BTreeMap::new();
    for (code, count) in errors {
        *counts.entry(OWN_CODES.split(' ').find(|own| own == code).unwrap_or("ERR")).or_default() += count;
    }
    counts
}
