//! The payloads of real servers in payloads.txt, and the notation for values that it uses.

use crate::values::Value;
use crate::values::hash::Field;
use crate::values::stream::{GroupSnapshot, StreamSnapshot, to_snapshot};

pub struct Sample {
    pub title: &'static str,
    pub payload: Vec<u8>,
    pub description: &'static str,
}

pub fn samples() -> Vec<Sample> {
    let parse = |case: &'static str| {
        let [title, hex, description] = case.lines().collect::<Vec<_>>()[..] else { panic!("not three lines: {case}") };
        let payload = (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hex"));
        Sample { title, payload: payload.collect(), description }
    };
    include_str!("payloads.txt").split("\n\n").skip(1).map(parse).collect()
}

pub fn describe(value: &Value) -> String {
    let (kind, mut parts): (_, Vec<_>) = match value {
        Value::String(string) => ("string", vec![text(string)]),
        Value::Bloom(items) => ("bloom", items.iter().map(|item| format!("{item:?}")).collect()),
        Value::List(elements) => ("list", elements.iter().map(|element| text(element)).collect()),
        Value::Set(members) => ("set", members.iter().map(|member| text(member)).collect()),
        Value::SortedSet(members) => {
            ("zset", members.iter().map(|one| format!("{}={:?}", text(&one.member), one.score.0)).collect())
        }
        Value::Hash(fields) => ("hash", fields.iter().map(field).collect()),
        Value::Stream(items) => ("stream", stream(&to_snapshot(items))),
        Value::Json(document) => ("json", vec![text(document)]),
    };
    if matches!(kind, "set" | "zset" | "hash") {
        parts.sort();
    }
    format!("{kind} {}", parts.join(" "))
}

fn text(bytes: &[u8]) -> String {
    match bytes {
        [first, ..] if bytes.len() > 20 && bytes.iter().all(|byte| byte == first) => {
            format!("{}*{}", *first as char, bytes.len())
        }
        _ => bytes.escape_ascii().to_string(),
    }
}

fn optional(number: Option<u64>) -> String {
    number.map_or("-".into(), |number| number.to_string())
}

fn field(field: &Field) -> String {
    let expiry = field.expires_ms.map(|expiry| format!("@{expiry}")).unwrap_or_default();
    format!("{}={}{expiry}", text(&field.name), text(&field.value))
}

fn stream(stream: &StreamSnapshot) -> Vec<String> {
    let entries = stream.entries.iter().map(|entry| {
        let fields: Vec<_> = entry.fields.iter().flat_map(|(name, value)| [text(name), text(value)]).collect();
        format!("{}({})", entry.id, fields.join(","))
    });
    let counters = format!("last={} deleted={} added={}", stream.last_id, stream.max_deleted_id, stream.entries_added);
    let produced =
        stream.produced.iter().map(|one| format!("produced={},{},{}", text(&one.producer), text(&one.iid), one.id));
    entries.chain([counters]).chain(stream.groups.iter().flat_map(group)).chain(produced).collect()
}

fn group(group: &GroupSnapshot) -> Vec<String> {
    let mut parts = vec![format!("group={},{},{}", text(&group.name), group.last_id, optional(group.entries_read))];
    for consumer in &group.consumers {
        parts.push(format!("consumer={},{},{}", text(&consumer.name), consumer.seen_ms, optional(consumer.active_ms)));
        for pending in &consumer.pending {
            parts.push(format!("pending={},{},{}", pending.id, pending.delivered_ms, pending.deliveries));
        }
    }
    parts.extend(group.released.iter().map(|one| format!("released={},{}", one.id, one.deliveries)));
    parts
}
