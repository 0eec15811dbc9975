//! Full copies for joining replicas (*joiners*). The joiner's predecessor (the *source*) streams its keyspaces in chunks while
//! clients keep writing. It then closes the *catch-up gate*: from there on it acknowledges only writes that the joiner has.
//!
//! Chunks and concurrent writes (both called *parts*) travel on the bulk connection, in the order in which the source read and
//! applied them (guard G8 in docs/internals/protocol.md). After the last chunk, the source waits until the joiner has received every part.
//! Writes from that interval stay in the backlog and follow as ordinary `Forward` messages on the data connection. So the two
//! connections never overtake each other.
//!
//! The ranges are sent one after the other. The last chunk of each has that range's stamp.
//!
//! Flow control limits the unacknowledged parts of each shard, and of many shards together (`window`). If clients write faster than the
//! joiner receives, their writes are delayed at times: a head does not execute them, and another source does not acknowledge them.
//!
//! `sender` builds the messages, `large` splits values, and `budget` limits the bandwidth. In a *bypass*, the joiner is not this
//! replica's successor (`upstream::bypass`).

use keyval_messages::chain::ChainMessage;
use keyval_messages::ownership::{Chain, Replica};
use keyval_messages::writes::Writes;
use keyval_types::{Instant, NodeId, RangeId, Stamp};

use super::sender::NextStep;
use super::successor::Successor;
use super::window::Share;
use super::{Downstream, Source};
use crate::context::{Context, Environment, Peer};
use crate::dataset::Dataset;
use crate::limits::Limits;
use crate::membership::Membership;

/// How many times faster an under-replicated range is copied than one that only moves to another node.
const REPAIR_SPEEDUP: u64 = 2;

/// A throttled full copy is sent as about this many messages per second. Clients wait for at most one of them, and timers are no finer.
const PARTS_PER_SECOND: u64 = 512;

/// The limit in bytes per second for copying a range. It is higher if the range is under-replicated, or has a replica on a leaving node.
fn bandwidth(chain: &Chain, env: &Environment) -> Option<u64> {
    let moving = env.limits.moving?;
    let is_urgent = env.mesh.is_under_replicated(chain) || env.mesh.has_leaving_replica(chain);
    Some(if is_urgent { moving.saturating_mul(REPAIR_SPEEDUP) } else { moving })
}

/// Counts sent bytes toward the bandwidth limit, which delays the next message of any full copy.
pub(super) fn charge_budget(membership: &Membership, bytes: usize, ctx: &mut impl Context) {
    let Some(bytes_per_second) = bandwidth(membership.chain(), ctx.env()) else { return };
    let now = ctx.instant();
    if ctx.env().mesh.is_under_replicated(membership.chain()) {
        ctx.resources_mut().budget.spend_on_repair(now, bytes, bytes_per_second);
    } else {
        ctx.resources_mut().budget.spend(now, bytes, bytes_per_second);
    }
}

impl Downstream {
    /// The replica that gets this one's full copies: the joiner of a bypass, or else the successor.
    #[inline]
    pub(super) fn joiner(&self) -> Option<&Successor> {
        self.distant_joiner.as_deref().or(self.successor.as_ref())
    }

    fn joiner_mut(&mut self) -> Option<&mut Successor> {
        self.distant_joiner.as_deref_mut().or(self.successor.as_mut())
    }

    /// Starts a full copy to the joining replica, unless one is in progress that has neither stalled nor been refused.
    pub(super) fn start_transfer(&mut self, source: &Source, refused: u32, ctx: &mut impl Context) {
        if let Some(joiner) = self.joiner_mut().filter(|joiner| !joiner.transfer().is_healthy(refused, ctx)) {
            joiner.transfer_mut().forget_refused_checkpoint();
            self.restart_transfer(source, ctx);
        }
    }

    pub(super) fn restart_transfer(&mut self, source: &Source, ctx: &mut impl Context) {
        let Some(share) = self.prepare_transfer(source.membership, ctx) else { return };
        let Some(joiner) = self.joiner_mut() else { return };
        joiner.transfer_mut().start(share, source.log.backlog(), source.log.ranges().len(), ctx);
    }

