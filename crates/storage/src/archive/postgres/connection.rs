//! A blocking connection on which every request has a deadline.
//!
//! Nothing outlives a transaction: statements are unnamed and settings are local. That lets PgBouncer in transaction
//! mode give each transaction another server connection.

use std::panic::resume_unwind;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;
use std::{io, thread};

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Error, Row};

use super::error::Fault;

/// The usual limit for one statement. It replaces the role's `statement_timeout`.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(10);

/// The statement timeout doubles after each timeout, at most this many times: to about 40 minutes.
const MAX_DOUBLINGS: u32 = 8;

/// How much longer than the statement timeout the client waits, so that a live server reports the timeout itself.
const GRACE: Duration = Duration::from_secs(2);

/// How often a waiting request checks for traffic.
const TICK: Duration = Duration::from_millis(250);

/// How long a closing connection may take to send its last message.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(100);

/// Makes the planner use only index probes: the cost of a write must not depend on the table's size or on stale statistics.
const INDEX_PLANS: &str = "SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off;
    SET LOCAL enable_hashjoin = off; SET LOCAL enable_mergejoin = off;";

/// Turns `synchronous_commit` on for the transaction, unless it is `remote_apply`, the only stronger value.
const SYNCHRONOUS_COMMIT: &str = "SELECT set_config('synchronous_commit', 'on', true)
    WHERE current_setting('synchronous_commit') <> 'remote_apply';";

/// Turns off settings that only some server versions have.
const OPTIONAL_SETTINGS: &str = "SELECT set_config(name, '0', true)
    FROM unnest('{jit,transaction_timeout}'::text[]) AS name WHERE current_setting(name, true) IS NOT NULL";

pub type Parameters<'a> = [(&'a (dyn ToSql + Sync), Type)];

/// The statement timeout for one kind of operation. It doubles after each timeout, so that even large work finishes eventually,
/// and a success resets it.
pub struct Deadline {
    base: Duration,
    doublings: AtomicU32,
}

impl Default for Deadline {
    fn default() -> Self {
        Self::new(STATEMENT_TIMEOUT)
    }
}

impl Deadline {
    pub fn new(base: Duration) -> Self {
        Self { base, doublings: AtomicU32::new(0) }
    }

    /// Runs `work` once with the current statement timeout, and adjusts the timeout by the outcome.
    pub fn attempt<T>(&self, work: impl FnOnce(Duration) -> Result<T, Fault>) -> Result<T, Fault> {
        let doublings = self.doublings.load(Ordering::Relaxed);
        let result = work(self.base * (1 << doublings));
        match &result {
            Ok(_) => self.doublings.store(0, Ordering::Relaxed),
            Err(fault) if fault.is_timeout() => {
                self.doublings.store(MAX_DOUBLINGS.min(doublings + 1), Ordering::Relaxed)
            }
            Err(_) => {}
        }
        result
    }
}

#[derive(Clone, Copy)]
pub enum Access {
    /// A read-only transaction that sees a single snapshot.
    Read,
    /// Writes, and waits for the disk and the synchronous standbys whatever the server's default is.
    Write,
}

/// The runtime that drives one connection, while a request waits.
pub struct Executor(Option<Runtime>);

impl Executor {
    pub fn new() -> io::Result<Self> {
        Ok(Self(Some(Builder::new_current_thread().enable_all().build()?)))
    }

