//! Ends a query whose client has gone, or whose `TIMEOUT` has passed.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::sleep;
use keyval_messages::client::Reply;
use keyval_search::Error;
use keyval_types::Instant;
use tokio::sync::watch;

use super::refusal;
use crate::actors::state::node::Node;

/// A client that has closed its side may still read replies, as `nc` does. A query of such a client has this long to finish.
const DEPARTURE_GRACE: Duration = Duration::from_secs(1);

/// A session's hold on its queries. Dropping it ends them.
#[derive(Debug, Default)]
pub struct QueryControl(Option<watch::Sender<Option<Instant>>>);

/// When a client's query must end, if ever. At once if the session has let go.
pub type ClientDeadline = watch::Receiver<Option<Instant>>;

impl QueryControl {
    /// For the command that is about to start.
    pub fn start(&mut self) -> ClientDeadline {
        self.0.get_or_insert_with(|| watch::Sender::new(None)).subscribe()
    }

    #[inline]
    pub fn is_running(&self) -> bool {
        self.0.as_ref().is_some_and(|sender| !sender.is_closed())
    }

    /// The client has closed its side of the connection.
    pub fn end_soon(&self, now: Instant) {
        if let Some(sender) = &self.0 {
            sender.send_replace(Some(now + DEPARTURE_GRACE));
        }
    }

    pub fn end(&mut self) {
        self.0 = None;
    }
}

/// What can end one command early.
pub(super) struct Interruption {
    node: Arc<Node>,
    /// None for a command that runs to its end without its client, like any write.
    client: Option<ClientDeadline>,
    timeout_at: Option<Instant>,
}

fn departed() -> Reply {
    Reply::error("ERR the query was stopped, because its client has closed the connection")
}

impl Interruption {
    pub fn new(node: &Arc<Node>, client: Option<ClientDeadline>, timeout: Option<Duration>) -> Self {
        Self { node: node.clone(), client, timeout_at: timeout.map(|timeout| node.now().instant + timeout) }
    }

    /// Returns the client's error if the command must end.
    pub fn check(&self) -> Result<(), Reply> {
        let has_passed = |deadline: Option<Instant>| deadline.is_some_and(|at| at <= self.node.now().instant);
        if has_passed(self.timeout_at) {
            return Err(refusal(&Error::Timeout));
        }
        match &self.client {
            Some(client) if client.has_changed().is_err() || has_passed(*client.borrow()) => Err(departed()),
            _ => Ok(()),
        }
    }

    /// Waits for `work`, unless the command must end first.
    pub async fn allow<T>(&self, work: impl Future<Output = T>) -> Result<T, Reply> {
        tokio::select! {
            biased;
            value = work => Ok(value),
            () = self.until(self.timeout_at) => Err(refusal(&Error::Timeout)),
            () = self.departure() => Err(departed()),
        }
    }

    async fn until(&self, deadline: Option<Instant>) {
        match deadline {
            Some(at) => sleep(at.since(self.node.now().instant)).await, // deliberate delay: the deadline
            None => pending().await,
        }
    }

    async fn departure(&self) {
        let Some(mut client) = self.client.clone() else { return pending().await };
        let Ok(deadline) = client.wait_for(Option::is_some).await.map(|deadline| *deadline) else { return };
        tokio::select! {
            biased;
            () = self.until(deadline) => {}
            _ = client.wait_for(|_| false) => {}
        }
    }
}
