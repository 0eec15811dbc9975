//! One client of the transfer workload. It never resends a transfer, and changes its node after each broken connection.

use std::sync::{Arc, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use keyval_client::{Client, ClientError, command};
use keyval_messages::client::Reply;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::{ACCOUNTS, Account, Bank, Method, OPENING_BALANCE, Outcome, Transfer};

pub(super) const BALANCE: &str = "balance";

const METHODS: [Method; 4] = [Method::Multi, Method::Watch, Method::Script, Method::UndeclaredScript];

/// A client connects to the next node after this many transfers, so that every node keeps coordinating transactions.
const TRANSFERS_PER_CONNECTION: usize = 50;

/// A Lua script for one transfer. Its arguments are the amount, the transfer's id, and the destination if that is not a declared key.
const SCRIPT: &str = "local to = KEYS[2] or ARGV[3]
redis.call('HINCRBY', KEYS[1], 'balance', -ARGV[1]) redis.call('HINCRBY', KEYS[1], ARGV[2], 1)
redis.call('HINCRBY', to, 'balance', ARGV[1]) return redis.call('HINCRBY', to, ARGV[2], 1)";

pub(super) struct Teller {
    bank: Arc<Bank>,
    number: usize,
    /// Rises with each new connection, so that the client cycles through the nodes' addresses.
    connections: usize,
    client: Option<Client>,
}

impl Teller {
    pub fn new(bank: &Arc<Bank>, number: usize) -> Self {
        Self { bank: Arc::clone(bank), number, connections: number, client: None }
    }

    pub fn open_accounts(&mut self, ttl: Duration) -> Result<(), String> {
        let (balance, ttl_ms) = (OPENING_BALANCE.to_string(), ttl.as_millis().to_string());
        let open =
            |name: &String| [command(&["HSETNX", name, BALANCE, &balance]), command(&["PEXPIRE", name, &ttl_ms])];
        let commands: Vec<_> = self.bank.accounts.iter().flat_map(open).collect();
        match self.with_client(|client| transaction(client, &commands)).map_err(|error| error.to_string())? {
            Reply::Error(why) => Err(why.into_owned()),
            _ => Ok(()),
        }
    }

    pub fn transfer_until_closed(mut self, pace: Duration) -> Vec<(Transfer, Outcome)> {
        let (mut random, mut history) = (ChaCha8Rng::seed_from_u64(self.number as u64), Vec::new());
        while self.bank.is_closed.get().is_none() {
            let (id, from) = (format!("{}-{}", self.number, history.len()), random.gen_range(0..ACCOUNTS));
            let (to, amount) = ((from + random.gen_range(1..ACCOUNTS)) % ACCOUNTS, random.gen_range(1..100));
            let transfer = Transfer { id, from, to, amount, method: METHODS[history.len() % METHODS.len()] };
            let outcome = self.send(&transfer);
            history.push((transfer, outcome));
            if history.len().is_multiple_of(TRANSFERS_PER_CONNECTION) {
                self.client = None;
            }
            thread::sleep(pace); // deliberate delay: limits the rate
        }
        history
    }

    pub fn audit_until_closed(mut self, pace: Duration) -> Vec<Vec<Option<i64>>> {
        let mut audits = Vec::new();
        while self.bank.is_closed.get().is_none() {
            let started = Instant::now();
            if let Some(balances) = self.read_each(|name| command(&["HGET", name, BALANCE])) {
                audits.push(balances.iter().map(integer).collect());
                *self.bank.audited.lock().unwrap_or_else(PoisonError::into_inner) = Some(started);
            }
            thread::sleep(pace); // deliberate delay: limits the rate
        }
        audits
    }

    pub fn read_accounts(&mut self) -> Option<Vec<Account>> {
        let field = |pair: &[Reply]| Some((text(&pair[0])?.to_owned(), integer(pair.get(1)?)?));
        let account = |reply| if let Reply::Array(items) = reply { items.chunks(2).map(field).collect() } else { None };
        self.read_each(|name| command(&["HGETALL", name]))?.into_iter().map(account).collect()
    }

    /// Deletes an account. Returns whether the deletion was acknowledged.
    pub fn delete(&mut self, account: &str) -> bool {
        self.with_client(|client| client.call(&["DEL", account])).is_ok()
    }

    /// Runs one command for each account, all in one transaction.
    fn read_each(&mut self, read: impl Fn(&str) -> Vec<u8>) -> Option<Vec<Reply>> {
        let commands: Vec<_> = self.bank.accounts.iter().map(|name| read(name)).collect();
        match self.with_client(|client| transaction(client, &commands)) {
            Ok(Reply::Array(replies)) => Some(replies),
            _ => None,
        }
    }

    fn send(&mut self, transfer: &Transfer) -> Outcome {
        let bank = Arc::clone(&self.bank);
        let names = [transfer.from, transfer.to].map(|account| bank.accounts[account].as_str());
        // `prepare` writes nothing, so if it fails, the transfer was certainly not applied.
        let Ok(commands) = self.with_client(|client| prepare(client, transfer, names)) else { return Outcome::Refused };
        match self.with_client(|client| last_reply(client, &commands)) {
            Ok(Reply::Error(why)) if why.starts_with("UNCERTAIN") => Outcome::Unknown,
            Ok(Reply::Error(_) | Reply::Null | Reply::NullArray) => Outcome::Refused,
            Ok(_) => Outcome::Acknowledged,
            Err(_) => Outcome::Unknown,
        }
    }

    /// Runs `work` on the connection, and opens one if needed. An error drops it, and with it any open transaction or late reply.
    fn with_client<T>(&mut self, work: impl FnOnce(&mut Client) -> Result<T, ClientError>) -> Result<T, ClientError> {
        let mut client = match self.client.take() {
            Some(client) => client,
            None => {
                self.connections += 1;
                self.bank.options.connect(&self.bank.addresses[self.connections % self.bank.addresses.len()])?
            }
        };
        let result = work(&mut client)?;
        self.client = Some(client);
        Ok(result)
    }
}

/// Sends the part of a transfer that changes nothing, and returns the remaining commands.
fn prepare(client: &mut Client, transfer: &Transfer, [from, to]: [&str; 2]) -> Result<Vec<Vec<u8>>, ClientError> {
    let (id, amount) = (transfer.id.as_str(), transfer.amount);
    let (verb, values) = match transfer.method {
        Method::Script => return Ok(vec![command(&["EVAL", SCRIPT, "2", from, to, &amount.to_string(), id])]),
        Method::UndeclaredScript => {
            return Ok(vec![command(&["EVAL", SCRIPT, "1", from, &amount.to_string(), id, to])]);
        }
        Method::Multi => ("HINCRBY", [-amount, amount]),
        Method::Watch => {
            client.call(&["WATCH", from, to])?;
            let mut balance = |name| client.call(&["HGET", name, BALANCE]).map(|reply| integer(&reply).unwrap_or(0));
            ("HSET", [balance(from)? - amount, balance(to)? + amount])
        }
    };
    client.call(&["MULTI"])?;
    let side = |(name, value): (&str, i64)| {
        [command(&[verb, name, BALANCE, &value.to_string()]), command(&["HINCRBY", name, id, "1"])]
    };
    Ok([from, to].into_iter().zip(values).flat_map(side).chain([command(&["EXEC"])]).collect())
}

/// Runs the commands between `MULTI` and `EXEC`, and returns the reply to `EXEC`.
fn transaction(client: &mut Client, commands: &[Vec<u8>]) -> Result<Reply, ClientError> {
    client.call(&["MULTI"])?;
    last_reply(client, &[commands, &[command(&["EXEC"])]].concat())
}

fn last_reply(client: &mut Client, commands: &[Vec<u8>]) -> Result<Reply, ClientError> {
    client.send(&commands.concat())?;
    commands.iter().try_fold(Reply::Null, |_, _| client.receive())
}

fn text(reply: &Reply) -> Option<&str> {
    if let Reply::Bulk(bytes) = reply { str::from_utf8(bytes).ok() } else { None }
}

fn integer(reply: &Reply) -> Option<i64> {
    text(reply)?.parse().ok()
}
