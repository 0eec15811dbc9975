//! Reports the nodes' loads to the commander, as `actors::control::groups` does. A report arrives at
//! once, unless its node is down or paused.

use keyval_control::ownership;
use keyval_dictionary::groups::{NodeLoad, PackedLoad};
use keyval_messages::ownership::Role;
use keyval_types::NodeId;

use super::World;
use crate::network::Host;
use crate::node::NodeInput;

impl World {
    pub(super) fn report_loads(&mut self) {
        let Some(commander) = self.commander().map(|commander| commander.host) else { return };
        let process = self.places[commander.0].process;
        let loads: Vec<(NodeId, NodeLoad)> = self.hosts().filter_map(|host| self.load_of(host)).collect();
        for (node, load) in loads {
            self.deliver_to(commander, process, NodeInput::Ownership(ownership::Input::Load(node, Box::new(load))));
        }
        self.arm_timer(commander);
    }

    /// What the node on a host reports. None unless it runs and has a dictionary.
    pub(super) fn load_of(&self, host: Host) -> Option<(NodeId, NodeLoad)> {
        let place = &self.places[host.0];
        let node = place.node.as_ref().filter(|_| place.runs())?;
        let dictionary = self.dictionary(host)?;
        let limit = place.spec.limits.memory.saturating_mul(node.stores().len());
        let is_limited = place.spec.role == Role::Drone && limit < usize::MAX;
        let memory_limit = if is_limited { limit as u64 } else { 0 };
        let mut load = NodeLoad { at: self.clock(host).instant, memory_limit, ..NodeLoad::default() };
        let mut ranges = Vec::new();
        for store in node.stores() {
            let headed = store.range_loads();
            load.memory_used += store.used_bytes() as u64;
            load.packed = load.packed.or(PackedLoad::of(&headed, 0).filter(|_| dictionary.is_packed()));
            load.forwarded.extend(store.forwarded_commands());
            ranges.extend(headed);
        }
        load.set_ranges(ranges, dictionary.sharded_ranges());
        Some((node.me().0, load))
    }
}
