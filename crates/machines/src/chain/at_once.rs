//! What most clients ask most of the time ([`Brief`]), where nothing stands in its way.
//!
//! Any command can be carried out by `write`, which takes its words, makes a list of changes and an answer, and looks after
//! all that may have to wait. These mostly find a head that may answer, a key that is clean and nobody who waits. Then a
//! few of the same questions are left, and what is asked and answered can stay in the buffers of the connection: nothing is
//! allocated. Whenever one of the questions is answered otherwise, nothing has happened, and the command goes the long way.

use std::collections::VecDeque;
use std::mem::offset_of;

use bytes::Bytes;

use crate::chain::queue::{Asked, Fate};
use crate::chain::{Context, Holding};
use crate::commands::{self, Ask, Brief, Fact};
use keyval_engine::keyspace::{Entry, Hint, Keyspace};
use keyval_engine::resp;
use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::{ChangeRef, DataRef};
use keyval_messages::changes::LARGE;
use keyval_messages::client::Reply;
use keyval_messages::writes::WriteRef;
use keyval_types::near;

/// What the client of a write that is done is told, or one that asked for a [`Fact`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Told {
    /// `OK`.
    Ok,
    /// A number: what the key holds now, how many keys were changed, or the fact.
    Number(i64),
}

impl From<Told> for Reply {
    fn from(told: Told) -> Self {
        match told {
            Told::Ok => Self::ok(),
            Told::Number(number) => Self::Integer(number),
        }
    }
}

/// What became of a write that was tried at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Written {
    /// It is done, and the client may be told this.
    Clean(Told),
    /// It is numbered. Its outcome follows when all who must have it do, and the range has to be settled.
    Numbered,
    /// Nothing of it has happened.
    No,
}

/// What a range is about to be used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Touch {
    Read,
    /// Of which nobody else hears.
    Write,
    /// Of which other members hear, or an archive.
    SharedWrite,
}

impl Holding {
    /// Carries out a command that is one of these, if it can be answered, or numbered, at this instant.
    pub(super) fn carry_out_at_once(&mut self, asked: Asked, ctx: &mut Context) -> Result<(), Asked> {
        #[cfg(test)]
        if ctx.around.long_way {
            return Err(asked);
        }
        let Some(brief) = commands::brief_of(&asked.request.words, ctx.now.wall_ms) else { return Err(asked) };
        let hint = Hint::of(brief.key);
        let reply = match brief.ask {
            Ask::Get => match self.get_at_once(hint, brief.key, false, ctx) {
                Some(entry) => entry.map_or(Reply::Null, |entry| Reply::Bulk(entry.to_data())),
                None => return Err(asked),
            },
            Ask::Look(fact) => match self.look_at_once(hint, brief.key, fact, false, ctx) {
                Some(number) => Reply::Integer(number),
                None => return Err(asked),
            },
            _ => match self.write_at_once(hint, &brief, &asked, ctx) {
                Written::Clean(told) => told.into(),
                Written::Numbered => return Ok(()),
                Written::No => return Err(asked),
            },
        };
        asked.answer(reply, ctx);
        Ok(())
    }

    /// Brings near what is looked at of this record. Nothing of it is read for that.
    #[inline(always)]
    pub fn approach(&self, touch: Touch) {
        match touch {
            Touch::Read => near::front(self, offset_of!(Self, queue) + size_of::<VecDeque<Asked>>()),
            Touch::Write => near::front(self, offset_of!(Self, predecessor)),
            Touch::SharedWrite => near::all(self),
        }
    }

    /// After that, for a write that others hear of: the lists in which it is noted.
    #[inline]
    pub fn approach_lists(&self) {
        self.backlog.approach();
        self.approach_unclean();
    }

    /// Of these the ones that an acknowledgement takes it out of.
    #[inline]
    pub fn approach_unclean(&self) {
        self.dirty.approach();
        if self.heads() {
            self.queue.approach();
        }
    }

    /// And after that: where one more write will lie.
    #[inline]
    pub fn approach_end(&self) {
        self.backlog.approach_end();
    }

