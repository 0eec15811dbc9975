//! The forms in which Redis and Valkey log and replicate commands, where they differ from what keyval runs.

use std::borrow::Cow;

use bytes::Bytes;

/// A logged command as the engine accepts it. `None` if it had no effect. `name` is in lower case.
pub fn for_engine<'a>(name: &[u8], arguments: &'a [Bytes]) -> Option<Cow<'a, [Bytes]>> {
    Some(match name {
        b"bf.add" => Cow::Owned(as_bloom_madd(arguments)),
        b"set" if arguments.len() > 3 => Cow::Owned(without_conditions(arguments)),
        b"delex" if arguments.len() > 1 => Cow::Owned(vec![Bytes::from_static(b"DEL"), arguments[1].clone()]),
        // Without an option before `IDS`, this is `XDEL`.
        b"xdelex" if arguments.len() > 4 && arguments[2].eq_ignore_ascii_case(b"ids") => {
            Cow::Owned([&[Bytes::from_static(b"XDEL")][..], &arguments[1..2], &arguments[4..]].concat())
        }
        b"restore-asking" => Cow::Owned([&[Bytes::from_static(b"RESTORE")][..], &arguments[1..]].concat()),
        b"xadd" | b"xtrim" if arguments.len() > 2 => {
            let kept: Vec<Bytes> = without_redis_options(arguments).into_iter().cloned().collect();
            // Redis also logs an idempotent `XADD` that it dropped as a duplicate. Only that one still has the ID `*`.
            if kept.len() < arguments.len() && entry_id(&kept).is_some_and(|id| id == "*") {
                return None;
            }
            Cow::Owned(kept)
        }
        _ => Cow::Borrowed(arguments),
    })
}

/// Redis also logs and replicates a `BF.ADD` that it refused because the filter was full. `BF.MADD` has the same effect, and does
/// not fail for that.
pub fn as_bloom_madd(arguments: &[Bytes]) -> Vec<Bytes> {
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

/// The ID in an `XADD` that has only keyval's options.
fn entry_id(arguments: &[Bytes]) -> Option<&Bytes> {
    let mut index = 2;
    loop {
        index += match &arguments.get(index)?.to_ascii_lowercase()[..] {
            b"nomkstream" => 1,
            b"maxlen" | b"minid" if arguments.get(index + 1)? == "=" => 3,
            b"maxlen" | b"minid" => 2,
            _ => return arguments.get(index),
        };
    }
}

/// Removes the options of `XADD` and `XTRIM` that keyval lacks and that do not change the result.
pub fn without_redis_options(arguments: &[Bytes]) -> Vec<&Bytes> {
    let (mut kept, mut rest): (Vec<&Bytes>, _) = (arguments[..2].iter().collect(), &arguments[2..]);
    while let Some(option) = rest.first() {
        let (length, is_kept) = match &option.to_ascii_lowercase()[..] {
            b"keepref" => (1, false),
            b"idmpauto" | b"limit" => (2, false),
            b"idmp" => (3, false),
            b"nomkstream" => (1, true),
            b"maxlen" | b"minid" if rest.get(1).is_some_and(|sign| sign == "=") => (3, true),
            b"maxlen" | b"minid" => (2, true),
            _ => (rest.len(), true),
        };
        let (option, others) = rest.split_at(length.min(rest.len()));
        kept.extend(option.iter().filter(|_| is_kept));
        rest = others;
    }
    kept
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

/// Whether a command that keyval lacks belongs to a module, a vector set or a Redis array.
pub fn is_for_unsupported_type(name: &[u8]) -> bool {
    name.contains(&b'.') || name.starts_with(b"ar") || matches!(name, b"vadd" | b"vrem" | b"vsetattr")
}
