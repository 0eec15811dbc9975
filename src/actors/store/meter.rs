//! A worker's side of the command statistics: finds the counters of a command, and collects what the store has tallied.

use std::cell::{Cell, RefCell};

use keyval_dispatch::statistics::{CommandId, max_cheap_arguments, monitor_line};
use keyval_engine::commands::CommandSpec;
use keyval_engine::commands::tally::{Observation, Tally};
use keyval_store::store::Store;
use keyval_types::Database;
use rustc_hash::FxHashMap;

use crate::actors::runtime::sync::lock;
use crate::actors::state::activity::WorkerActivity;
use crate::actors::store::worker::Worker;

/// Identifies a command's statistics counters, and says how a call of it is timed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Metered {
    pub id: CommandId,
    /// Whether the call is constant-time and so fast that timing it alone would be a notable cost.
    pub is_cheap: bool,
}

/// A cached lookup: the address of a command's table entry, its id, and the most arguments with which a call counts as cheap.
type Known = (usize, CommandId, u8);

/// Finds a command by the address of its table entry, which is faster than by its name.
#[derive(Default)]
pub(super) struct CommandIds {
    /// A direct-mapped cache of `all`.
    recent: [Cell<Known>; 32],
    all: RefCell<FxHashMap<usize, Known>>,
}

impl CommandIds {
    fn find<W>(&self, spec: &CommandSpec<W>, address: usize) -> Known {
        let look_up = || {
            let id = CommandId::named(spec.name).expect("every command that runs is in the table");
            (address, id, max_cheap_arguments(spec.name, spec.flags))
        };
        *self.all.borrow_mut().entry(address).or_insert_with(look_up)
    }
}

impl Worker {
    #[inline]
    pub fn activity(&self) -> &WorkerActivity {
        &self.node.activity.workers[self.number]
    }

    /// Looks up a command's statistics id, and whether a call with this many arguments is too cheap to be timed alone.
    #[inline(always)]
    pub fn metered<W>(&self, spec: &CommandSpec<W>, arguments: usize) -> Metered {
        let (ids, address) = (&self.command_ids, std::ptr::from_ref(spec).addr());
        let recent = &ids.recent[address / size_of::<CommandSpec<W>>() % ids.recent.len()];
        if recent.get().0 != address {
            recent.set(ids.find(spec, address));
        }
        let (_, id, max_cheap_arguments) = recent.get();
        Metered { id, is_cheap: arguments <= usize::from(max_cheap_arguments) }
    }

    /// Moves what the store has counted (hits, misses, sampled keys and calls from scripts) into the node's statistics.
    #[inline]
    pub fn collect_tally(&self, store: &mut Store) {
        let tally = store.tally();
        self.activity().count_lookups(tally.take_lookups());
        if tally.has_observations() {
            self.collect_observations(tally);
        }
    }

    #[inline(never)]
    fn collect_observations(&self, tally: &mut Tally) {
        let activity = self.activity();
        let mut hot_keys = lock(&activity.hot_keys);
        let mut recent_keys = lock(&activity.recent_keys);
        let now = self.node.now().instant;
        tally.collect(|observation| match observation {
            Observation::KeyUsed(database, key, weight, is_plain) => {
                hot_keys.add(database.number() as u8, key, weight);
                if is_plain && database == Database::ZERO {
                    recent_keys.add(now, key, weight);
                }
            }
            Observation::ScriptCalls(calls) => activity.count_script_calls(self.metered(calls.command, 0).id, calls),
            Observation::ScriptCommand(database, args) => {
                self.node.pubsub.show_command(&monitor_line(self.node.now().wall_ms, database, "lua", args.0));
            }
        });
    }

    /// Ages the hot keys and publishes the load of the ranges. Called at each health check.
    pub fn publish_activity(&self) {
        let (mut store, activity) = (self.store(), self.activity());
        store.tally().sample_more();
        lock(&activity.hot_keys).decay(self.node.now().instant);
        store.commands_by_range().clone_into(&mut lock(&activity.commands_by_range));
    }
}
