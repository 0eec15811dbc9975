//! Chooses the commands and keys for *objects*: string keys that receive more than `GET` and `SET`.
//!
//! The linearizability search (`checker::objects`) is fast only while a history is short and few outcomes are unknown. So each
//! object regularly moves to a new key, which starts a new *era*.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use rand::Rng;
use rand_chacha::ChaCha8Rng;

use super::collections::Pairs;
use super::values;
use crate::checker::{Call, CallOutcome, ObjectCommand};
use keyval_messages::client::Reply;

/// The maximum number of objects (string keys under test) in use at a time. It is small, so that clients contend for them.
pub(super) const OBJECTS: u32 = 4;

/// Clients move on to a fresh key after this many operations, to keep each history cheap to check.
const MAX_OPERATIONS: u32 = 40;

/// Clients move on to a fresh key after this many operations of unknown outcome, to keep each history cheap to check.
const MAX_UNKNOWN: u32 = 3;

/// Tracks which string and collection keys the clients use now, and which they have moved on from. All clients share it.
#[derive(Debug, Default)]
pub struct KeyRotation {
    current: BTreeMap<u32, Era>,
    /// The string keys that clients have moved on from, oldest first.
    retired: VecDeque<(u32, u32)>,
    pub(super) collections: Pairs,
}

#[derive(Debug, Default)]
struct Era {
    number: u32,
    operations: u32,
    unknown: u32,
    /// The key's value as a client last observed it, which the next compare-and-swap expects.
    last_seen: Option<Bytes>,
}

impl KeyRotation {
    /// The key for the next operation on an object (a string under test). Moves to a fresh key once the history is long enough.
    pub(super) fn next_key(&mut self, object: u32) -> (u32, u32) {
        let era = self.current.entry(object).or_default();
        if era.operations >= MAX_OPERATIONS || era.unknown >= MAX_UNKNOWN {
            self.retired.push_back((object, era.number));
            *era = Era { number: era.number + 1, ..Era::default() };
        }
        era.operations += 1;
        (object, era.number)
    }

    /// Takes the oldest key that clients no longer use, which one of them can delete to free memory.
    pub(super) fn pop_retired(&mut self) -> Option<(u32, u32)> {
        self.retired.pop_front()
    }

    /// Updates the key's count of unknown outcomes and its last observed value from a finished call.
    pub(super) fn record(&mut self, call: &Call) {
        let Some(era) = self.current.get_mut(&call.key.0).filter(|era| era.number == call.key.1) else { return };
        era.unknown += u32::from(call.came == CallOutcome::Unknown);
        let CallOutcome::Answer(reply) = &call.came else { return };
        match (&call.asked, reply) {
            (ObjectCommand::Get, Reply::Bulk(value)) => era.last_seen = Some(value.clone()),
            (
                ObjectCommand::Set(new) | ObjectCommand::SetIfNone(new) | ObjectCommand::Swap { new, .. },
                Reply::Simple(_),
            ) => {
                era.last_seen = Some(new.clone());
            }
            (ObjectCommand::SetOnce(new), Reply::Integer(1)) | (ObjectCommand::Exchange(new), _) => {
                era.last_seen = Some(new.clone())
            }
            (ObjectCommand::Count, Reply::Integer(number)) => era.last_seen = Some(Bytes::from(number.to_string())),
            (ObjectCommand::Take | ObjectCommand::Delete, _) => era.last_seen = None,
            _ => {}
        }
    }

    fn last_seen(&self, object: u32) -> Option<Bytes> {
        self.current.get(&object).and_then(|era| era.last_seen.clone())
    }
}

/// The key name for an object (a string under test). `era` counts how often the object has moved to a fresh key.
pub(super) fn name((object, era): (u32, u32)) -> String {
    format!("object:{object}:{era}")
}

/// A random string write, with a value made from `number` and padded if `long`.
pub(super) fn random_write(
    object: u32,
    (number, long): (u64, bool),
    eras: &KeyRotation,
    random: &mut ChaCha8Rng,
) -> ObjectCommand {
    let new = values::text(number, long);
    match random.gen_range(0..15) {
        0 | 1 => ObjectCommand::Set(new),
        2 => ObjectCommand::SetIfNone(new),
        3 => ObjectCommand::SetOnce(new),
        // Clients swap against the last observed value, so they race and at most one may win.
        4..=6 => match eras.last_seen(object) {
            Some(old) => ObjectCommand::Swap { old, new },
            None => ObjectCommand::SetOnce(new),
        },
        7 => ObjectCommand::Exchange(new),
        8 => ObjectCommand::Count,
        9 => ObjectCommand::Take,
        10 => ObjectCommand::Delete,
        _ => ObjectCommand::Append(Bytes::from(format!("+{number}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Time;
    use keyval_types::Generation;

    #[test]
    fn an_object_moves_to_a_new_key_before_its_history_gets_too_wide() {
        let mut eras = KeyRotation::default();
        let keys: Vec<(u32, u32)> = (0..MAX_OPERATIONS + 1).map(|_| eras.next_key(3)).collect();
        assert_eq!(
            (keys[0], keys[MAX_OPERATIONS as usize - 1], keys[MAX_OPERATIONS as usize]),
            ((3, 0), (3, 0), (3, 1))
        );
        assert_eq!((eras.pop_retired(), eras.pop_retired()), (Some((3, 0)), None), "the retired key can be deleted");
        let side = (Time(0), Generation(0));
        let unknown =
            |key| Call { key, asked: ObjectCommand::Delete, came: CallOutcome::Unknown, start: side, end: side };
        // Unknown outcomes on a key that was already replaced do not count against the current key.
        [(3, 0), (3, 0), (3, 1), (3, 1)].into_iter().for_each(|key| eras.record(&unknown(key)));
        assert_eq!(eras.next_key(3), (3, 1));
        eras.record(&unknown((3, 1)));
        assert_eq!(eras.next_key(3), (3, 2));
    }
}
