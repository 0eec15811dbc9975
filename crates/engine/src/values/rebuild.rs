//! Encodes the commands that rebuild a value in an absent key.

use bytes::BytesMut;

use super::scalars::Blob;
use keyval_resp::{self as resp, Protocol};

/// A command in RESP.
pub type Command = Vec<u8>;

/// Commands that must be applied once each, in order.
pub type Commands<'a> = Box<dyn Iterator<Item = Command> + 'a>;

pub(super) fn command(arguments: &[&[u8]]) -> Command {
    let mut output = BytesMut::new();
    resp::encode_array(arguments.len(), &mut output);
    for &argument in arguments {
        resp::encode_bytes(Some(argument), Protocol::Resp2, &mut output);
    }
    output.into()
}

/// Encodes a command from the arguments in `start`, followed by `arguments`.
pub(super) fn with<'a>(start: &[&'a [u8]], arguments: impl IntoIterator<Item = &'a Blob>) -> Command {
    let arguments = arguments.into_iter().map(|argument| &argument[..]);
    command(&start.iter().copied().chain(arguments).collect::<Vec<_>>())
}

/// Encodes a command from the arguments in `start`, followed by the space-separated ones in `text`.
pub(super) fn with_text(start: &[&[u8]], text: &str) -> Command {
    command(&start.iter().copied().chain(text.split(' ').map(str::as_bytes)).collect::<Vec<_>>())
}
