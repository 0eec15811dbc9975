//! The end of a request as its sender sees it: a reply for the client, or a reason to run it in another way.
//!
//! A [`Rejection`] never comes from a client or a script. An error's [`ErrorCode`] can, since a script chooses the whole text of its
//! error. The engine therefore quotes a script's error that has one of these codes.

use serde::{Deserialize, Serialize};

use crate::client::Reply;

/// What a head, a router or a coordinator answers to a request.
#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    /// The reply for the client, which may be an error.
    Reply(Reply),
    /// The request was not applied, for a reason on which its sender may act.
    Rejected(Rejection),
}

/// Why a request was not applied, and would fare no better if it were just sent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rejection {
    /// The head may not serve the command's keys now, or the command follows such a one of its session. A coordinator must run it.
    Relocated,
    /// The request was planned by another version of the key groups, and must be planned again.
    Stale,
    /// A script has reached beyond its range, and was rolled back. A coordinator must run it.
    Escaped,
    /// The command copies too much for one step of the head. A coordinator must run it.
    Oversized,
    /// No longer sent. The request was routed by an outdated value of `databases.pin_zero`.
    DatabaseMoved,
    /// An earlier write of the same pipeline has failed, and this command may rely on it.
    BehindFailure,
}

impl Rejection {
    /// The error that the client gets if no node acts on the rejection, as on the cluster port, which has no coordinator.
    pub const fn text(self) -> &'static str {
        match self {
            Self::Relocated => "TRYAGAIN the keys are moving to another range; nothing was applied",
            Self::Stale => "TRYAGAIN the key groups have changed; nothing was applied in this range",
            Self::Escaped => {
                "CROSSSLOT Script attempted to access a key outside the range of its declared keys, \
                 and was rolled back; use the client port, or give all its keys one {hash tag} and declare one"
            }
            Self::Oversized => {
                "ERR the values are too large to copy in one step, and no coordinator has taken the command; nothing was applied"
            }
            Self::DatabaseMoved => "TRYAGAIN databases.pin_zero has just changed; nothing was applied",
            Self::BehindFailure => {
                "TRYAGAIN An earlier command of this pipeline timed out; nothing was applied, try again"
            }
        }
    }

    /// [`Rejection::text`] as a reply.
    pub fn error(self) -> Reply {
        Reply::error(self.text())
    }

    /// Whether the head has handed the command to a coordinator.
    pub fn needs_coordinator(self) -> bool {
        matches!(self, Self::Relocated | Self::Escaped | Self::Oversized)
    }
}

impl Response {
    /// What the client gets.
    #[inline]
    pub fn into_reply(self) -> Reply {
        match self {
            Self::Reply(reply) => reply,
            Self::Rejected(rejection) => rejection.error(),
        }
    }

    /// None for a reply.
    #[inline]
    pub fn rejection(&self) -> Option<Rejection> {
        if let Self::Rejected(rejection) = self { Some(*rejection) } else { None }
    }

    /// Whether the request was rejected for this reason.
    #[inline]
    pub fn is(&self, rejection: Rejection) -> bool {
        self.rejection() == Some(rejection)
    }

    /// Whether the client would get an error that reports a timeout, either for the range or for the outcome.
    #[inline]
    pub fn is_for_waiting(&self) -> bool {
        match self {
            Self::Reply(reply) => ErrorCode::of(reply).is_some_and(ErrorCode::is_for_waiting),
            Self::Rejected(rejection) => !matches!(rejection, Rejection::Escaped | Rejection::Oversized),
        }
    }
}

impl From<Reply> for Response {
    #[inline]
    fn from(reply: Reply) -> Self {
        Self::Reply(reply)
    }
}

impl From<Rejection> for Response {
    fn from(rejection: Rejection) -> Self {
        Self::Rejected(rejection)
    }
}

/// The RESP error codes that tell the fate of a command. They are a released interface (docs/errors.md), on which clients and nodes
/// act alike. The rest of an error is for people.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorCode {
    /// The command was not applied, and may succeed later.
    TryAgain,
    /// No node serves the command's range. The command was not applied.
    ClusterDown,
    /// The command may or may not have been applied.
    Uncertain,
    /// Another node heads the command's slot.
    Moved,
    /// The command's keys cannot be used together.
    CrossSlot,
}

impl ErrorCode {
    /// None for a reply that concerns only the client.
    #[inline]
    pub fn of(reply: &Reply) -> Option<Self> {
        Some(match code_of(reply)? {
            "TRYAGAIN" => Self::TryAgain,
            "CLUSTERDOWN" => Self::ClusterDown,
            "UNCERTAIN" => Self::Uncertain,
            "MOVED" => Self::Moved,
            "CROSSSLOT" => Self::CrossSlot,
            _ => return None,
        })
    }

    /// Whether the code reports a timeout, either for the range or for the outcome.
    pub fn is_for_waiting(self) -> bool {
        matches!(self, Self::TryAgain | Self::ClusterDown | Self::Uncertain)
    }
}

/// The first word of an error that has more than one. None for any other reply.
#[inline]
pub fn code_of(reply: &Reply) -> Option<&str> {
    if let Reply::Error(text) = reply { Some(text.split_once(' ')?.0) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejection_reports_a_timeout_if_its_error_does() {
        use Rejection::*;
        for rejection in [Relocated, Stale, Escaped, Oversized, DatabaseMoved, BehindFailure] {
            assert_eq!(Response::from(rejection).is_for_waiting(), Response::from(rejection.error()).is_for_waiting());
        }
    }
}
