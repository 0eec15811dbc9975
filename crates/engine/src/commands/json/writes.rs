//! The JSON commands that set, merge and delete values of any type.

use std::collections::{BTreeMap, BTreeSet};

use keyval_meter as meter;
use keyval_types::KeyspaceEvents;

use super::assignment::{Assignment, Condition, Target};
use super::{CHANGE, GROW, NO_KEY, edit, last_path, outermost, work};
use crate::commands::{Args, CommandError, DataCommand, KeyPlaces, ReplyWriter, Txn};
use crate::values::json::{FloatType, JsonNode, Number, Parsed, Path, PathStep, Type};

fn assignment<'a>(
    [key, path, text]: [&'a [u8]; 3],
    floats: Option<FloatType>,
    event: &'static str,
) -> Result<Assignment<'a>, CommandError> {
    let value = Parsed::with_floats(text, floats)?;
    Ok(Assignment { key, path: Path::parse(path)?, value, condition: Condition::Always, merges: false, event })
}

fn reply_applied(is_applied: bool, reply: &mut ReplyWriter<'_>) {
    match is_applied {
        true => reply.ok(),
        false => reply.null(),
    }
}

/// Checks the option `FORMAT`, in which both accepted names mean JSON text.
fn check_format(name: &[u8]) -> Result<(), CommandError> {
    match name {
        b"JSON" | b"STRING" => Ok(()),
        b"BSON" => Err(CommandError::other("ERR FORMAT BSON is not supported; send the value as JSON text")),
        _ => Err(CommandError::other("ERR wrong format")),
    }
}

/// JSON.SET key path value [NX | XX] [FPHA FP16 | BF16 | FP32 | FP64] [FORMAT JSON | STRING]
fn set(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (mut condition, mut floats, mut at) = (Condition::Always, None, 4);
    while at < args.len() {
        if args.is(at, "NX") && condition == Condition::Always {
            condition = Condition::IfMissing;
        } else if args.is(at, "XX") && condition == Condition::Always {
            condition = Condition::IfPresent;
        } else if args.is(at, "FPHA") && at + 1 < args.len() {
            at += 1;
            floats = Some(FloatType::named(args[at]).ok_or(CommandError::other("ERR invalid FPHA type"))?);
        } else if args.is(at, "FORMAT") && at + 1 < args.len() {
            at += 1;
            check_format(args[at])?;
        } else {
            return Err(CommandError::Syntax);
        }
        at += 1;
    }
    let assignment = assignment([args[1], args[2], args[3]], floats, "json.set")?;
    reply_applied(Assignment { condition, ..assignment }.apply(txn)?, reply);
    Ok(())
}

/// JSON.MERGE key path value [FORMAT JSON | STRING]
fn merge(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    match args.0[4..] {
        [] => {}
        [_, name] if args.is(4, "FORMAT") => check_format(name)?,
        _ => return Err(CommandError::Syntax),
    }
    let assignment = assignment([args[1], args[2], args[3]], None, "json.merge")?;
    reply_applied(Assignment { merges: true, ..assignment }.apply(txn)?, reply);
    Ok(())
}

/// JSON.MSET key path value [key path value ...]
///
/// As in Redis, every path selects from the document as it was before the command, and the reply is
/// null if a value has found no place. Redis refuses a path into a document that the same command
/// creates; here those apply in order.
fn mset(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (triples, []) = args.0[1..].as_chunks::<3>() else { return Err(CommandError::WrongArity("json.mset")) };
    let assignments = triples.iter().map(|triple| assignment(*triple, None, "json.mset"));
    let assignments = assignments.collect::<Result<Vec<_>, _>>()?;
    let targets = targets_in_repeated_keys(&assignments, txn)?;
    let mut is_complete = true;
    for (index, assignment) in assignments.iter().enumerate() {
        is_complete &= match targets.get(&index) {
            Some(target) => assignment.apply_at(target, txn)?,
            None => assignment.apply(txn)?,
        };
    }
    reply_applied(is_complete, reply);
    Ok(())
}

