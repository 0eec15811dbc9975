//! The transfer workload, which tests cross-range transactions through the client port.
//!
//! An account is a hash, and each lies in a different range. A transfer changes the `balance` of two accounts, and counts itself in a
//! field of both, so the final state shows how often it was applied on each side. An auditor reads all balances in one transaction.

mod teller;
mod verdict;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use keyval_client::ConnectOptions;
use keyval_types::{SLOTS, Slot};

use self::teller::Teller;
pub use self::verdict::Verdict;
use crate::workload::{FINAL_PHASE_TIMEOUT, Load, try_until};

/// The number of accounts. Each needs a range of its own, so it must not exceed 16, the fewest ranges that a mesh can have.
const ACCOUNTS: usize = 8;
const OPENING_BALANCE: i64 = 1_000;

/// How long a client waits for a reply: long enough to outlast a failover, so that most outcomes are known.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// Reading all balances locks every account, so the client that audits the total pauses this many times longer than the others.
const AUDIT_PAUSES: u32 = 4;

/// How a client makes a transfer between two accounts atomic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Method {
    /// Changes both balances with `HINCRBY`, between `MULTI` and `EXEC`.
    Multi,
    /// Reads both balances under `WATCH`, and overwrites them.
    Watch,
    /// Runs a script that declares both accounts as its keys.
    Script,
    /// Runs a script that declares only the source account as a key, and gets the destination as an argument.
    UndeclaredScript,
}

/// What the client has learned of a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Acknowledged,
    Refused,
    Unknown,
}

#[derive(Clone, Debug)]
struct Transfer {
    /// A unique name. The transfer increments the hash field of this name in both accounts, which shows how often it was applied.
    id: String,
    from: usize,
    to: usize,
    amount: i64,
    method: Method,
}

/// The hash fields of an account: its balance, and how often each transfer was applied to it.
type Account = BTreeMap<String, i64>;

/// What the transfer clients have recorded, and the final state of the accounts.
#[derive(Debug, Default)]
struct History {
    transfers: Vec<(Transfer, Outcome)>,
    /// The balances that each atomic read of all accounts returned. None stands for a missing balance.
    audits: Vec<Vec<Option<i64>>>,
    /// The final contents of the accounts. None if they could not be read at the end.
    accounts: Option<Vec<Account>>,
    /// The accounts that could not be deleted at the end.
    locked: Vec<String>,
}

/// The state that all transfer clients share.
struct Bank {
    /// The addresses of the mesh's client ports.
    addresses: Vec<String>,
    options: ConnectOptions,
    accounts: Vec<String>,
    /// Set when the clients must stop.
    is_closed: OnceLock<()>,
    /// When the last successful read of all balances started.
    audited: Mutex<Option<Instant>>,
}

/// The running clients that transfer amounts between accounts, and the one that audits the total.
pub struct Transfers {
    bank: Arc<Bank>,
    tellers: Vec<JoinHandle<Vec<(Transfer, Outcome)>>>,
    auditor: JoinHandle<Vec<Vec<Option<i64>>>>,
}

impl Transfers {
    /// Creates the accounts, and starts `clients` clients and the auditor. Fails if the mesh refuses the accounts.
    pub fn start(
        (addresses, options): (Vec<String>, ConnectOptions),
        load: &Load,
        clients: usize,
    ) -> Result<Self, String> {
        let options = ConnectOptions { patience: REPLY_TIMEOUT, ..options };
        let (accounts, pace) = (account_names(&load.prefix), load.pace);
        let bank =
            Arc::new(Bank { addresses, options, accounts, is_closed: OnceLock::new(), audited: Mutex::default() });
        let (mut auditor, mut opened) = (Teller::new(&bank, clients), Ok(()));
        try_until(Instant::now() + FINAL_PHASE_TIMEOUT, || {
            opened = auditor.open_accounts(load.ttl);
            opened.is_ok()
        });
        opened.map_err(|why| format!("cannot create the accounts: {why}; --transfers 0 runs without them"))?;
        let start = |number| {
            let teller = Teller::new(&bank, number);
            thread::spawn(move || teller.transfer_until_closed(pace))
        };
        let tellers = (0..clients).map(start).collect();
        Ok(Self { tellers, auditor: thread::spawn(move || auditor.audit_until_closed(AUDIT_PAUSES * pace)), bank })
    }

    /// Whether a read of all balances that started at or after `instant` has succeeded, which shows that no account has stayed locked.
    pub fn is_audited_since(&self, instant: Instant) -> bool {
        self.bank.audited.lock().unwrap_or_else(PoisonError::into_inner).is_some_and(|started| started >= instant)
    }

    /// Stops the clients, reads and deletes the accounts, and checks the history.
    pub fn finish(self) -> Verdict {
        self.bank.is_closed.get_or_init(|| ());
        let join = |teller: JoinHandle<_>| teller.join().expect("a client does not panic");
        let mut history = History {
            transfers: self.tellers.into_iter().flat_map(join).collect::<Vec<_>>(),
            audits: self.auditor.join().expect("the auditor does not panic"),
            ..History::default()
        };
        let mut teller = Teller::new(&self.bank, 0);
        try_until(Instant::now() + FINAL_PHASE_TIMEOUT, || {
            history.accounts = teller.read_accounts();
            history.accounts.is_some()
        });
        let deadline = Instant::now() + FINAL_PHASE_TIMEOUT;
        let locked = self.bank.accounts.iter().filter(|account| !try_until(deadline, || teller.delete(account)));
        history.locked = locked.cloned().collect();
        Verdict::of(&history)
    }
}

/// Finds one key name in each of [`ACCOUNTS`] equal parts of the slot space, so that no two accounts share a range.
fn account_names(prefix: &str) -> Vec<String> {
    let part = |name: &String| usize::from(Slot::of_key(name.as_bytes()).0) * ACCOUNTS / usize::from(SLOTS);
    let name = |wanted| (0_u32..).map(|number| format!("{prefix}:a{number}")).find(|name| part(name) == wanted);
    (0..ACCOUNTS).filter_map(name).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use keyval_types::RangeId;

    use super::*;

    #[test]
    fn every_account_has_its_own_range_in_the_smallest_mesh() {
        let names = account_names("chaos:1");
        let ranges: BTreeSet<_> = names.iter().map(|name| RangeId::of_key(name.as_bytes(), 16)).collect();
        assert_eq!(ranges.len(), ACCOUNTS);
    }
}
