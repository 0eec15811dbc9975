//! Intersection, union and difference of sets.
//!
//! The work of each operation is in proportion to the members that its distinct keys hold together, however often a key is repeated.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::sets::{SET, sort_if_integers};
use super::sorted_sets::algebra::{self, Aggregate, Output, Recipe};
use super::{Args, CommandError, DataCommand, DataWork, Flags, KeyPlaces, MovableKeys, ReplyWriter, Txn};
use crate::keyspace::{Collection, Element, Kind};
use keyval_resp as resp;

/// A union searches this many of its largest sets in place. Only the members of the others need an
/// index, which costs several lookups for each.
const SEARCHED_SETS: usize = 3;

/// Reads the sets at these keys and combines them.
type Operation = for<'t> fn(&'t mut Txn<'_>, &[&[u8]]) -> Result<Vec<Element<'t>>, CommandError>;

fn intersection<'t>(txn: &'t mut Txn<'_>, keys: &[&[u8]]) -> Result<Vec<Element<'t>>, CommandError> {
    let mut members = Vec::new();
    if let [smallest, others @ ..] = &by_size(txn, keys)?[..] {
        smallest.select(|member| is_in_all(member, others).then_some(()), |member, ()| members.push(member));
    }
    Ok(members)
}

/// The sets of an intersection, the smallest first. Empty if one is missing.
fn by_size<'t>(txn: &'t mut Txn<'_>, keys: &[&[u8]]) -> Result<Vec<Collection<'t>>, CommandError> {
    let sets = txn.read_all(&distinct(keys), &[Kind::Set])?;
    let mut sets = sets.into_iter().collect::<Option<Vec<_>>>().unwrap_or_default();
    sets.sort_by_key(|set| set.len());
    Ok(sets)
}

fn is_in_all(member: Element<'_>, sets: &[Collection<'_>]) -> bool {
    sets.iter().all(|set| set.contains(member.subkey))
}

fn union<'t>(txn: &'t mut Txn<'_>, keys: &[&[u8]]) -> Result<Vec<Element<'t>>, CommandError> {
    let mut sets: Vec<_> = txn.read_all(&distinct(keys), &[Kind::Set])?.into_iter().flatten().collect();
    sets.sort_by_key(|set| Reverse(set.len()));
    let mut members = Vec::with_capacity(sets.first().map_or(0, |set| set.len()));
    let mut seen = BTreeSet::new();
    for (index, set) in sets.iter().enumerate() {
        let searched = &sets[..index.min(SEARCHED_SETS)];
        let is_new = |member: &Element<'t>| {
            searched.iter().all(|earlier| !earlier.contains(member.subkey))
                && (index < SEARCHED_SETS || seen.insert(member.subkey))
        };
        members.extend(set.iter().filter(is_new));
        keyval_meter::check()?;
    }
    Ok(members)
}

fn difference<'t>(txn: &'t mut Txn<'_>, keys: &[&[u8]]) -> Result<Vec<Element<'t>>, CommandError> {
    let mut sets = txn.read_all(&distinct(keys), &[Kind::Set])?.into_iter();
    let subtracts_itself = keys[1..].contains(&keys[0]);
    let Some(first) = sets.next().flatten().filter(|_| !subtracts_itself) else { return Ok(Vec::new()) };
    // Listing the much smaller sets and searching the others makes each cost about the lesser of its size and the first set's.
    let (smaller, larger): (Vec<_>, Vec<_>) =
        sets.flatten().partition(|set| set.len() < first.len() / 4 && !set.is_compressed());
    let excluded: BTreeSet<_> = smaller.into_iter().flat_map(Collection::iter).map(|member| member.subkey).collect();
    let remains = |member: &[u8]| !excluded.contains(member) && larger.iter().all(|set| !set.contains(member));
    let mut members = Vec::new();
    first.select(|member| remains(member.subkey).then_some(()), |member, ()| members.push(member));
    Ok(members)
}

/// The first occurrence of each key.
fn distinct<'k>(keys: &[&'k [u8]]) -> Vec<&'k [u8]> {
    let mut seen = BTreeSet::new();
    keys.iter().copied().filter(|key| seen.insert(*key)).collect()
}

/// SINTER key [key ...], and likewise SUNION and SDIFF
fn list(
    txn: &mut Txn<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    operation: Operation,
) -> Result<(), CommandError> {
    let mut members = operation(txn, &args[1..])?;
    sort_if_integers(&mut members);
    reply.set(members.len());
    members.iter().for_each(|member| reply.bulk(member.subkey));
    Ok(())
}

/// SINTERSTORE destination key [key ...], and likewise SUNIONSTORE and SDIFFSTORE
fn store(
    txn: &mut Txn<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    operation: Operation,
    event: &'static str,
) -> Result<(), CommandError> {
    // The members are copied, into one buffer, because they borrow from the keyspace that is about to change.
    let (mut bytes, mut spans) = (Vec::new(), Vec::new());
    for member in operation(txn, &args[2..])? {
        spans.push(bytes.len()..bytes.len() + member.subkey.len());
        if bytes.capacity() - bytes.len() < member.subkey.len() {
            keyval_meter::check()?;
        }
        bytes.extend_from_slice(member.subkey);
    }
    reply.count(spans.len());
    let mut destination = txn.replace(args[1], Kind::Set);
    spans.into_iter().for_each(|span| destination.put_new(&bytes[span], b""));
    destination.notify_if(!destination.is_empty(), event);
    destination.save();
    Ok(())
}

