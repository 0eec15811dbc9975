//! Lets a process measure its disk, as the heartbeat actor does.

use std::time::Duration;

use keyval_control::heartbeat::{self, slow_sync_time};
use keyval_store::store::Archiving;

use super::{Event, World};
use crate::network::Host;
use crate::node::NodeInput;

impl World {
    /// Tells the process in due time if a sync that begins now is slow.
    pub(super) fn watch_sync(&mut self, host: Host, span: Duration) {
        let slow = slow_sync_time(&self.current_settings().timing);
        if span >= slow {
            self.later(slow, Event::SlowSync(host, self.places[host.0].process));
        }
    }

    pub(super) fn on_slow_sync(&mut self, host: Host, process: u64) {
        let limits = &self.places[host.0].spec.limits;
        let writes_wait = limits.archiving == Archiving::Through && !limits.shared;
        self.deliver_to(host, process, NodeInput::Heartbeat(heartbeat::Input::SlowSync { writes_wait }));
    }

    pub(super) fn probe_disk(&mut self, host: Host) {
        let place = &self.places[host.0];
        let span = place.disk.sync_time(&mut self.random);
        self.later(span, Event::DiskProbed(host, place.process, span));
    }

    pub(super) fn on_disk_probed(&mut self, host: Host, process: u64, took: Duration) {
        self.deliver_to(host, process, NodeInput::Heartbeat(heartbeat::Input::DiskProbed(took)));
    }
}
