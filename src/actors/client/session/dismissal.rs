//! Closes a connection because of its node, without hiding the outcome of a write.
//!
//! - A node that leaves takes no more commands, and waits until those that have started are answered.
//! - A node that stays cut off from the majority sends its clients away. Commands that have had no
//!   effect get no reply, as if the node had restarted, so that clients try them elsewhere. A write
//!   in doubt keeps its connection open until its outcome is known.
//! - After `SENTINEL FAILOVER`, the old primary closes connections once their commands are answered.

use std::time::Duration;

use actix::{AsyncContext, Message};
use keyval_store::router;
use keyval_types::{Instant, Now};
use tokio::sync::{mpsc, watch};

use super::actor::{Context, Handles};
use super::{Core, Session};
use crate::actors::runtime::mailbox::deliver;
use crate::actors::state::messages::Close;

/// How long a client stays on a node that is cut off. A shorter stall of the others costs it nothing.
const CUT_OFF_PATIENCE: Duration = Duration::from_secs(10);

/// How often a closing session checks whether its node has stopped waiting for it.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Tells a session to send its client away. It is repeated until the connection has closed.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub struct CutOff;

/// Since when a node has been cut off.
#[derive(Clone, Copy, Debug)]
pub struct CutOffSince {
    pub since: Now,
    /// Whether the node still serves some ranges.
    pub is_serving: bool,
}

#[derive(Default)]
pub(super) struct Dismissal {
    /// If the session waited for the mesh at the last check: its count of commands, and the first check that saw this wait.
    wait: Option<(u64, Instant)>,
    is_cut_off: bool,
    /// Keeps a closing node from exiting. It turns true when the node will wait no longer.
    exit_hold: Option<watch::Receiver<bool>>,
    /// Keep each `CLIENT PAUSE` from replying while a write of this client may still be applied.
    pause_holds: Vec<mpsc::Sender<()>>,
}

impl Dismissal {
    #[inline]
    pub fn hide_refusals(&self, core: &mut Core) {
        if self.is_cut_off {
            core.pipeline.batch.drop_unserved();
        }
    }

    #[inline]
    pub fn note_progress(&mut self, core: &Core) {
        self.exit_hold.take_if(|_| core.is_answered());
        let may_write = || core.pipeline.is_waiting() && core.pipeline.batch.has_open_write();
        if !self.pause_holds.is_empty() && !may_write() {
            self.pause_holds = Vec::new();
        }
    }

    pub fn hold_pause(&mut self, hold: mpsc::Sender<()>, core: &Core) {
        self.pause_holds.push(hold);
        self.note_progress(core);
    }
}

impl Session {
    /// Spares the connections for which this node may be a sentinel.
    pub(super) fn on_demoted(&mut self, context: &mut Context) {
        let connection = &self.core.connection;
        let is_for_sentinel = connection.state.subscriptions.any() || connection.command.starts_with("sentinel|");
        if !is_for_sentinel && !self.core.client.is_internal() {
            self.core.closing = true;
            self.settle(context);
        }
    }

    /// Checks whether the session waits for the mesh. Returns since when, if it does so for a write.
    pub(super) fn check_wait(&mut self, now: Instant) -> Option<Instant> {
        let is_waiting = self.core.pipeline.is_waiting() || self.blocking.is_in_doubt();
        let commands = self.core.client.meter.commands();
        let continued = self.dismissal.wait.filter(|(before, _)| *before == commands);
        self.dismissal.wait = is_waiting.then(|| continued.unwrap_or((commands, now)));
        let (_, since) = self.dismissal.wait?;
        self.core.pipeline.batch.has_open_write().then_some(since)
    }

    /// Whether the client should use another node. One that has connected during the outage, such as
    /// an operator, stays unless it waits for data in vain.
    pub(super) fn is_stranded(&self, now: Instant, CutOffSince { since, is_serving }: CutOffSince) -> bool {
        let has_waited = self.dismissal.wait.is_some_and(|(_, since)| now.since(since) >= CUT_OFF_PATIENCE);
        let is_from_before = !is_serving && self.core.client.connected_ms() < since.wall_ms;
        now.since(since.instant) >= CUT_OFF_PATIENCE
            && (has_waited || is_from_before)
            && !self.core.client.is_internal()
    }
}

impl Handles<CutOff> for Session {
    fn handle(&mut self, _: CutOff, context: &mut Context) {
        self.dismissal.is_cut_off = true;
        self.core.closing = true;
        if self.core.pipeline.is_waiting() {
            deliver(&self.core.router, router::Input::Withdraw(self.core.client.id));
        }
        self.settle(context);
    }
}

impl Handles<Close> for Session {
    fn handle(&mut self, Close(exit_hold): Close, context: &mut Context) {
        self.dismissal.exit_hold = Some(exit_hold);
        self.core.closing = true;
        self.settle(context);
        context.run_interval(POLL_INTERVAL, |actor, context| {
            let mut session = actor.0.borrow_mut();
            if session.dismissal.exit_hold.take_if(|has_given_up| *has_given_up.borrow()).is_some() {
                session.core.pipeline.fail_unanswered();
                session.settle(context);
            }
        });
    }
}
