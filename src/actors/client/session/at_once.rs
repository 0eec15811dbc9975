//! Commands that are answered where they are read: nothing of them is copied, queued or sent to another actor.
//!
//! What most clients ask most of the time ([`Brief`](crate::commands::Brief)), and `MGET`, of ranges that this worker's store heads is
//! asked of the store machine directly (`actors::store::worker`), in the order in which it came, as long as it can answer or has numbered it.
//! From the first key of another worker on, such commands are handed over (`bundles`). From the first other command on, what was read goes
//! the long way: parser, door, store. So of a session's commands for one range an earlier one is always at the store before a later one,
//! and what the machines guarantee holds for all three ways.

use actix::Context;

use super::long::PIECE;
use super::{COMMANDS, Session, UNREAD};
use crate::actors::runtime::read_batching;
use crate::actors::store::worker::Use;
use crate::commands::Ask;
use crate::keyspace::Entry;
use crate::machines::store::{GROUP, Group, Store, Told, Way, Written};
use crate::messages::client::Reply;
use crate::resp;
use crate::types::{Now, Slot};

/// Room for replies comes in steps of so much.
const REPLIES: usize = 512;

/// A longer command is not copied for the sake of approaching its key with others.
const SHORT: usize = 2 << 10;

/// What of the input was dealt with.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Done {
    pub commands: u64,
    pub bytes: usize,
}

impl Done {
    pub fn add(&mut self, length: usize) {
        self.commands += 1;
        self.bytes += length;
    }
}

impl Session {
    /// Where several clients send one command each, their keys are approached together as those of one batch are: all are read first, and
    /// carried out then. Says whether this input is such, and has to wait for that.
    pub(super) fn announce(&self, input: &[u8]) -> bool {
        if input.len() > SHORT || !read_batching::has_several_clients() || !self.speaker.is_known() {
            return false;
        }
        let Some(glance) = resp::glance(input).filter(|glance| glance.length == input.len()) else { return false };
        matches!(glance.words(), [_, key, rest @ ..] if self.worker.expect(key, !rest.is_empty()))
    }

    /// Deals with the commands at the front of the input. `now` was read after the input.
    pub(super) fn carry_out_briefs(&mut self, input: &[u8], now: Now, context: &mut Context<Self>) -> Done {
        if !self.speaker.is_known() || self.speaker.refuses || input.is_empty() {
            return Done::default();
        }
        let here = self.carry_out_at_once(input, now);
        if here.bytes == input.len() || self.node.workers == 1 || !self.has_room() {
            return here;
        }
        let there = self.send_bundles(&input[here.bytes..], now, context);
        Done { commands: here.commands + there.commands, bytes: here.bytes + there.bytes }
    }

    /// Replies follow.
    pub(super) fn prepare_output(&mut self) {
        if self.output.capacity() == 0 {
            self.output = self.worker.borrow(Use::Output, self.usual.next_multiple_of(REPLIES).max(REPLIES));
        }
    }

