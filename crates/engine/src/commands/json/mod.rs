//! The `JSON.*` commands, and what they share. The stored form of a document is in `values::json`.
//!
//! With a JSONPath, most commands reply with an array that has one element for each match, and null for a match of the wrong type.
//! With a legacy path they reply for a single match: the first for a read, and the last of the right type for a write.

pub(super) mod arrays;
mod assignment;
mod format;
pub(super) mod reads;
pub(super) mod scalars;
#[cfg(test)]
mod tests;
pub(super) mod writes;

use bytes::Bytes;
use keyval_messages::chain::DataRef;
use keyval_messages::client::Reply;

use super::{Args, CommandError, DataCommand, DataWork, Flags, Handler, KeyPlaces, ReplyWriter, Txn};
use crate::keyspace::Kind;
use crate::values::json::{
    Document, Draft, JsonNode, Location, MAX_NESTING, Parsed, Path, Search, Style, Type, Writer,
};

/// A longer reply shares its buffer instead of copying it.
const MAX_COPIED_BYTES: usize = 4 << 10;

const NO_KEY: &str = "ERR could not perform this operation on a key that doesn't exist";
const NO_PATH: &str = "ERR Path does not exist";
const NO_ARRAY: &str = "ERR Path does not exist or not an array";
const OTHER_TYPE: &str = "Existing key has wrong Redis type";

const READ: DataCommand = DataCommand {
    arity: -2,
    flags: Flags::READONLY,
    keys: KeyPlaces::ONE,
    key_flags: &["RO", "access"],
    categories: &["json"],
    group: "json",
    since: "8.0.0",
    complexity: "O(N) for N values that the path visits or the command returns",
    ..DataCommand::DEFAULTS
};
const CHANGE: DataCommand = DataCommand { flags: Flags::WRITE, key_flags: &["RW", "access", "update"], ..READ };
const GROW: DataCommand = DataCommand { flags: Flags::WRITE.and(Flags::DENYOOM), ..CHANGE };

const fn work(handler: Handler) -> DataWork {
    DataWork::typed(handler)
}

