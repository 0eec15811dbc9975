//! The error replies on which a node acts, and how a script's error is kept apart from them.
//!
//! A head, a router or a coordinator says with an error reply that a command must run elsewhere, was not applied, or has an unknown
//! outcome. Such a reply is a [`Signal`]. A script chooses the whole text of its error, so it could imitate any signal.
//!
//! - Code that routes, repeats or refuses commands recognizes an error only through [`Signal::of`].
//! - A script's reply passes through `quote`, and is then no signal.
//! - No other error begins with a client's text, or consists of it.

use keyval_messages::client::Reply;
use keyval_types::FeatureLevel;

pub(super) const RELOCATED: &str = "TRYAGAIN the keys are moving to another range; nothing was applied";
pub(super) const STALE: &str = "TRYAGAIN the key groups have changed; nothing was applied in this range";

/// A client sees this only where there is no coordinator, as on the cluster port.
pub(super) const ESCAPE: &str = "CROSSSLOT Script attempted to access a key outside the range of its declared keys, \
                                 and was rolled back; use the client port, or give all its keys one {hash tag} and declare one";

pub(super) const OVERSIZED: &str =
    "ERR the values are too large to copy in one step, and no coordinator has taken the command; nothing was applied";

/// What an error reply of the mesh says about the fate of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signal {
    /// The head may not serve the command's keys now. A coordinator must run it.
    Relocated,
    /// The request was planned by another version of the key groups, and must be planned again.
    Stale,
    /// A script has reached beyond its range, and was rolled back. A coordinator must run it.
    Escaped,
    /// The command copies too much for one step of the head. A coordinator must run it.
    Oversized,
    /// Any other `TRYAGAIN`. The command was not applied.
    TryAgain,
    /// No node serves the command's range. The command was not applied.
    ClusterDown,
    /// The command may or may not have been applied.
    Uncertain,
    /// Another node heads the command's slot.
    Moved,
    /// Any other `CROSSSLOT`. The command's keys cannot be used together.
    CrossSlot,
}

impl Signal {
    /// None for a reply that concerns only the client.
    #[inline]
    pub fn of(reply: &Reply) -> Option<Self> {
        if let Reply::Error(text) = reply { Self::of_error(text) } else { None }
    }

    #[cold]
    fn of_error(text: &str) -> Option<Self> {
        Some(match (text, text.split_once(' ')?.0) {
            (RELOCATED, _) => Self::Relocated,
            (STALE, _) => Self::Stale,
            (ESCAPE, _) => Self::Escaped,
            (OVERSIZED, _) => Self::Oversized,
            (_, "TRYAGAIN") => Self::TryAgain,
            (_, "CLUSTERDOWN") => Self::ClusterDown,
            (_, "UNCERTAIN") => Self::Uncertain,
            (_, "MOVED") => Self::Moved,
            (_, "CROSSSLOT") => Self::CrossSlot,
            _ => return None,
        })
    }
}

/// Whether a reply is a signal with the code `TRYAGAIN`.
#[inline]
pub fn is_try_again(reply: &Reply) -> bool {
    matches!(Signal::of(reply), Some(Signal::TryAgain | Signal::Relocated | Signal::Stale))
}

/// Whether a reply says that the command was not applied, and may succeed later.
#[inline]
pub fn is_unavailable(reply: &Reply) -> bool {
    is_try_again(reply) || Signal::of(reply) == Some(Signal::ClusterDown)
}

/// Whether a reply says that the command may or may not have been applied.
#[inline]
pub fn is_uncertain(reply: &Reply) -> bool {
    Signal::of(reply) == Some(Signal::Uncertain)
}

/// The text of a reply that its client gets as an error, be it quoted or not. It is for statistics, and must not steer a command.
#[inline]
pub fn error_text(reply: &Reply) -> Option<&str> {
    if let Reply::Error(text) = reply.in_protocol(false) { Some(text) } else { None }
}

/// A script's reply in a form that is no signal.
///
/// Below feature level 9, a node may not understand a [`verbatim`] reply. There an error that would have the script run again gets a
/// full stop, and the others stay as they are.
pub(super) fn quote(reply: Reply, level: FeatureLevel) -> Reply {
    let Some(signal) = Signal::of(&reply) else { return reply };
    if level >= FeatureLevel::EXACTLY_ONCE {
        return verbatim(reply);
    }
    match (signal, reply) {
        (Signal::Relocated | Signal::Stale | Signal::Escaped | Signal::Oversized, Reply::Error(text)) => {
            Reply::error(format!("{text}."))
        }
        (_, reply) => reply,
    }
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
    fn a_quoted_error_is_no_signal_and_has_the_same_encoding() {
        let own = [RELOCATED, STALE, ESCAPE, OVERSIZED, "MOVED 1 host:1"].map(Reply::error);
        let others = [errors::behind_refused(), errors::joining(), errors::uncertain(), errors::cross_slot()];
        for error in own.into_iter().chain(others) {
            let quoted = quote(error.clone(), FeatureLevel::EXACTLY_ONCE);
            assert!(Signal::of(&error).is_some() && Signal::of(&quoted).is_none(), "{error:?}");
            assert_eq!(error_text(&quoted), error_text(&error));
            for protocol in [Protocol::Resp2, Protocol::Resp3] {
                assert_eq!(encode_flat(&quoted, protocol), encode_flat(&error, protocol));
            }
        }
    }

    #[test]
    fn below_level_9_a_quoted_error_is_a_plain_one_that_runs_nothing_again() {
        for (text, expected) in [
            (RELOCATED, Some(Signal::TryAgain)),
            (STALE, Some(Signal::TryAgain)),
            (ESCAPE, Some(Signal::CrossSlot)),
            (OVERSIZED, None),
        ] {
            let quoted = quote(Reply::error(text), FeatureLevel::CROSS_RANGE);
            assert!(matches!(quoted, Reply::Error(_)));
            assert_eq!(Signal::of(&quoted), expected);
        }
    }
}
