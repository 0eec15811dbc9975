//! The writes whose result may differ between keyval and the server that logged or replicated them.
//!
//! A migration copies their keys from the server again. The import of an append-only file has no
//! server to ask, so it names them (`report`).

use bytes::Bytes;

/// Why a command may have another result in keyval. The text continues the command's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Ambiguity {
    #[error("chooses among elements in an order that each server defines for itself")]
    Order,
    #[error("selects by name, which is undefined in a sorted set with different scores")]
    Lexical,
    #[error("depends on the time at which it ran")]
    Clock,
    #[error("does not say which entries the server removed")]
    Trim,
    #[error("has a path or an argument that the JSON modules of Redis and Valkey interpret differently")]
    Json,
    #[error("may have emptied a document, which Redis then deletes and Valkey keeps")]
    EmptiedDocument,
    #[error("computes with fractions, which the server may have rounded differently")]
    Rounding,
    #[error("creates a Bloom filter with keyval's defaults, which the server may have had set otherwise")]
    BloomDefaults,
}

impl Ambiguity {
    /// Whether only the last digits of a number or the dimensions of a filter are at stake.
    pub fn is_minor(self) -> bool {
        matches!(self, Self::Rounding | Self::BloomDefaults)
    }

    /// Judges a command by its arguments alone. `name` is in lower case.
    pub fn of(name: &[u8], arguments: &[Bytes]) -> Option<Self> {
        let rest = arguments.get(2..)?;
        match name {
            b"spop" => Some(Self::Order),
            b"sort" => (has(rest, "by") && has(rest, "alpha")).then_some(Self::Order),
            b"geosearchstore" | b"georadius" | b"georadiusbymember" => {
                Some(if has(rest, "count") { Self::Order } else { Self::Rounding })
            }
            b"zremrangebylex" => Some(Self::Lexical),
            b"zrangestore" if has_negative_offset(rest) => Some(Self::Order),
            b"zrangestore" => has(rest, "bylex").then_some(Self::Lexical),
            b"zunionstore" | b"zinterstore" => has_inexact_sum(rest).then_some(Self::Rounding),
            b"incrbyfloat" | b"hincrbyfloat" => Some(Self::Rounding),
            b"increx" => has(rest, "byfloat").then_some(Self::Rounding),
            b"xadd" | b"xtrim" => of_stream_write(name, rest),
            b"xreadgroup" => has(arguments, "claim").then_some(Self::Clock),
            // The third argument after the key is the minimum idle time.
            b"xclaim" | b"xautoclaim" => rest.get(2).filter(|idle| *idle != "0").map(|_| Self::Clock),
            b"bf.add" | b"bf.madd" => Some(Self::BloomDefaults),
            b"bf.reserve" => (!has_growth(rest)).then_some(Self::BloomDefaults),
            b"bf.insert" => {
                let options = rest.split(|argument| is(argument, "items")).next()?;
                let is_explicit = has(options, "capacity") && has(options, "error") && has_growth(options);
                (!is_explicit).then_some(Self::BloomDefaults)
            }
            _ => of_json_write(name.strip_prefix(b"json.")?, &arguments[1..]),
        }
    }
}

fn is(argument: &[u8], word: &str) -> bool {
    argument.eq_ignore_ascii_case(word.as_bytes())
}

fn has(arguments: &[Bytes], word: &str) -> bool {
    arguments.iter().any(|argument| is(argument, word))
}

fn has_growth(options: &[Bytes]) -> bool {
    has(options, "expansion") || has(options, "nonscaling")
}

fn has_negative_offset(options: &[Bytes]) -> bool {
    options.windows(2).any(|pair| is(&pair[0], "limit") && pair[1].starts_with(b"-"))
}

/// A sum of three scores depends on their order, and some processors round a weighted sum only once.
fn has_inexact_sum(rest: &[Bytes]) -> bool {
    let is_sum = !rest.windows(2).any(|pair| is(&pair[0], "aggregate") && !is(&pair[1], "sum"));
    is_sum && rest.first().is_some_and(|inputs| inputs != "1" && (inputs != "2" || has(rest, "weights")))
}

/// Servers log the ID and the trim that they chose, so this mostly concerns other tools' files.
fn of_stream_write(name: &[u8], mut rest: &[Bytes]) -> Option<Ambiguity> {
    let mut is_acked = false;
    let mut is_rewritten_minid = false;
    let mut is_idempotent = false;
    while let Some(option) = rest.first().map(|option| option.to_ascii_lowercase()) {
        let sign = rest.get(1).map(|sign| &sign[..]);
        let length = match (&option[..], sign) {
            (b"maxlen" | b"minid", Some(b"~")) => return Some(Ambiguity::Trim),
            (b"maxlen" | b"minid", Some(b"=")) | (b"idmp", _) => 3,
            (b"maxlen" | b"minid" | b"limit" | b"idmpauto", _) => 2,
            (b"keepref" | b"delref" | b"acked" | b"nomkstream", _) => 1,
            _ => break,
        };
        is_acked |= option == b"acked";
        is_rewritten_minid |= option == b"minid" && length == 3;
        is_idempotent |= option.starts_with(b"idmp");
        rest = rest.get(length..)?;
    }
    // Redis logs `MINID ~` as `MINID =` with the first ID that is left. With `ACKED`, later entries
    // may be gone too.
    if is_acked && is_rewritten_minid {
        return Some(Ambiguity::Trim);
    }
    // With a producer, `*` marks a duplicate that the server has dropped.
    (name == b"xadd" && !is_idempotent && rest.first()? == "*").then_some(Ambiguity::Clock)
}

