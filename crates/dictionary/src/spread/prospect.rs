//! Whether spreading may still give room to a drone that is full, as far as the dictionary tells.

use super::{gains_memory_by_spreading, has_drones_to_spread_over};
use crate::dictionary::Dictionary;

/// What a spread for memory is waiting for. Any of these may never happen, so a node that lets
/// writes wait for one must limit that wait by its own clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Prospect {
    /// The commander's next step: the decision to spread, a split or a change of a chain.
    Commander,
    /// A copy to another drone.
    Copy,
    /// The return of an absent drone, without which the others would keep every key.
    Drone,
}

impl Prospect {
    /// None if the mesh is spread, must stay packed, or has too few drones to gain memory.
    pub fn of(dictionary: &Dictionary) -> Option<Self> {
        let is_urgent = dictionary.is_spreading_urgently();
        if !(is_urgent || dictionary.may_spread()) || !has_drones_to_spread_over(dictionary) {
            return None;
        }
        if !gains_memory_by_spreading(dictionary) {
            return Some(Self::Drone);
        }
        let is_copying = dictionary.drones().any(|member| dictionary.replica_counts(member.node.id).loading > 0);
        Some(if is_urgent && is_copying { Self::Copy } else { Self::Commander })
    }
}