    /// What a key holds, if the client may be told so at this instant; `here`: by any member that serves.
    #[inline(always)]
    pub fn get_at_once(&mut self, hint: Hint, key: &[u8], here: bool, ctx: &Context) -> Option<Option<Entry<'_>>> {
        if !self.tells_of(key, here, ctx) {
            return None;
        }
        let entry = self.keyspace.read(hint, key, ctx.instant().seconds(), ctx.around.limits.eviction.evicts());
        // G9: its deletion would have to be written.
        if entry.is_some_and(|entry| entry.is_over(ctx.now.wall_ms)) { None } else { Some(entry) }
    }

    /// The same for a fact about it.
    pub fn look_at_once(&mut self, hint: Hint, key: &[u8], fact: Fact, here: bool, ctx: &Context) -> Option<i64> {
        let entry = self.tells_of(key, here, ctx).then(|| self.keyspace.peek_at(hint, key))?;
        let is_over = entry.is_some_and(|entry| entry.is_over(ctx.now.wall_ms));
        (!is_over).then(|| fact.of(entry, ctx.now.wall_ms))
    }

    /// Whether a client may be told at this instant how a key stands here.
    #[inline(always)]
    fn tells_of(&mut self, key: &[u8], here: bool, ctx: &Context) -> bool {
        // G11: the leases are looked at for the instant of this step, at which the value is read, too.
        let tells = self.answers(ctx) || here && self.is_read(ctx);
        let is_dirty = || self.clean < self.applied.sequence && self.dirty.has(key, self.clean);
        tells && self.queue.held() == 0 && (!is_dirty() || planted::is(Bug::DirtyRead))
    }

    /// Carries out one that writes. If its outcome has to wait, it will be that of `asked`, whose words are not looked at.
    pub fn write_at_once(&mut self, hint: Hint, brief: &Brief<'_>, asked: &Asked, ctx: &mut Context) -> Written {
        if self.queue.held() > 0 || !self.answers(ctx) || self.writes_wait(ctx) || !self.takes_more(ctx) {
            return Written::No;
        }
        match brief.ask {
            Ask::Get | Ask::Look(_) => Written::No,
            Ask::Delete => self.alter_at_once(hint, brief.key, ChangeRef::Delete(brief.key), asked, ctx),
            Ask::Expire(end) => {
                self.alter_at_once(hint, brief.key, ChangeRef::Expire(brief.key, Some(end)), asked, ctx)
            }
            Ask::Set(value, end) => self.put_at_once(hint, (brief.key, value, end), Told::Ok, asked, ctx),
            Ask::Add(more) => {
                let old = self.keyspace.peek_at(hint, brief.key);
                let number = match old {
                    Some(entry) if entry.is_over(ctx.now.wall_ms) => None,
                    Some(entry) => resp::integer(entry.data()),
                    None => Some(0),
                };
                let Some(sum) = number.and_then(|number| number.checked_add(more)) else { return Written::No };
                let (end, digits) = (old.and_then(|entry| entry.expires_ms), sum.to_string());
                self.put_at_once(hint, (brief.key, digits.as_bytes(), end), Told::Number(sum), asked, ctx)
            }
        }
    }

    /// Makes a change to a key if that is there. The client is told whether it was.
    fn alter_at_once(
        &mut self,
        hint: Hint,
        key: &[u8],
        change: ChangeRef<'_>,
        asked: &Asked,
        ctx: &mut Context,
    ) -> Written {
        match self.keyspace.peek_at(hint, key).map(|entry| entry.is_over(ctx.now.wall_ms)) {
            Some(false) => self.change_at_once(change, |keyspace| keyspace.apply(change), Told::Number(1), asked, ctx),
            // Nothing is written, so it is a read: not of a deletion that may yet be lost.
            None if self.tells_of(key, false, ctx) => Written::Clean(Told::Number(0)),
            _ => Written::No,
        }
    }

    fn put_at_once(
        &mut self,
        hint: Hint,
        (key, value, end): (&[u8], &[u8], Option<u64>),
        told: Told,
        asked: &Asked,
        ctx: &mut Context,
    ) -> Written {
        // A large one is copied once, and shared by all who keep it.
        let own = (value.len() >= LARGE && !self.is_alone(ctx)).then(|| Bytes::copy_from_slice(value));
        let data = own.as_ref().map_or(DataRef::Among(value), DataRef::Alone);
        self.change_at_once(
            ChangeRef::Put(key, data, end),
            |keyspace| keyspace.set(hint, key, data, end),
            told,
            asked,
            ctx,
        )
    }

    /// Numbers a write of one change, which `make` makes to the keyspace.
    #[inline(always)]
    fn change_at_once(
        &mut self,
        change: ChangeRef<'_>,
        make: impl FnOnce(&mut Keyspace),
        told: Told,
        asked: &Asked,
        ctx: &mut Context,
    ) -> Written {
        if self.is_alone(ctx) {
            self.keyspace.tick(ctx.instant().seconds());
            make(&mut self.keyspace);
            self.weigh(ctx.around);
            self.applied = self.next_stamp();
            self.forget_alone();
            self.clean = self.applied.sequence;
            return Written::Clean(told);
        }
        if !self.queue.has_room(ctx) {
            return Written::No;
        }
        // A recipe would be longer than this.
        self.number_by(WriteRef::One(change), ctx, |holding, _, _| make(&mut holding.keyspace));
        self.queue.wait(asked, told.into(), self.applied.sequence, Fate::Numbered, ctx);
        Written::Numbered
    }
}
