//! A replica's place in its chain: the shard, the newest chain that it has adopted, and its role there.
//!
//! # Invariants
//!
//! - The epoch never goes back, and is that of the chain (guard G3 in docs/internals/protocol.md).
//! - A replica has a role only if the chain lists this incarnation of its node (guard G1).
//! - A fragment has no role.

use std::fmt;
use std::sync::Arc;

use keyval_dictionary::Shard;
use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::{ChainFrame, ChainMessage};
use keyval_messages::ownership::{Cause, Chain, Replica, ReplicaState};
use keyval_messages::rewind::{RewindFrame, RewindMessage};
use keyval_types::{Epoch, Generation, Incarnation, NodeId, RangeId, ShardId, Stamp, Version};

use crate::context::{Context, Effect, Environment};
use crate::exactly_once::WriteId;
use crate::mesh::MeshView;

/// A position in a chain, counted from the head, and the state in which the chain lists it.
pub(crate) type Role = (usize, ReplicaState);

/// A node's position in a chain. None if the chain does not list this incarnation of the node (guard G1 in docs/internals/protocol.md).
pub fn position_in(chain: &Chain, node: NodeId, incarnation: Incarnation) -> Option<usize> {
    let same = |listed| listed == incarnation || planted::is(Bug::OtherLife);
    chain.holders.iter().position(|holder| holder.node == node && same(holder.incarnation))
}

/// Whether the chain counts on this process for a copy: as a replica, or as a former one.
pub fn is_listed_in(chain: &Chain, node: NodeId, incarnation: Incarnation) -> bool {
    position_in(chain, node, incarnation).is_some() || is_former_in(chain, node, incarnation)
}

fn is_former_in(chain: &Chain, node: NodeId, incarnation: Incarnation) -> bool {
    chain.former.iter().any(|former| (former.node, former.incarnation) == (node, incarnation))
}

/// A replica's shard, chain and role.
#[derive(Clone, Debug)]
pub struct Membership {
    /// The first range, which is the id of the shard.
    id: ShardId,
    /// None if this replica is not a member of the chain.
    role: Option<Role>,
    /// The epoch of `chain`, which every write and frame needs.
    epoch: Epoch,
    /// The number of serving replicas.
    serving: usize,
    /// Whether no other node has, had or is loading a copy.
    is_only_holder: bool,
    /// The version of the chain with which this replica's latest unbroken tenure as the head began (guard G30).
    head_since: Version,
    /// The shard's list of replicas, from the newest dictionary that this replica has processed.
    chain: Arc<Chain>,
    /// None for a fragment.
    shard: Option<Shard>,
    /// For a fragment: its role in the shard that it comes from.
    role_in_parent: Option<Role>,
}

/// A replica's chain and role in the previously adopted epoch.
pub(crate) struct EarlierEpoch {
    pub chain: Arc<Chain>,
    pub role: Option<Role>,
    pub tenure: Tenure,
}

/// What a new epoch means for the clients of a replica that was the head.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tenure {
    /// The replica was not the head in the previous epoch.
    WasNotHead,
    /// The replica has been the head without a break, with the same data.
    Continues,
    /// The replica is the head, but another may have been in a skipped epoch.
    Interrupted,
    /// The replica is the head of a new generation, which may lack the writes that are not clean.
    Restarted,
    /// The replica is no longer the head.
    Ended,
}

impl Membership {
    /// The membership of a shard's replica that has adopted no chain yet.
    pub(crate) fn new(shard: Shard) -> Self {
        let empty_chain = Chain {
            epoch: Epoch(0),
            generation: Generation(0),
            changed: Version(0),
            holders: Vec::new(),
            former: Vec::new(),
            revived: None,
            begun: Epoch(0),
            cause: Cause::Founded,
        };
        let id = shard.id();
        Self { shard: Some(shard), ..Self::outside(id, Arc::new(empty_chain)) }
    }

    fn outside(id: ShardId, chain: Arc<Chain>) -> Self {
        Self {
            id,
            role: None,
            epoch: chain.epoch,
            serving: 0,
            is_only_holder: false,
            head_since: Version(0),
            chain,
            shard: None,
            role_in_parent: None,
        }
    }

    /// The membership of the fragment that begins with this range.
    pub(crate) fn of_fragment(&self, first: RangeId) -> Self {
        let role_in_parent = self.role.or(self.role_in_parent);
        Self { role_in_parent, ..Self::outside(ShardId::starting_at(first), Arc::clone(&self.chain)) }
    }

