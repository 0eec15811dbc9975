//! The JSON commands that change arrays.

use keyval_messages::client::Reply;

use super::format::{Expander, Format};
use super::{CHANGE, GROW, NO_ARRAY, Update, check_nesting, integer_or, to_text, with_length, work};
use crate::commands::{Args, CommandError, DataCommand, ReplyWriter, Txn};
use crate::values::json::{JsonNode, Parsed, Path, Style, Type};

fn arrays<'u>(key: &'u [u8], path: &'u Path<'u>, event: &'static str) -> Update<'u> {
    Update { key, path, types: &[Type::Array], event, no_match: NO_ARRAY }
}

/// The index of the nearest item. A negative one counts from the end.
fn nearest(index: i64, len: usize) -> usize {
    let len = len as i64;
    (if index < 0 { index + len } else { index.min(len - 1) }).max(0) as usize
}

/// Inserts values before the item at `index`, or at the end.
fn insert(
    txn: &mut Txn<'_>,
    update: &Update<'_>,
    index: Option<i64>,
    texts: &[&[u8]],
    reply: &mut ReplyWriter<'_>,
) -> Result<(), CommandError> {
    let values = texts.iter().copied().map(Parsed::new).collect::<Result<Vec<_>, _>>()?;
    let nodes: Vec<JsonNode<'_>> = values.iter().map(Parsed::node).collect();
    update.reply(txn, reply, |draft, array, depth| {
        values.iter().try_for_each(|value| check_nesting(value, depth + 1))?;
        let len = draft.document().length(array) as i64;
        let index = index.map_or(len, |index| if index < 0 { index + len } else { index });
        if !(0..=len).contains(&index) {
            return Err(CommandError::other("ERR index out of bounds"));
        }
        let array = draft.splice(array, index as usize..index as usize, &nodes);
        with_length(draft, array)
    })
}

/// JSON.ARRAPPEND key path value [value ...]
fn arrappend(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let path = Path::parse(args[2])?;
    insert(txn, &arrays(args[1], &path, "json.arrappend"), None, &args[3..], reply)
}

/// JSON.ARRINSERT key path index value [value ...]
fn arrinsert(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (path, index) = (Path::parse(args[2])?, integer_or(args, 3, 0)?);
    insert(txn, &arrays(args[1], &path, "json.arrinsert"), Some(index), &args[4..], reply)
}

/// JSON.ARRPOP key [FORMAT format] [path \[index\]]
fn arrpop(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let has_format = args.len() > 3 && args.is(2, "FORMAT");
    let format = if has_format { Format::named(args[3], b"STRINGS")? } else { Format::Text };
    let path_at = if has_format { 4 } else { 2 };
    if args.len() > path_at + 2 {
        return Err(CommandError::Syntax);
    }
    let path = Path::parse(args.get(path_at).copied().unwrap_or(b"."))?;
    let index = integer_or(args, path_at + 1, -1)?;
    if path.is_legacy && format != Format::Text {
        return Err(CommandError::other("Legacy paths are supported only with FORMAT STRINGS"));
    }
    let mut expander = Expander::new(format, Style::default());
    arrays(args[1], &path, "json.arrpop").reply(txn, reply, |draft, array, _| {
        let document = draft.document();
        let index = nearest(index, document.length(array));
        let Some(item) = document.items(array, index).next() else { return Ok(None) };
        let mut popped = Reply::bulk(to_text(document, item)?);
        // The head does not know the client's protocol, and an error for RESP2 would lose the item.
        if format != Format::Text {
            popped = Reply::by_protocol(popped, expander.reply(document, item)?);
        }
        Ok(Some((draft.splice(array, index..index + 1, &[]), popped)))
    })
}

/// JSON.ARRTRIM key path start stop
fn arrtrim(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (path, start, stop) = (Path::parse(args[2])?, integer_or(args, 3, 0)?, integer_or(args, 4, 0)?);
    arrays(args[1], &path, "json.arrtrim").reply(txn, reply, |draft, array, _| {
        let len = draft.document().length(array);
        let end = len.min(nearest(stop, len) + 1);
        let first = if start >= len as i64 { end } else { nearest(start, len).min(end) };
        let shortened = draft.splice(array, end..len, &[]);
        let trimmed = draft.splice(JsonNode::of(&shortened), 0..first, &[]);
        with_length(draft, trimmed)
    })
}

pub(in crate::commands) const COMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "json.arrappend",
        arity: -4,
        summary: "Appends values to the arrays at a path.",
        work: work(arrappend),
        ..GROW
    },
    DataCommand {
        name: "json.arrinsert",
        arity: -5,
        summary: "Inserts values before an index of the arrays at a path.",
        work: work(arrinsert),
        ..GROW
    },
    DataCommand {
        name: "json.arrpop",
        summary: "Removes and returns the last item, or that at an index, of the arrays at a path.",
        work: work(arrpop),
        ..CHANGE
    },
    DataCommand {
        name: "json.arrtrim",
        arity: 5,
        summary: "Keeps only a range of the arrays at a path.",
        work: work(arrtrim),
        ..CHANGE
    },
];
