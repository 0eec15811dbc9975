//! The postman of the election machine, and the thread that makes its writes stable.
//!
//! The machine asks for writes and goes on; what depends on them leaves only after `Persisted`. The disk thread takes all
//! writes that wait, puts them into one transaction with one sync, and answers with the highest number. So a slow disk
//! delays what must wait for it, and no beacon.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use actix::{Actor, Addr, Context, Handler};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::actors::runtime::machine_actor::{Driver, MachineActor, deliver, offer};
use crate::actors::state::node::Node;
use crate::io::journal::{Journal, JournalError};
use crate::machines::election::{self, Effect, Input};
use crate::machines::{heartbeat, ownership};
use crate::messages::election::Save;
use crate::messages::peer::PeerMessage;
use crate::types::Now;

/// Between two tries of a disk that is full.
const AGAIN: Duration = Duration::from_millis(500);

/// The actor around the election machine.
pub struct Election {
    node: Arc<Node>,
    driver: Driver<election::Election>,
    disk: UnboundedSender<Save>,
}

impl Election {
    /// With a machine that has been given what `journal` held.
    pub fn new(node: Arc<Node>, machine: election::Election, journal: Journal, me: Addr<Election>) -> Self {
        let (disk, saves) = unbounded_channel();
        node.environment.start_disk(Disk { node: node.clone(), journal, saves, election: me });
        Self { node, driver: Driver::new(machine), disk }
    }
}

impl Actor for Election {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Context<Self>) {
        context.set_mailbox_capacity(self.node.environment.mailbox());
        self.arm_timer(context);
    }

    fn stopped(&mut self, _context: &mut Context<Self>) {
        self.node.fail("the election actor stopped");
    }
}

impl Handler<Input> for Election {
    type Result = ();

    fn handle(&mut self, input: Input, context: &mut Context<Self>) {
        self.step(input, context);
    }
}

impl MachineActor for Election {
    type Machine = election::Election;

    fn now(&self) -> Now {
        self.node.now()
    }

    fn driver(&mut self) -> &mut Driver<Self::Machine> {
        &mut self.driver
    }

    fn timer() -> Input {
        Input::Timer
    }

    fn perform(&mut self, effect: Effect, _context: &mut Context<Self>) {
        let node = &self.node;
        match effect {
            Effect::Persist(save) => {
                if self.disk.send(save).is_err() {
                    node.fail("the disk thread ended");
                }
            }
            Effect::Send { to, message } => {
                let _ = node.send(to, PeerMessage::Election(message));
            }
            Effect::Publish(published) => {
                node.publish(&published);
                deliver(&node.actors().link_manager, crate::actors::peer::link_manager::Roster(published.clone()));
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
            Effect::Note(event) => node.note(event),
            Effect::End(reason) => node.fail(reason),
            Effect::Removed(reason) => node.end_removed(reason),
        }
    }
}

/// What the disk does: makes writes stable, as long as there are any.
pub struct Disk {
    node: Arc<Node>,
    journal: Journal,
    saves: UnboundedReceiver<Save>,
    election: Addr<Election>,
}

impl Disk {
    /// On a thread of its own, until nobody writes any more, or the disk fails.
    pub fn keep(mut self) {
        while let Some(first) = self.saves.blocking_recv() {
            if self.write(first).is_err() {
                return;
            }
        }
    }

    /// The same beside others on one thread. What is asked for while a write takes its time becomes stable with it, or is lost with it.
    #[cfg(test)]
    pub async fn keep_beside(mut self, simulated: Arc<dyn crate::actors::runtime::environment::Simulated>) {
        while let Some(first) = self.saves.recv().await {
            actix_rt::time::sleep(simulated.sync_takes()).await; // not a guess: the span itself is what counts
            if self.write(first).is_err() {
                return;
            }
        }
    }

    /// Everything that waits, in one transaction. The election is told; an error, when nothing more can be written.
    fn write(&mut self, first: Save) -> Result<(), ()> {
        let mut batch = vec![first];
        batch.extend(std::iter::from_fn(|| self.saves.try_recv().ok()));
        let highest = batch.iter().map(|save| save.number).max().expect("one at least");
        let written = self.journal.write(&batch).or_else(|error| self.wait_for_room(error, &batch));
        let failed = written.as_ref().err().map(ToString::to_string);
        deliver(&self.election, failed.map_or(Input::Persisted(highest), Input::DiskFailed));
        written.map_err(drop)
    }

    /// A disk that is full, or may only be read, ends nobody: what is in memory is worth more. This node follows no change until it can be
    /// written to. (One that fails otherwise may have lost what it had taken: nobody can wait for that.)
    fn wait_for_room(&mut self, mut error: JournalError, batch: &[Save]) -> Result<(), JournalError> {
        let may_pass =
            |error: &JournalError| matches!(error, JournalError::Full { .. } | JournalError::Permission { .. });
        if may_pass(&error) {
            tracing::error!("{error}; until then this node takes part in no decision");
            self.node.journal_ails(Some(error.to_string()));
        }
        while may_pass(&error) {
            thread::sleep(AGAIN); // not a guess: between two tries
            match self.journal.open_again().and_then(|()| self.journal.write(batch)) {
                Ok(()) => {
                    tracing::info!("the journal can be written again");
                    self.node.journal_ails(None);
                    return Ok(());
                }
                Err(next) => error = next,
            }
        }
        Err(error)
    }
}