    /// Sets the epoch and the generation that a copy from an archive, or from fragments, was last in.
    pub(crate) fn start_from(&mut self, chain: Chain) {
        assert!(self.role.is_none(), "{self}: starts anew as a member");
        self.epoch = chain.epoch;
        self.chain = Arc::new(chain);
    }

    /// Keeps the role that the replica had in all the shards from which this one was assembled.
    pub(crate) fn continue_as(&mut self, role: Role) {
        self.role = Some(role);
    }

    /// Adopts a newer committed chain. Epochs may be skipped. Returns None if the chain is not newer.
    pub(crate) fn adopt(&mut self, chain: &Arc<Chain>, env: &Environment) -> Option<EarlierEpoch> {
        if chain.epoch <= self.epoch {
            return None;
        }
        let was_head = self.is_head();
        let earlier_role = self.role;
        let earlier_chain = std::mem::replace(&mut self.chain, Arc::clone(chain));
        self.epoch = chain.epoch;
        self.role = position_in(chain, env.me, env.incarnation).map(|place| (place, chain.holders[place].state));
        self.serving = chain.serving().count();
        self.is_only_holder = chain.holders.len() == 1 && chain.former.is_empty();

        let tenure = if was_head { self.tenure_since(&earlier_chain) } else { Tenure::WasNotHead };
        // A new shard may be on another worker, which knows other low-water marks. So for numbered
        // commands it has another head.
        let is_new_shard = self.shard.as_ref().is_some_and(|shard| shard.base().epoch == self.epoch);
        if self.is_head() && (tenure != Tenure::Continues || is_new_shard) {
            self.head_since = chain.changed;
        }
        Some(EarlierEpoch { chain: earlier_chain, role: earlier_role, tenure })
    }

    fn tenure_since(&self, headed: &Chain) -> Tenure {
        if !self.is_head() {
            Tenure::Ended
        } else if headed.generation != self.chain.generation {
            Tenure::Restarted
        } else if headed.epoch.next() == self.epoch {
            Tenure::Continues
        } else {
            Tenure::Interrupted
        }
    }

    /// Leaves a chain that no longer exists.
    pub(crate) fn leave(&mut self) {
        self.role = None;
    }

    #[inline]
    pub(crate) fn id(&self) -> ShardId {
        self.id
    }

    #[inline]
    pub(crate) fn epoch(&self) -> Epoch {
        self.epoch
    }

    #[inline]
    pub(crate) fn chain(&self) -> &Arc<Chain> {
        &self.chain
    }

    #[inline]
    pub(crate) fn role(&self) -> Option<Role> {
        self.role
    }

    pub(crate) fn role_in_parent(&self) -> Option<Role> {
        self.role_in_parent
    }

    #[inline]
    pub(crate) fn is_member(&self) -> bool {
        self.role.is_some()
    }

    #[inline]
    pub(crate) fn is_head(&self) -> bool {
        matches!(self.role, Some((0, state)) if state.serves())
    }

    #[inline]
    pub(crate) fn serves(&self) -> bool {
        self.role.is_some_and(|(_, state)| state.serves() || planted::is(Bug::LoadingServes))
    }

    #[inline]
    pub(crate) fn is_only_holder(&self) -> bool {
        self.is_only_holder
    }

    /// Whether the chain lists this incarnation among the replicas that it has removed.
    pub(crate) fn is_former(&self, env: &Environment) -> bool {
        is_former_in(&self.chain, env.me, env.incarnation)
    }

    /// Whether this is the replica of exactly this shard.
    pub fn is_of(&self, shard: &Shard) -> bool {
        self.shard.as_ref() == Some(shard)
    }

    /// Whether this is a part of an earlier shard's replica. It serves nothing until it is assembled.
    #[inline]
    pub fn is_fragment(&self) -> bool {
        self.shard.is_none()
    }

    /// Whether enough replicas are serving for a write to be accepted.
    #[inline]
    pub fn has_min_replicas(&self, mesh: &MeshView) -> bool {
        self.serving >= mesh.min_copies()
    }

    /// Whether a replica of the chain does not serve yet.
    #[inline]
    pub fn has_joiner(&self) -> bool {
        self.serving < self.chain.holders.len()
    }

    /// Whether a replica is catching up, or may return to do so.
    pub(crate) fn awaits_replica(&self, mesh: &MeshView) -> bool {
        let has_other_drone = mesh.dictionary().is_some_and(|it| it.drones().count() > self.serving);
        self.has_joiner() || self.serving < mesh.factor() && has_other_drone
    }

