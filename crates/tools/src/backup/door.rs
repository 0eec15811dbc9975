//! The door by which a mesh is asked, for work that takes longer than a connection may last.

use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde::de::DeserializeOwned;

use super::Failure;
use keyval_client::ConnectOptions;
use keyval_client::{Client, ClientError, command};
use keyval_messages::client::Reply;
use keyval_wire::codec;

/// How long a mesh may be of no use before the work is given up; it can be gone on with.
const PATIENCE: Duration = Duration::from_secs(60);
/// Between two tries.
const PAUSE: Duration = Duration::from_millis(200);

/// A plain door, connected anew when that is needed.
pub struct Door {
    at: String,
    manners: ConnectOptions,
    client: Option<Client>,
    /// Since when nothing has come of anything.
    vain: Option<Instant>,
}

impl Door {
    /// The door of a node, with the clients' password if there is one.
    pub fn new(at: &str, password: Option<&str>) -> Self {
        let manners = ConnectOptions { password: password.map(str::to_owned), patience: Duration::from_secs(10) };
        Self { at: at.to_owned(), manners, client: None, vain: None }
    }

    /// Where it is.
    pub fn at(&self) -> &str {
        &self.at
    }

    /// How to get there.
    pub fn manners(&self) -> &ConnectOptions {
        &self.manners
    }

    /// Says these together; a reply each, errors too.
    fn try_all(&mut self, commands: &[Vec<Bytes>]) -> Result<Vec<Reply>, ClientError> {
        let mut client = match self.client.take() {
            Some(client) => client,
            None => self.manners.connect(&self.at)?,
        };
        client.send(&commands.iter().flat_map(|words| command(words)).collect::<Vec<u8>>())?;
        let replies = commands.iter().map(|_| client.receive()).collect::<Result<_, _>>()?;
        // After an error a late reply could be taken for another's.
        self.client = Some(client);
        Ok(replies)
    }

    /// Says these together. None where the mesh has no answer at this time.
    ///
    /// # Errors
    /// When it had none for long, or says no.
    pub fn read_all<T: DeserializeOwned>(&mut self, commands: &[Vec<Bytes>]) -> Result<Vec<Option<T>>, Failure> {
        let replies = match self.try_all(commands) {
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
                Reply::Bulk(bytes) => Some(codec::decode(&bytes).map_err(|error| Failure::Odd(error.to_string()))?),
                Reply::Error(why) if is_passing(&why) => {
                    refusal = Some(why.into_owned());
                    None
                }
                Reply::Error(why) => return Err(ClientError::Refused(why.into_owned()).into()),
                other => return Err(Failure::Odd(format!("{other:?}"))),
            });
        }
        match refusal {
            Some(why) if read.iter().all(Option::is_none) => self.wait(ClientError::Refused(why))?,
            _ => self.vain = None,
        }
        Ok(read)
    }

    /// One command, in a connection that is known to be good.
    ///
    /// # Errors
    /// When it is not, or the node says no.
    pub fn call(&mut self, words: &[impl AsRef<[u8]>]) -> Result<Reply, ClientError> {
        let words = words.iter().map(|word| Bytes::copy_from_slice(word.as_ref())).collect();
        match self.try_all(&[words])?.pop() {
            Some(Reply::Error(why)) => Err(ClientError::Refused(why.into_owned())),
            reply => {
                self.vain = None;
                Ok(reply.unwrap_or(Reply::Null))
            }
        }
    }

    /// The same, again and again while ranges change hands.
    ///
    /// # Errors
    /// When that lasts for long, nobody answers, or the node says no.
    pub fn insist(&mut self, words: &[impl AsRef<[u8]>]) -> Result<Reply, Failure> {
        loop {
            match self.call(words) {
                Err(ClientError::Refused(why)) if is_passing(&why) => self.wait(ClientError::Refused(why))?,
                other => return Ok(other?),
            }
        }
    }

    /// Something came of it, by whatever way.
    pub fn goes_on(&mut self) {
        self.vain = None;
    }

    /// Nothing came of it: gives up, or waits a moment.
    ///
    /// # Errors
    /// The cause, when it is over.
    pub fn wait(&mut self, cause: ClientError) -> Result<(), Failure> {
        if self.vain.get_or_insert_with(Instant::now).elapsed() > PATIENCE {
            return Err(cause.into());
        }
        thread::sleep(PAUSE); // between looks
        Ok(())
    }
}

/// Whether the same may be asked again.
pub fn is_passing(why: &str) -> bool {
    ["TRYAGAIN ", "CLUSTERDOWN ", "UNCERTAIN ", "LOADING ", "MOVED "].iter().any(|code| why.starts_with(code))
}
