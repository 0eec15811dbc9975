//! The actor around the election state machine, which runs Raft.
//!
//! Raft journal writes go to the `JournalWriter` thread while the state machine continues. The state machine holds back whatever
//! depends on a write until it receives `Persisted`.

use std::sync::Arc;

use actix::{Addr, Context};
use keyval_control::election::{self, Effect, Input};
use keyval_control::{heartbeat, ownership};
use keyval_messages::election::JournalWrite;
use keyval_messages::node::ControlMessage;
use keyval_storage::journal::Journal;
use tokio::sync::mpsc::UnboundedSender;

use super::journal_writer::JournalWriter;
use crate::actors::runtime::machine_actor::{Driver, MachineActor};
use crate::actors::runtime::macros::{critical_actor, machine_accessors, step_on_input};
use crate::actors::runtime::mailbox::{deliver, offer};
use crate::actors::state::messages::RosterChanged;
use crate::actors::state::node::Node;

pub struct Election {
    node: Arc<Node>,
    driver: Driver<election::Election>,
    journal_queue: UnboundedSender<JournalWrite>,
}

impl Election {
    /// Creates the actor and starts its journal writer. `machine` must have been built from the contents of `journal`.
    pub fn new(node: Arc<Node>, machine: election::Election, journal: Journal, me: Addr<Election>) -> Self {
        let journal_queue = JournalWriter::start(&node, journal, me.recipient());
        Self { node, driver: Driver::new(machine), journal_queue }
    }
}

critical_actor!(Election, "election", Election::arm_timer);
step_on_input!(Election, Input);

impl MachineActor for Election {
    machine_accessors!(election::Election, timer: Input::Timer);

    fn perform(&mut self, effect: Effect, _context: &mut Context<Self>) {
        let node = &self.node;
        match effect {
            Effect::Persist(save) => {
                if self.journal_queue.send(save).is_err() {
                    node.fail("the journal thread stopped");
                }
            }
            Effect::Send { to, message } => {
                let _ = node.send(to, ControlMessage::Election(message));
            }
            Effect::Publish(published) => {
                node.publish(&published);
                deliver(&node.actors().link_manager, RosterChanged(published.clone()));
                deliver(&node.actors().heartbeat, heartbeat::Input::Published(published));
            }
            Effect::Proposed { request, outcome } => {
                deliver(&node.actors().ownership, ownership::Input::Proposed { request, outcome });
            }
            Effect::Confirmed { ask, term, version } => {
                offer(&node.actors().heartbeat, heartbeat::Input::Confirmed { ask, term, version });
            }
            Effect::Again { ask } => {
                offer(&node.actors().heartbeat, heartbeat::Input::Again { ask });
            }
            Effect::Note(event) => node.record_event(event),
            Effect::SendObservations { to, observations } => {
                let _ = node.send(to, ControlMessage::Observed(observations));
            }
            Effect::History { history, unrecorded } => node.follow_history(history, unrecorded),
            Effect::End(reason) => node.fail(reason),
            Effect::Removed(reason) => node.exit_removed(reason),
        }
    }
}
