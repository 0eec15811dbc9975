//! The forms in which Redis and Valkey log and replicate commands, where they differ from what keyval runs.

use std::borrow::Cow;

use bytes::Bytes;
use keyval_engine::values::stream::automatic_iid;

/// The commands with which the engine repeats a logged one. `name` is in lower case.
pub fn for_engine<'a>(name: &[u8], arguments: &'a [Bytes]) -> Vec<Cow<'a, [Bytes]>> {
    vec![match name {
        b"bf.add" => Cow::Owned(as_bloom_madd(arguments)),
        b"set" if arguments.len() > 3 => Cow::Owned(without_conditions(arguments)),
        b"delex" if arguments.len() > 1 => Cow::Owned(vec![Bytes::from_static(b"DEL"), arguments[1].clone()]),
        b"restore-asking" => Cow::Owned([&[Bytes::from_static(b"RESTORE")][..], &arguments[1..]].concat()),
        b"xadd" | b"xtrim" if arguments.len() > 2 => {
            return stream_commands(arguments).into_iter().map(Cow::Owned).collect();
        }
        _ => Cow::Borrowed(arguments),
    }]
}

/// Redis also logs a `BF.ADD` that it refused because the filter was full. `BF.MADD` has the same effect, and does
/// not fail for that.
fn as_bloom_madd(arguments: &[Bytes]) -> Vec<Bytes> {
    [&[Bytes::from_static(b"BF.MADD")][..], &arguments[1..]].concat()
}

/// Removes the conditions of a `SET`, which the server has already found to hold.
fn without_conditions(arguments: &[Bytes]) -> Vec<Bytes> {
    let (mut kept, mut options) = (arguments[..3].to_vec(), arguments[3..].iter());
    while let Some(option) = options.next() {
        match &option.to_ascii_lowercase()[..] {
            b"ifeq" | b"ifne" | b"ifdeq" | b"ifdne" => drop(options.next()),
            _ => kept.push(option.clone()),
        }
    }
    kept
}

/// The commands that repeat a logged `XADD` or `XTRIM`, which may have options that no client may send: a `LIMIT` without `~`, and
/// an idempotent producer beside an explicit ID.
pub fn stream_commands(arguments: &[Bytes]) -> Vec<Vec<Bytes>> {
    let (mut kept, mut rest, mut producer) = (arguments[..2].to_vec(), &arguments[2..], None::<&[Bytes]>);
    while let Some(name) = rest.first().map(|name| name.to_ascii_lowercase()) {
        let length = match &name[..] {
            b"keepref" | b"delref" | b"acked" | b"nomkstream" => 1,
            b"maxlen" | b"minid" if rest.get(1).is_some_and(|sign| sign == "=") => 3,
            b"maxlen" | b"minid" | b"limit" | b"idmpauto" => 2,
            b"idmp" => 3,
            _ => break,
        };
        let (option, others) = rest.split_at(length.min(rest.len()));
        match &name[..] {
            b"idmp" | b"idmpauto" => producer = Some(&option[1..]),
            b"keepref" | b"limit" => {}
            _ => kept.extend_from_slice(option),
        }
        rest = others;
    }
    kept.extend_from_slice(rest);
    let (Some([producer, given @ ..]), [id, fields @ ..]) = (producer, rest) else { return vec![kept] };
    // Redis also logs an addition that it dropped as a duplicate. Only that one still has the ID `*`.
    if id == "*" {
        return Vec::new();
    }
    let pairs = fields.as_chunks::<2>().0.iter().map(|[field, value]| (&field[..], &value[..]));
    let iid = given.first().cloned().unwrap_or_else(|| Bytes::copy_from_slice(&automatic_iid(pairs)));
    vec![kept, vec![Bytes::from_static(b"XIDMPRECORD"), arguments[1].clone(), producer.clone(), iid, id.clone()]]
}

/// Whether a command gives a TTL instead of a time. Only old servers and other tools log those. The arity must be right.
pub fn has_relative_expiry(name: &[u8], arguments: &[Bytes]) -> bool {
    let has = |option: &str| arguments.iter().skip(3).any(|word| word.eq_ignore_ascii_case(option.as_bytes()));
    match name {
        b"expire" | b"pexpire" | b"setex" | b"psetex" | b"hexpire" | b"hpexpire" => true,
        b"set" => has("ex") || has("px"),
        b"restore" => arguments[2] != "0" && !has("absttl"),
        _ => false,
    }
}

/// Whether a command that keyval lacks belongs to a module, a vector set, a Redis array or a Valkey path hash.
pub fn is_for_unsupported_type(name: &[u8]) -> bool {
    name.contains(&b'.')
        || matches!(name, [b'a', b'r', ..] | [b'p', b'h', ..])
        || matches!(name, b"vadd" | b"vrem" | b"vsetattr")
}
