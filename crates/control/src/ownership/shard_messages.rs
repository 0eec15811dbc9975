//! A node's part in splits and merges: it reports its workers, and relays seals between the
//! commander and its stores.

use std::collections::BTreeMap;
use std::time::Duration;

use keyval_messages::node::ShardMessage;
use keyval_messages::ownership::Role;
use keyval_types::{Epoch, Instant, ShardId};

use super::reports::NodeIncarnation;
use super::{Effect, Ownership};
use keyval_dictionary::Dictionary;

/// What a node keeps for splits and merges.
#[derive(Debug, Default)]
pub(super) struct ShardRelay {
    /// The number of this node's workers. None if the node neither reports that nor regroups.
    pub workers: Option<u16>,
    /// How many of them it wants for shards. With None it keeps the number that it has last reported,
    /// also in an earlier run.
    pub wanted_workers: Option<u16>,
    /// When the node may report its workers again.
    report_at: Instant,
    /// The requests to seal in an epoch that this node has not adopted yet. The stores would ignore
    /// them, and the other shards of a merge would wait for the repetition.
    early_seals: BTreeMap<ShardId, Epoch>,
}

impl Ownership {
    pub(super) fn on_shard_message(
        &mut self,
        now: Instant,
        from: NodeIncarnation,
        message: ShardMessage,
        effects: &mut Vec<Effect>,
    ) {
        let Some(published) = self.published.clone() else { return };
        let dictionary = &*published.dictionary;
        match message {
            ShardMessage::Seal { shard, epoch } => {
                self.shards.early_seals.insert(shard, epoch);
                self.relay_seals(dictionary, effects);
            }
            ShardMessage::Sealed { shard, seal } => {
                if let Some(leader) = &mut self.leader
                    && leader.regrouper.on_sealed(shard, seal, from, dictionary)
                {
                    leader.schedule_review(now, Duration::ZERO);
                }
            }
            ShardMessage::Workers(count) if count > 0 && dictionary.workers_of(from.node) != Some(count) => {
                self.update_and_review(now, |leader| {
                    _ = leader.reported_workers.insert(from.node, (from.incarnation, count))
                });
            }
            ShardMessage::Workers(_) => {}
        }
    }

    /// Passes a report to the commander, which may be this node. Callers repeat their reports.
    pub(super) fn report_on_shards(&mut self, now: Instant, message: ShardMessage, effects: &mut Vec<Effect>) {
        if self.leader.is_some() {
            self.on_shard_message(now, self.own_incarnation(), message, effects);
        } else {
            effects.extend(self.other_commander().map(|to| Effect::SendShards { to, message }));
        }
    }

    /// Passes the requests to seal on to the stores, once those know their epochs.
    pub(super) fn relay_seals(&mut self, dictionary: &Dictionary, effects: &mut Vec<Effect>) {
        self.shards.early_seals.retain(|&shard, &mut epoch| {
            let known = dictionary.chains.get(shard.index()).map(|chain| chain.epoch);
            if known == Some(epoch) {
                effects.push(Effect::Seal { shard, epoch });
            }
            known.is_none_or(|known| known < epoch)
        });
    }

    /// When this node next reports its workers, and their number. None if the dictionary has it.
    pub(super) fn due_workers(&self, dictionary: &Dictionary) -> Option<(Instant, u16)> {
        let is_wanted = self.me.role == Role::Drone
            && dictionary.member(self.me.id).is_some_and(|member| member.node.incarnation == self.me.incarnation);
        let workers = self.shards.workers.filter(|_| is_wanted)?;
        let reported = dictionary.workers_of(self.me.id);
        let count = self.shards.wanted_workers.or(reported).unwrap_or(1).clamp(1, workers);
        (reported != Some(count)).then_some((self.shards.report_at, count))
    }

    pub(super) fn report_workers(&mut self, now: Instant, dictionary: &Dictionary, effects: &mut Vec<Effect>) {
        let Some((_, count)) = self.due_workers(dictionary).filter(|(at, _)| now >= *at) else { return };
        self.shards.report_at = now + dictionary.settings.timing.heartbeat_interval();
        self.report_on_shards(now, ShardMessage::Workers(count), effects);
    }
}
