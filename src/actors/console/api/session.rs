//! The console's end of an ordinary client session, which checks permissions and reaches keys on any node. It speaks RESP2.

use std::time::Duration;

use actix_rt::time::timeout;
use bytes::{Bytes, BytesMut};
use keyval_messages::client::Reply;
use keyval_resp::{self as resp, Protocol};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::OwnedSemaphorePermit;

use super::error::{ApiError, ApiResult};

/// How long the console waits for replies: longer than a command waits for a failover by default, and shorter than the timeout of
/// the HTTP response.
const REPLY_TIMEOUT: Duration = Duration::from_secs(20);

/// The most bytes of replies that one console session receives in total.
const MAX_REPLY_BYTES: usize = 32 << 20;

const READ_BYTES: usize = 64 << 10;

/// A command's name and arguments.
pub type Command = Vec<Bytes>;

/// Builds a [`Command`] from strings and byte strings.
macro_rules! command {
    ($($argument:expr),+) => {
        Vec::from([$(::bytes::Bytes::copy_from_slice(AsRef::<[u8]>::as_ref(&$argument))),+])
    };
}
pub(super) use command;

pub struct Session {
    stream: UnixStream,
    input: BytesMut,
    received: usize,
    _permit: OwnedSemaphorePermit,
}

impl Session {
    pub fn new(stream: UnixStream, permit: OwnedSemaphorePermit) -> Self {
        Self { stream, input: BytesMut::new(), received: 0, _permit: permit }
    }

    /// Runs a command. An error reply becomes an error.
    pub async fn call(&mut self, command: Command) -> ApiResult<Reply> {
        Ok(self.pipeline(&[command]).await?.remove(0))
    }

    /// Sends several commands at once and returns their replies, which should be small or few. Fails at the first error reply.
    pub async fn pipeline(&mut self, commands: &[Command]) -> ApiResult<Vec<Reply>> {
        timeout(REPLY_TIMEOUT, self.exchange(commands)).await.unwrap_or_else(|_| Err(no_reply()))
    }

    async fn exchange(&mut self, commands: &[Command]) -> ApiResult<Vec<Reply>> {
        let mut output = BytesMut::new();
        for command in commands {
            resp::encode(
                &Reply::Array(command.iter().cloned().map(Reply::Bulk).collect()),
                Protocol::Resp2,
                &mut output,
            );
        }
        self.stream.write_all(&output).await.map_err(|_| no_reply())?;
        let mut replies = Vec::with_capacity(commands.len());
        for _ in commands {
            match self.receive().await? {
                error @ Reply::Error(_) => return Err(error.into()),
                reply => replies.push(reply),
            }
        }
        Ok(replies)
    }

    async fn receive(&mut self) -> ApiResult<Reply> {
        let mut decoder = resp::Decoder::default();
        loop {
            if let Some(reply) = decoder.decode(&mut self.input).map_err(|error| error.reply())? {
                return Ok(reply);
            }
            self.input.reserve(READ_BYTES);
            let count = self.stream.read_buf(&mut self.input).await.ok().filter(|count| *count > 0);
            self.received += count.ok_or_else(no_reply)?;
            if self.received > MAX_REPLY_BYTES {
                return Err(ApiError::too_large("the elements exceed 32 MiB; ask for fewer, or use a Redis client"));
            }
        }
    }
}

fn no_reply() -> ApiError {
    ApiError::from_text("UNCERTAIN the command got no reply; check before retrying")
}

pub fn bytes(reply: Reply) -> ApiResult<Bytes> {
    match reply {
        Reply::Bulk(bytes) => Ok(bytes),
        Reply::Simple(text) => Ok(text.into_owned().into()),
        Reply::Integer(number) => Ok(number.to_string().into()),
        other => Err(other.into()),
    }
}

pub fn text(reply: Reply) -> ApiResult<String> {
    Ok(String::from_utf8_lossy(&bytes(reply)?).into_owned())
}

/// The value of an integer reply. `None` for any other reply, and for a negative number, such as the -1 of `PTTL` without an expiry.
pub fn count(reply: &Reply) -> Option<u64> {
    if let Reply::Integer(number) = reply { u64::try_from(*number).ok() } else { None }
}

pub fn array(reply: Reply) -> ApiResult<Vec<Reply>> {
    if let Reply::Array(elements) = reply { Ok(elements) } else { Err(reply.into()) }
}

pub fn strings(reply: Reply) -> ApiResult<Vec<Bytes>> {
    array(reply)?.into_iter().map(bytes).collect()
}

/// Splits a reply of the form `[string, [strings]]`, such as a stream entry or a `SCAN` reply.
pub fn labelled_list(reply: Reply) -> ApiResult<(Bytes, Vec<Bytes>)> {
    let [label, list] = <[Reply; 2]>::try_from(array(reply)?).map_err(Reply::Array)?;
    Ok((bytes(label)?, strings(list)?))
}

/// Splits a `SCAN` reply into the next cursor (`None` if the scan is complete) and the elements.
pub fn scan_step(reply: Reply) -> ApiResult<(Option<String>, Vec<Bytes>)> {
    let (cursor, elements) = labelled_list(reply)?;
    Ok(((cursor != "0").then(|| String::from_utf8_lossy(&cursor).into_owned()), elements))
}
