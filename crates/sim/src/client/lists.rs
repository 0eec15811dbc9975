//! A client that appends unique elements to lists in several ranges and reads them, in transactions and in single commands.

use std::collections::VecDeque;

use keyval_engine::resp;
use keyval_messages::client::Reply;
use rand::Rng;
use rand_chacha::ChaCha8Rng;

use super::is_refusal;
use super::teller::{Keys, multi};
use crate::checker::{ListAccess, ListOutcome, ListTransaction};
use crate::clock::Time;

/// How many lists the transactions work on at a time. The first and the last are in the same range.
pub const LISTS: usize = 4;

const MAX_ACCESSES: usize = 4;

/// A Lua script whose arguments are pairs of a key and an element to append, where 0 means a read. It uses tabs as white space, because
/// commands are split into arguments at spaces.
const SCRIPT: &str = "local\tr={};for\ti=1,#ARGV,2\tdo\tr[#r+1]=ARGV[i+1]=='0'and(redis.call('LRANGE',ARGV[i],0,-1))\
                      or(redis.call('RPUSH',ARGV[i],ARGV[i+1]))end;return(r)";

/// A client's transaction or single command on lists, which is sent one command at a time.
#[derive(Clone, Debug)]
pub struct ListTask {
    /// The transaction, with the replies that have arrived so far.
    pub transaction: ListTransaction,
    /// The commands that have no reply yet. The first is in flight.
    commands: VecDeque<String>,
    is_plain: bool,
}

impl ListTask {
    /// Draws random appends and reads, sent as a single command, a `MULTI` or a script. `id` must be unique and positive.
    pub fn draw((round, id): (u64, u64), start: Time, may_write: bool, random: &mut ChaCha8Rng) -> Self {
        let count = if random.gen_ratio(1, 3) { 1 } else { random.gen_range(2..=MAX_ACCESSES) };
        let writes = may_write && random.gen_ratio(2, 3);
        let access = |index| match (random.gen_range(0..LISTS), writes && random.gen_ratio(2, 3)) {
            (list, true) => ListAccess::Append { list, element: id * MAX_ACCESSES as u64 + index, length: None },
            (list, false) => ListAccess::Read { list, elements: None },
        };
        let mut task = Self::in_multi((round, id), start, (0..count as u64).map(access).collect());
        if count == 1 {
            (task.commands, task.is_plain) = ([task.commands[1].clone()].into(), true);
        } else if random.gen_ratio(1, 2) {
            task.commands = [task.script(random.gen_range(0..=count))].into();
        }
        task
    }

    /// A transaction that reads all lists, so that the checker sees their final contents.
    pub fn audit(name: (u64, u64), start: Time) -> Self {
        Self::in_multi(name, start, (0..LISTS).map(|list| ListAccess::Read { list, elements: None }).collect())
    }

    fn in_multi((round, id): (u64, u64), start: Time, accesses: Vec<ListAccess>) -> Self {
        let commands = multi(accesses.iter().map(|access| match arguments(round, access) {
            (key, 0) => format!("LRANGE {key} 0 -1"),
            (key, element) => format!("RPUSH {key} {element}"),
        }));
        let transaction = ListTransaction { round, id, start, accesses, outcome: ListOutcome::Unknown };
        Self { transaction, commands, is_plain: false }
    }

    /// The transaction as an `EVAL` command that declares only the keys of its first `declared` accesses.
    fn script(&self, declared: usize) -> String {
        let all = || self.transaction.accesses.iter().map(|access| arguments(self.transaction.round, access));
        let keys: String = all().take(declared).map(|(key, _)| format!(" {key}")).collect();
        let pairs: String = all().map(|(key, element)| format!(" {key} {element}")).collect();
        format!("EVAL {SCRIPT} {declared}{keys}{pairs}")
    }

    /// Whether the task appends to any list.
    pub fn writes(&self) -> bool {
        self.transaction.accesses.iter().any(|access| matches!(access, ListAccess::Append { .. }))
    }

    /// The command to send, with spaces between its arguments.
    pub fn command(&self) -> &str {
        &self.commands[0]
    }

    /// Handles the reply to the command in flight. Returns whether the transaction has ended.
    pub fn receive(&mut self, reply: &Reply, now: Time) -> bool {
        self.commands.pop_front();
        self.transaction.outcome = match reply {
            Reply::Error(error) if is_refusal(error) || error.starts_with("EXECABORT") => ListOutcome::Refused,
            Reply::NullArray => ListOutcome::Refused,
            Reply::Error(_) => ListOutcome::Unknown,
            _ if !self.commands.is_empty() => return false,
            Reply::Array(replies) if !self.is_plain => self.record(replies, now),
            reply => self.record(std::slice::from_ref(reply), now),
        };
        true
    }

    fn record(&mut self, replies: &[Reply], now: Time) -> ListOutcome {
        assert_eq!(replies.len(), self.transaction.accesses.len(), "each command has a reply: {replies:?}");
        for pair in self.transaction.accesses.iter_mut().zip(replies) {
            match pair {
                (ListAccess::Append { length, .. }, Reply::Integer(new)) => *length = Some(*new as usize),
                (ListAccess::Read { elements, .. }, Reply::Array(all)) => {
                    *elements = Some(all.iter().map(element).collect());
                }
                (access, reply) => panic!("{access:?} got the reply {reply:?}"),
            }
        }
        ListOutcome::Committed(now)
    }
}

/// The key of the list to access, and the element to append or 0 for a read.
fn arguments(round: u64, access: &ListAccess) -> (String, u64) {
    match *access {
        ListAccess::Append { list, element, .. } => (Keys::Round(round).list(list), element),
        ListAccess::Read { list, .. } => (Keys::Round(round).list(list), 0),
    }
}

fn element(reply: &Reply) -> u64 {
    let number = if let Reply::Bulk(text) = reply { resp::integer(text) } else { None };
    number.expect("an element is a number").unsigned_abs()
}
