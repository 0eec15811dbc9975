//! Times one small sync on the disk of the data directory, for the heartbeat state machine.

use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use keyval_control::heartbeat::Input;

use crate::actors::runtime::environment::Environment;
use crate::actors::runtime::mailbox::deliver;
use crate::actors::state::node::Node;

const BLOCK_BYTES: usize = 4 << 10;

/// Starts a probe on a thread of its own. It ends with one `Input::DiskProbed`, unless the disk hangs.
pub fn start(node: &Arc<Node>) {
    let report = |node: &Node, took| deliver(&node.actors().heartbeat, Input::DiskProbed(took));
    match &node.environment {
        Environment::Real => {
            let own = Arc::clone(node);
            let probe = move || {
                let start = own.now().instant;
                // A disk that refuses writes is reported by the journal and the archive.
                let has_synced = sync_block(&own.settings.node.data_dir).is_ok();
                report(&own, if has_synced { own.now().instant.since(start) } else { Duration::ZERO });
            };
            if thread::Builder::new().name("disk-probe".into()).spawn(probe).is_err() {
                report(node, Duration::ZERO);
            }
        }
        #[cfg(test)]
        Environment::Simulated(simulated) => report(node, simulated.sync_latency()),
    }
}

fn sync_block(directory: &Path) -> io::Result<()> {
    let mut file = tempfile::tempfile_in(directory)?;
    file.write_all(&[0; BLOCK_BYTES])?;
    file.sync_data()
}
