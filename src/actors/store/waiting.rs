//! Who waits for what a store machine answers, and what it has answered and not yet said.
//!
//! A batch is answered in parts, as things become certain. What is known of it in one turn leaves together: who wrote to many ranges
//! at once would else be woken for each of them.

use std::cell::{Cell, RefCell};
use std::collections::hash_map::Entry;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Waker;

use actix::Recipient;
use rustc_hash::FxHashMap;

use crate::actors::runtime::mailbox::deliver;
use crate::actors::state::connections;
use crate::actors::state::outbox::{Outbox, SendError};
use crate::actors::store::batches::Runs;
use crate::actors::store::bundle::{Answer, Bundle};
use crate::commands::errors;
use crate::machines::store::Outcomes;
use crate::messages::client::{Outcome, RelayMessage, Reply};
use crate::messages::peer::PeerMessage;
use crate::types::NodeId;

/// Who waits for outcomes, on whatever thread.
#[derive(Clone, Debug)]
pub enum Asker {
    /// A door of this node.
    Router {
        /// Which.
        door: Arc<Recipient<Runs>>,
        /// Its name for the batch.
        ticket: u64,
    },
    /// Another node, over the connection by which it asked. When that has ended, it knows.
    Peer {
        /// Which.
        node: NodeId,
        /// What leaves on that connection.
        back: Arc<Outbox>,
        /// Its name for the batch.
        id: u64,
    },
}

/// Where a session finds what became of writes that were numbered where they were read. It lives on the store's thread, so this takes neither a
/// message nor memory.
#[derive(Default)]
pub struct Tray {
    runs: RefCell<Vec<Run>>,
    session: RefCell<Option<Waker>>,
}

/// A batch that is not wholly answered.
struct Asked {
    by: By,
    /// How many of its commands are not answered.
    left: usize,
}

enum By {
    Session(Rc<Tray>),
    Bundle(Box<Bundle>),
    /// With where its commands stood in the asker's batch, when that was split.
    Asker(Asker, Option<Vec<u32>>),
}

/// Outcomes that follow each other in a batch, the first of them at that place.
pub type Run = (u32, Outcomes);

/// All who wait for one store.
#[derive(Default)]
pub struct Waiting {
    /// By tickets, which nobody but this chooses: their hash has to withstand no attack.
    asked: RefCell<FxHashMap<u64, Asked>>,
    /// What became certain and has not been said, with the ticket of each.
    runs: RefCell<Vec<(u64, Run)>>,
    last: Cell<u64>,
}

impl Waiting {
    /// A name for the next batch of commands.
    pub fn next_ticket(&self) -> u64 {
        self.last.update(|last| last + 1);
        self.last.get()
    }

    /// Somebody waits for the outcomes of so many commands. `places`: where they stood in the asker's batch, when that was split.
    pub fn enter(&self, ticket: u64, asker: Asker, places: Option<Vec<u32>>, count: usize) {
        self.asked.borrow_mut().insert(ticket, Asked { by: By::Asker(asker, places), left: count });
    }

    /// A session of this thread waits for the outcomes of so many writes.
    pub fn enter_session(&self, ticket: u64, tray: &Rc<Tray>, count: usize) {
        self.asked.borrow_mut().insert(ticket, Asked { by: By::Session(tray.clone()), left: count });
    }

    /// The same for a bundle, which goes back with the last of them.
    pub fn enter_bundle(&self, ticket: u64, bundle: Bundle, count: usize) {
        self.asked.borrow_mut().insert(ticket, Asked { by: By::Bundle(Box::new(bundle)), left: count });
    }

    /// Keeps outcomes until all of a turn are there, beside those they follow.
    pub fn keep(&self, ticket: u64, from: u32, outcomes: Outcomes) {
        let mut runs = self.runs.borrow_mut();
        match runs.last_mut() {
            Some((last, (place, run))) if *last == ticket && *place as usize + run.len() == from as usize => {
                run.extend(outcomes);
            }
            _ => runs.push((ticket, (from, outcomes))),
        }
    }

    /// Says all that was kept.
    pub fn answer_all(&self) {
        let mut runs = self.runs.borrow_mut();
        runs.sort_unstable_by_key(|(ticket, (from, _))| (*ticket, *from));
        for batch in runs.chunk_by_mut(|(one, _), (next, _)| one == next) {
            self.answer(batch);
        }
        // Its memory is for the next turn.
        runs.clear();
    }

