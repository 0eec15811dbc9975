//! The transfer client (*teller*), which moves money between accounts atomically, and audits them by reading all balances at once.
//!
//! A missing account holds zero and a balance may be negative, so the total is always zero, even after a range has restarted empty.
//! Where the accounts span ranges, money is also kept as *coins*: the elements of lists (*purses*), each worth 1.

use std::collections::VecDeque;

use keyval_messages::client::Reply;
use rand::Rng;
use rand_chacha::ChaCha8Rng;

use super::lists::LISTS;

/// The number of accounts. It is small, so that transfers conflict.
const ACCOUNTS: usize = 3;

/// A Lua script that moves an amount between two accounts. It has no spaces, because commands are split into arguments at spaces.
const SCRIPT: &str = "redis.call('SET',KEYS[1],(redis.call('GET',KEYS[1])or(0))-ARGV[1]);\
                      return(redis.call('INCRBY',KEYS[2]or(ARGV[2]),ARGV[1]))";

/// A counter key that some transfers increment. Each new value is published, appended to this name, to test pub/sub under faults.
pub const LEDGER: &str = "{bank}ledger";

/// A Lua script that increments the `LEDGER` counter, publishes the new value, and triggers a keyspace notification that carries
/// it too.
const LEDGER_SCRIPT: &str = "return(function(name)redis.call('PUBLISH','entries',name);redis.call('SET',name,1);\
                             return(redis.call('DEL',name))end)(KEYS[1]..redis.call('INCR',KEYS[1]))";

/// From this round on, two rounds in three have keys without a hash tag, which can join key groups. Only runs with groups get there.
pub(crate) const FIRST_UNTAGGED_ROUND: u64 = 1_000_000;

/// The prefixes that take the place of [`Keys::TAGS`].
const PREFIXES: [&str; 3] = ["bank:a:", "bank:b:", "bank:c:"];

/// How a client makes a transfer between two accounts atomic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// `DECRBY` and `INCRBY` inside `MULTI`.
    Increments,
    /// Reads both balances under `WATCH`, and sets them inside `MULTI`.
    Watched,
    /// Reads both balances without `WATCH`, and sets them inside `MULTI`. That is a race, and shows that the checker notices.
    Unguarded,
    /// A script reads one balance and writes both.
    Script,
    /// `DECRBY` and `INCRBY` inside `MULTI`, together with a script that increments a counter and publishes its value.
    Announced,
    /// A script that moves the amount, but does not declare the second account as a key.
    UndeclaredScript,
    /// Takes 1 from an account and pushes a list element that is worth 1 (a coin), inside `MULTI`.
    Minted,
    /// Moves a list element that is worth 1 (a coin) to another list, with `LMOVE`.
    Moved,
    /// Runs `INCRBY 0` on an account, so that a write outside any transaction competes with the transfers.
    Plain,
}

impl Method {
    /// The transfer methods that must keep the total intact, for accounts in one range.
    pub const CORRECT: &[Self] = &[Self::Increments, Self::Watched, Self::Script];

    /// The transfer methods that are used when the accounts are in different ranges.
    pub const SPANNING: &[Self] = &[
        Self::Increments,
        Self::Watched,
        Self::Script,
        Self::UndeclaredScript,
        Self::Minted,
        Self::Moved,
        Self::Plain,
    ];
}

/// The set of keys that a transfer or audit works on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys {
    /// Accounts in one range.
    Bank,
    /// Accounts and lists in three ranges. Clients regularly move to a fresh set of these keys (a round), which this number identifies.
    Round(u64),
}

impl Keys {
    /// The hash tags that spread the keys over three ranges, in any sharded database.
    pub const TAGS: [&str; 3] = ["{a}", "{b}", "{c}"];

    fn account(self, number: usize) -> String {
        self.key("account", number)
    }

    /// The key of a list whose elements each count as 1 in the total of all balances.
    fn purse(self, number: usize) -> String {
        self.key("purse", number)
    }

    pub(crate) fn list(self, number: usize) -> String {
        self.key("list", number)
    }

    /// The keys that `MSET` sets to one value, one in each range.
    pub(super) fn mirrors(self) -> [String; 3] {
        [0, 1, 2].map(|number| self.key("mirror", number))
    }

    /// A key of this kind, with the hash tag or the prefix that its number selects.
    pub(crate) fn key(self, kind: &str, number: usize) -> String {
        match self {
            Self::Bank => format!("{{bank}}{number}"),
            Self::Round(round) => {
                let family = number % Self::TAGS.len();
                // A round has no, two or three families without a tag.
                let has_tag = round < FIRST_UNTAGGED_ROUND || [true, family == 0, false][(round % 3) as usize];
                format!("{}{kind}{number}:{round}", if has_tag { Self::TAGS[family] } else { PREFIXES[family] })
            }
        }
    }

    /// The accounts and purses, whose total is zero.
    pub(crate) fn money(self) -> impl Iterator<Item = String> {
        let purses = (0..ACCOUNTS).filter(move |_| self != Self::Bank).map(move |number| self.purse(number));
        (0..ACCOUNTS).map(move |number| self.account(number)).chain(purses)
    }

    /// The names of all account, list and mirror keys in this set, so that they can be deleted.
    pub fn all(self) -> impl Iterator<Item = String> {
        let money = (0..ACCOUNTS).flat_map(move |number| [self.account(number), self.purse(number)]);
        money.chain((0..LISTS).map(move |number| self.list(number))).chain(self.mirrors())
    }
}