    /// Forgets what is known of the joining replica's copy. Returns the window for the next transfer.
    pub(super) fn prepare_transfer(&mut self, membership: &Membership, ctx: &mut impl Context) -> Option<Share> {
        let joiner = self.joiner_mut()?;
        joiner.begin_copy(ctx);
        let share = if ctx.env().mesh.is_under_replicated(membership.chain()) { Share::Repairs } else { Share::Moves };
        Some(share(joiner.node()))
    }

    pub(crate) fn cancel_transfer(&mut self, ctx: &mut impl Context) {
        if let Some(joiner) = self.joiner_mut() {
            joiner.transfer_mut().cancel(ctx);
        }
    }

    /// Whether new writes must wait, because clients write faster than the joining replica receives its copy.
    #[inline]
    pub(crate) fn is_transfer_behind(&self, limits: &Limits) -> bool {
        self.joiner().is_some_and(|joiner| joiner.transfer().is_behind(limits))
    }

    /// Whether a full copy or a rewind is under way.
    #[inline]
    pub(crate) fn has_transfer(&self) -> bool {
        self.joiner().is_some_and(|joiner| joiner.transfer().is_active())
    }

    /// Sends as many messages of the full copy as flow control and the bandwidth limit allow.
    pub(crate) fn send_parts(&mut self, source: &mut Source, dataset: &impl Dataset, ctx: &mut impl Context) {
        let Source { membership, log, .. } = *source;
        let first_range = membership.id().first_range();
        let limits = ctx.env().limits;
        while let Some(step) = self.joiner().and_then(|joiner| joiner.transfer().next_step(log.backlog(), &limits)) {
            match step {
                NextStep::Restart => self.restart_transfer(source, ctx),
                NextStep::Finish => return self.finish_transfer(source, ctx),
                NextStep::Resume { position } => self.send_resumption(membership, log.ranges()[position], ctx),
                NextStep::Send { writes, share, position } => {
                    let range = if writes { first_range } else { log.ranges()[position] };
                    if !writes && dataset.is_lent(range) {
                        return;
                    }
                    // Once writes wait for the joining replica (the gate is closed), clients wait for this copy, so the per-node
                    // limit does not apply.
                    let share = share.filter(|_| !self.gate.is_closed());
                    if !ctx.resources_mut().window.may_send(share, first_range, &limits)
                        || !writes && !self.budget_allows(membership, ctx)
                    {
                        return;
                    }
                    self.send_part(source, dataset, range, writes, ctx);
                }
            }
        }
    }

    /// Whether the bandwidth limit allows the next message to a joining replica now. The limit is bypassed if clients wait for the
    /// copy, or if that replica would otherwise time out.
    pub(super) fn budget_allows(&self, membership: &Membership, ctx: &mut impl Context) -> bool {
        let now = ctx.instant();
        let is_repair = ctx.env().mesh.is_under_replicated(membership.chain());
        !self.is_throttled(membership, ctx.env())
            || self.keepalive_at(ctx).is_some_and(|at| at <= now)
            || ctx.resources_mut().budget.may_send(now, membership.id().first_range(), is_repair)
    }

    /// Whether this transfer is throttled: a bandwidth limit is set, no client waits for the copy, and the drones are not filling up.
    fn is_throttled(&self, membership: &Membership, env: &Environment) -> bool {
        env.limits.moving.is_some()
            && !self.is_transfer_behind(&env.limits)
            && membership.has_min_replicas(&env.mesh)
            && !self.gate.is_closed()
            && !env.mesh.is_spreading_urgently()
    }

    /// Bytes of keys and values for the next message of a full copy. A throttled copy uses smaller messages, down to a quarter of a
    /// chunk.
    fn part_bytes(&self, membership: &Membership, env: &Environment) -> usize {
        let most = env.limits.chunk_bytes;
        let Some(bytes_per_second) = bandwidth(membership.chain(), env).filter(|_| self.is_throttled(membership, env))
        else {
            return most;
        };
        usize::try_from(bytes_per_second / PARTS_PER_SECOND).unwrap_or(most).clamp(most.div_ceil(4), most)
    }

    /// When a throttled copy must send a message despite the bandwidth limit, so that the joining replica does not time out.
    #[inline]
    pub(crate) fn keepalive_at(&self, ctx: &impl Context) -> Option<Instant> {
        self.joiner()?.transfer().keepalive_at(ctx)
    }

