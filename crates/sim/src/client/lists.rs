//! A client that appends unique elements to lists in several ranges and reads them, in transactions and in single commands.
//!
//! In every second round the lists are strings of fixed-width numbers, so that `MGET` can read several of them.

use std::collections::{BTreeMap, VecDeque};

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

/// The number of digits of an element.
const WIDTH: usize = 4;

/// The commands for one way to store a list. The Lua expressions refer to a `key`, an `element` and the list's `old` length.
#[derive(Debug)]
struct Encoding {
    append: &'static str,
    /// The command that reads a list, and its arguments after the key.
    read: (&'static str, &'static str),
    length: &'static str,
    /// How much an element adds to the length that commands report.
    unit: usize,
    lua_read: &'static str,
    /// Appends only if `old` is right.
    lua_dependent_append: &'static str,
}

const AS_LIST: Encoding = Encoding {
    append: "RPUSH",
    read: ("LRANGE", " 0 -1"),
    length: "LLEN",
    unit: 1,
    lua_read: "redis.call('LRANGE', key, 0, -1)",
    lua_dependent_append: "redis.call(old == 0 and 'LPUSH' or 'RPUSH', key, element)",
};

const AS_STRING: Encoding = Encoding {
    append: "APPEND",
    read: ("GET", ""),
    length: "STRLEN",
    unit: WIDTH,
    lua_read: "redis.call('GET', key)",
    lua_dependent_append: "redis.call('SETRANGE', key, old, element)",
};

impl Encoding {
    fn of(round: u64) -> &'static Self {
        if uses_strings(round) { &AS_STRING } else { &AS_LIST }
    }

    fn read_command(&self, key: &str) -> String {
        format!("{} {key}{}", self.read.0, self.read.1)
    }

    /// A Lua script whose arguments are a spare list, and then pairs of a key and an element to append, where 0 means a read.
    ///
    /// If `is_dependent`, its commands depend on earlier replies. A run with wrongly guessed replies then appends in the wrong place,
    /// or adds an element to the spare list that no transaction owns, so the checker notices if such a run leaves a trace.
    fn script(&self, is_dependent: bool) -> String {
        let Self { append, length, unit, lua_read, lua_dependent_append, .. } = self;
        let write = match is_dependent {
            false => format!("replies[#replies + 1] = redis.call('{append}', key, element)"),
            true => format!(
                "local old = redis.call('{length}', key) \
                 replies[#replies + 1] = {lua_dependent_append} \
                 if replies[#replies] ~= old + {unit} then redis.call('{append}', ARGV[1], '9999') end"
            ),
        };
        let script = format!(
            "local replies = {{}} \
             for i = 2, #ARGV, 2 do \
                 local key, element = ARGV[i], ARGV[i + 1] \
                 if tonumber(element) == 0 then replies[#replies + 1] = {lua_read} else {write} end \
             end \
             return replies"
        );
        // Commands are split into arguments at spaces.
        script.replace(' ', "\t")
    }
}

fn uses_strings(round: u64) -> bool {
    round.is_multiple_of(2)
}

/// A client's transaction or single command on lists, which is sent one command at a time.
#[derive(Clone, Debug)]
pub struct ListTask {
    /// The transaction, with the replies that have arrived so far.
    pub transaction: ListTransaction,
    /// The commands that have no reply yet. The first is in flight.
    commands: VecDeque<String>,
    /// Whether the last reply is that of the only access, and not an array with one for each.
    is_plain: bool,
}

impl ListTask {
    /// Draws random appends and reads, sent as a single command, a `MULTI` or a script. `id` must be unique and positive.
    pub fn draw((round, id): (u64, u64), start: Time, may_write: bool, random: &mut ChaCha8Rng) -> Self {
        let count = if random.gen_ratio(1, 3) { 1 } else { random.gen_range(2..=MAX_ACCESSES) };
        let writes = may_write && random.gen_ratio(2, 3);
        if uses_strings(round) && count > 1 && !writes && random.gen_ratio(2, 3) {
            return Self::in_mget((round, id), start);
        }
        let access = |index| match (random.gen_range(0..LISTS), writes && random.gen_ratio(2, 3)) {
            (list, true) => ListAccess::Append { list, element: id * MAX_ACCESSES as u64 + index, length: None },
            (list, false) => ListAccess::Read { list, elements: None },
        };
        let mut task = Self::in_multi((round, id), start, (0..count as u64).map(access).collect());
        if count == 1 {
            task = task.without_multi();
        } else if random.gen_ratio(1, 2) {
            task.commands = [task.script(random)].into();
        }
        task
    }

    /// A transaction that reads all lists, so that the checker sees their final contents.
    pub fn audit(name: (u64, u64), start: Time) -> Self {
        Self::in_multi(name, start, (0..LISTS).map(|list| ListAccess::Read { list, elements: None }).collect())
    }

    /// Reads one list with a single command.
    pub(crate) fn read(name: (u64, u64), start: Time, list: usize) -> Self {
        Self::in_multi(name, start, vec![ListAccess::Read { list, elements: None }]).without_multi()
    }

    /// Reads one list by copying it to the unused key `copy` while other clients append to it, and reading that key.
    pub(crate) fn read_by_copy(name: (u64, u64), start: Time, list: usize, copy: &str) -> Self {
        let commands =
            [format!("COPY {} {copy}", Keys::Round(name.0).list(list)), Encoding::of(name.0).read_command(copy)];
        Self { commands: commands.into(), ..Self::read(name, start, list) }
    }

