//! Gives scripts the time and the state of the node that runs them, and records which stored scripts are in use.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use keyval_acl::{KeyAccess, User};
use keyval_broker::Scope;
use keyval_dictionary::scripts::EvictionRisk;
use keyval_dispatch::pubsub::Command;
use keyval_dispatch::view::ConnectionState;
use keyval_dispatch::{Flags, IndexAccess, Spec, Work, acl, errors, find};
use keyval_engine::commands::Args;
use keyval_engine::commands::scripting::{Server, Sha};
use keyval_engine::commands::visibility::filter_channels;
use keyval_messages::activity::escape;
use keyval_messages::client::Reply;
use keyval_messages::scripts::{Script, Scripts};
use keyval_search::{Error, Protocol};
use keyval_store::search::to_reply;
use keyval_types::Database;

use crate::actors::runtime::sync::lock;
use crate::actors::state::clients::Endpoint;
use crate::actors::state::node::Node;
use crate::actors::state::view::view_for;

/// Once `TIME` is this far ahead of the clock, a coordinator also uses the microseconds of other nodes.
const MAX_LEAD_US: u64 = 10_000;

/// If the last `TIME` is this far ahead of the clock, the clock was set back, and `TIME` follows it.
const CLOCK_STEP_US: u64 = 1_000_000;

/// The node, as the scripts of one store or one coordinator see it.
pub struct ScriptServer {
    node: Arc<Node>,
    /// The last `TIME`. A store has its own, because only its scripts use its ranges. The coordinators of a node share one.
    last_us: Arc<AtomicU64>,
    is_coordinator: bool,
    /// A revision of the stored scripts, and which of them are about to be evicted.
    risk: Mutex<(u64, EvictionRisk)>,
}

impl ScriptServer {
    pub fn for_store(node: &Arc<Node>) -> Arc<dyn Server> {
        Arc::new(Self { node: node.clone(), last_us: Arc::default(), is_coordinator: false, risk: Mutex::default() })
    }

    pub fn for_coordinator(node: &Arc<Node>) -> Arc<dyn Server> {
        let last_us = node.scripts.last_coordinated_us.clone();
        Arc::new(Self { node: node.clone(), last_us, is_coordinator: true, risk: Mutex::default() })
    }

    /// This node's index in the roster, and the number of nodes. Coordinators of different nodes may use the same keys at once, so
    /// each takes only every n-th microsecond.
    fn share(&self) -> Option<(u64, u64)> {
        let observed = self.is_coordinator.then(|| self.node.observed()).flatten()?;
        let roster = &observed.dictionary.roster;
        Some((roster.keys().position(|id| *id == self.node.me.id)? as u64, roster.len() as u64))
    }

    fn is_at_risk(&self, script: &Script, scripts: &Scripts) -> bool {
        let mut risk = lock(&self.risk);
        if risk.0 != scripts.revision {
            *risk = (scripts.revision, EvictionRisk::of(scripts));
        }
        risk.1.threatens(script)
    }

    /// `FT.INFO` without the figures, which only the heads of all shards together know. A script cannot wait for them.
    fn describe_index(
        &self,
        spec: &Spec,
        name: &[u8],
        database: Database,
        user: Option<&User>,
    ) -> Result<Reply, Reply> {
        let refusal = |error: Error| Reply::error(error.to_string());
        let published = self.node.adopted().ok_or_else(errors::joining)?;
        let dictionary = &published.dictionary;
        let stored = dictionary.indexes().find(database, name).ok_or_else(|| refusal(Error::no_such_index(name)))?;
        let definition = self.node.search_cache.definition(dictionary, stored).map_err(refusal)?;
        let prefixes: Vec<_> = definition.prefixes().iter().collect();
        let command = IndexAccess { spec, first_argument: Some(name), database, access: KeyAccess::READ };
        if user.is_some_and(|user| command.denied_prefix(user, &prefixes).is_some()) {
            return Err(Reply::error(IndexAccess::DENIED));
        }
        let outline = |protocol| to_reply(definition.outline(protocol));
        Ok(Reply::by_protocol(outline(Protocol::Resp2), outline(Protocol::Resp3)))
    }
}

