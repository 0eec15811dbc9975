//! Decides whether two replies agree. `generator.rs` describes the rules.

use std::collections::BTreeSet;

use crate::resp::{Command, Value, command, parse};

/// How the replies to the commands of one template are compared.
#[derive(Default)]
pub struct Rules {
    /// Each with the path that it applies to.
    tolerances: Vec<(Tolerance, Vec<String>)>,
    pub is_random: bool,
    pub is_scan: bool,
    pub has_auto_id: bool,
    pub is_fixed: bool,
    pub follow_ups: Vec<FollowUp>,
}

/// A `then` clause.
pub struct FollowUp {
    pub is_valkey_only: bool,
    pub words: Vec<String>,
}

#[derive(Clone, Copy)]
enum Tolerance {
    Unordered,
    Pairs,
    Clock { unit_ms: u64 },
    Float(f64),
    Score,
    Shape,
    Mask,
}

impl Rules {
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut rules = Self::default();
        for word in text.split_whitespace() {
            match (word, rules.follow_ups.last_mut()) {
                ("then" | "then-valkey", _) => {
                    rules.follow_ups.push(FollowUp { is_valkey_only: word != "then", words: Vec::new() });
                    rules.is_fixed = true;
                }
                (_, Some(follow_up)) => follow_up.words.push(word.into()),
                ("exact", _) => {}
                ("random", _) => rules.is_random = true,
                ("scan", _) => rules.is_scan = true,
                ("auto-id", _) => rules.has_auto_id = true,
                ("fixed", _) => rules.is_fixed = true,
                _ => {
                    let (name, path) = word.split_once(':').unwrap_or((word, ""));
                    let tolerance = Tolerance::parse(name).ok_or_else(|| format!("unknown rule {word:?}"))?;
                    rules.tolerances.push((tolerance, path.split_terminator('.').map(String::from).collect()));
                }
            }
        }
        Ok(rules)
    }

    /// `delay_ms` bounds the time between the two executions of any command so far.
    pub fn agree(&self, ours: &Value, theirs: &Value, delay_ms: u64) -> bool {
        if ours.is_error() && theirs.is_error() {
            return same_error(ours.bytes(), theirs.bytes());
        }
        if ours == theirs || ours.is_error() || theirs.is_error() {
            return ours == theirs;
        }
        let (mut ours, mut theirs) = (ours.clone(), theirs.clone());
        for (tolerance, path) in &self.tolerances {
            visit(path, &mut ours, &mut theirs, &|ours, theirs| tolerance.normalize(ours, theirs, delay_ms));
        }
        ours == theirs
    }
}

/// Allows the documented difference in how an error quotes a binary argument: keyval replaces invalid UTF-8, and Valkey
/// cuts the argument at a zero byte.
fn same_error(ours: &[u8], theirs: &[u8]) -> bool {
    let (ours, theirs) = (String::from_utf8_lossy(ours), String::from_utf8_lossy(theirs));
    ours == theirs || ours.split_once('\0').is_some_and(|(start, _)| theirs.starts_with(start))
}

impl Tolerance {
    fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "unordered" => Self::Unordered,
            "pairs" => Self::Pairs,
            "clock" => Self::Clock { unit_ms: 1 },
            "seconds" => Self::Clock { unit_ms: 1000 },
            "float" => Self::Float(1e-9),
            "score" => Self::Score,
            "shape" => Self::Shape,
            "mask" => Self::Mask,
            _ => Self::Float(name.strip_prefix("float=")?.parse().ok()?),
        })
    }

    /// Removes the differences that are tolerated.
    fn normalize(self, ours: &mut Value, theirs: &mut Value, delay_ms: u64) {
        match (self, ours, theirs) {
            (Self::Mask, ours, theirs) => ours.clone_from(theirs),
            (Self::Unordered | Self::Pairs, Value::List(kind, ours), Value::List(_, theirs)) => {
                let is_flat = *kind == b'%' || !matches!(ours.first(), Some(Value::List(..)));
                let width = if matches!(self, Self::Pairs) && is_flat { 2 } else { 1 };
                for items in [ours, theirs] {
                    let mut groups: Vec<_> = items.chunks(width).collect();
                    groups.sort();
                    *items = groups.concat();
                }
            }
            (_, Value::List(_, ours), Value::List(_, theirs)) => {
                ours.iter_mut().zip(theirs).for_each(|(ours, theirs)| self.normalize(ours, theirs, delay_ms));
            }
            (_, Value::Scalar(kind, ours), Value::Scalar(_, theirs)) if self.accepts(*kind, ours, theirs, delay_ms) => {
                ours.clone_from(theirs);
            }
            _ => {}
        }
    }

    fn accepts(self, kind: u8, ours: &[u8], theirs: &[u8], delay_ms: u64) -> bool {
        // The scripts' templates put the Lua type before a value.
        if let (Self::Score, Some((ours, theirs))) =
            (self, ours.strip_prefix(b"string:").zip(theirs.strip_prefix(b"string:")))
        {
            return self.accepts(kind, ours, theirs, delay_ms);
        }
        match self {
            Self::Score => parse::<f64>(ours)
                .is_some_and(|number| Some(number) == parse(theirs) && (number == 0.0 || theirs.len() > 16)),
            Self::Shape => kind != b'-',
            Self::Clock { unit_ms } => parse::<u64>(ours)
                .zip(parse(theirs))
                .is_some_and(|(ours, theirs)| kind == b':' && ours.abs_diff(theirs) <= 2 * delay_ms / unit_ms + 1),
            Self::Float(tolerance) => parse::<f64>(ours).zip(parse::<f64>(theirs)).is_some_and(|(ours, theirs)| {
                kind != b':' && theirs.is_finite() && (ours - theirs).abs() <= tolerance * theirs.abs().max(1.0)
            }),
            Self::Unordered | Self::Pairs | Self::Mask => false,
        }
    }
}

