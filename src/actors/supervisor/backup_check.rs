//! Checks that the mesh's last backup still exists and is of use, and otherwise has it replaced.

use std::sync::Arc;
use std::time::{Duration, Instant};

use actix::Addr;
use actix_rt::time::sleep;
use keyval_control::backups::storable_error;
use keyval_dictionary::backups::Completed;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::watch::Receiver;

use crate::actors::client::gateway::{self, Gateway};
use crate::actors::state::node::Node;
use crate::backup_job::check::{self, Finding};

/// The time between two checks of a directory, and of an object store, which charges for requests.
const INTERVAL: Duration = Duration::from_secs(5);
const OBJECT_STORE_INTERVAL: Duration = Duration::from_secs(300);

/// How long a node waits before it checks another's backup. That node may only be restarting.
const FOREIGN_DELAY: Duration = Duration::from_secs(20);

/// An operator may move each backup elsewhere, and must not get an endless series of them.
const MIN_REPLACEMENT_INTERVAL: Duration = Duration::from_secs(3600);

/// `last` has the backup while this node is the one to check it. `replacements` gets the location
/// of each that must be replaced.
pub async fn run(
    node: Arc<Node>,
    gateways: Vec<Addr<Gateway>>,
    mut last: Receiver<Option<Completed>>,
    replacements: UnboundedSender<String>,
) {
    let mut checker = Checker { node, gateways, replacements, last_replacement: None };
    loop {
        let backup = last.borrow_and_update().clone();
        if let Some(backup) = backup {
            tokio::select! {
                () = checker.watch(&backup) => return,
                Ok(()) = last.changed() => {}
            }
        } else if last.changed().await.is_err() {
            return;
        }
    }
}

struct Checker {
    node: Arc<Node>,
    gateways: Vec<Addr<Gateway>>,
    replacements: UnboundedSender<String>,
    last_replacement: Option<Instant>,
}

impl Checker {
    /// Returns once the scheduler has ended.
    async fn watch(&mut self, backup: &Completed) {
        if backup.node != self.node.me.name {
            sleep(FOREIGN_DELAY).await; // deliberate delay: for the node that took the backup
        }
        let is_provisional = backup.keys == 0 && self.node.settings.backup.first_at_once;
        let is_in_directory = !backup.location.contains("://");
        let mut earlier_keys = 0;
        while !self.replacements.is_closed() {
            let node = self.node.clone();
            let gateways = self.gateways.clone();
            let connect = Arc::new(move || gateway::connect_internal(&node, &gateways));
            let Finding { fault, mesh_keys } = check::run(&backup.location, connect, is_provisional).await;
            let may_replace = self.last_replacement.is_none_or(|time| time.elapsed() >= MIN_REPLACEMENT_INTERVAL);
            let is_lost = fault.is_some() && may_replace;
            if let Some(why) = fault.as_ref().filter(|_| is_lost) {
                tracing::warn!("taking another backup, because {} cannot be read: {why}", backup.location);
                self.last_replacement = Some(Instant::now());
            }
            // The first data may still be arriving while the number of keys grows by over a tenth.
            let is_outgrown = mesh_keys > 0 && mesh_keys <= earlier_keys + earlier_keys / 10;
            earlier_keys = mesh_keys;
            self.node.health.unreadable_backup.set(fault.map(|why| (backup.location.clone(), storable_error(&why))));
            if is_lost || is_outgrown {
                let _ = self.replacements.send(backup.location.clone());
            }
            sleep(if is_in_directory { INTERVAL } else { OBJECT_STORE_INTERVAL }).await; // polling interval
        }
    }
}
