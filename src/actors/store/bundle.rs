//! Commands that a session hands to a worker as the bytes that they came in, and their replies on the way back.
//!
//! The worker does for them what a session of its own thread would (`session::at_once`): one after the other, as long as it can answer or has numbered
//! them. The first of which that is not so goes back untouched, with all that follow it. A bundle goes back once, when nothing in it waits any more.

use std::collections::VecDeque;
use std::sync::Arc;

use actix::{Message, Recipient};
use bytes::{Buf, BytesMut};

use crate::actors::runtime::mailbox::deliver;
use crate::actors::store::worker::Worker;
use crate::commands::{Ask, Brief};
use crate::machines::store::{Group, Store, Way, Written};
use crate::messages::chain::COPIED;
use crate::messages::client::Reply;
use crate::resp::{self, Protocol};
use crate::types::Now;

/// What a session asks of one worker, there and back.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Bundle {
    /// Who asks.
    pub sender: Sender,
    /// Its place among the bundles that were sent together.
    pub place: usize,
    /// The commands of which nothing has happened: whole ones, all [`Brief`].
    pub commands: BytesMut,
    /// One for each command that was carried out.
    pub answers: VecDeque<Answer>,
    /// The short ones of these, one behind the other, as the client is told them.
    pub text: BytesMut,
}

/// A session, as it was when it sent bundles.
#[derive(Clone, Debug)]
pub struct Sender {
    /// Where they go back to.
    pub session: Arc<Recipient<Bundle>>,
    /// How often it has sent some: what comes back when it was given up is known by that.
    pub round: u32,
    /// In which protocol it is answered.
    pub protocol: Protocol,
    /// Whether this node may answer its reads though another heads the range.
    pub reads_here: bool,
}

/// What a command of a bundle is told.
#[derive(Debug)]
pub enum Answer {
    /// The next so many bytes of the text.
    Text(usize),
    /// A value that shares its memory with its key, or what became known later.
    Reply(Reply),
    /// It is numbered, and its outcome is not known yet.
    Awaited,
}

impl Bundle {
    /// With these commands, and room for so many answers of so many bytes.
    pub fn new(sender: Sender, place: usize, commands: BytesMut, (count, bytes): (usize, usize)) -> Self {
        Self { sender, place, commands, answers: VecDeque::with_capacity(count), text: BytesMut::with_capacity(bytes) }
    }

    /// Has the worker of this thread carry it out. `now` was read after it came.
    pub fn carry_out(mut self, worker: &Worker, now: Now) {
        let ticket = worker.waiting.next_ticket();
        self.answer_all(&mut worker.store(), now, ticket);
        match self.answers.iter().filter(|answer| matches!(answer, Answer::Awaited)).count() {
            0 => self.go_back(),
            numbered => worker.waiting.enter_bundle(ticket, self, numbered),
        }
        if worker.store().is_unsettled() {
            worker.settle_soon();
        }
    }

    /// Nothing in it waits.
    pub fn go_back(self) {
        // No session has more than one at each worker, but for those that it has given up.
        deliver(&*self.sender.session.clone(), self);
    }

    /// As far as that goes at once.
    fn answer_all(&mut self, store: &mut Store, now: Now, ticket: u64) {
        let mut commands = std::mem::take(&mut self.commands);
        let (mut group, mut done) = (Group::default(), 0);
        'commands: while let count @ 1.. = group.look(&commands[done..], store, now, false) {
            for ((brief, length), way) in group.first(count) {
                let Some(answer) = self.answer(brief, way, store, now, ticket) else { break 'commands };
                self.answers.push_back(answer);
                done += length;
            }
        }
        commands.advance(done);
        self.commands = commands;
    }

    /// None: nothing of it has happened.
    fn answer(&mut self, brief: &Brief<'_>, way: Way, store: &mut Store, now: Now, ticket: u64) -> Option<Answer> {
        let (Sender { protocol, reads_here, .. }, before) = (&self.sender, self.text.len());
        match brief.ask {
            Ask::Get => match store.get_at_once(now, way, brief.key, *reads_here)? {
                Some(entry) if entry.data().len() > COPIED => return Some(Answer::Reply(Reply::Bulk(entry.to_data()))),
                entry => resp::encode_bytes(entry.map(|entry| entry.data()), *protocol, &mut self.text),
            },
            Ask::Look(fact) => {
                let number = store.look_at_once(now, way, brief.key, fact, *reads_here)?;
                resp::encode(&Reply::Integer(number), *protocol, &mut self.text);
            }
            _ => match store.write_at_once(now, way, brief, (ticket, self.answers.len() as u32)) {
                Written::No => return None,
                Written::Numbered => return Some(Answer::Awaited),
                Written::Clean(told) => resp::encode(&told.into(), *protocol, &mut self.text),
            },
        }
        Some(Answer::Text(self.text.len() - before))
    }
}
