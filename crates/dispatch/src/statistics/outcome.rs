//! Classifies a reply, and measures the sizes of requests and replies.

use bytes::Bytes;
use keyval_engine::commands::signal::error_text;
use keyval_messages::client::Reply;
use keyval_messages::response::ErrorCode;

use super::CommandId;

/// A command that is refused after this long has waited, as for a failover. Its time must not be lost.
const MIN_WAIT_NS: u64 = 250_000_000;

const MAX_CODE_BYTES: usize = 32;

/// How a command ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It ran.
    Succeeded,
    /// It ran or waited, and replied with an error.
    Failed,
    /// It was refused at once, so it is neither timed nor logged.
    Rejected,
}

/// What a reply alone tells about the outcome of its command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyKind {
    /// Anything but an error.
    Success,
    /// The command's keys are not served here, or not together.
    Misrouted,
    /// An error that refuses a command before it runs, but that a running script can return too.
    Refusal,
    /// Any other error. That includes `TRYAGAIN` and `CLUSTERDOWN`, which usually end a wait.
    Failure,
}

impl ReplyKind {
    /// Classifies a reply by its error code.
    #[inline]
    pub fn of(reply: &Reply) -> Self {
        let Some(text) = error_text(reply) else { return Self::Success };
        match (ErrorCode::of(reply), error_code(text)) {
            (Some(ErrorCode::Moved | ErrorCode::CrossSlot), _) => Self::Misrouted,
            (_, "OOM" | "NOAUTH" | "NOPERM") => Self::Refusal,
            _ => Self::Failure,
        }
    }

    /// The outcome of a command that its session has admitted.
    #[inline]
    pub fn outcome(self, command: CommandId, latency_ns: u64) -> Outcome {
        match self {
            Self::Success => Outcome::Succeeded,
            Self::Misrouted if latency_ns < MIN_WAIT_NS => Outcome::Rejected,
            Self::Refusal if latency_ns < MIN_WAIT_NS && !runs_script(command) => Outcome::Rejected,
            _ => Outcome::Failed,
        }
    }
}

fn runs_script(command: CommandId) -> bool {
    matches!(command.name(), "eval" | "eval_ro" | "evalsha" | "evalsha_ro" | "fcall" | "fcall_ro")
}

/// The first word of an error. It is `ERR` if that word cannot be the name of an `INFO` field, as may happen with a script's errors.
pub fn error_code(text: &str) -> &str {
    let code = text.split(' ').next().unwrap_or_default();
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'-';
    if (1..=MAX_CODE_BYTES).contains(&code.len()) && code.bytes().all(is_plain) { code } else { "ERR" }
}

/// The size of a command as a RESP array.
pub fn request_bytes(arguments: &[Bytes]) -> usize {
    header_bytes(arguments.len()) + arguments.iter().map(|argument| string_bytes(argument.len())).sum::<usize>()
}

/// The size of a reply in RESP2. A double counts as eight digits.
#[inline]
pub fn reply_bytes(reply: &Reply) -> usize {
    match reply {
        Reply::Simple(text) | Reply::Error(text) => text.len() + 3,
        Reply::Bulk(bytes) => string_bytes(bytes.len()),
        Reply::Verbatim(text) | Reply::Decimal(text) => string_bytes(text.len()),
        Reply::Integer(number) => header_bytes(number.unsigned_abs() as usize) + usize::from(*number < 0),
        Reply::Null | Reply::NullArray => 5,
        Reply::Boolean(_) => 4,
        Reply::Double(_) => string_bytes(8),
        Reply::Array(all) | Reply::Set(all) => header_bytes(all.len()) + all.iter().map(reply_bytes).sum::<usize>(),
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::NestedMap(pairs) => {
            let elements = pairs.iter().map(|(key, value)| reply_bytes(key) + reply_bytes(value));
            header_bytes(2 * pairs.len()) + elements.sum::<usize>()
        }
    }
}

#[inline]
fn header_bytes(number: usize) -> usize {
    4 + number.checked_ilog10().unwrap_or(0) as usize
}

#[inline]
fn string_bytes(length: usize) -> usize {
    header_bytes(length) + length + 2
}

#[cfg(test)]
mod tests {
    use keyval_resp::{Protocol, encode_flat};

    use super::*;

    #[test]
    fn the_size_of_a_reply_is_that_of_its_encoding() {
        let map = Reply::Map(vec![(Reply::text("ten bytes!"), Reply::Integer(-100)); 5]);
        let reply = Reply::Array(vec![Reply::ok(), Reply::Null, Reply::Integer(0), Reply::text(""), map]);
        assert_eq!(reply_bytes(&reply), encode_flat(&reply, Protocol::Resp2).len());
    }

    #[test]
    fn an_error_code_is_one_short_plain_word() {
        let texts = ["WRONGTYPE no", "a:b\r\nc", "", &"X".repeat(33)];
        assert_eq!(texts.map(error_code), ["WRONGTYPE", "ERR", "ERR", "ERR"]);
    }
}