/// SINTERCARD numkeys key [key ...] [LIMIT limit]
fn sintercard(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (keys, limit) = parse_sintercard(args)?;
    reply.count(match &by_size(txn, keys)?[..] {
        [smallest, others @ ..] => smallest.count_matching(limit, |member| is_in_all(member, others)),
        [] => 0,
    });
    Ok(())
}

/// The keys and the limit.
fn parse_sintercard(args: Args<'_>) -> Result<(&[&[u8]], usize), CommandError> {
    let count = parse_unsigned(args[1]).filter(|&count| count > 0);
    let count = count.ok_or_else(|| CommandError::other("ERR numkeys should be greater than 0"))?;
    let too_many = || CommandError::other("ERR Number of keys can't be greater than number of args");
    let (keys, options) = args.0[2..].split_at_checked(count).ok_or_else(too_many)?;
    Ok((keys, parse_limit(options)?))
}

/// Parses any of the commands and checks the types of its inputs, for a coordinator that reads them in pages.
pub(super) fn recipe<'a>(
    txn: &mut Txn<'_>,
    args: Args<'a>,
    operation: algebra::Operation,
    output: Output,
) -> Result<Recipe<'a>, CommandError> {
    let (keys, limit) = match output {
        Output::Reply => (&args.0[1..], usize::MAX),
        Output::Store => (&args.0[2..], usize::MAX),
        Output::Count => parse_sintercard(args)?,
    };
    txn.read_all(keys, &[Kind::Set])?;
    let mut inputs = distinct(keys);
    if operation == algebra::Operation::Difference && keys[1..].contains(&keys[0]) {
        // Nothing is left of a set that is subtracted from itself.
        inputs = vec![keys[0]; 2];
    }
    let inputs = inputs.into_iter().map(|key| (key, 1.0)).collect();
    Ok(Recipe { inputs, aggregate: Aggregate::Sum, with_scores: false, limit })
}

/// The last `LIMIT` counts, and 0 means no limit.
fn parse_limit(options: &[&[u8]]) -> Result<usize, CommandError> {
    let mut limit = 0;
    for option in options.chunks(2) {
        limit = match *option {
            [name, value] if name.eq_ignore_ascii_case(b"LIMIT") => {
                parse_unsigned(value).ok_or_else(|| CommandError::other("ERR LIMIT can't be negative"))?
            }
            _ => return Err(CommandError::Syntax),
        };
    }
    Ok(if limit == 0 { usize::MAX } else { limit })
}

fn parse_unsigned(text: &[u8]) -> Option<usize> {
    usize::try_from(resp::integer(text)?).ok()
}

const INTERSECTION_COST: &str = "O(M K log N) for K sets, where M is the size of the smallest and N of the largest";
const LIST: DataCommand = DataCommand {
    arity: -2,
    flags: Flags::READONLY,
    keys: KeyPlaces::ALL,
    key_flags: &["RO", "access"],
    tips: &["nondeterministic_output_order"],
    complexity: "O(N log N) in the total size of the sets",
    ..SET
};
const STORE: DataCommand = DataCommand {
    arity: -3,
    flags: Flags::WRITE.and(Flags::DENYOOM),
    key_flags: &["OW", "update"],
    other_key_flags: &["RO", "access"],
    tips: &[],
    ..LIST
};

pub(super) const COMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "sinter",
        summary: "Returns the members that are in all of the sets.",
        complexity: INTERSECTION_COST,
        work: DataWork::typed(|txn, args, reply| list(txn, args, reply, intersection)),
        ..LIST
    },
    DataCommand {
        name: "sinterstore",
        summary: "Stores the members that are in all of the sets.",
        complexity: INTERSECTION_COST,
        work: DataWork::typed(|txn, args, reply| store(txn, args, reply, intersection, "sinterstore")),
        ..STORE
    },
    DataCommand {
        name: "sunion",
        summary: "Returns the members that are in any of the sets.",
        work: DataWork::typed(|txn, args, reply| list(txn, args, reply, union)),
        ..LIST
    },
    DataCommand {
        name: "sunionstore",
        summary: "Stores the members that are in any of the sets.",
        work: DataWork::typed(|txn, args, reply| store(txn, args, reply, union, "sunionstore")),
        ..STORE
    },
    DataCommand {
        name: "sdiff",
        summary: "Returns the members of the first set that are in none of the others.",
        work: DataWork::typed(|txn, args, reply| list(txn, args, reply, difference)),
        ..LIST
    },
    DataCommand {
        name: "sdiffstore",
        summary: "Stores the members of the first set that are in none of the others.",
        work: DataWork::typed(|txn, args, reply| store(txn, args, reply, difference, "sdiffstore")),
        ..STORE
    },
    DataCommand {
        name: "sintercard",
        arity: -3,
        flags: Flags::READONLY,
        keys: KeyPlaces::NONE,
        key_flags: &["RO", "access"],
        since: "7.0.0",
        summary: "Counts the members that are in all of the sets, optionally up to a limit.",
        complexity: INTERSECTION_COST,
        work: DataWork::typed(sintercard).with_keys(MovableKeys::Counted { at: 1 }),
        ..SET
    },
];
