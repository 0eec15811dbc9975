//! Generates seeded random commands from the templates in `templates/`, one file per command family.
//!
//! The files are read at run time. `common.txt` is part of every run and defines the shared placeholders.
//!
//! ```text
//! # a comment
//! let field = f<0..9> | <value>                  defines <field> for this file; may override common.txt
//! 10 HSET <hash> (<field> <value>){1,4}          a weight and a pattern
//! 3 HGETALL <hash> => pairs                      ... and rules for the comparison
//! check hash HGETALL $1 => pairs                 compares each key of that TYPE (or `any`) periodically; $1 is the key
//! allow the count is too large                   a documented difference: if keyval's reply is an error that contains
//!                                                this text, the command is not sent to Valkey
//! ```
//!
//! # Patterns
//!
//! ```text
//! WORD  "a b\x00"  ""       literals; quote spaces and ( ) [ ] | < $
//! <name>                    a placeholder, which may expand to several arguments
//! <-5..20>  <0.00..9.99>    a number in an inclusive range, with as many decimals as the lower bound
//! <text 1..9> <bytes 1..9>  that many random letters, or bytes
//! "("<float>  <1..9>-*      adjacent pieces form one argument
//! $2                        a copy of an earlier argument; the command's name is $0
//! (NX | XX | 5: EX <n>)     alternatives, with optional weights
//! [COUNT <n>]  [NX | XX]    present half of the time
//! (<field> <value>){1,4}    repeated
//! (<field> <value>)#{1,4}   repeated, after the number of repetitions: numkeys, FIELDS n
//! ```
//!
//! # Rules
//!
//! Replies must be identical, including their RESP types, unless rules follow `=>`. Errors are always compared exactly.
//!
//! ```text
//! unordered          the elements of a list may be in any order
//! pairs              the same for a map, a flat list of pairs, or a list of two-element lists
//! clock  seconds     non-negative integers may differ by the delay between the two servers, in milliseconds or seconds
//! float  float=0.01  numbers may differ by 1e-9, or the given tolerance, relative to the larger of 1 and the number
//! score              equal doubles may be printed differently if they are zero or have about 17 digits
//! shape              only RESP types and the lengths of lists must agree
//! mask               anything goes
//! ```
//!
//! These apply in order to the whole reply, or to the parts that a path selects: `clock:*.2`, `mask:radix-tree-keys`,
//! `clock:**.seen-time`. A step is a position, the name of a field in a map or flat list, `*` for every element, or `**` for
//! any depth. The remaining rules concern the whole command:
//!
//! ```text
//! random     SRANDMEMBER, SPOP, HRANDFIELD, ZRANDMEMBER, RANDOMKEY: the same shape, and members that exist, with their
//!            values, distinct unless the count is negative
//! scan       SCAN and its relatives: follows cursor 0 to the end on each server and compares what was found
//! auto-id    XADD: if keyval made an ID from the clock, Valkey gets that ID in place of *
//! fixed      the command is never mutated
//! then COMMAND         afterwards, unless the reply was an error, runs on both servers and is compared by shape
//! then-valkey COMMAND  the same on Valkey alone, to make it follow a random choice of keyval
//! ```
//!
//! `then` clauses come last and imply `fixed`. In them `$1` is an argument of the command, `$ours` and `$theirs` are the
//! strings in keyval's and Valkey's reply, and `$other` is the opposite server's:
//!
//! ```text
//! 2 SPOP <set> [<count>] => random then-valkey SADD $1 $theirs then-valkey SREM $1 $ours
//! 1 XTRIM <stream> MAXLEN ~ <0..9> => shape then XTRIM $1 MAXLEN $4
//! 1 DUMP <key> => shape then RESTORE {t}copy 0 $other REPLACE
//! ```
//!
//! # Mutation and time
//!
//! One command in eight has an argument dropped, added, swapped or garbled. No outcome may depend on timing, so templates
//! use the durations of `common.txt`, which are long and do not repeat, and mutation never makes a short one. Nor does it make
//! a huge bitmap.

use crate::resp::{Command, parse};
use crate::template::{Family, Pattern, Template};

const GARBAGE: &[&[u8]] = &[
    b"",
    b"x",
    b"0",
    b"1",
    b"2",
    b"-1",
    b"-0",
    b"01",
    b"+1",
    b" 1",
    b"1 ",
    b"1.5",
    b"1e2",
    b"nan",
    b"inf",
    b"-inf",
    b"(",
    b"\xff\xfe",
    b"9223372036854775807",
    b"9223372036854775808",
    b"-9223372036854775808",
    b"18446744073709551616",
];

/// SplitMix64, so that a seed means the same commands with any version of any dependency.
pub struct Random(pub u64);

impl Random {
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    pub fn below(&mut self, bound: usize) -> usize {
        (self.next() % bound as u64) as usize
    }

    fn between(&mut self, low: i64, high: i64) -> i64 {
        (i128::from(low) + i128::from(self.next()) % (i128::from(high) - i128::from(low) + 1)) as i64
    }

    fn weighted<'a, T>(&mut self, choices: &'a [(usize, T)]) -> &'a T {
        let mut rest = self.below(choices.iter().map(|(weight, _)| weight).sum());
        for (weight, choice) in choices {
            match rest.checked_sub(*weight) {
                Some(less) => rest = less,
                None => return choice,
            }
        }
        unreachable!("the draw is below the sum of the weights")
    }
}