/// The targets that an earlier assignment to the same key could change, by the index of their assignment.
fn targets_in_repeated_keys(
    assignments: &[Assignment<'_>],
    txn: &mut Txn<'_>,
) -> Result<BTreeMap<usize, Target>, CommandError> {
    let mut keys = BTreeSet::new();
    let mut targets = BTreeMap::new();
    for (index, assignment) in assignments.iter().enumerate() {
        if keys.insert(assignment.key) || assignment.path.is_root() {
            continue;
        }
        let Some(target) = assignment.find_target(txn)? else { continue };
        meter::check()?;
        targets.insert(index, target);
    }
    Ok(targets)
}

/// JSON.DEL key \[path\]
fn del(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (key, path) = (args[1], last_path(args, 2)?);
    if path.is_root() {
        let existed = super::read(txn, key)?.is_some();
        if existed {
            txn.delete(key);
            txn.notify(KeyspaceEvents::MODULE, "json.del", key);
        }
        reply.count(existed.into());
        return Ok(());
    }
    let mut is_emptied = false;
    let deleted = edit(txn, key, "json.del", |draft| {
        let locations = outermost(draft.document(), &path, |_| true)?;
        for run in locations.chunk_by(|later, earlier| is_next_item(earlier, later)) {
            let Some((step, parent)) = run.last().and_then(|first| first.split_last()) else { continue };
            draft.update(parent, |draft, parent| Ok(draft.remove(parent, step, run.len())))?;
        }
        let document = draft.document();
        is_emptied = !locations.is_empty() && document.length(document.root()) == 0;
        Ok(locations.len())
    })?;
    if is_emptied {
        txn.delete(key);
    }
    reply.count(deleted.unwrap_or(0));
    Ok(())
}

/// Whether two locations are consecutive items of one array.
fn is_next_item(item: &[PathStep], next: &[PathStep]) -> bool {
    match (item, next) {
        ([array @ .., PathStep::Index(index)], [next_array @ .., PathStep::Index(next)]) => {
            index + 1 == *next && array == next_array
        }
        _ => false,
    }
}

/// JSON.CLEAR key \[path\]
fn clear(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (path, zero) = (last_path(args, 2)?, Number::Integer(0).to_node());
    let cleared = edit(txn, args[1], "json.clear", |draft| {
        let document = draft.document();
        let locations = outermost(document, &path, |node| match node.kind() {
            Type::Array | Type::Object => document.length(node) > 0,
            _ => node.number().is_some_and(|number| number.to_f64() != 0.0),
        })?;
        for location in &locations {
            draft.update(location, |draft, old| {
                let empty = match old.kind() {
                    Type::Array => JsonNode::EMPTY_ARRAY,
                    Type::Object => JsonNode::EMPTY_OBJECT,
                    _ => JsonNode::of(&zero),
                };
                Ok(draft.replace(old, empty))
            })?;
        }
        Ok(locations.len())
    })?;
    reply.count(cleared.ok_or(CommandError::other(NO_KEY))?);
    Ok(())
}

pub(in crate::commands) const COMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "json.set",
        arity: -4,
        summary: "Creates a document, replaces the values at a path, or adds a member to an object.",
        work: work(set),
        ..GROW
    },
    DataCommand {
        name: "json.mset",
        arity: -4,
        keys: KeyPlaces { first: 1, last: -1, step: 3 },
        summary: "Sets values in several documents atomically.",
        work: work(mset),
        ..GROW
    },
    DataCommand {
        name: "json.merge",
        arity: -4,
        summary: "Applies a JSON merge patch to the values at a path.",
        work: work(merge),
        ..GROW
    },
    DataCommand {
        name: "json.del",
        summary: "Deletes the values at a path. Deleting the root, or its last value, deletes the key.",
        work: work(del),
        ..CHANGE
    },
    DataCommand { name: "json.forget", summary: "The same as JSON.DEL.", work: work(del), ..CHANGE },
    DataCommand {
        name: "json.clear",
        summary: "Empties the arrays and objects at a path, and sets the numbers to 0.",
        work: work(clear),
        ..CHANGE
    },
];
