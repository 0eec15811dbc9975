//! A reconnecting connection to a node's client port, for work that must outlast failovers and restarts.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use keyval_client::ConnectOptions;
use keyval_client::{Client, ClientError, command};
use keyval_messages::client::Reply;
use keyval_wire::codec;
use serde::de::DeserializeOwned;

use super::Failure;
use super::cancellation::Cancellation;
use crate::transfer::watch::TargetWatch;

/// How long the mesh may be unavailable before the work fails. A backup can be resumed afterwards.
const UNAVAILABLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Opens a connection on which every command of a backup is allowed.
pub type Connect = Arc<dyn Fn() -> Result<Client, ClientError> + Send + Sync>;

/// A connection to one node's client port that reconnects on demand.
pub struct Connection {
    address: String,
    connect_options: ConnectOptions,
    /// Replaces the address and the options.
    connector: Option<Connect>,
    cancellation: Cancellation,
    client: Option<Client>,
    /// When the current run of failures began. `None` after a success.
    failing_since: Option<Instant>,
}

impl Connection {
    /// Prepares a connection to a node, with the client password if there is one. Does not connect yet.
    pub fn new(address: &str, password: Option<&str>) -> Self {
        let connect_options =
            ConnectOptions { password: password.map(str::to_owned), patience: Duration::from_secs(10) };
        let (connector, cancellation) = (None, Cancellation::default());
        Self {
            address: address.to_owned(),
            connect_options,
            connector,
            cancellation,
            client: None,
            failing_since: None,
        }
    }

    /// Prepares a connection of a node to itself. Once cancelled, it neither copies nor retries, but can still resume client writes.
    pub fn with_connector(connector: Connect, cancellation: Cancellation) -> Self {
        Self { connector: Some(connector), cancellation, ..Self::new("this node", None) }
    }

    /// The node's address.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The options for connecting to nodes of this mesh.
    pub fn connect_options(&self) -> &ConnectOptions {
        &self.connect_options
    }

    /// Begins to watch this mesh for the loss of keys.
    pub fn watch(&self) -> TargetWatch {
        let password = self.connect_options.password.clone();
        TargetWatch::begin(
            &self.address,
            Box::new(move |at, timeout| Client::connect(at, password.as_deref(), timeout)),
        )
    }

    /// Pipelines the commands, and returns one reply for each, including error replies.
    fn pipeline(&mut self, commands: &[Vec<Bytes>]) -> Result<Vec<Reply>, ClientError> {
        let mut client = match (self.client.take(), &self.connector) {
            (Some(client), _) => client,
            (None, Some(connect)) => connect()?,
            (None, None) => self.connect_options.connect(&self.address)?,
        };
        client.send(&commands.iter().flat_map(|args| command(args)).collect::<Vec<u8>>())?;
        let replies = commands.iter().map(|_| client.receive()).collect::<Result<_, _>>()?;
        // Keep the connection only on success: after an error, a late reply could be mistaken for that of another command.
        self.client = Some(client);
        Ok(replies)
    }

    /// Pipelines the commands and decodes their replies. `None` stands for a command that failed temporarily.
    ///
    /// # Errors
    /// When the mesh has been unavailable for too long, or refuses a command permanently.
    pub fn read_all<T: DeserializeOwned>(&mut self, commands: &[Vec<Bytes>]) -> Result<Vec<Option<T>>, Failure> {
        self.cancellation.check()?;
        let replies = match self.pipeline(commands) {
            Ok(replies) => replies,
            Err(error) => {
                self.wait(error)?;
                return Ok(commands.iter().map(|_| None).collect());
            }
        };
        let mut refusal = None;
        let mut read = Vec::with_capacity(replies.len());
        for reply in replies {
            read.push(match reply {
                Reply::Bulk(bytes) => {
                    Some(codec::decode(&bytes).map_err(|error| Failure::BadReply(error.to_string()))?)
                }
                Reply::Error(why) if is_transient(&why) => {
                    refusal = Some(why.into_owned());
                    None
                }
                Reply::Error(why) => return Err(ClientError::Refused(why.into_owned()).into()),
                other => return Err(Failure::BadReply(format!("{other:?}"))),
            });
        }
        match refusal {
            Some(why) if read.iter().all(Option::is_none) => self.wait(ClientError::Refused(why))?,
            _ => self.failing_since = None,
        }
        Ok(read)
    }

    /// Sends one command, without retrying.
    ///
    /// # Errors
    /// When the connection fails, or the node replies with an error.
    pub fn call(&mut self, args: &[impl AsRef<[u8]>]) -> Result<Reply, ClientError> {
        let args = args.iter().map(|word| Bytes::copy_from_slice(word.as_ref())).collect();
        match self.pipeline(&[args])?.pop() {
            Some(Reply::Error(why)) => Err(ClientError::Refused(why.into_owned())),
            reply => {
                self.failing_since = None;
                Ok(reply.unwrap_or(Reply::Null))
            }
        }
    }

    /// Like [`Self::call`], in any database. The connection is in database 0 again afterwards.
    ///
    /// # Errors
    /// As [`Self::call`].
    pub fn call_in(&mut self, database: u64, args: &[Bytes]) -> Result<Reply, ClientError> {
        if database == 0 {
            return self.call(args);
        }
        self.call(&["SELECT", &database.to_string()])?;
        let reply = self.call(args);
        self.client = None;
        reply
    }

    /// Like [`Self::call_in`], but retries transient errors. The inner error is the node's permanent refusal.
    ///
    /// # Errors
    /// When the errors persist for too long, or the connection fails.
    pub fn try_call_in(&mut self, database: u64, args: &[Bytes]) -> Result<Result<Reply, String>, Failure> {
        loop {
            match self.call_in(database, args) {
                Err(ClientError::Refused(why)) if is_transient(&why) => self.wait(ClientError::Refused(why))?,
                Err(ClientError::Refused(why)) => return Ok(Err(why)),
                other => return Ok(Ok(other?)),
            }
        }
    }

    /// Like [`Self::call`], but retries transient errors, such as those of a failover.
    ///
    /// # Errors
    /// When the errors persist for too long, the connection fails, or the node refuses the command permanently.
    pub fn call_with_retry(&mut self, args: &[impl AsRef<[u8]>]) -> Result<Reply, Failure> {
        loop {
            match self.call(args) {
                Err(ClientError::Refused(why)) if is_transient(&why) => self.wait(ClientError::Refused(why))?,
                other => return Ok(other?),
            }
        }
    }

    /// Restarts the `UNAVAILABLE_TIMEOUT` clock after progress was made, possibly on another connection.
    pub fn reset_timeout(&mut self) {
        self.failing_since = None;
    }

    /// Pauses before a retry.
    ///
    /// # Errors
    /// Returns `cause` if there has been no progress for too long, or the user lacks a permission.
    pub fn wait(&mut self, cause: ClientError) -> Result<(), Failure> {
        self.cancellation.check()?;
        if is_denied(&cause) || self.failing_since.get_or_insert_with(Instant::now).elapsed() > UNAVAILABLE_TIMEOUT {
            return Err(cause.into());
        }
        thread::sleep(RETRY_PAUSE); // polling interval
        Ok(())
    }
}

/// Whether an error reply is temporary, so that the command may be retried.
pub fn is_transient(why: &str) -> bool {
    ["TRYAGAIN ", "CLUSTERDOWN ", "UNCERTAIN ", "LOADING ", "MOVED "].iter().any(|code| why.starts_with(code))
}

/// Whether the user's ACL rules deny the command.
pub fn is_denied(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused(why) if why.starts_with("NOPERM "))
}
