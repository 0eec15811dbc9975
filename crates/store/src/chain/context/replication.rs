//! The store as a shard's log sees it.

use keyval_engine::keyspace::Keyspace;
use keyval_replication::{Effect as LogEffect, Environment, Resources};
use keyval_types::{Now, RangeId};

use super::Context;
use crate::store::Effect;

impl keyval_replication::Context for Context<'_> {
    #[inline(always)]
    fn now(&self) -> Now {
        self.now
    }

    #[inline(always)]
    fn env(&self) -> &Environment {
        &self.shared.env
    }

    #[inline(always)]
    fn resources(&self) -> &Resources {
        &self.shared.resources
    }

    #[inline(always)]
    fn resources_mut(&mut self) -> &mut Resources {
        &mut self.shared.resources
    }

    #[inline(always)]
    fn emit(&mut self, effect: LogEffect) {
        self.effects.push(match effect {
            LogEffect::Send { to, frame } => Effect::Send { to, frame },
            LogEffect::SendRewind { to, frame } => Effect::SendRewind { to, frame },
            LogEffect::CaughtUp { range, epoch, joiner, incarnation, bytes } => {
                Effect::CaughtUp { range, epoch, joiner, incarnation, bytes }
            }
            LogEffect::Parked { range, epoch } => Effect::Parked { range, epoch },
            LogEffect::Sealed { shard, seal } => Effect::Sealed { shard, seal },
            LogEffect::Counted { asker, id, counted } => Effect::Counted { asker, id, counted },
        });
    }

    fn discard(&mut self, keyspace: Keyspace) {
        self.shared.garbage.add_keyspace(keyspace);
    }

    fn before_replacement(&mut self, range: RangeId, keyspace: &Keyspace) {
        self.retire_encoder(range, keyspace);
        // A flush that is not committed by now may never have reached the other replica.
        self.shared.flushed.forget_count(range);
    }

    fn reindex(&mut self, range: RangeId) {
        self.shared.indexes.reset(range);
    }

    fn is_memory_scarce(&self) -> bool {
        self.shared.memory.is_scarce()
    }

    fn memory_excess(&self, range: RangeId) -> usize {
        self.shared.memory.excess(range)
    }
}