    fn in_mget(name: (u64, u64), start: Time) -> Self {
        let keys: Vec<String> = (0..LISTS).map(|list| Keys::Round(name.0).list(list)).collect();
        Self { commands: [format!("MGET {}", keys.join(" "))].into(), ..Self::audit(name, start) }
    }

    fn in_multi((round, id): (u64, u64), start: Time, accesses: Vec<ListAccess>) -> Self {
        let encoding = Encoding::of(round);
        let commands = multi(accesses.iter().map(|access| match arguments(round, access) {
            (key, 0) => encoding.read_command(&key),
            (key, element) => format!("{} {key} {element:0WIDTH$}", encoding.append),
        }));
        let transaction = ListTransaction { round, id, start, accesses, outcome: ListOutcome::Unknown };
        Self { transaction, commands, is_plain: false }
    }

    fn without_multi(self) -> Self {
        Self { commands: [self.commands[1].clone()].into(), is_plain: true, ..self }
    }

    /// The transaction as an `EVAL` command that declares only the keys of its first few accesses.
    fn script(&self, random: &mut ChaCha8Rng) -> String {
        let ListTransaction { round, accesses, .. } = &self.transaction;
        let (declared, spare) = (random.gen_range(0..=accesses.len()), random.gen_range(0..LISTS));
        let all = || accesses.iter().map(|access| arguments(*round, access));
        let keys: String = all().take(declared).map(|(key, _)| format!(" {key}")).collect();
        let pairs: String = all().map(|(key, element)| format!(" {key} {element:0WIDTH$}")).collect();
        let script = Encoding::of(*round).script(random.gen_ratio(1, 2));
        format!("EVAL {script} {declared}{keys} {}{pairs}", Keys::Round(*round).list(spare))
    }

    /// Whether the task appends to any list.
    pub fn writes(&self) -> bool {
        self.appended_lists().next().is_some()
    }

    /// The list of each append.
    pub(crate) fn appended_lists(&self) -> impl Iterator<Item = usize> {
        self.transaction.accesses.iter().filter_map(|access| match access {
            ListAccess::Append { list, .. } => Some(*list),
            ListAccess::Read { .. } => None,
        })
    }

    /// The command to send, with spaces between its arguments.
    pub fn command(&self) -> &str {
        &self.commands[0]
    }

    /// Returns all commands, and from then on expects only the reply to the last.
    pub(crate) fn take_commands(&mut self) -> Vec<String> {
        let commands = self.commands.iter().cloned().collect();
        self.commands.drain(..self.commands.len() - 1);
        commands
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
        let unit = Encoding::of(self.transaction.round).unit;
        for pair in self.transaction.accesses.iter_mut().zip(replies) {
            match pair {
                (ListAccess::Append { length, .. }, Reply::Integer(new)) => *length = Some(*new as usize / unit),
                (ListAccess::Read { elements, .. }, reply) => *elements = Some(elements_of(reply)),
                (access, reply) => panic!("{access:?} got the reply {reply:?}"),
            }
        }
        ListOutcome::Committed(now)
    }
}

/// Checks that the transactions of one pipeline took effect in the order in which they were sent: none finds a list shorter than an
/// earlier one has left it.
pub(crate) fn check_pipeline(tasks: &[ListTask]) -> Result<(), String> {
    let mut lengths = BTreeMap::new();
    for access in tasks.iter().flat_map(|task| &task.transaction.accesses) {
        let (list, before, after) = match access {
            ListAccess::Append { list, length: Some(length), .. } => (list, length.saturating_sub(1), *length),
            ListAccess::Read { list, elements: Some(elements) } => (list, elements.len(), elements.len()),
            _ => continue,
        };
        if lengths.insert(list, after).is_some_and(|earlier| before < earlier) {
            return Err(format!("{access:?} overtook an earlier command of its pipeline: {tasks:?}"));
        }
    }
    Ok(())
}

/// The key of the list to access, and the element to append or 0 for a read.
fn arguments(round: u64, access: &ListAccess) -> (String, u64) {
    match *access {
        ListAccess::Append { list, element, .. } => (Keys::Round(round).list(list), element),
        ListAccess::Read { list, .. } => (Keys::Round(round).list(list), 0),
    }
}

fn elements_of(reply: &Reply) -> Vec<u64> {
    let number = |digits| String::from_utf8_lossy(digits).parse().expect("an element is a number");
    match reply {
        Reply::Null => Vec::new(),
        Reply::Bulk(text) => text.chunks(WIDTH).map(number).collect(),
        Reply::Array(all) => all.iter().flat_map(elements_of).collect(),
        other => panic!("a read got the reply {other:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_that_overtakes_an_append_of_its_pipeline_is_found() {
        let pipeline = |read: &[u64]| {
            let append = ListAccess::Append { list: 0, element: 7, length: Some(1) };
            let read = ListAccess::Read { list: 0, elements: Some(read.to_vec()) };
            check_pipeline(&[append, read].map(|access| ListTask::in_multi((1, 1), Time(0), vec![access])))
        };
        assert!(pipeline(&[7]).is_ok());
        assert!(pipeline(&[]).is_err());
    }
}