    /// The epoch in which a range last started empty.
    pub fn begun(&self, range: RangeId) -> Epoch {
        self.shard.as_ref().map_or(self.chain.begun, |shard| shard.begun_of(range, &self.chain))
    }

    /// Whether a range has kept its reply log since its chain had this generation.
    pub(crate) fn has_reply_log_since(&self, range: RangeId, generation: Generation) -> bool {
        let current = self.chain.generation;
        let restarted = self.shard.as_ref().map_or(current, |shard| shard.generation_of(range, &self.chain));
        (restarted..=current).contains(&generation)
    }

    /// The last entry that a range had in its earlier shard.
    pub(crate) fn seal_of(&self, range: RangeId) -> Option<Stamp> {
        self.shard.as_ref()?.seal_of(range)
    }

    /// A stamp that no log of this shard has.
    pub(crate) fn incomplete_stamp(&self) -> Stamp {
        Shard::incomplete_stamp(&self.chain)
    }

    /// Whether this head must refuse a command, because it was routed before this node became the head. Another head may have run it
    /// since then, and its entry may be gone (guard G30 in docs/internals/protocol.md).
    #[inline]
    pub fn predates_tenure(&self, id: Option<&WriteId>) -> bool {
        id.is_some_and(|id| id.version < self.head_since)
    }

    /// The member before this one.
    pub(crate) fn previous(&self) -> Option<&Replica> {
        let (place, _) = self.role?;
        self.chain.holders.get(place.checked_sub(1)?)
    }

    /// The member after this one.
    pub(crate) fn next(&self) -> Option<&Replica> {
        let (place, _) = self.role?;
        self.chain.holders.get(place + 1)
    }

    /// For a joiner with a slow predecessor: the nearest serving replica that is not slow.
    pub(crate) fn sound_source(&self, env: &Environment) -> Option<&Replica> {
        let (place, _) = self.role.filter(|(_, state)| !state.serves())?;
        let (predecessor, earlier) = self.chain.holders[..place].split_last()?;
        if !env.slow_peers.contains(&predecessor.node) || planted::is(Bug::CopiesFromSick) {
            return None;
        }
        earlier.iter().rfind(|replica| !env.slow_peers.contains(&replica.node))
    }

    /// The chain's joiner, if this replica serves and is not its predecessor.
    pub(crate) fn distant_joiner(&self) -> Option<&Replica> {
        let (place, _) = self.role.filter(|(_, state)| state.serves())?;
        self.chain.holders.get(place + 2..)?.last().filter(|last| !last.state.serves())
    }

    /// Sends another replica a message of this shard and epoch.
    #[inline]
    pub(crate) fn send(&self, to: NodeId, message: ChainMessage, ctx: &mut impl Context) {
        self.send_about(self.id.first_range(), to, message, ctx);
    }

    /// Sends a message that has, or asks about, the keys of one range. Any range of a shard names
    /// that shard, since no two of a range's shards have an epoch in common (guard S4).
    #[inline]
    pub(crate) fn send_about(&self, range: RangeId, to: NodeId, message: ChainMessage, ctx: &mut impl Context) {
        ctx.emit(Effect::Send { to, frame: ChainFrame { range, epoch: self.epoch, message } });
    }

    pub(crate) fn send_rewind(&self, to: NodeId, message: RewindMessage, ctx: &mut impl Context) {
        ctx.emit(Effect::SendRewind { to, frame: RewindFrame { shard: self.id, epoch: self.epoch, message } });
    }

    #[inline]
    pub(crate) fn check(&self) {
        debug_assert_eq!(self.epoch, self.chain.epoch, "{self}");
        debug_assert!(self.role.is_none() || !self.is_fragment(), "{self}: a fragment has a role");
    }

    #[cfg(feature = "test-util")]
    pub(crate) fn model_state(&self) -> String {
        // The other fields are derived from the chain, and the model has no reply log and no regrouping.
        let Self {
            role,
            epoch,
            head_since: _,
            id: _,
            serving: _,
            is_only_holder: _,
            chain: _,
            shard: _,
            role_in_parent: _,
        } = self;
        format!("{role:?}{epoch:?}")
    }
}

impl fmt::Display for Membership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, epoch, role, chain, .. } = self;
        write!(f, "shard {id} in epoch {epoch}, generation {}, as {role:?} of {:?}", chain.generation, chain.holders)
    }
}