/// Draws one command of a family.
pub fn generate<'a>(family: &'a Family, random: &mut Random) -> (Command, &'a Template) {
    let template = random.weighted(&family.templates);
    let mut command = expand(&template.pattern, family, &[], random);
    if !template.rules.is_fixed && random.below(8) == 0 {
        let mutant = mutate(command.clone(), random);
        // Valkey's HGETEX and HSETEX mistake a key named FIELDS for the keyword.
        let key_is_keyword = mutant.get(1).is_some_and(|key| key == b"FIELDS");
        let keeps_durations = durations(&mutant).all(|duration| durations(&command).any(|old| old == duration));
        // Valkey's delivery count overflows from there. In keyval and Redis it stays.
        let has_max_count = mutant.windows(2).any(|pair| pair[0] == b"RETRYCOUNT" && pair[1] == b"9223372036854775807");
        if keeps_durations && !key_is_keyword && !has_max_count && !may_set_distant_bit(&mutant) {
            command = mutant;
        }
    }
    (command, template)
}

/// Expands a pattern. `$n` refers to `given`, or to the new command itself if that is empty.
pub fn expand(pattern: &Pattern, family: &Family, given: &[Vec<u8>], random: &mut Random) -> Command {
    let mut expansion = Expansion { family, given, random, command: Vec::new() };
    expansion.add(pattern);
    expansion.command
}

struct Expansion<'a> {
    family: &'a Family,
    given: &'a [Vec<u8>],
    random: &'a mut Random,
    command: Command,
}

impl Expansion<'_> {
    fn add(&mut self, pattern: &Pattern) {
        match pattern {
            Pattern::Literal(bytes) => self.command.push(bytes.clone()),
            Pattern::Placeholder(name) => self.add(self.family.definition(name)),
            Pattern::Argument(index) => {
                let source = if self.given.is_empty() { &self.command } else { self.given };
                self.command.push(source.get(*index).cloned().unwrap_or_default());
            }
            Pattern::Number { low, high, decimals } => {
                self.command.push(decimal(self.random.between(*low, *high), *decimals).into());
            }
            Pattern::Text { low, high, is_binary } => {
                let (first, count) = if *is_binary { (0, 256) } else { (b'a', 26) };
                let length = self.random.between(*low, *high);
                self.command.push((0..length).map(|_| first + self.random.below(count) as u8).collect());
            }
            Pattern::Joined(pieces) => {
                let start = self.command.len();
                pieces.iter().for_each(|piece| self.add(piece));
                let joined = self.command.split_off(start).concat();
                self.command.push(joined);
            }
            Pattern::Sequence(parts) => parts.iter().for_each(|part| self.add(part)),
            Pattern::Choice(choices) => {
                let choice = self.random.weighted(choices);
                self.add(choice);
            }
            Pattern::Repeat { part, low, high, is_counted } => {
                let count = self.random.between(*low, *high);
                self.command.extend(is_counted.then(|| count.to_string().into()));
                (0..count).for_each(|_| self.add(part));
            }
        }
    }
}

fn decimal(scaled: i64, decimals: usize) -> String {
    if decimals == 0 {
        return scaled.to_string();
    }
    let (sign, size, unit) = (if scaled < 0 { "-" } else { "" }, scaled.unsigned_abs(), 10_u64.pow(decimals as u32));
    format!("{sign}{}.{:0decimals$}", size / unit, size % unit)
}

fn mutate(mut command: Command, random: &mut Random) -> Command {
    let garbage = GARBAGE[random.below(GARBAGE.len())].to_vec();
    let length = command.len();
    if length == 1 {
        command.push(garbage);
        return command;
    }
    let (index, other) = (1 + random.below(length - 1), 1 + random.below(length - 1));
    match random.below(9) {
        0 => drop(command.remove(index)),
        1 => command.truncate(index),
        2 => command.insert(index + 1, garbage),
        3 => command.insert(index + 1, command[other].clone()),
        4 => command.extend_from_within(index.max(length.saturating_sub(2))..),
        5 => command.swap(index, other),
        6 => command[index].make_ascii_lowercase(),
        _ => command[index] = garbage,
    }
    command
}

/// Whether a command may have a valid bit offset that makes a string of many megabytes.
fn may_set_distant_bit(command: &Command) -> bool {
    let is_distant = |argument: &Vec<u8>| parse::<u32>(argument).is_some_and(|offset| offset > 1 << 20);
    matches!(&command[0].to_ascii_uppercase()[..], b"SETBIT" | b"BITFIELD") && command.iter().any(is_distant)
}

/// The valid, positive durations among the arguments.
fn durations(command: &Command) -> impl Iterator<Item = i64> {
    let position = match &command[0].to_ascii_uppercase()[..] {
        b"EXPIRE" | b"PEXPIRE" | b"SETEX" | b"PSETEX" | b"HEXPIRE" | b"HPEXPIRE" | b"RESTORE" => 2,
        b"XCLAIM" | b"XAUTOCLAIM" => 4,
        _ => 0,
    };
    let follows_unit = |index: usize| matches!(&command[index - 1].to_ascii_uppercase()[..], b"EX" | b"PX" | b"IDLE");
    (1..command.len())
        .filter(move |&index| index == position || follows_unit(index))
        .filter_map(|index| parse(&command[index]))
        .filter(|duration| (1..i64::MAX).contains(duration))
}
