//! Looks at the values that the mesh has under the names of restored keys.

use keyval_client::command;
use keyval_engine::rdb;
use keyval_engine::values::rebuild::Command;
use keyval_messages::client::Reply;
use keyval_os::clock::wall_ms;
use keyval_types::Slot;

use crate::backup::Failure;
use crate::backup::heads::{Heads, Outcome};
use crate::backup::staging::{Collection, MAX_CLOCK_SKEW_MS};
use crate::backup::value::{Key, Value};

/// A larger value may not fit one reply, and is not read.
const MAX_READ_BYTES: usize = 400 << 20;

/// How many values are read in one round trip.
const READ_KEYS: usize = 256;

/// How the mesh's value relates to that of a key. The key's expiry does not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    Absent,
    Identical,
    SameType,
    /// It has another type, or the user may not ask.
    Other,
}

/// A command's reply, or the error with which the mesh has refused it for good.
pub type Answer = Result<Reply, String>;

/// Sends commands until each has an answer. They must be safe to repeat, and to run in any order.
pub fn ask(heads: &mut Heads<'_>, commands: &[(Slot, Command)]) -> Result<Vec<Answer>, Failure> {
    let mut answers: Vec<Answer> = vec![Ok(Reply::Null); commands.len()];
    let mut open: Vec<usize> = (0..commands.len()).collect();
    while !open.is_empty() {
        let batch: Vec<(Slot, &[u8])> =
            open.iter().map(|index| (commands[*index].0, &commands[*index].1[..])).collect();
        let mut outage = None;
        for (index, outcome) in std::mem::take(&mut open).into_iter().zip(heads.exchange(&batch)) {
            match outcome {
                Outcome::Done(reply) => answers[index] = Ok(reply),
                Outcome::Refused(cause) => answers[index] = Err(cause.to_string()),
                Outcome::NotApplied(cause) | Outcome::Uncertain(cause) => {
                    open.push(index);
                    outage = Some(cause);
                }
            }
        }
        outage.map_or(Ok(()), |cause| heads.wait(cause))?;
    }
    Ok(answers)
}

/// A command of one word for the key.
fn on_key(name: &str, key: &Key) -> (Slot, Command) {
    (Slot::of_key(&key.name), command(&[name.as_bytes(), &key.name[..]]))
}

/// Compares each key with the mesh's. Only values of the same type and length are read.
pub fn compare(heads: &mut Heads<'_>, keys: &[&Key]) -> Result<Vec<Presence>, Failure> {
    let probes = |key: &&Key| [on_key("TYPE", key), on_key(key.value.kind().descriptor().length_command, key)];
    let answers = ask(heads, &keys.iter().flat_map(probes).collect::<Vec<_>>())?;
    let latest_ms = wall_ms() + MAX_CLOCK_SKEW_MS;
    let mut presences = Vec::new();
    let mut similar = Vec::new();
    for (index, (key, [type_name, length])) in keys.iter().zip(answers.as_chunks::<2>().0).enumerate() {
        let presence = match type_name {
            Ok(Reply::Simple(name)) if name == "none" => Presence::Absent,
            Ok(Reply::Simple(name)) if name == key.value.type_name() => Presence::SameType,
            _ => Presence::Other,
        };
        let has_length = matches!(length, Ok(Reply::Integer(length)) if key.expected_length(latest_ms).contains(&(*length as usize)));
        if presence == Presence::SameType && has_length && key.bytes() <= MAX_READ_BYTES {
            similar.push(index);
        }
        presences.push(presence);
    }
    for indexes in similar.chunks(READ_KEYS) {
        let dumps: Vec<_> = indexes.iter().map(|index| on_key("DUMP", keys[*index])).collect();
        for (index, answer) in indexes.iter().zip(ask(heads, &dumps)?) {
            match answer {
                Ok(Reply::Null) => presences[*index] = Presence::Absent,
                Ok(Reply::Bulk(payload)) if is_identical(&keys[*index].value, &payload) => {
                    presences[*index] = Presence::Identical;
                }
                _ => {}
            }
        }
    }
    Ok(presences)
}

/// Both sides pass through a payload, because that may divide a value in another way.
fn is_identical(value: &Value, payload: &[u8]) -> bool {
    let now_ms = wall_ms();
    let digest = |payload: &[u8]| {
        let mut value = rdb::decode_payload(payload, usize::MAX).ok()?;
        value.remove_expired(now_ms);
        Some(value.digest(b"", None))
    };
    let present = digest(payload);
    present.is_some() && present == digest(&rdb::encode_payload(value))
}

/// The mesh's value under the key's name, if there is one. The inner error says why it cannot be read.
pub fn read(heads: &mut Heads<'_>, key: &Key) -> Result<Result<Option<Value>, String>, Failure> {
    let usage = (Slot::of_key(&key.name), command(&[&b"MEMORY"[..], b"USAGE", &key.name[..]]));
    if matches!(ask(heads, &[usage])?[0], Ok(Reply::Integer(bytes)) if bytes as usize > MAX_READ_BYTES) {
        return Ok(Err("the present value is too large to compare".into()));
    }
    Ok(match ask(heads, &[on_key("DUMP", key)])?.remove(0) {
        Ok(Reply::Bulk(payload)) => match rdb::decode_payload(&payload, usize::MAX) {
            Ok(value) => Ok(Some(value)),
            Err(error) => Err(format!("the present value cannot be read: {error}")),
        },
        Ok(_) => Ok(None),
        Err(why) => Err(why),
    })
}
