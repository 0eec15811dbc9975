//! The plain and the stored size of a node's data, and what operators are advised because of them.

use keyval_messages::status::Problem;
use serde::{Deserialize, Serialize};

use keyval_dictionary::groups::show_bytes;

/// An embedded archive may take this many times the plain data (docs/sizing.md).
const DISK_FACTOR: u64 = 5;

/// The keys and values of all replicas on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataSize {
    /// `memory.compress` in effect.
    pub compress: String,
    /// The memory that they would take without compression.
    pub plain_bytes: u64,
    /// The memory that they take.
    pub stored_bytes: u64,
    /// About how much compression has yet to free, or would free if it were on.
    pub compressible_bytes: u64,
}

impl DataSize {
    /// The sizes as a line of `keyval ctl status`.
    pub fn describe(&self) -> String {
        let [plain, stored] = [self.plain_bytes, self.stored_bytes].map(show_bytes);
        format!("{plain} plain, {stored} stored on this node; memory.compress is {}", self.compress)
    }

    /// The advice to turn compression on. `consequence` names what happens at the memory limit.
    pub fn compression_notice(&self, node: &str, consequence: &str) -> Problem {
        let [freed, stored] = [self.compressible_bytes, self.stored_bytes].map(show_bytes);
        Problem {
            code: "compression-off".into(),
            grave: false,
            what: format!(
                "compression would free about {freed} of the {stored} on {node}, and so put off {consequence}"
            ),
            doing: "`keyval ctl config set memory.compress auto` turns it on".into(),
        }
    }

    /// A warning if the archive could outgrow its disk.
    pub fn disk_notice(&self, node: &str, archive_bytes: u64, free_bytes: u64) -> Option<Problem> {
        // The archive's files are sparse, so their length may overstate the space that they have.
        let growth = self.plain_bytes.saturating_mul(DISK_FACTOR).saturating_sub(archive_bytes).max(self.plain_bytes);
        (free_bytes < growth).then(|| {
            let [free, plain, growth] = [free_bytes, self.plain_bytes, growth].map(show_bytes);
            Problem {
                code: "disk-low".into(),
                grave: false,
                what: format!("{node} has {free} of free disk space, and the archive of its {plain} of plain data may grow by {growth}"),
                doing: "a node with a full disk loses its ranges; enlarge the disk, or delete keys".into(),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_disk_must_have_room_for_the_plain_data() {
        let size = DataSize { plain_bytes: 300, stored_bytes: 100, ..DataSize::default() };
        let warns = |archive_bytes, free_bytes| size.disk_notice("n1", archive_bytes, free_bytes).is_some();
        assert!(warns(400, 1_000) && !warns(400, 1_100));
        assert!(warns(2_000, 200) && !warns(2_000, 300));
    }
}
