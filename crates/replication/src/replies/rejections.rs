//! The form of a rejection in the reply log, which holds only replies: an error with a fixed text.

use keyval_messages::client::Reply;
use keyval_messages::response::{Rejection, Response};

/// Replicas of other releases read these. Unlike [`Rejection::text`], they must never change.
const REJECTIONS: [(Rejection, &str); 6] = [
    (Rejection::Relocated, "TRYAGAIN the keys are moving to another range; nothing was applied"),
    (Rejection::Stale, "TRYAGAIN the key groups have changed; nothing was applied in this range"),
    (
        Rejection::Escaped,
        "CROSSSLOT Script attempted to access a key outside the range of its declared keys, \
         and was rolled back; use the client port, or give all its keys one {hash tag} and declare one",
    ),
    (
        Rejection::Oversized,
        "ERR the values are too large to copy in one step, and no coordinator has taken the command; nothing was applied",
    ),
    (Rejection::DatabaseMoved, "TRYAGAIN databases.pin_zero has just changed; nothing was applied"),
    (
        Rejection::BehindFailure,
        "TRYAGAIN An earlier command of this pipeline timed out; nothing was applied, try again",
    ),
];

/// A response as a reply. A script's error that would read as a rejection gets a full stop.
pub fn encode_response(response: Response) -> Reply {
    match response {
        Response::Reply(Reply::Error(text)) if rejection_of(&text).is_some() => Reply::error(format!("{text}.")),
        Response::Reply(reply) => reply,
        Response::Rejected(rejection) => {
            let known = REJECTIONS.iter().find(|(known, _)| *known == rejection);
            Reply::error(known.map_or(rejection.text(), |(_, text)| text))
        }
    }
}

/// The inverse of [`encode_response`].
pub fn decode_response(reply: Reply) -> Response {
    let rejection = if let Reply::Error(text) = &reply { rejection_of(text) } else { None };
    rejection.map_or(Response::Reply(reply), Response::Rejected)
}

fn rejection_of(text: &str) -> Option<Rejection> {
    REJECTIONS.iter().find(|(_, known)| *known == text).map(|(rejection, _)| *rejection)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_rejection_survives_and_no_error_becomes_one() {
        for (rejection, text) in REJECTIONS {
            assert_eq!(decode_response(encode_response(rejection.into())), rejection.into());
            let imitation = decode_response(encode_response(Reply::error(text).into()));
            assert_eq!(imitation, Reply::error(format!("{text}.")).into());
        }
    }

    #[test]
    fn the_texts_of_a_move_never_change() {
        assert_eq!(REJECTIONS[0].1, "TRYAGAIN the keys are moving to another range; nothing was applied");
        assert_eq!(REJECTIONS[1].1, "TRYAGAIN the key groups have changed; nothing was applied in this range");
    }
}
