//! The released functions of `MESH`, which convert to and from the current ones.

use bytes::Bytes;
use keyval_control::deprecated::released_order;

use super::{Action, Answer, View};

/// Handles a `MESH` command. The arguments start with `MESH` itself.
pub fn answer(view: &View<'_>, words: &[Bytes]) -> Answer {
    match super::dispatch(view, words) {
        Action::Answer(answer) => answer,
        Action::ChangeGroups(change) => Answer::Order(released_order(change.to_order())),
    }
}