    pub fn block_on<T: Send>(&self, future: impl Future<Output = T> + Send) -> T {
        let runtime = self.0.as_ref().expect("it is taken only on drop");
        if Handle::try_current().is_err() {
            return runtime.block_on(future);
        }
        // Block on another thread, because Tokio does not allow a runtime to be entered from within another.
        let result = thread::scope(|scope| scope.spawn(|| runtime.block_on(future)).join());
        result.unwrap_or_else(|panic| resume_unwind(panic))
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        // A plain drop would wait for a stuck name lookup.
        self.0.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

/// A logged-in client, and the task that does its I/O.
pub struct Session {
    pub client: Client,
    pub traffic: Arc<AtomicUsize>,
    pub task: JoinHandle<Result<(), Error>>,
}

pub struct Connection {
    executor: Executor,
    session: Option<Session>,
}

impl Connection {
    pub fn new(executor: Executor, session: Session) -> Self {
        Self { executor, session: Some(session) }
    }

    /// Runs `work` in a transaction and commits it. After [`Fault::breaks_connection`] the caller must drop this
    /// connection, and the transaction may have been committed or not.
    pub fn transaction<T>(
        &mut self,
        access: Access,
        limit: Duration,
        work: impl FnOnce(&Transaction<'_>) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        let session = self.session.as_ref().expect("it is taken only on drop");
        let transaction = Transaction { executor: &self.executor, session, max_silence: limit + GRACE };
        transaction.run_script(&begin(access, limit))?;
        let result = work(&transaction);
        match &result {
            Ok(_) => transaction.run_script("COMMIT")?,
            Err(fault) if !fault.breaks_connection() => transaction.run_script("ROLLBACK")?,
            Err(_) => {}
        }
        result
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let Some(Session { client, task, .. }) = self.session.take() else { return };
        drop(client);
        let _ = self.executor.block_on(async { timeout(CLOSE_TIMEOUT, task).await });
    }
}

fn begin(access: Access, limit: Duration) -> String {
    let (isolation, plans, commit) = match access {
        Access::Read => ("REPEATABLE READ READ ONLY", "", ""),
        Access::Write => ("READ COMMITTED", INDEX_PLANS, SYNCHRONOUS_COMMIT),
    };
    // The lock timeout is shorter than the statement timeout, so that a wait for a lock does not double the latter. The idle
    // timeout releases the locks of a client that has vanished.
    let (statement_ms, lock_ms, idle_ms) = (limit.as_millis(), limit.as_millis() / 2, (limit + GRACE).as_millis() * 3);
    format!(
        "BEGIN ISOLATION LEVEL {isolation}; SET LOCAL statement_timeout = {statement_ms}; SET LOCAL lock_timeout = {lock_ms};
         SET LOCAL idle_in_transaction_session_timeout = {idle_ms}; {plans} {commit} {OPTIONAL_SETTINGS}"
    )
}

pub struct Transaction<'a> {
    executor: &'a Executor,
    session: &'a Session,
    max_silence: Duration,
}

impl Transaction<'_> {
    pub fn query(&self, statement: &str, parameters: &Parameters<'_>) -> Result<Vec<Row>, Fault> {
        self.wait(self.session.client.query_typed(statement, parameters))
    }

    pub fn query_one(&self, statement: &str, parameters: &Parameters<'_>) -> Result<Row, Fault> {
        self.wait(self.session.client.query_typed_one(statement, parameters))
    }

    /// Returns the number of affected rows.
    pub fn execute(&self, statement: &str, parameters: &Parameters<'_>) -> Result<u64, Fault> {
        self.wait(self.session.client.execute_typed(statement, parameters))
    }

    /// Runs statements that have no parameters.
    pub fn run_script(&self, statements: &str) -> Result<(), Fault> {
        self.wait(self.session.client.batch_execute(statements))
    }

    /// Waits for a request's reply. Gives up once no byte has been sent or received for `max_silence`.
    fn wait<T: Send>(&self, request: impl Future<Output = Result<T, Error>> + Send) -> Result<T, Fault> {
        let traffic = || self.session.traffic.load(Ordering::Relaxed);
        self.executor.block_on(async {
            let (mut request, mut silence) = (pin!(request), Duration::ZERO);
            while silence < self.max_silence {
                let before = traffic();
                if let Ok(result) = timeout(TICK, &mut request).await {
                    return Ok(result?);
                }
                silence = if traffic() == before { silence + TICK } else { Duration::ZERO };
            }
            Err(Fault::Silent(self.max_silence))
        })
    }
}