impl Server for ScriptServer {
    fn time_us(&self) -> u64 {
        let (now_us, share) = (self.node.environment.wall_us(), self.share().unwrap_or((0, 1)));
        let mut last_us = self.last_us.load(Ordering::Relaxed);
        loop {
            let time_us = next_time_us(last_us, now_us, share);
            match self.last_us.compare_exchange(last_us, time_us, Ordering::Relaxed, Ordering::Relaxed) {
                Ok(_) => return time_us,
                Err(current) => last_us = current,
            }
        }
    }

    fn redis_version(&self) -> u32 {
        self.node.settings.redis_version()
    }

    fn note_use(&self, sha: Sha, script: &Script, scripts: &Scripts) {
        if self.is_at_risk(script, scripts) {
            lock(&self.node.scripts.uncommitted).renew(sha, &script.source, scripts);
            self.node.scripts.has_uncommitted.notify_one();
        }
    }

    fn note_flush(&self, database: Option<Database>, user: Option<&[u8]>) {
        let sender = user.map_or_else(|| "a script".to_owned(), |name| format!("a script, as user {}", escape(name)));
        let comma = if user.is_some() { "," } else { "" };
        self.node.observe_flush(&format!("{sender}{comma} called"), &sender, database);
    }

    fn query(&self, args: Args<'_>, database: Database, caller: Option<(&[u8], &User)>) -> Option<Reply> {
        let arguments: Vec<Bytes> = args.0.iter().copied().map(Bytes::copy_from_slice).collect();
        let spec = match find(&arguments) {
            Ok(spec) if spec.takes(arguments.len()) => spec,
            Ok(_) => return Some(Reply::error("ERR Wrong number of args calling command from script")),
            Err(error) => return Some(error),
        };
        if spec.flags.has(Flags::NOSCRIPT) {
            return None;
        }
        if let Some((name, user)) = caller
            && let Err(denial) = acl::check(user, spec, args, database)
        {
            return Some(Reply::error(format!("ERR ACL failure in script: {}", denial.message(name))));
        }
        match spec.work {
            Work::PubSub(Command::Query(query)) => {
                let mut reply = self.node.pubsub.with(|broker, _| query(broker, Scope::Mesh, &arguments));
                if let Some((_, user)) = caller {
                    filter_channels(user, spec.name, &mut reply);
                }
                Some(reply)
            }
            Work::Connection(_) if spec.name == "ft.info" => {
                let user = caller.map(|(_, user)| user);
                Some(self.describe_index(spec, &arguments[1], database, user).unwrap_or_else(|error| error))
            }
            Work::Connection(_) => {
                // A script sees what a new connection to the client port would.
                let view = view_for(&self.node, spec, 0, Endpoint::Client, self.node.observed().as_ref());
                let mut state = ConnectionState::new(0, false);
                state.database = database;
                state.user = caller.map(|(name, _)| Bytes::copy_from_slice(name));
                let outcome = self.node.run_command(&mut state, (&view, None), spec, &arguments);
                // A script may run several times, and an action could not be rolled back.
                outcome.action.is_none().then_some(outcome.reply)
            }
            _ => None,
        }
    }
}

impl fmt::Debug for ScriptServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScriptServer").field("is_coordinator", &self.is_coordinator).finish_non_exhaustive()
    }
}

/// The first time after `last_us` and from `now_us` on that leaves the remainder `index` when divided by `nodes`.
fn next_time_us(last_us: u64, now_us: u64, (index, nodes): (u64, u64)) -> u64 {
    let earliest = if last_us > now_us + CLOCK_STEP_US { now_us } else { now_us.max(last_us + 1) };
    if earliest > now_us + MAX_LEAD_US { earliest } else { earliest + (index + nodes - earliest % nodes) % nodes }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_differ_within_a_microsecond_and_between_nodes() {
        assert_eq!([next_time_us(0, 90, (0, 1)), next_time_us(90, 90, (0, 1))], [90, 91]);
        assert_eq!([0, 1, 2].map(|index| next_time_us(91, 90, (index, 3))), [93, 94, 92]);
    }

    #[test]
    fn the_time_follows_a_clock_that_was_set_back() {
        assert_eq!(next_time_us(5 * CLOCK_STEP_US, CLOCK_STEP_US, (0, 1)), CLOCK_STEP_US);
    }
}
