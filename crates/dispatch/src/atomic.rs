//! Makes `KEYS`, `DBSIZE` and the flushes take effect at one instant, if one request to one head cannot run them.
//!
//! Such a command becomes a transaction that locks all its ranges. While one shard has no head, that would hold up the writes
//! of all others. So it first sends *probes*: reads that lock nothing, and wait for the heads like any command.

use keyval_messages::client::Reply;
use keyval_messages::request::RangeRequest;

use super::fan_out::{Step, take_step};

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Atomic {
    /// Empty once they are sent.
    probes: Vec<RangeRequest>,
    /// None once it is sent.
    transaction: Option<RangeRequest>,
}

impl Atomic {
    /// A single probe must be a `SCAN` of the whole database. If that finds all keys, they are the reply.
    pub fn new(probes: Vec<RangeRequest>, transaction: RangeRequest) -> Self {
        assert!(!probes.is_empty() && transaction.is_spanning());
        Self { probes, transaction: Some(transaction) }
    }

    /// The next step, from the replies to the last one.
    pub fn step(&mut self, mut replies: Vec<Reply>) -> Step {
        if !self.probes.is_empty() {
            return Step::Send(std::mem::take(&mut self.probes));
        }
        let Some(transaction) = self.transaction.take() else {
            return Step::Reply(replies.pop().expect("the transaction has a reply"));
        };
        if let Some(failed) = replies.iter().position(|reply| matches!(reply, Reply::Error(_))) {
            return Step::Reply(replies.swap_remove(failed));
        }
        if let Ok([Reply::Array(page)]) = <[Reply; 1]>::try_from(replies) {
            let mut keys = Vec::new();
            if take_step(page, &mut keys) == 0 {
                return Step::Reply(Reply::Array(keys));
            }
        }
        Step::Send(vec![transaction])
    }
}
