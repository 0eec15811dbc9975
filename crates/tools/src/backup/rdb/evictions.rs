//! Counts the keys that a mesh evicts during an import. Each node counts its own evictions, so all drones are asked before and after.

use std::time::Duration;

use keyval_client::ConnectOptions;
use keyval_messages::client::Reply;
use keyval_messages::status::Nodes;
use keyval_os::output::complain;

use crate::backup::connection::Connection;
use crate::backup::json;

/// The timeout for reading a node's eviction counter. A node that is down or unreachable delays the import by this much.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The wait before the final reading, because a worker thread may publish its counters up to a second late.
const COUNTER_DELAY: Duration = Duration::from_millis(1200);

/// The eviction counters at the start of an import.
pub struct Evictions {
    options: ConnectOptions,
    /// The address of each drone that answered, and its count.
    before: Vec<(String, u64)>,
    /// Whether all drones answered.
    is_complete: bool,
    /// Whether any node reported a policy that evicts.
    may_evict: bool,
}

impl Evictions {
    /// Reads each drone's eviction counter. A failure does not stop the import, because the user may not be allowed to run `INFO`.
    pub fn watch(connection: &mut Connection) -> Self {
        let options = ConnectOptions { patience: TIMEOUT, ..connection.connect_options().clone() };
        let mut evictions = Self { options, before: Vec::new(), is_complete: true, may_evict: false };
        let nodes = json::<Nodes>(connection, "NODES").map_or(Vec::new(), |nodes| nodes.nodes);
        for node in nodes.into_iter().filter(|node| node.role == "drone") {
            let address = if node.me { connection.address().to_owned() } else { node.client };
            let count = evictions.read(&address);
            evictions.before.extend(count.map(|count| (address, count)));
        }
        evictions
    }

    /// Returns the number of keys evicted since [`Self::watch`], and warns if there are or may be any.
    pub fn report(mut self) -> u64 {
        if self.may_evict {
            std::thread::sleep(COUNTER_DELAY); // deliberate delay: the workers publish at a fixed interval
        }
        let before = std::mem::take(&mut self.before).into_iter();
        let evicted = before.filter_map(|(address, count)| Some(self.read(&address)?.saturating_sub(count))).sum();
        if evicted > 0 {
            complain(format_args!(
                "warning: the mesh evicted {evicted} keys during the import, so imported keys may be missing; raise memory.max \
                 or add a drone, and import again"
            ));
        }
        if self.may_evict && !self.is_complete {
            complain("warning: not every node reported its evictions; compare DBSIZE with the number of imported keys");
        }
        evicted
    }

    fn read(&mut self, address: &str) -> Option<u64> {
        let info = self.info(address).unwrap_or_default();
        let field = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        self.may_evict |= field("maxmemory_policy").is_some_and(|policy| policy != "noeviction");
        self.may_evict |= field("memory_evicts") == Some("1");
        let count = field("evicted_keys").and_then(|count| count.parse().ok());
        self.is_complete &= count.is_some();
        count
    }

    fn info(&self, address: &str) -> Option<String> {
        match self.options.connect(address).ok()?.call(&["INFO", "memory", "stats"]).ok()? {
            Reply::Bulk(text) => String::from_utf8(text.to_vec()).ok(),
            _ => None,
        }
    }
}