    /// All of them are of one batch.
    fn answer(&self, runs: &mut [(u64, Run)]) {
        let mut all = self.asked.borrow_mut();
        let Entry::Occupied(mut entry) = all.entry(runs[0].0) else { return };
        let Asked { by, left } = entry.get_mut();
        *left = left.saturating_sub(runs.iter().map(|(_, (_, outcomes))| outcomes.len()).sum());
        let runs = runs.iter_mut().map(|(_, run)| std::mem::take(run));
        match by {
            By::Session(tray) => tray.put(runs),
            By::Bundle(bundle) => tell_numbered(runs, |place, reply| bundle.answers[place] = Answer::Value(reply)),
            By::Asker(asker, None) => asker.answer(runs),
            By::Asker(asker, Some(places)) => {
                asker.answer(runs.flat_map(|(from, outcomes)| spread(places, from, outcomes)));
            }
        }
        if *left == 0
            && let By::Bundle(bundle) = entry.remove().by
        {
            bundle.send_back();
        }
    }
}

impl Tray {
    fn put(&self, runs: impl Iterator<Item = Run>) {
        self.runs.borrow_mut().extend(runs);
        self.session.borrow().iter().for_each(Waker::wake_by_ref);
    }

    /// Takes each reply that is there, with the place of its command, and says whether there was any. Who asks is woken when more come.
    pub fn take(&self, session: &Waker, each: impl FnMut(usize, Reply)) -> bool {
        self.session.borrow_mut().get_or_insert_with(|| session.clone()).clone_from(session);
        let mut runs = self.runs.borrow_mut();
        let has_any = !runs.is_empty();
        tell_numbered(runs.drain(..), each);
        has_any
    }
}

/// What clients are told of writes that were numbered at once, with the place of each. Such are never surely not applied.
fn tell_numbered(runs: impl Iterator<Item = Run>, mut each: impl FnMut(usize, Reply)) {
    for (from, outcomes) in runs {
        for (place, outcome) in (from as usize..).zip(outcomes) {
            each(place, if let Outcome::Replied(reply) = outcome { reply } else { errors::uncertain() });
        }
    }
}

/// Outcomes of a part, as runs in the batch it was cut from.
fn spread(places: &[u32], from: u32, outcomes: Outcomes) -> Vec<Run> {
    let mut runs: Vec<Run> = Vec::new();
    for (place, outcome) in places[from as usize..].iter().zip(outcomes) {
        match runs.last_mut() {
            Some((from, run)) if *from as usize + run.len() == *place as usize => run.push(outcome),
            _ => runs.push((*place, [outcome].into())),
        }
    }
    runs
}

impl Asker {
    /// Says what became of commands.
    pub fn answer(&self, runs: impl IntoIterator<Item = Run>) {
        match self {
            Self::Router { door, ticket } => {
                deliver(&**door, Runs { ticket: *ticket, runs: runs.into_iter().collect() })
            }
            Self::Peer { back, id, .. } => {
                runs.into_iter().for_each(|(from, outcomes)| pass_back(back, *id, from, outcomes.into_vec()));
            }
        }
    }
}

/// What is too long for one message leaves in two.
fn pass_back(back: &Outbox, id: u64, from: u32, outcomes: Vec<Outcome>) {
    let message = PeerMessage::Relay(RelayMessage::Carried { id, from, outcomes });
    // Not taken otherwise: the connection is gone, and the asker calls the outcome unknown.
    let Err(SendError::TooLong) = connections::push(back, &message) else { return };
    let PeerMessage::Relay(RelayMessage::Carried { mut outcomes, .. }) = message else { return };
    let half = outcomes.len() / 2;
    if half == 0 {
        let error = "ERR the reply is too long for one node to pass it on to another: ask the node that heads the key";
        outcomes = vec![Outcome::Replied(Reply::Error(error.into()))];
    }
    let rest = outcomes.split_off(half.max(1));
    pass_back(back, id, from, outcomes);
    if !rest.is_empty() {
        pass_back(back, id, from + half as u32, rest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outcomes_of_a_part_find_their_places() {
        let outcome = |n: i64| Outcome::Replied(Reply::Integer(n));
        let runs = spread(&[0, 2, 3, 7], 1, vec![outcome(2), outcome(3), outcome(7)].into());
        assert_eq!(runs, vec![(2, vec![outcome(2), outcome(3)].into()), (7, [outcome(7)].into())]);
    }
}