/// The result of a client's transfer or audit (an atomic read of all balances).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finished {
    /// A transfer was applied.
    Transfer,
    /// Neither a transfer nor a read is known to have succeeded: a watched key changed, or a command failed.
    Nothing,
    /// An atomic read returned these balances.
    Audit(Vec<i64>),
}

#[derive(Clone, Copy, Debug)]
struct Transfer {
    keys: Keys,
    from: usize,
    to: usize,
    amount: i64,
}

#[derive(Clone, Debug)]
enum Stage {
    /// The client is reading the two balances that this transfer will overwrite, and has received these so far.
    Reading(Transfer, Vec<i64>),
    Writing,
    Auditing,
}

/// One transfer, or one audit of all balances, which a client sends one command at a time.
#[derive(Clone, Debug)]
pub struct Task {
    stage: Stage,
    /// The commands that have no reply yet. The first is in flight.
    commands: VecDeque<String>,
}

impl Task {
    /// Draws either a read of all balances, or a transfer that uses one of `methods`.
    pub fn draw(keys: Keys, methods: &[Method], random: &mut ChaCha8Rng) -> Self {
        if random.gen_ratio(1, 3) {
            return Self::audit(keys);
        }
        let from = random.gen_range(0..ACCOUNTS);
        let to = (from + random.gen_range(1..ACCOUNTS)) % ACCOUNTS;
        let transfer = Transfer { keys, from, to, amount: random.gen_range(1..1_000) };
        Self::transfer(transfer, methods[random.gen_range(0..methods.len())])
    }

    /// A transaction that reads all balances and the lengths of the lists that also hold money, so that the total can be checked.
    pub fn audit(keys: Keys) -> Self {
        let balances = (0..ACCOUNTS).map(|number| format!("GET {}", keys.account(number)));
        let coins = (0..ACCOUNTS).filter(|_| keys != Keys::Bank).map(|number| format!("LLEN {}", keys.purse(number)));
        Self { stage: Stage::Auditing, commands: multi(balances.chain(coins)) }
    }

    fn transfer(transfer: Transfer, method: Method) -> Self {
        let Transfer { keys, amount, .. } = transfer;
        let [from, to] = [transfer.from, transfer.to].map(|number| keys.account(number));
        let [from_purse, to_purse] = [transfer.from, transfer.to].map(|number| keys.purse(number));
        let reading =
            |first| (Stage::Reading(transfer, Vec::new()), [first, format!("GET {from}"), format!("GET {to}")].into());
        let (stage, commands) = match method {
            Method::Increments => {
                (Stage::Writing, multi([format!("DECRBY {from} {amount}"), format!("INCRBY {to} {amount}")]))
            }
            Method::Announced => {
                let entry = format!("EVAL {LEDGER_SCRIPT} 1 {LEDGER}");
                (Stage::Writing, multi([format!("DECRBY {from} {amount}"), entry, format!("INCRBY {to} {amount}")]))
            }
            Method::Watched => reading(format!("WATCH {from} {to}")),
            Method::Unguarded => reading("UNWATCH".into()),
            Method::Script => (Stage::Writing, [format!("EVAL {SCRIPT} 2 {from} {to} {amount}")].into()),
            Method::UndeclaredScript => (Stage::Writing, [format!("EVAL {SCRIPT} 1 {from} {amount} {to}")].into()),
            Method::Minted => (Stage::Writing, multi([format!("DECR {from}"), format!("RPUSH {to_purse} coin")])),
            Method::Moved => (Stage::Writing, [format!("LMOVE {from_purse} {to_purse} LEFT RIGHT")].into()),
            Method::Plain => (Stage::Writing, [format!("INCRBY {from} 0")].into()),
        };
        Self { stage, commands }
    }

    /// Whether this is a transfer, as opposed to a read of all balances.
    pub fn writes(&self) -> bool {
        !matches!(self.stage, Stage::Auditing)
    }

    /// The command to send, with spaces between its arguments.
    pub fn command(&self) -> &str {
        &self.commands[0]
    }

    /// Handles the reply to the command in flight. Returns the result, or None if more commands follow.
    pub fn receive(&mut self, reply: &Reply) -> Option<Finished> {
        self.commands.pop_front();
        match (&mut self.stage, reply) {
            (_, Reply::Error(_) | Reply::NullArray) => return Some(Finished::Nothing),
            (Stage::Reading(transfer, balances), Reply::Bulk(_) | Reply::Null) => {
                balances.push(balance(reply));
                if let [from, to] = balances[..] {
                    let set = |number, balance: i64| format!("SET {} {balance}", transfer.keys.account(number));
                    self.commands =
                        multi([set(transfer.from, from - transfer.amount), set(transfer.to, to + transfer.amount)]);
                    self.stage = Stage::Writing;
                }
            }
            (Stage::Auditing, Reply::Array(values)) => {
                return Some(Finished::Audit(values.iter().map(balance).collect()));
            }
            _ => {}
        }
        self.commands.is_empty().then_some(Finished::Transfer)
    }
}

pub(super) fn multi(commands: impl IntoIterator<Item = String>) -> VecDeque<String> {
    std::iter::once("MULTI".into()).chain(commands).chain(["EXEC".into()]).collect()
}

fn balance(reply: &Reply) -> i64 {
    match reply {
        Reply::Null => 0,
        Reply::Integer(coins) => *coins,
        Reply::Bulk(text) => keyval_resp::integer(text).expect("an account holds a number"),
        other => panic!("an account holds {other:?}"),
    }
}
