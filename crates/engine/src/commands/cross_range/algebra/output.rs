//! Builds the result of a command in a scratch keyspace, and sends it and the command's notifications to their range.

use keyval_messages::client::Reply;
use keyval_messages::pubsub::Publication;
use keyval_types::KeyspaceEvents;

use super::read::Member;
use super::reader::{Operands, Reader, bytes_of};
use super::stop::Stop;
use crate::commands::cross_range::gather::Scratch;
use crate::commands::{CommandError, Txn};
use crate::keyspace::Kind;
use crate::values::list::ListMut;
use crate::values::score;

/// The scratch keyspace takes this many changes at a time.
const BATCH: usize = 512;

/// The effects of one command. Its keyspace begins with a *stand-in* for each key that exists: a tiny value on which type checks
/// and notifications come out as on the real one.
pub(super) struct Effects<'a> {
    reader: &'a Reader<'a>,
    scratch: Scratch,
    messages: Vec<Publication>,
    destination: Option<Destination<'a>>,
}

struct Destination<'a> {
    key: &'a [u8],
    kind: Kind,
    event: &'static str,
    existed: bool,
    len: usize,
}

impl<'a> Effects<'a> {
    pub fn new(reader: &'a Reader<'a>, operands: &Operands<'_>) -> Self {
        let mut effects = Self { reader, scratch: reader.executor.scratch(), messages: Vec::new(), destination: None };
        let mut txn = effects.txn();
        for (key, page) in operands {
            match page.kind {
                Some(Kind::String) => txn.put(key, b"", None),
                Some(kind) => {
                    let mut editor = txn.replace(key, kind);
                    editor.put_new(b"", &score::encode(0.0)[..value_len(kind)]);
                    editor.save();
                }
                None => {}
            }
        }
        effects.commit();
        effects.messages.clear();
        effects.txn().notify_misses(&reader.command.call);
        effects.commit();
        effects
    }

    pub fn txn(&mut self) -> Txn<'_> {
        self.reader.executor.txn(&mut self.scratch, self.reader.command)
    }

    /// Sends `keymiss` for a missing key that is not among the arguments.
    pub fn notify_miss(&mut self, key: &[u8]) {
        self.txn().notify(KeyspaceEvents::KEY_MISS, "keymiss", key);
        self.commit();
    }

    /// Makes the members that are [added](Self::add) replace a key.
    pub fn store_in(&mut self, key: &'a [u8], kind: Kind, event: &'static str) {
        let existed = self.scratch.keyspace.peek(key).is_some();
        self.destination = Some(Destination { key, kind, event, existed, len: 0 });
    }

    /// Appends to the destination. The members of a set must be new.
    pub fn add(&mut self, members: &[Member]) -> Result<(), Stop> {
        for batch in members.chunks(BATCH) {
            self.write(batch)?;
            self.reader.pace(batch.len(), bytes_of(batch))?;
        }
        Ok(())
    }

    fn write(&mut self, members: &[Member]) -> Result<(), CommandError> {
        let destination = self.destination.as_mut().expect("the command stores its result");
        let Destination { key, kind, event, len, .. } = *destination;
        destination.len += members.len();
        let (mut txn, notifies) = (self.txn(), len == 0 && !members.is_empty());
        if kind == Kind::List {
            let mut list = if len == 0 { ListMut::replace(&mut txn, key) } else { ListMut::edit(&mut txn, key)? };
            members.iter().for_each(|member| list.push_back(&member.name));
            list.notify_if(notifies, event);
            list.save();
        } else {
            let mut editor = if len == 0 { txn.replace(key, kind) } else { txn.edit(key, kind)? };
            members.iter().for_each(|it| editor.put_new(&it.name, &score::encode(it.score)[..value_len(kind)]));
            editor.notify_if(notifies, event);
            editor.save();
        }
        self.commit();
        Ok(())
    }

    fn commit(&mut self) {
        self.messages.extend(self.scratch.log.outbox.take());
        self.scratch.log.commit_to(&mut self.scratch.keyspace);
    }

    /// Ends a command that has a destination. The reply is the number of its elements.
    pub fn store(mut self) -> Result<Reply, Stop> {
        let Destination { key, existed, len, .. } = *self.destination.as_ref().expect("the command stores its result");
        match len {
            0 if !existed => return self.reply(Reply::Integer(0)),
            0 => self.write(&[])?,
            _ => {}
        }
        let Reader { executor, command, map, .. } = self.reader;
        let messages = std::mem::take(&mut self.messages);
        executor.store(*command, *map, key, &mut self.scratch, messages)?;
        executor.discard(self.scratch)?;
        Ok(Reply::Integer(len as i64))
    }

    /// Ends a command that changes no key.
    pub fn reply(self, reply: Reply) -> Result<Reply, Stop> {
        self.reader.executor.publish(self.reader.command, self.reader.map, self.messages)?;
        Ok(reply)
    }
}

/// How many bytes of its encoded score a member stores.
fn value_len(kind: Kind) -> usize {
    if kind == Kind::SortedSet { size_of::<f64>() } else { 0 }
}
