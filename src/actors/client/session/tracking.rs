//! Decides which keys a `CLIENT TRACKING` client tracks, and from when.
//!
//! - A key is tracked before the read starts, and no push is written until the reply is. So an invalidation follows the reply that
//!   it concerns.
//! - A blocking read tracks its keys again before each attempt, because the write that wakes it ends their tracking.
//! - The keys of a script are known only with its reply. Those that have changed since it started are invalidated at once, and the
//!   others are tracked.
//! - A reply may tell of a write that followed a change of a cached key, as a job does. So the invalidations of keys that the unanswered
//!   commands do not name precede their replies. The reply of a blocking command first waits for those that other nodes have sent.

use std::collections::BTreeSet;

use bytes::Bytes;
use keyval_broker::ChangeMark;
use keyval_dispatch::pubsub::tracking::Mode;
use keyval_dispatch::{Flags, Spec, Work, keys};
use keyval_engine::commands::scripting::detach_reads;
use keyval_messages::client::{CommandArgsVec, Reply};
use keyval_types::Database;

use super::Core;
use super::blocking;
use crate::actors::state::client_waits::key_hash;
use keyval_dispatch::transaction::Transaction;

/// The reads whose keys are still to be tracked.
#[derive(Debug, Default)]
pub(super) struct PendingReads {
    /// Whether the scripts of the command that is being dispatched must report the keys that they read.
    pub asks_scripts: bool,
    /// Precedes every such script that has no reply yet.
    scripts_since: Option<ChangeMark>,
    /// The tracked keys of the running blocking command.
    blocked_keys: Vec<Bytes>,
    /// The hashes of the keys that the unanswered commands name.
    named: BTreeSet<u64>,
    /// Whether an invalidation of all keys may concern the reply of one of those commands, or be caused by one.
    holds_flush: bool,
}

impl PendingReads {
    /// Whether the invalidation of a key, or with None of all keys, may be written before the replies that are outstanding.
    pub fn may_precede_replies(&self, key: Option<&Bytes>) -> bool {
        match key {
            Some(key) => !self.named.contains(&key_hash(Database::ZERO, key)),
            None => !self.holds_flush,
        }
    }

    /// Tracks the keys that a command of a tracking client is about to read.
    #[inline]
    pub(super) fn track(
        &mut self,
        core: &mut Core,
        transaction: &Transaction,
        spec: &'static Spec,
        arguments: &CommandArgsVec,
    ) {
        self.asks_scripts = false;
        if core.connection.state.tracking.is_some() && (!transaction.is_open() || spec.name == "exec") {
            self.track_command(core, transaction, spec, arguments);
        }
    }

    fn track_command(
        &mut self,
        core: &mut Core,
        transaction: &Transaction,
        spec: &'static Spec,
        arguments: &CommandArgsVec,
    ) {
        let Some(tracking) = &core.connection.state.tracking else { return };
        let blocks =
            matches!(spec.work, Work::Data(_, command) if blocking::timeout_of(core, command, arguments).is_some());
        if core.pipeline.batch.is_done() {
            *self = Self::default();
        } else if blocks {
            // The command is dispatched again when the batch is done.
            return;
        }
        let commands: Vec<(&Spec, &[Bytes])> = match transaction.is_open() {
            true => transaction.commands().collect(),
            false => vec![(spec, &arguments[..])],
        };
        let is_wanted = match tracking.mode {
            Mode::Reads => true,
            Mode::OptIn => tracking.is_exception || commands.iter().any(|(spec, _)| spec.name == "client|caching"),
            Mode::OptOut => !tracking.is_exception,
            Mode::Broadcast => false,
        };
        for (spec, arguments) in &commands {
            self.named.extend(keys(spec, arguments).map(|key| key_hash(Database::ZERO, key)));
            self.holds_flush |=
                spec.flags.has(Flags::READONLY) || keys(spec, arguments).next().is_none() || is_script(spec);
        }
        self.asks_scripts = is_wanted && commands.iter().any(|(spec, _)| is_script(spec));
        if self.asks_scripts && self.scripts_since.is_none() {
            self.scripts_since = Some(core.node.pubsub.with(|broker, _| broker.change_mark()));
        }
        let keys = tracking.keys_read(commands.into_iter().filter(|(spec, _)| !is_script(spec)));
        self.blocked_keys = Vec::new();
        if blocks {
            self.blocked_keys.extend(keys.into_iter().cloned());
        } else if !keys.is_empty() {
            core.node.pubsub.with(|broker, effects| broker.track(core.client.id, keys.into_iter(), effects));
        }
        if spec.name != "multi" && !spec.name.starts_with("client|") {
            core.end_caching_exception();
        }
    }

    /// Tracks the keys of a blocking read whose next attempt is about to start.
    pub(super) fn track_attempt(&self, core: &Core) {
        let keys = &self.blocked_keys;
        if core.connection.state.tracking.is_some() && !keys.is_empty() {
            core.node.pubsub.with(|broker, effects| broker.track(core.client.id, keys.iter(), effects));
        }
    }

    /// Removes from a reply the keys that its scripts have read, and tracks them.
    #[inline]
    pub(super) fn track_script_reads(&self, core: &Core, reply: &mut Reply) {
        let Some(since) = self.scripts_since else { return };
        let mut reports = Vec::new();
        detach_reads(reply, &mut reports);
        for keys in reports {
            let keys = keys.as_deref();
            core.node.pubsub.with(|broker, effects| broker.track_since(core.client.id, keys, since, effects));
        }
    }
}

fn is_script(spec: &Spec) -> bool {
    matches!(spec.work, Work::Data(_, command) if command.work.is_compound)
}

impl Core {
    /// Ends the effect of `CLIENT CACHING`, which applies only to the next command or transaction.
    pub(super) fn end_caching_exception(&mut self) {
        if let Some(tracking) = &mut self.connection.state.tracking {
            tracking.is_exception = false;
        }
    }
}