/// Calls `action` with the parts of both replies that a path selects.
fn visit(path: &[String], ours: &mut Value, theirs: &mut Value, action: &dyn Fn(&mut Value, &mut Value)) {
    let Some((step, rest)) = path.split_first() else { return action(ours, theirs) };
    if step == "**" {
        visit(rest, ours, theirs, action);
    }
    let (Value::List(_, ours), Value::List(_, theirs)) = (ours, theirs) else { return };
    for index in 0..ours.len().min(theirs.len()) {
        let is_named = index % 2 == 1 && theirs[index - 1].bytes() == step.as_bytes();
        if step == "**" {
            visit(path, &mut ours[index], &mut theirs[index], action);
        } else if step == "*" || step.parse().map_or(is_named, |position: usize| position == index) {
            visit(rest, &mut ours[index], &mut theirs[index], action);
        }
    }
}

/// Whether RESP types, lengths of lists and errors agree.
pub fn same_shape(ours: &Value, theirs: &Value) -> bool {
    Rules { tolerances: vec![(Tolerance::Shape, Vec::new())], ..Rules::default() }.agree(ours, theirs, 0)
}

/// The command that lists what a random command chooses from, in the form of that command's reply.
pub fn population_query(random: &Command) -> Command {
    let (name, options) = match (&random[0].to_ascii_uppercase()[..], random.len() > 3) {
        (b"RANDOMKEY", _) => return command("KEYS *"),
        (b"HRANDFIELD", false) => ("HKEYS", ""),
        (b"HRANDFIELD", true) => ("HGETALL", ""),
        (b"ZRANDMEMBER", false) => ("ZRANGE", "0 -1"),
        (b"ZRANDMEMBER", true) => ("ZRANGE", "0 -1 WITHSCORES"),
        _ => ("SMEMBERS", ""),
    };
    let key = random.get(1).cloned().unwrap_or_default();
    [name.into(), key].into_iter().chain(options.split_whitespace().map(Vec::from)).collect()
}

/// Whether `reply` is a possible answer to a random command.
pub fn is_sample(random: &Command, reply: &Value, population: &Value) -> bool {
    let width = if random.len() > 3 { 2 } else { 1 };
    let (mut chosen, mut population) = (reply.leaves(), population.leaves());
    if width == 2 && random[0].eq_ignore_ascii_case(b"ZRANDMEMBER") {
        for score in [&mut chosen, &mut population].into_iter().flat_map(|leaves| leaves.iter_mut().skip(1).step_by(2))
        {
            // Equal scores can be printed differently. Adding zero turns -0 into 0.
            *score = parse(score).map_or(score.clone(), |number: f64| (number + 0.0).to_string().into());
        }
    }
    let distinct: BTreeSet<_> = chosen.chunks(width).collect();
    let may_repeat = random.get(2).is_some_and(|count| count.starts_with(b"-"));
    reply.is_error()
        || distinct.is_subset(&population.chunks(width).collect())
            && (may_repeat || distinct.len() * width == chosen.len())
}

#[test]
fn rules_tolerate_only_what_they_name() {
    let value = |wire: &str| Value::read(&mut format!("{wire} ").replace(' ', "\r\n").as_bytes()).unwrap();
    for (rules, ours, theirs, expected) in [
        ("", "$-1", "*-1", false),
        ("unordered", "*2 +a +b", "*2 +b +a", true),
        ("unordered", "*2 +a +b", "~2 +b +a", false),
        ("pairs", "%2 +a :1 +b :2", "%2 +b :2 +a :1", true),
        ("pairs", "*4 +a :1 +b :2", "*4 +b :1 +a :2", false),
        ("clock", ":1000", ":1015", true),
        ("clock", ":-1", ":-2", false),
        ("seconds", ":1000", ":1015", false),
        ("clock:*.1", "*1 *2 :1 :5", "*1 *2 :1 :6", true),
        ("clock:*.1", "*1 *2 :1 :5", "*1 *2 :2 :5", false),
        ("float=0.01", ",1.001", ",1.002", true),
        ("float", ",1.001", ",1.002", false),
        ("score", "+string:76.268262", "+string:76.26826199999999", true),
        ("score", "+string:76.268263", "+string:76.26826199999999", false),
        ("mask:**.b", "*1 %2 +a :1 +b :2", "*1 %2 +a :1 +b _", true),
        ("mask:**.b", "*1 %2 +a :1 +b :2", "*1 %2 +a :2 +b :2", false),
        ("score", ",0", ",-0", true),
        ("score", ",6176.726796037648", ",6176.7267960376475", true),
        ("score", ",6176.726796037649", ",6176.7267960376475", false),
        ("score", ",1", ",1.0", false),
        ("shape", "*1 :1", "*2 :1 :1", false),
        ("mask", "-ERR", ":1", false),
    ] {
        let agree = Rules::parse(rules).unwrap().agree(&value(ours), &value(theirs), 10);
        assert_eq!(agree, expected, "{rules}: {ours} and {theirs}");
    }
}