    fn send_resumption(&mut self, membership: &Membership, range: RangeId, ctx: &mut impl Context) {
        let Some(joiner) = self.joiner_mut() else { return };
        let Some(message) = joiner.transfer_mut().next_resumption(ctx) else { return };
        membership.send_about(range, joiner.node(), message, ctx);
    }

    fn send_part(
        &mut self,
        source: &Source,
        dataset: &impl Dataset,
        range: RangeId,
        writes: bool,
        ctx: &mut impl Context,
    ) {
        let Source { membership, log, .. } = *source;
        let limit = if writes { ctx.env().limits.chunk_bytes } else { self.part_bytes(membership, ctx.env()) };
        let Some(joiner) = self.joiner_mut() else { return };
        let sender = joiner.transfer_mut();
        let part = match writes {
            true => sender.next_writes(log.backlog(), limit, ctx).map(|message| (message, 0)),
            false => sender.next_chunk((dataset.keyspace(range), log.stamp_of(range)), log.applied(), limit, ctx),
        };
        let Some((message, spent)) = part else { return };
        membership.send_about(range, joiner.node(), message, ctx);
        if spent > 0 {
            charge_budget(membership, spent, ctx);
        }
    }

    /// Ends a full copy once the joining replica has received all of it on the bulk connection. Later writes use the data
    /// connection (guard G8).
    fn finish_transfer(&mut self, source: &mut Source, ctx: &mut impl Context) {
        let applied = source.log.applied();
        let sent = self.joiner_mut().and_then(|joiner| joiner.finish_copy(applied.sequence));
        // The joiner of a bypass asks again, and is then sent to its predecessor.
        if sent == Some(applied) && self.distant_joiner.is_none() {
            self.send_empty_forward(source, applied, ctx);
        }
    }

    /// Handles the joining replica's confirmation of the messages up to number `part` of full copy number `streaming`.
    pub(crate) fn on_received(&mut self, streaming: u32, part: u32, ctx: &mut impl Context) {
        if let Some(joiner) = self.joiner_mut() {
            joiner.transfer_mut().on_received(streaming, part, ctx);
        }
    }

    /// Ends the transfers up to this number, which the joiner has declined.
    pub(crate) fn on_declined(&mut self, sender: Peer, streaming: u32, ctx: &mut impl Context) {
        if let Some(joiner) = self.joiner_mut().filter(|joiner| !joiner.serves() && joiner.peer() == sender) {
            joiner.transfer_mut().on_declined(streaming, ctx);
        }
    }

    /// Whether a node has bypassed its predecessor for this replica.
    pub(crate) fn is_distant_joiner(&self, node: NodeId) -> bool {
        self.distant_joiner.as_ref().is_some_and(|joiner| joiner.node() == node)
    }

    /// Sends the joiner of a bypass a full copy, or else to its predecessor once that has the copy's last write.
    pub(crate) fn on_distant_hello(
        &mut self,
        source: &Source,
        sender: &Replica,
        (applied, refused): (Stamp, u32),
        ctx: &mut impl Context,
    ) {
        self.distant_joiner.take_if(|joiner| joiner.node() != sender.node);
        let joiner = self.distant_joiner.get_or_insert_with(|| Box::new(Successor::new(sender, None)));
        joiner.transfer_mut().note_seen(refused);
        let backlog = source.log.backlog();
        let lacks_much =
            applied == Stamp::default() && backlog.bytes_after(applied.sequence) > ctx.env().limits.chunk_bytes;
        let is_known = joiner.is_synced() && joiner.sent() == applied || backlog.knows(applied) && !lacks_much;
        if !is_known || joiner.transfer().may_drop_copy() {
            return self.start_transfer(source, refused, ctx);
        }
        joiner.skip_copy(applied, ctx);
        if applied.sequence <= source.log.clean() {
            let message = ChainMessage::Forward { previous: applied, writes: Writes::default() };
            source.membership.send(sender.node, message, ctx);
        }
    }

    /// Tells the joiner of a bypass that a reconnect has ended its copy, by a stamp that no copy has.
    pub(super) fn probe_distant_joiner(&self, membership: &Membership, node: NodeId, ctx: &mut impl Context) {
        if self.is_distant_joiner(node) {
            let previous = membership.incomplete_stamp();
            membership.send(node, ChainMessage::Forward { previous, writes: Writes::default() }, ctx);
        }
    }
}
