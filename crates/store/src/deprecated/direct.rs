//! Items that keyval 0.1.0 exported and the server does not use. They call the one command path.

use keyval_engine::commands::{Args, Call, ReplyWriter, arg_list};
use keyval_engine::deprecated::commands::{Ask, Brief, Fact, brief_at};
use keyval_engine::keyspace::Entry;
use keyval_messages::client::Reply;
use keyval_types::Now;

use crate::store::direct::{Client, DirectCall, Execution};
use crate::store::{KeyLocation, PREFETCH_GROUP, Store};

/// The reply to a write, or to a request for a [`Fact`].
#[deprecated(note = "use `keyval_store::direct`")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Told {
    /// `OK`.
    Ok,
    /// An integer.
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

/// The result of [`Store::write_at_once`].
#[deprecated(note = "use `keyval_store::direct::Execution`")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Written {
    /// The write is done, with this reply.
    Clean(Told),
    /// The write is being replicated. Its outcome follows as an effect.
    Numbered,
    /// Nothing happened.
    No,
}

/// The next few commands of an input buffer, with their keys prefetched together.
#[deprecated(note = "use `keyval_store::direct::Lookahead`")]
#[derive(Default)]
pub struct Group<'a> {
    /// Each command with its length in bytes.
    seen: [Option<(Brief<'a>, usize)>; PREFETCH_GROUP],
    ways: [KeyLocation; PREFETCH_GROUP],
}

impl<'a> Group<'a> {
    /// Reads commands up to the first that this store cannot run, and returns their number. `is_near` skips the prefetch.
    #[inline]
    pub fn look(&mut self, mut input: &'a [u8], store: &Store, now: Now, is_near: bool) -> usize {
        let mut count = 0;
        while count < PREFETCH_GROUP
            && let Some((brief, length)) = brief_at(input, now.wall_ms)
            && let Some(way) = store.locate(brief.key, brief.ask.writes())
        {
            (self.seen[count], self.ways[count]) = (Some((brief, length)), way);
            input = &input[length..];
            count += 1;
        }
        if !is_near {
            store.prefetch(&mut self.ways[..count]);
        }
        count
    }

    /// The first `count` commands.
    #[inline]
    pub fn first(&self, count: usize) -> impl Iterator<Item = (&(Brief<'a>, usize), KeyLocation)> {
        self.seen[..count].iter().flatten().zip(self.ways.iter().copied())
    }
}

impl Store {
    /// The entry of a key, if a client may read it now. `here` allows a read from a replica that is not the head.
    #[deprecated(note = "use `keyval_store::direct`")]
    pub fn get_at_once(&mut self, now: Now, way: KeyLocation, key: &[u8], here: bool) -> Option<Option<Entry<'_>>> {
        self.execute_brief(now, way, &Brief { name: "get", key, ask: Ask::Get }, here, (0, 0)).1?;
        Some(self.keyspace(way.range)?.peek(key))
    }

    /// A fact about a key, if a client may read it now.
    #[deprecated(note = "use `keyval_store::direct`")]
    pub fn look_at_once(&mut self, now: Now, way: KeyLocation, key: &[u8], fact: Fact, here: bool) -> Option<i64> {
        match self.execute_brief(now, way, &Brief { name: "", key, ask: Ask::Look(fact) }, here, (0, 0)) {
            (_, Some(Reply::Integer(number))) => Some(number),
            _ => None,
        }
    }

    /// Executes a write. The outcome of a write that must replicate comes as an effect with this ticket and place.
    #[deprecated(note = "use `keyval_store::direct`")]
    pub fn write_at_once(
        &mut self,
        now: Now,
        way: KeyLocation,
        brief: &Brief<'_>,
        (ticket, place): (u64, u32),
    ) -> Written {
        match brief.ask.writes().then(|| self.execute_brief(now, way, brief, false, (ticket, place))) {
            Some((Execution::Waiting, _)) => Written::Numbered,
            Some((_, Some(Reply::Simple(_)))) => Written::Clean(Told::Ok),
            Some((_, Some(Reply::Integer(number)))) => Written::Clean(Told::Number(number)),
            _ => Written::No,
        }
    }

    /// The worker that probably can run a command on this key. `here` is as for [`Store::get_at_once`].
    #[deprecated(note = "look the key's range up in the dictionary")]
    pub fn worker_for(&self, key: &[u8], here: bool) -> Option<usize> {
        let (range, dictionary) = (self.locator(keyval_types::Database::ZERO)?.range_of(key), self.dictionary()?);
        let candidates = if here && dictionary.settings.read_any.is_some() { usize::MAX } else { 1 };
        let mut replicas = dictionary.chains.get(usize::from(range.0))?.holders.iter().take(candidates);
        let is_local = replicas.any(|holder| holder.node == self.config.me && holder.state.serves());
        is_local.then(|| dictionary.worker_for(range, self.config.workers))
    }

    fn execute_brief(
        &mut self,
        now: Now,
        way: KeyLocation,
        brief: &Brief<'_>,
        replica_reads: bool,
        (ticket, place): (u64, u32),
    ) -> (Execution, Option<Reply>) {
        let (arguments, mut reply) = (brief.to_arguments(), ReplyWriter::building());
        let args = arg_list(&arguments);
        let call = DirectCall { call: Call::new(Args(&args)).expect("a data command"), way };
        (call.execute(self, now, Client { replica_reads, ticket, place, id: None }, &mut reply), reply.take_value())
    }
}
