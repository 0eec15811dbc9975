//! What a node reads from an error reply, and how a script's error is kept apart from that.
//!
//! A node acts on the [`ErrorCode`] of an error: the command was not applied, or has an unknown outcome. A script chooses the whole
//! text of its error, so it could imitate any code.
//!
//! - A script's reply passes through `quote`, and then has no such code.
//! - No other error begins with a client's text, or consists of it.

use keyval_messages::client::Reply;
use keyval_messages::response::ErrorCode;

/// Whether a reply has the code `TRYAGAIN`.
#[inline]
pub fn is_try_again(reply: &Reply) -> bool {
    ErrorCode::of(reply) == Some(ErrorCode::TryAgain)
}

/// Whether a reply says that the command was not applied, and may succeed later.
#[inline]
pub fn is_unavailable(reply: &Reply) -> bool {
    matches!(ErrorCode::of(reply), Some(ErrorCode::TryAgain | ErrorCode::ClusterDown))
}

/// Whether a reply says that the command may or may not have been applied.
#[inline]
pub fn is_uncertain(reply: &Reply) -> bool {
    ErrorCode::of(reply) == Some(ErrorCode::Uncertain)
}

/// The text of a reply that its client gets as an error, be it quoted or not. It is for statistics, and must not steer a command.
#[inline]
pub fn error_text(reply: &Reply) -> Option<&str> {
    if let Reply::Error(text) = reply.in_protocol(false) { Some(text) } else { None }
}

/// A script's reply in a form that has no [`ErrorCode`].
pub(super) fn quote(reply: Reply) -> Reply {
    if ErrorCode::of(&reply).is_some() { verbatim(reply) } else { reply }
}

/// A reply that a client gets unchanged, and that no node on its way interprets. Only the encoder looks inside a reply by protocol.
pub(super) fn verbatim(reply: Reply) -> Reply {
    Reply::by_protocol(reply.clone(), reply)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::errors;
    use keyval_resp::{Protocol, encode_flat};

    #[test]
    fn a_quoted_error_has_no_code_and_the_same_encoding() {
        let moved = Reply::error("MOVED 1 host:1");
        for error in [moved, errors::behind_refused(), errors::joining(), errors::uncertain(), errors::cross_slot()] {
            let quoted = quote(error.clone());
            assert!(ErrorCode::of(&error).is_some() && ErrorCode::of(&quoted).is_none(), "{error:?}");
            assert_eq!(error_text(&quoted), error_text(&error));
            for protocol in [Protocol::Resp2, Protocol::Resp3] {
                assert_eq!(encode_flat(&quoted, protocol), encode_flat(&error, protocol));
            }
        }
    }
}