/// `verb` is the name after `json.`, and `arguments` start with the key.
fn of_json_write(verb: &[u8], arguments: &[Bytes]) -> Option<Ambiguity> {
    if verb == b"mset" {
        let mut keys: Vec<&Bytes> = arguments.iter().step_by(3).collect();
        keys.sort();
        let has_repeated_key = keys.windows(2).any(|pair| pair[0] == pair[1]);
        let has_plain_paths = arguments.iter().skip(1).step_by(3).all(|path| is_plain_path(path));
        return (has_repeated_key || !has_plain_paths).then_some(Ambiguity::Json);
    }
    let (path, values) = match &arguments[1..] {
        // Without a path, the only argument is the string to append.
        [_] if verb == b"strappend" => return None,
        [path, values @ ..] => (&path[..], values),
        [] => (&b"$"[..], &[][..]),
    };
    let is_integer = |value: &Bytes| str::from_utf8(value).is_ok_and(|text| text.parse::<i32>().is_ok());
    let has_null = |patch: &Bytes| patch.windows(4).any(|word| word == b"null");
    match verb {
        _ if !is_plain_path(path) => Some(Ambiguity::Json),
        // Only Valkey clears strings and booleans.
        b"clear" => Some(Ambiguity::Json),
        b"arrtrim" => values.iter().any(|index| index.starts_with(b"-")).then_some(Ambiguity::Json),
        b"merge" => values.iter().any(has_null).then_some(Ambiguity::Json),
        b"del" | b"forget" => (path != b"$" && path != b".").then_some(Ambiguity::EmptiedDocument),
        b"set" => has(values, "fpha").then_some(Ambiguity::Rounding),
        b"numincrby" => (!values.iter().all(is_integer)).then_some(Ambiguity::Rounding),
        b"nummultby" | b"numpowby" => Some(Ambiguity::Rounding),
        _ => None,
    }
}

/// Whether a path names one value, with only unescaped names and indices from the start.
fn is_plain_path(path: &[u8]) -> bool {
    let is_in_name = |byte: &u8| byte.is_ascii_alphanumeric() || b"_-".contains(byte) || !byte.is_ascii();
    let name_length = |text: &[u8]| text.iter().take_while(|byte| is_in_name(byte)).count();
    let mut rest = match path {
        b"." => return true,
        [b'$', rest @ ..] => rest,
        _ => &path[name_length(path)..],
    };
    while !rest.is_empty() {
        let (start, length, end) = match rest {
            [b'.', name @ ..] => (1, name_length(name), Vec::new()),
            [b'[', quote @ (b'"' | b'\''), name @ ..] => {
                (2, name.iter().take_while(|byte| ![*quote, b'\\'].contains(byte)).count(), vec![*quote, b']'])
            }
            [b'[', index @ ..] => (1, index.iter().take_while(|byte| byte.is_ascii_digit()).count(), vec![b']']),
            _ => return false,
        };
        match rest[start + length..].strip_prefix(&end[..]) {
            Some(after) if length > 0 => rest = after,
            _ => return false,
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::Ambiguity::*;
    use super::*;

    #[test]
    fn commands_are_judged_by_their_arguments() {
        for (line, expected) in [
            ("geosearchstore to from FROMLONLAT 1 1 BYRADIUS 9 km COUNT 1 ANY", Some(Order)),
            ("georadius from 1 1 9 km STOREDIST to", Some(Rounding)),
            ("sort a BY w* ALPHA STORE b", Some(Order)),
            ("sort a BY w* STORE b", None),
            ("zrangestore b a - + BYLEX", Some(Lexical)),
            ("zrangestore b a 0 9 BYSCORE LIMIT -1 5", Some(Order)),
            ("zunionstore d 3 a b c", Some(Rounding)),
            ("zunionstore d 3 a b c AGGREGATE MAX", None),
            ("zinterstore d 2 a b", None),
            ("xadd s MAXLEN = 5 * f v", Some(Clock)),
            ("xadd s IDMP p i * f v", None),
            ("xadd s 1-1 maxlen ~", None),
            ("xtrim s MAXLEN ~ 5", Some(Trim)),
            ("xtrim s MINID = 5-0 ACKED", Some(Trim)),
            ("xclaim s g c 0 1-1 FORCE", None),
            ("xautoclaim s g c 100 0", Some(Clock)),
            ("bf.insert f CAPACITY 9 ERROR 0.1 NONSCALING ITEMS a", None),
            ("bf.insert f CAPACITY 9 ITEMS error expansion", Some(BloomDefaults)),
            ("json.set k $ {}", None),
            ("json.set k $.a[0][\"b.*\"]['c'] 1", None),
            ("json.arrappend k a.b 1", None),
            ("json.strappend k \"x\"", None),
            ("json.numincrby k .a 1", None),
            ("json.numincrby k .a 0.1", Some(Rounding)),
            ("json.del k", None),
            ("json.del k $.a", Some(EmptiedDocument)),
            ("json.clear k $.a", Some(Json)),
            ("json.mset k $ {} k $.a 1", Some(Json)),
            ("json.mset k $ {} l $.a 1", None),
            ("flushall", None),
        ] {
            let arguments: Vec<Bytes> = line.split(' ').map(Bytes::from).collect();
            assert_eq!(Ambiguity::of(&arguments[0], &arguments), expected, "{line}");
        }
    }

    #[test]
    fn a_path_that_can_match_several_values_is_not_plain() {
        for path in
            ["$.*", "$..a", "$[*]", "$[0,1]", "$[0:2]", "$[-1]", "$[?(@>1)]", r#"$["\u00e9"]"#, "$['a','b']", "$["]
        {
            assert!(!is_plain_path(path.as_bytes()), "{path}");
        }
    }
}
