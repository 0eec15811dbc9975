//! Hands long scripts to the store's actor, and defers the inputs that need a keyspace while a script has it (`chain::execution::script`).
//!
//! A deferred input is like one that waits in the mailbox. The later inputs from the control plane wait behind it, so that no lease
//! is seen before the chain that it was granted for.

use keyval_engine::commands::scripting::Clock;
use keyval_types::{Now, RangeId};

use super::{Effect, Input, Store, chain_of};
use crate::Machine;
use crate::chain::{ScriptJob, ScriptState};

impl Store {
    /// Lets long scripts run on threads of their own. The caller must run each job from [`Store::take_script_job`], and return it
    /// as [`Input::ScriptFinished`]. Without this, a script that exceeds the limits of a worker is stopped.
    pub fn allow_script_jobs(&mut self, clock: Clock) {
        self.shared.scripts.clock = Some(clock);
    }

    /// The next long script that the caller must run on another thread.
    #[inline]
    pub fn take_script_job(&mut self) -> Option<ScriptJob> {
        self.shared.scripts.take_job()
    }

    pub(crate) fn script_state(&mut self) -> &mut ScriptState {
        &mut self.shared.scripts
    }

    /// Returns `input`, or defers it and returns `Input::Timer` if it must wait for a script to return a borrowed keyspace.
    #[cold]
    pub(super) fn unless_deferred(&mut self, input: Input) -> Input {
        let needs_keyspace = self.shared.scripts.lent.iter().any(|range| self.needs_keyspace(&input, *range));
        let keeps_order = matches!(
            input,
            Input::Adopt(_)
                | Input::Leases(_)
                | Input::Park { .. }
                | Input::Seal { .. }
                | Input::Vouch { .. }
                | Input::Recollect { .. }
        );
        if !needs_keyspace && (self.deferred.is_empty() || !keeps_order) {
            return input;
        }
        // All long scripts are interrupted, because deferred inputs are handled only when every keyspace is back.
        self.replicas.shards().for_each(|replica| replica.executor.interrupt_scripts());
        self.shared.scripts.is_reclaiming = true;
        self.deferred.push(input);
        Input::Timer
    }

    fn needs_keyspace(&self, input: &Input, lent: RangeId) -> bool {
        match input {
            Input::Adopt(adoption) => chain_of(adoption, lent) != self.chain(lent),
            Input::KeepAnew(range) | Input::Recalled { range, .. } | Input::Salvaged { range, .. } => *range == lent,
            _ => false,
        }
    }

    pub(super) fn on_script_finished(&mut self, now: Now, job: ScriptJob, effects: &mut Vec<Effect>) {
        let range = job.range;
        self.with(now, range, effects, |replica, ctx| {
            replica.executor.finish_script(&mut replica.replication, job, ctx)
        });
        if self.shared.scripts.lent.is_empty() {
            self.shared.scripts.is_reclaiming = false;
            std::mem::take(&mut self.deferred).into_iter().for_each(|input| self.step(now, input, effects));
        }
    }
}
