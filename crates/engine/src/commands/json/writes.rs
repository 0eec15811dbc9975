//! The JSON commands that set, merge and delete values of any type.

use keyval_types::KeyspaceEvents;

use super::{CHANGE, GROW, NO_KEY, OTHER_TYPE, check_nesting, edit, last_path, outermost, work};
use crate::commands::{Args, CommandError, DataCommand, KeyPlaces, ReplyWriter, Txn};
use crate::keyspace::Kind;
use crate::values::json::{Addition, Draft, FloatType, Node, Number, Parsed, Path, Search, Type};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Condition {
    Always,
    IfMissing,
    IfPresent,
}

/// A value for each match of a path, or else for the member that the path names.
struct Assignment<'a> {
    key: &'a [u8],
    path: Path<'a>,
    value: Parsed,
    condition: Condition,
    /// Whether the value is a merge patch for a match, instead of its replacement.
    merges: bool,
    event: &'static str,
}

impl<'a> Assignment<'a> {
    fn new(
        [key, path, text]: [&'a [u8]; 3],
        floats: Option<FloatType>,
        event: &'static str,
    ) -> Result<Self, CommandError> {
        let (value, path) = (Parsed::with_floats(text, floats)?, Path::parse(path)?);
        Ok(Self { key, path, value, condition: Condition::Always, merges: false, event })
    }

    /// Returns whether it has set a value.
    fn apply(&self, txn: &mut Txn<'_>) -> Result<bool, CommandError> {
        let patches = self.merges && self.value.node().kind() == Type::Object;
        if patches || !self.path.is_root() {
            match edit(txn, self.key, self.event, |draft| self.change(draft))? {
                Some(changed) => return Ok(changed > 0),
                None if self.path.is_root() => {}
                None if self.condition == Condition::IfPresent => return Ok(false),
                None => return Err(CommandError::other("ERR new objects must be created at the root")),
            }
        }
        self.replace_document(txn)
    }

    fn replace_document(&self, txn: &mut Txn<'_>) -> Result<bool, CommandError> {
        let expires_ms = match (txn.peek(self.key), self.condition) {
            (Some(old), _) if old.kind() != Kind::Json => return Err(CommandError::other(OTHER_TYPE)),
            (Some(_), Condition::IfMissing) | (None, Condition::IfPresent) => return Ok(false),
            (old, _) => old.and_then(|old| old.expires_ms),
        };
        let draft = Draft::of(self.value.node(), txn.packed_bytes());
        draft.check_size()?;
        let mut editor = draft.store(txn, self.key);
        editor.set_expiry(expires_ms);
        editor.notify(self.event);
        editor.save();
        Ok(true)
    }

    fn change(&self, draft: &mut Draft<'_>) -> Result<usize, CommandError> {
        let (locations, value) = (outermost(draft, &self.path, |_| true)?, self.value.node());
        match (locations.is_empty(), self.condition) {
            (true, Condition::IfPresent) | (false, Condition::IfMissing) => return Ok(0),
            (true, _) => return self.add(draft),
            (false, _) => {}
        }
        // The limit on the document's size does not bound a patch, which may add nothing.
        if self.merges && value.kind() == Type::Object {
            Search::new(draft.document()).spend((locations.len() - 1).saturating_mul(value.bytes.len() / 2))?;
        }
        for location in &locations {
            check_nesting(&self.value, location.len())?;
            draft.update(location, |draft, old| {
                Ok(if self.merges { draft.merge(old, value) } else { draft.replace(old, value) })
            })?;
        }
        Ok(locations.len())
    }

    fn add(&self, draft: &mut Draft<'_>) -> Result<usize, CommandError> {
        let addition = Search::new(draft.document()).addition(&self.path)?;
        let Some(Addition { object, name }) = addition else { return Ok(0) };
        check_nesting(&self.value, object.len() + 1)?;
        draft.update(&object, |draft, object| Ok(draft.add_member(object, &name, self.value.node())))?;
        Ok(1)
    }

    fn reply(&self, txn: &mut Txn<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
        match self.apply(txn)? {
            true => reply.ok(),
            false => reply.null(),
        }
        Ok(())
    }
}

/// JSON.SET key path value [NX | XX] [FPHA FP16 | BF16 | FP32 | FP64]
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
        } else {
            return Err(CommandError::Syntax);
        }
        at += 1;
    }
    let assignment = Assignment::new([args[1], args[2], args[3]], floats, "json.set")?;
    Assignment { condition, ..assignment }.reply(txn, reply)
}

/// JSON.MERGE key path value
fn merge(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let assignment = Assignment::new([args[1], args[2], args[3]], None, "json.merge")?;
    Assignment { merges: true, ..assignment }.reply(txn, reply)
}

/// JSON.MSET key path value [key path value ...]
fn mset(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (triples, []) = args.0[1..].as_chunks::<3>() else { return Err(CommandError::WrongArity("json.mset")) };
    for triple in triples {
        Assignment::new(*triple, None, "json.mset")?.apply(txn)?;
    }
    reply.ok();
    Ok(())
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
    let deleted = edit(txn, key, "json.del", |draft| {
        let (locations, mut deleted) = (outermost(draft, &path, |_| true)?, 0);
        for (step, parent) in locations.iter().filter_map(|location| location.split_last()) {
            draft.update(parent, |draft, parent| Ok(draft.remove(parent, step)))?;
            deleted += 1;
        }
        Ok(deleted)
    })?;
    reply.count(deleted.unwrap_or(0));
    Ok(())
}

/// JSON.CLEAR key \[path\]
fn clear(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (path, zero) = (last_path(args, 2)?, Number::Integer(0).to_node());
    let cleared = edit(txn, args[1], "json.clear", |draft| {
        let document = draft.document();
        let locations = outermost(draft, &path, |node| match node.kind() {
            Type::Array | Type::Object => document.length(node) > 0,
            _ => node.number().is_some_and(|number| number.to_f64() != 0.0),
        })?;
        for location in &locations {
            draft.update(location, |draft, old| {
                let empty = match old.kind() {
                    Type::Array => Node::EMPTY_ARRAY,
                    Type::Object => Node::EMPTY_OBJECT,
                    _ => Node::of(&zero),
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
        arity: 4,
        summary: "Applies a JSON merge patch to the values at a path.",
        work: work(merge),
        ..GROW
    },
    DataCommand {
        name: "json.del",
        summary: "Deletes the values at a path. Deleting the root deletes the key.",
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
