//! The prefix that lets a router send an `EXEC` request again without the risk that it is applied twice.
//!
//! ```text
//! ONCE id EXEC ...
//! ```
//!
//! The id is an incarnation, a client id and a number, each in eight big-endian bytes, and then a byte that is 1 if the request may
//! have run before.

use bytes::Bytes;
use keyval_messages::client::CommandArgs;
use keyval_types::Incarnation;

use super::Args;

/// Names one transaction among those that a node forwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionId {
    /// The incarnation of the client's node.
    pub incarnation: Incarnation,
    /// The client id.
    pub client: u64,
    /// Rises with each transaction of the client.
    pub number: u64,
    /// Whether the transaction was sent before, with an unknown outcome.
    pub is_resent: bool,
}

impl TransactionId {
    /// The arguments of an `EXEC` request with this id in front, in place of any that it has.
    pub fn prefix(self, request: &[Bytes]) -> CommandArgs {
        let exec = match request {
            [name, _id, exec @ ..] if name == "ONCE" => exec,
            _ => request,
        };
        let numbers = [self.incarnation.0, self.client, self.number].map(u64::to_be_bytes);
        let id = [numbers.as_flattened(), &[u8::from(self.is_resent)]].concat();
        [Bytes::from_static(b"ONCE"), id.into()].into_iter().chain(exec.iter().cloned()).collect()
    }

    /// The id of a request, if it has one.
    #[inline]
    pub fn of(args: Args<'_>) -> Option<Self> {
        let [b"ONCE", id, ..] = args.0 else { return None };
        let (&[incarnation, client, number], &[is_resent]) = id.as_chunks() else { return None };
        Some(Self {
            incarnation: Incarnation(u64::from_be_bytes(incarnation)),
            client: u64::from_be_bytes(client),
            number: u64::from_be_bytes(number),
            is_resent: is_resent != 0,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::transaction::{exec_call, exec_request};
    use crate::commands::{arg_list, resolve};

    #[test]
    fn the_format_of_once_is_stable_and_no_data_command() {
        let first = TransactionId { incarnation: Incarnation(1), client: 2, number: 3, is_resent: false };
        let resent = TransactionId { is_resent: true, ..first };
        let words = resent.prefix(&first.prefix(&exec_request("k".into(), Vec::new(), Vec::new())));
        let args = arg_list(&words);
        assert_eq!(args.join(&b' '), b"ONCE \0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03\x01 EXEC k 0");
        assert_eq!(TransactionId::of(Args(&args)), Some(resent));
        assert!(exec_call(Args(&args)).is_some() && resolve(Args(&args)).is_none());
    }
}
