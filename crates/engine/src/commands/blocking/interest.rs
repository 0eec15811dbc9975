//! What a blocking command waits for, as far as its arguments tell. A coordinator has no keys to look at.

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_types::Now;

use super::{Condition, conditions};
use crate::commands::streams::read;
use crate::commands::{Call, ChangeLog, Txn, execute};
use crate::keyspace::{Keyspace, Kind};
use keyval_resp as resp;

/// How a blocking command waits.
#[derive(Debug, PartialEq)]
pub enum Waiting {
    /// It ends with this error, whatever its keys hold.
    Malformed(Reply),
    /// Its first try ends it.
    Never,
    /// It is an `XREAD` with `$` or `+`, which only the heads can turn into IDs.
    Unresolved,
    /// It waits until one of its keys is ready.
    For(Interest),
}

/// The keys that a command waits on, and what it does with them.
#[derive(Debug, Default, PartialEq)]
pub struct Interest {
    /// In the command's order.
    pub conditions: Vec<(Bytes, Condition)>,
    /// The most elements that the command takes from a key.
    pub demand: u32,
    /// Whether the command takes only from the first key that is ready, and names it in its reply.
    pub is_pop: bool,
    /// The consumer of an `XREADGROUP`.
    pub consumer: Option<Bytes>,
}

impl Waiting {
    /// `arguments` are those of `call`.
    pub fn of(call: Call<'_>, arguments: &[Bytes], now: Now) -> Self {
        if call.command.name == "xreadgroup" {
            return Self::of_group_read(call).map_or(Self::Never, Self::For);
        }
        let (mut keyspace, mut log) = (Keyspace::new(), ChangeLog::default());
        if let error @ Reply::Error(_) = execute(&mut keyspace, now, arguments).reply {
            return Self::Malformed(error);
        }
        let found = conditions(call, &mut Txn::new(&mut keyspace, &mut log, now));
        let is_relative = |id: &Bytes| id == "$" || id == "+";
        match call.command.name {
            _ if found.is_empty() => Self::Never,
            "xread" if arguments.iter().rev().take(found.len()).any(is_relative) => Self::Unresolved,
            name => Self::For(Interest {
                demand: call.demand(),
                conditions: found.into_iter().map(|(key, it)| (Bytes::copy_from_slice(key), it)).collect(),
                is_pop: !matches!(name, "xread" | "blmove" | "brpoplpush"),
                consumer: None,
            }),
        }
    }

    fn of_group_read(call: Call<'_>) -> Option<Interest> {
        let (condition, consumer, _) = read::new_entries_reader(call.args)?;
        Some(Interest {
            conditions: call.keys().map(|key| (Bytes::copy_from_slice(key), condition.clone())).collect(),
            demand: call.demand(),
            is_pop: false,
            consumer: Some(Bytes::copy_from_slice(consumer)),
        })
    }
}

impl Call<'_> {
    /// The most elements that a blocking command takes from a key.
    pub fn demand(self) -> u32 {
        let count = match self.command.name {
            "xreadgroup" => read::new_entries_reader(self.args).map(|(_, _, count)| u32::try_from(count)),
            "blmpop" | "bzmpop" => {
                self.args.0.get(self.keys().count() + 5).and_then(|count| resp::integer(count)).map(u32::try_from)
            }
            _ => None,
        };
        count.map_or(1, |count| count.unwrap_or(u32::MAX))
    }
}

impl Condition {
    /// A command that waits for this condition on one key, to be sent in a `Join`.
    pub fn command(&self, key: &Bytes) -> Vec<Bytes> {
        let key = key.clone();
        match self {
            Self::Holds(Kind::SortedSet) => vec!["BZPOPMIN".into(), key, "0".into()],
            Self::Holds(_) => vec!["BLPOP".into(), key, "0".into()],
            Self::EntryAfter(id) => vec!["XREAD".into(), "STREAMS".into(), key, id.to_string().into()],
            Self::Undelivered(group) | Self::Claimable(group, _) => self.group_read(group, "any".into(), key, ">"),
        }
    }

    /// A command that delivers nothing, but creates a consumer of the awaited group and resets its idle time.
    pub fn touch_consumer(&self, key: &Bytes, consumer: &Bytes) -> Option<Vec<Bytes>> {
        let id = "18446744073709551615-18446744073709551614";
        Some(self.group_read(self.group()?, consumer.clone(), key.clone(), id))
    }

    fn group_read(&self, group: &Bytes, consumer: Bytes, key: Bytes, id: &'static str) -> Vec<Bytes> {
        let mut command: Vec<Bytes> = vec!["XREADGROUP".into(), "GROUP".into(), group.clone(), consumer];
        if let Self::Claimable(_, min_idle_ms) = self {
            command.extend([Bytes::from("CLAIM"), Bytes::from(min_idle_ms.to_string())]);
        }
        command.extend([Bytes::from("STREAMS"), key, Bytes::from(id)]);
        command
    }
}
