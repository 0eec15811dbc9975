//! `OBJECT` and `MEMORY`: how keys are kept and used, and what they take. To ask is no use of a key.

use bytes::Bytes;

use super::connection::Ran;
use super::data::Scope;
use super::errors;
use super::spec::{Flags, KeyPlaces, Route, Spec, Work};
use super::view::{ConnectionState, Facts, View};
use keyval_engine::keyspace::Sample;
use keyval_messages::client::Reply;

/// Longer text than this Redis keeps apart from its key's record, and calls raw.
const EMBEDDED: usize = 44;

const OF_KEY: Spec =
    Spec { flags: Flags::READONLY, keys: KeyPlaces { first: 2, last: 2, step: 1 }, key_flags: &["RO"], ..Spec::BASE };
const OBJECT: Spec = Spec {
    arity: 3,
    categories: &["keyspace"],
    tips: &["nondeterministic_output"],
    group: "generic",
    since: "2.2.3",
    ..OF_KEY
};
const MEMORY: Spec = Spec { since: "4.0.0", ..OF_KEY };

/// This family's part of the table.
pub(super) const COMMANDS: &[Spec] = &[
    Spec {
        name: "object",
        arity: -2,
        group: "generic",
        since: "2.2.3",
        summary: "About how a key is kept and used.",
        complexity: "See the subcommands",
        subcommands: &[
            Spec {
                name: "object|encoding",
                summary: "Tells by the names of Redis how a value is kept: int, embstr or raw.",
                work: Work::Data(Route::Keys, encoding),
                ..OBJECT
            },
            Spec {
                name: "object|freq",
                since: "4.0.0",
                summary: "Tells how often a key was used lately, on a scale to 255 that grows ever more slowly. Under noeviction most reads do not count.",
                work: Work::Data(Route::Keys, |scope, words| of(scope, &words[2], |key| key.frequency.into())),
                ..OBJECT
            },
            Spec {
                name: "object|idletime",
                summary: "Tells the seconds since a key was written, or read at the node that answers.",
                work: Work::Data(Route::Keys, |scope, words| of(scope, &words[2], |key| key.idle.into())),
                ..OBJECT
            },
            Spec {
                name: "object|refcount",
                summary: "Tells 1 for a key that is there: values are not shared between keys.",
                work: Work::Data(Route::Keys, |scope, words| of(scope, &words[2], |_| 1)),
                ..OBJECT
            },
            Spec { name: "object|help", categories: &["keyspace"], since: "6.2.0", ..HELP },
        ],
        ..Spec::BASE
    },
    Spec {
        name: "memory",
        arity: -2,
        since: "4.0.0",
        summary: "About what is kept in memory.",
        complexity: "See the subcommands",
        subcommands: &[
            Spec {
                name: "memory|usage",
                arity: -3,
                summary: "Tells how many bytes a key takes with its value, about. SAMPLES is heard and has no effect.",
                work: Work::Data(Route::Keys, usage),
                ..MEMORY
            },
            Spec {
                name: "memory|stats",
                arity: 2,
                keys: KeyPlaces::NONE,
                key_flags: &[],
                flags: Flags::NONE,
                tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
                summary: "Tells what this node's memory is used for.",
                work: Work::Connection(stats),
                ..MEMORY
            },
            Spec { name: "memory|help", since: "4.0.0", ..HELP },
        ],
        ..Spec::BASE
    },
];

const HELP: Spec = Spec {
    arity: 2,
    flags: Flags::LOADING.and(Flags::STALE),
    summary: "Lists the subcommands.",
    work: Work::Connection(super::introspection::help),
    ..Spec::BASE
};

/// Something that is known of a key, or nothing where it is not there.
fn of(scope: &mut Scope<'_>, key: &Bytes, tell: impl Fn(&Sample<'_>) -> i64) -> Result<Reply, Reply> {
    let usage = scope.get(key).and_then(|_| scope.keyspace().usage(key));
    Ok(usage.map_or(Reply::Null, |usage| Reply::Integer(tell(&usage))))
}

fn encoding(scope: &mut Scope<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    let name = |data: &[u8]| match data.len() {
        1..=20 if keyval_engine::resp::integer(data).is_some() => "int",
        ..=EMBEDDED => "embstr",
        _ => "raw",
    };
    Ok(scope.get(&words[2]).map_or(Reply::Null, |entry| Reply::text(name(entry.data()))))
}

fn usage(scope: &mut Scope<'_>, words: &[Bytes]) -> Result<Reply, Reply> {
    match &words[3..] {
        [] => {}
        [samples, count] if samples.eq_ignore_ascii_case(b"SAMPLES") => drop(super::data::integer(count)?),
        _ => return Err(errors::syntax()),
    }
    of(scope, &words[2], |key| key.bytes as i64)
}

fn stats(_: &mut ConnectionState, view: &View, _: &[Bytes]) -> Ran {
    let none = Facts::default();
    let facts = view.facts.as_deref().unwrap_or(&none);
    let number = |name: &str, value: u64| (Reply::text(name), Reply::Integer(value as i64));
    let part = |name: &str, value: f64| (Reply::text(name), Reply::Double(value));
    let (used, rss) = (facts.used_bytes, facts.rss_bytes);
    Reply::Map(vec![
        number("total.allocated", used),
        number("replication.backlog", used.saturating_sub(facts.dataset_bytes)),
        number("keys.count", facts.keys),
        number("keys.bytes-per-key", facts.held_bytes.checked_div(facts.held_keys).unwrap_or(0)),
        number("dataset.bytes", facts.dataset_bytes),
        part("dataset.percentage", facts.dataset_bytes as f64 * 100.0 / used.max(1) as f64),
        number("maxmemory", view.me.max_memory),
        number("allocator.resident", rss),
        part("fragmentation", rss as f64 / used.max(1) as f64),
        number("fragmentation.bytes", rss.saturating_sub(used)),
    ])
    .into()
}