/// The path at this index, which is the last argument. Without one, the legacy path of the root.
fn last_path(args: Args<'_>, index: usize) -> Result<Path<'_>, CommandError> {
    match args.0[index..] {
        [] => Path::parse(b"."),
        [path] => Path::parse(path),
        _ => Err(CommandError::Syntax),
    }
}

/// The integer at this index, or `default` if the arguments end before it.
fn integer_or(args: Args<'_>, index: usize, default: i64) -> Result<i64, CommandError> {
    match index < args.len() {
        true => args.integer(index).map_err(|_| CommandError::other("Couldn't parse as integer")),
        false => Ok(default),
    }
}

fn wrong_type(expected: Type) -> CommandError {
    CommandError::other(format!("WRONGTYPE wrong type of path value - expected {}", expected.name()))
}

/// Checks that a value may be put below this many arrays and objects.
fn check_nesting(value: &Parsed, depth: usize) -> Result<(), CommandError> {
    if depth + value.nesting > MAX_NESTING { Err(CommandError::other("ERR recursion limit exceeded")) } else { Ok(()) }
}

fn read<'t>(txn: &'t mut Txn<'_>, key: &[u8]) -> Result<Option<Document<'t>>, CommandError> {
    Ok(txn.read(key, Kind::Json).map_err(|_| CommandError::other(OTHER_TYPE))?.map(Document::new))
}

fn to_text(document: &Document<'_>, node: JsonNode<'_>) -> Result<Vec<u8>, CommandError> {
    let mut writer = Writer::new(Style::default());
    writer.node(document, node);
    writer.finish()
}

fn reply_text(reply: &mut ReplyWriter<'_>, text: Vec<u8>) {
    match text.len() {
        0..=MAX_COPIED_BYTES => reply.bulk(&text),
        _ => reply.data(DataRef::Alone(&Bytes::from(text))),
    }
}

/// Runs `change` on the document of a key, and sends `event` if it has changed a value, which it tells by a count. None if the key
/// is missing.
fn edit(
    txn: &mut Txn<'_>,
    key: &[u8],
    event: &'static str,
    change: impl FnOnce(&mut Draft<'_>) -> Result<usize, CommandError>,
) -> Result<Option<usize>, CommandError> {
    let packed_bytes = txn.packed_bytes();
    let mut editor = txn.edit(key, Kind::Json).map_err(|_| CommandError::other(OTHER_TYPE))?;
    if !editor.existed() {
        return Ok(None);
    }
    let mut draft = Draft::new(Document::new(editor.view()), packed_bytes);
    let changed = change(&mut draft)?;
    let changes = draft.finish();
    changes.apply(&mut editor);
    editor.notify_if(changed > 0, event);
    editor.save();
    Ok(Some(changed))
}

/// The locations of the wanted matches that are not inside another one. Removing them in this order shifts none of the later ones.
fn outermost(
    document: &Document<'_>,
    path: &Path<'_>,
    is_wanted: impl Fn(JsonNode<'_>) -> bool,
) -> Result<Vec<Location>, CommandError> {
    let located = Search::new(document).locate(path, is_wanted)?;
    let mut locations: Vec<Location> = located.into_iter().flatten().collect();
    locations.sort_unstable();
    locations.dedup_by(|inner, outer| inner.starts_with(outer));
    locations.reverse();
    Ok(locations)
}

/// A write to each match of some types.
struct Update<'u> {
    key: &'u [u8],
    path: &'u Path<'u>,
    types: &'static [Type],
    event: &'static str,
    /// The error if a legacy path has no such match.
    no_match: &'static str,
}

/// A value's new node and what the command replies for it, or None to leave the value as it is.
type Updated<T> = Result<Option<(Vec<u8>, T)>, CommandError>;

impl Update<'_> {
    /// Returns the result for each match. `change` also gets the number of arrays and objects around the value.
    fn run<T>(
        &self,
        txn: &mut Txn<'_>,
        mut change: impl FnMut(&mut Draft<'_>, JsonNode<'_>, usize) -> Updated<T>,
    ) -> Result<Vec<Option<T>>, CommandError> {
        let mut results: Vec<Option<T>> = Vec::new();
        let edited = edit(txn, self.key, self.event, |draft| {
            let located = Search::new(draft.document()).locate(self.path, |node| self.types.contains(&node.kind()))?;
            results.resize_with(located.len(), || None);
            let mut targets: Vec<(usize, Location)> =
                located.into_iter().enumerate().filter_map(|(number, location)| Some((number, location?))).collect();
            if targets.is_empty() && self.path.is_legacy {
                return Err(CommandError::other(self.no_match));
            }
            // The values in an array go first, because a change of the array may shift them.
            targets.sort_by(|(_, one), (_, other)| other.cmp(one));
            for (number, location) in targets {
                draft.update(&location, |draft, node| {
                    let (new, result) = change(draft, node, location.len())?.unzip();
                    results[number] = result;
                    Ok(new.unwrap_or_else(|| node.bytes.to_vec()))
                })?;
            }
            Ok(results.iter().flatten().count())
        })?;
        edited.map(|_| results).ok_or(CommandError::other(NO_KEY))
    }

    /// Runs the update, and replies with its results.
    fn reply(
        &self,
        txn: &mut Txn<'_>,
        reply: &mut ReplyWriter<'_>,
        change: impl FnMut(&mut Draft<'_>, JsonNode<'_>, usize) -> Updated<Reply>,
    ) -> Result<(), CommandError> {
        let mut results = self.run(txn, change)?;
        if self.path.is_legacy {
            results = vec![results.into_iter().flatten().next_back()];
        } else {
            reply.array(results.len());
        }
        for result in results {
            match result {
                Some(Reply::Bulk(bytes)) => reply.data(DataRef::Alone(&bytes)),
                result => reply.reply(result.unwrap_or(Reply::Null)),
            }
        }
        Ok(())
    }
}

/// The result of an update that replies with the value's new length.
fn with_length(draft: &Draft<'_>, node: Vec<u8>) -> Updated<Reply> {
    let length = draft.document().length(JsonNode::of(&node));
    Ok(Some((node, Reply::Integer(length as i64))))
}
