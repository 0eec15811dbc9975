//! Nodes, links and disks fail while clients write, and the mesh repairs itself.

pub mod broken_link;
pub mod continuous_faults;
pub mod detour;
pub mod duration;
pub mod exactly_once;
pub mod kill_each_role;
mod messages;
pub mod node_loss;
pub mod outage;
pub mod paused_replica;
pub mod pauses;
pub mod repair;
pub mod returning_head;
pub mod sick;
