//! The faults that can be injected. They affect one node at a time.

use std::time::Duration;

use rand::Rng;
use rand_chacha::ChaCha8Rng;
use serde::Serialize;

use super::proxy::{LinkState, Proxy};

/// The categories of faults that `--faults` selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Fault {
    /// A process is killed with SIGKILL and restarted.
    Kill,
    /// A process is stopped with SIGSTOP and later resumed with SIGCONT.
    Pause,
    /// Traffic between nodes is blocked in one or both directions, or their connections are closed.
    Cut,
    /// All peer traffic to and from a node is delayed.
    Slow,
}

/// A specific fault that is injected into one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeFault {
    /// The node's process is killed and restarted.
    Killed,
    /// The node's process is stopped and resumed.
    Paused,
    /// The node can neither send to its peers nor receive from them.
    CutOff,
    /// The node receives from its peers but cannot send to them.
    Mute,
    /// The node sends to its peers but cannot receive from them.
    Deaf,
    /// The node and one peer are partitioned from each other. All other nodes reach both.
    Apart,
    /// All peer traffic to and from the node is delayed.
    Slow,
    /// All of the node's peer connections are closed at once.
    Disconnected,
}

impl NodeFault {
    /// All faults that can be injected into a node.
    pub const ALL: [NodeFault; 8] = [
        NodeFault::Killed,
        NodeFault::Paused,
        NodeFault::CutOff,
        NodeFault::Mute,
        NodeFault::Deaf,
        NodeFault::Apart,
        NodeFault::Slow,
        NodeFault::Disconnected,
    ];

    /// The category under which `--faults` selects this fault.
    pub fn fault(self) -> Fault {
        match self {
            Self::Killed => Fault::Kill,
            Self::Paused => Fault::Pause,
            Self::CutOff | Self::Mute | Self::Deaf | Self::Apart | Self::Disconnected => Fault::Cut,
            Self::Slow => Fault::Slow,
        }
    }

    /// The description that the report prints after the node's name.
    pub fn description(self) -> &'static str {
        match self {
            Self::Killed => "killed",
            Self::Paused => "paused",
            Self::CutOff => "cut off",
            Self::Mute => "unable to send",
            Self::Deaf => "unable to receive",
            Self::Apart => "cut off from one peer",
            Self::Slow => "slow",
            Self::Disconnected => "disconnected",
        }
    }

    /// Applies a network fault to the links of node `victim`, in a mesh of `nodes` nodes. `other` is the peer for `Apart`.
    pub fn begin(self, proxy: &Proxy, (victim, other): (usize, usize), nodes: usize, random: &mut ChaCha8Rng) {
        let others = || (0..nodes).filter(|node| *node != victim);
        let both = |one: usize, link_state: LinkState| {
            proxy.set(victim, one, link_state);
            proxy.set(one, victim, link_state);
        };
        let cut = LinkState { cut: true, ..LinkState::default() };
        match self {
            Self::CutOff => others().for_each(|one| both(one, cut)),
            Self::Mute => others().for_each(|one| proxy.set(victim, one, cut)),
            Self::Deaf => others().for_each(|one| proxy.set(one, victim, cut)),
            Self::Apart => both(other, cut),
            Self::Slow => {
                let delay = Duration::from_millis(random.gen_range(5..80));
                others().for_each(|one| both(one, LinkState { cut: false, delay }));
            }
            Self::Disconnected => others().for_each(|one| proxy.break_links(victim, one)),
            Self::Killed | Self::Paused => {}
        }
    }

    /// Ends a network fault. Half of the time the data that was held back is delivered; otherwise the victim's connections are
    /// closed first.
    pub fn end(proxy: &Proxy, victim: usize, nodes: usize, random: &mut ChaCha8Rng) {
        if random.gen_bool(0.5) {
            (0..nodes).filter(|node| *node != victim).for_each(|one| proxy.break_links(victim, one));
        }
        proxy.heal();
    }
}