    /// Those that are this worker's.
    fn carry_out_at_once(&mut self, input: &[u8], now: Now) -> Done {
        let (worker, mut done) = (self.worker.clone(), Done::default());
        self.prepare_output();
        let (ticket, mut numbered) = (worker.waiting.next_ticket(), 0);
        let (mut store, mut group) = (worker.store(), Group::default());
        'input: while done.bytes < input.len() && self.has_room() {
            let rest = &input[done.bytes..];
            let count = group.look(rest, &store, now, self.announced);
            if count == 0 {
                let Some(length) = self.read_many(rest, &mut store, now) else { break };
                done.add(length);
            }
            for ((brief, length), way) in group.first(count) {
                let is_dealt_with = match brief.ask {
                    _ if !self.has_room() => false,
                    Ask::Get => self.read_one(brief.key, way, &mut store, now),
                    Ask::Look(fact) => {
                        let number = store.look_at_once(now, way, brief.key, fact, self.speaker.reads_here());
                        number.map(|number| self.step(Told::Number(number))).is_some()
                    }
                    Ask::Set(..) | Ask::Add(_) | Ask::Delete | Ask::Expire(_) => {
                        let written = store.write_at_once(now, way, brief, (ticket, self.batch.next_place()));
                        numbered += usize::from(written == Written::Numbered);
                        self.note_written(written)
                    }
                };
                if !is_dealt_with {
                    break 'input;
                }
                self.speaker.command = brief.name;
                done.add(*length);
            }
        }
        let unsettled = store.is_unsettled();
        drop(store);
        if numbered > 0 {
            worker.waiting.enter_session(ticket, &self.tray, numbered);
        }
        if unsettled {
            worker.settle();
        }
        done
    }

    /// Whether one more reply may wait to be written.
    #[inline]
    fn has_room(&self) -> bool {
        self.output.len() < UNREAD && self.batch.len() < COMMANDS
    }

    /// A `GET`. False: it cannot be answered here and now.
    #[inline(always)]
    fn read_one(&mut self, key: &[u8], way: Way, store: &mut Store, now: Now) -> bool {
        let Some(entry) = store.get_at_once(now, way, key, self.speaker.reads_here()) else { return false };
        let protocol = self.speaker.protocol();
        if self.batch.is_done() && is_short(entry) {
            resp::encode_bytes(entry.map(|entry| entry.data()), protocol, &mut self.output);
        } else {
            self.batch.ready(protocol, entry.map_or(Reply::Null, |entry| Reply::Bulk(entry.to_data())));
        }
        true
    }

    /// The reply to a write, or its place. False: nothing of it has happened.
    #[inline]
    fn note_written(&mut self, written: Written) -> bool {
        match written {
            Written::No => return false,
            Written::Clean(told) => self.step(told),
            Written::Numbered => drop(self.batch.later(self.speaker.protocol())),
        }
        true
    }

    /// A short reply that is known: behind those that wait, if any do.
    #[inline]
    fn step(&mut self, told: Told) {
        let protocol = self.speaker.protocol();
        match told {
            _ if !self.batch.is_done() => self.batch.ready(protocol, told.into()),
            Told::Ok => self.output.extend_from_slice(b"+OK\r\n"),
            Told::Number(_) => resp::encode(&told.into(), protocol, &mut self.output),
        }
    }

    /// The keys of an `MGET` that the input begins with, so many at most, and how many bytes it takes.
    pub(super) fn glance_at_many<'a>(&self, input: &'a [u8], most: usize) -> Option<(Vec<&'a [u8]>, usize)> {
        let (keys, length) = resp::glance_along(input, "mget", most)?;
        // At the cluster door keys of several slots are refused.
        let is_of_first = |key: &&[u8]| Slot::of_key(key) == Slot::of_key(keys[0]);
        (self.speaker.passes_on() || keys[1..].iter().all(is_of_first)).then_some((keys, length))
    }

    /// An `MGET` that the input begins with, if all its keys can be read here and now. Gives how many bytes it takes.
    fn read_many(&mut self, input: &[u8], store: &mut Store, now: Now) -> Option<usize> {
        // Behind something that waits it would have to be kept, which is what the long way is for.
        if !self.batch.is_done() {
            return None;
        }
        let (keys, length) = self.glance_at_many(input, COMMANDS)?;
        let (protocol, here) = (self.speaker.protocol(), self.speaker.reads_here());
        let before = self.output.len();
        resp::encode_array(keys.len(), &mut self.output);
        for keys in keys.chunks(GROUP) {
            let mut ways = [Way::default(); GROUP];
            ways.iter_mut().zip(keys).for_each(|(way, key)| *way = store.way(key, false).unwrap_or_default());
            store.approach(&mut ways[..keys.len()]);
            for (key, way) in keys.iter().zip(ways) {
                // The long way shares long values, and writes them as they are read.
                let fits = |entry: &Option<Entry<'_>>| is_short(*entry) && self.output.len() - before < UNREAD;
                let Some(entry) = store.get_at_once(now, way, key, here).filter(fits) else {
                    self.output.truncate(before);
                    return None;
                };
                resp::encode_bytes(entry.map(|entry| entry.data()), protocol, &mut self.output);
            }
        }
        self.speaker.command = "mget";
        Some(length)
    }
}

/// Whether it is copied into the output at once.
#[inline]
fn is_short(entry: Option<Entry<'_>>) -> bool {
    entry.is_none_or(|entry| entry.data().len() <= PIECE)
}
