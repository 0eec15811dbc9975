//! A client that sets three keys in different ranges (*mirrors*) to one unique value with `MSET`, and reads all or one of them.
//!
//! If `MSET` and `MGET` are atomic, the mirrors are always equal, and together they are one linearizable register.

use keyval_messages::client::Reply;
use keyval_resp as resp;
use keyval_types::Generation;
use rand::Rng;
use rand::seq::SliceRandom;
use rand_chacha::ChaCha8Rng;

use super::is_refusal;
use super::teller::Keys;
use crate::checker::{Kind, Operation};
use crate::clock::Time;

/// One `MSET`, `MGET` or `GET` of the mirrors of a round.
#[derive(Debug)]
pub(crate) struct MirrorTask {
    round: u64,
    start: Time,
    command: String,
    /// The value that the task writes. None for a read.
    value: Option<u64>,
}

impl MirrorTask {
    /// Draws a write of the unique value `id`, or a read.
    pub fn draw((round, id): (u64, u64), start: Time, random: &mut ChaCha8Rng) -> Self {
        let mut keys = Keys::Round(round).mirrors();
        keys.shuffle(random);
        let (command, value) = match random.gen_range(0..5) {
            0 | 1 => (format!("MSET {}", keys.map(|key| format!("{key} {id}")).join(" ")), Some(id)),
            2 | 3 => (format!("MGET {}", keys.join(" ")), None),
            _ => (format!("GET {}", keys[0]), None),
        };
        Self { round, start, command, value }
    }

    pub fn command(&self) -> &str {
        &self.command
    }

    pub fn writes(&self) -> bool {
        self.value.is_some()
    }

    /// The operation on the register, if the reply tells anything. Without a reply, a write has an unknown outcome.
    ///
    /// # Errors
    /// If the mirrors differ.
    pub fn operation(&self, reply: Option<&Reply>, now: Time) -> Result<Option<Operation>, String> {
        let kind = match (self.value, reply) {
            (Some(value), Some(Reply::Error(error))) if is_refusal(error) => Kind::Refused(value),
            (Some(value), None | Some(Reply::Error(_))) => Kind::MayWrite(value),
            (Some(value), Some(_)) => Kind::Wrote(value),
            (None, None | Some(Reply::Error(_))) => return Ok(None),
            (None, Some(Reply::Array(all))) if all.iter().all(|it| *it == all[0]) => Kind::Read(value_of(&all[0])),
            (None, Some(Reply::Array(all))) => return Err(format!("{} saw part of an MSET: {all:?}", self.command)),
            (None, Some(reply)) => Kind::Read(value_of(reply)),
        };
        // The registers of other clients are numbered from zero. A round ends with a loss of data, so it has only one generation.
        let key = u32::MAX - self.round as u32;
        Ok(Some(Operation { key, kind, start: (self.start, Generation(0)), end: (now, Generation(0)) }))
    }
}

fn value_of(reply: &Reply) -> Option<u64> {
    match reply {
        Reply::Null => None,
        Reply::Bulk(text) => Some(resp::integer(text).expect("a mirror holds a number").unsigned_abs()),
        other => panic!("a mirror holds {other:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_of_half_a_write_is_found() {
        let task = MirrorTask { round: 1, start: Time(0), command: "MGET".into(), value: None };
        let read = |values: [&'static str; 2]| {
            let operation = task.operation(Some(&Reply::Array(values.map(Reply::bulk).into())), Time(1));
            operation.map(|operation| operation.map(|it| it.kind))
        };
        assert_eq!(read(["7", "7"]), Ok(Some(Kind::Read(Some(7)))));
        assert!(read(["7", "8"]).is_err());
    }
}
