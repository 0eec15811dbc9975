//! The JSON commands that only read.

use std::collections::BTreeSet;

use keyval_messages::client::Reply;
use keyval_meter as meter;

use super::format::{Expander, Format};
use super::{NO_ARRAY, NO_KEY, NO_PATH, READ, integer_or, last_path, read, reply_text, work, wrong_type};
use crate::commands::{Args, CommandError, DataCommand, KeyPlaces, ReplyWriter, Txn};
use crate::values::json::{Document, JsonNode, Parsed, Path, Search, Style, Type, Writer};

const NO_OBJECT: &str = "ERR Path does not exist or not an object";

/// The deepest nesting in a reply of `JSON.RESP`, so that the reply fits the nesting limit of the peer protocol.
const MAX_RESP_DEPTH: usize = 20;

/// JSON.GET key [INDENT indent] [NEWLINE newline] [SPACE space] [FORMAT format] [path ...]
fn get(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let options = GetOptions::parse(args)?;
    let document = read(txn, args[1])?;
    match (options.format, document) {
        (Some(format), document) => reply.reply(options.by_protocol(format, document.as_ref())),
        (None, Some(document)) => reply_text(reply, options.text(&document)?),
        (None, None) => reply.null(),
    }
    Ok(())
}

#[derive(Default)]
struct GetOptions<'a> {
    style: Style<'a>,
    /// Each after its text.
    paths: Vec<(&'a [u8], Path<'a>)>,
    format: Option<Format>,
    /// Redis refuses `FORMAT` in RESP2 before the first path, and ignores it after that.
    needs_resp3: bool,
}

impl<'a> GetOptions<'a> {
    fn parse(args: Args<'a>) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let mut rest = args.0[2..].iter().copied();
        while let Some(argument) = rest.next() {
            let is = |name: &[u8]| argument.eq_ignore_ascii_case(name);
            let mut value = || rest.next().ok_or(CommandError::WrongArity("json.get"));
            if is(b"INDENT") {
                options.style.indent = value()?;
            } else if is(b"NEWLINE") {
                options.style.newline = value()?;
            } else if is(b"SPACE") {
                options.style.space = value()?;
            } else if is(b"FORMAT") {
                options.format = Some(Format::named(value()?, b"STRING")?);
                options.needs_resp3 |= options.paths.is_empty();
            } else if !is(b"NOESCAPE") {
                options.paths.push((argument, Path::parse(argument)?));
            }
        }
        if options.paths.is_empty() {
            options.paths.push((&b"."[..], Path::parse(b".")?));
        }
        Ok(options)
    }

    fn text(&self, document: &Document<'_>) -> Result<Vec<u8>, CommandError> {
        let mut search = Search::new(document);
        let mut writer = Writer::new(self.style);
        if let [(_, path)] = &self.paths[..] {
            write_matches(&mut writer, document, search.find(path)?, path.is_legacy)?;
        } else {
            let is_legacy = self.paths.iter().all(|(_, path)| path.is_legacy);
            let mut seen = BTreeSet::new();
            writer.open(b'{');
            for (text, path) in self.paths.iter().filter(|(text, _)| seen.insert(*text)) {
                writer.name(text);
                write_matches(&mut writer, document, search.find(path)?, is_legacy)?;
            }
            writer.close(b'}');
        }
        writer.finish()
    }

    /// An array for each path, with an element for each of its matches.
    fn expanded(&self, format: Format, document: &Document<'_>) -> Result<Reply, CommandError> {
        let mut search = Search::new(document);
        let mut expander = Expander::new(format, self.style);
        let arrays = self.paths.iter().map(|(_, path)| {
            let matches = search.find(path)?.into_iter().map(|node| expander.reply(document, node));
            matches.collect::<Result<_, _>>().map(Reply::Array)
        });
        arrays.collect::<Result<_, _>>().map(Reply::Array)
    }

    /// The head does not know the client's protocol, so each form of the reply has its own errors.
    fn by_protocol(&self, format: Format, document: Option<&Document<'_>>) -> Reply {
        let in_format = |format| {
            let reply = match document {
                None => Ok(Reply::Null),
                Some(document) if format == Format::Text => self.text(document).map(Reply::bulk),
                Some(document) => self.expanded(format, document),
            };
            reply.unwrap_or_else(Reply::from)
        };
        let resp2 = match self.needs_resp3 {
            true => Reply::error("ERR FORMAT argument is not supported on RESP2"),
            false => in_format(Format::Text),
        };
        Reply::by_protocol(resp2, in_format(format))
    }
}

fn write_matches(
    writer: &mut Writer<'_>,
    document: &Document<'_>,
    matches: Vec<JsonNode<'_>>,
    is_legacy: bool,
) -> Result<(), CommandError> {
    match is_legacy {
        true => writer.node(document, *matches.first().ok_or(CommandError::other(NO_PATH))?),
        false => writer.array(document, matches),
    }
    Ok(())
}

/// JSON.MGET key [key ...] path
fn mget(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (keys, path) = (&args.0[1..args.len() - 1], last_path(args, args.len() - 1)?);
    reply.array(keys.len());
    for key in keys {
        let Ok(Some(document)) = read(txn, key) else {
            reply.null();
            continue;
        };
        let mut writer = Writer::new(Style::default());
        if write_matches(&mut writer, &document, Search::new(&document).find(&path)?, path.is_legacy).is_err() {
            reply.null();
            continue;
        }
        reply_text(reply, writer.finish()?);
    }
    Ok(())
}

/// JSON.TYPE key \[path\]
fn json_type(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (path, mut types) = (last_path(args, 2)?, Reply::Null);
    if let Some(document) = read(txn, args[1])? {
        let matches = Search::new(&document).find(&path)?;
        let mut names = matches.iter().map(|node| Reply::bulk(node.kind().name()));
        types = if path.is_legacy { names.next().unwrap_or(Reply::Null) } else { Reply::Array(names.collect()) };
    }
    reply.reply(Reply::by_protocol(types.clone(), Reply::Array(vec![types])));
    Ok(())
}

/// A read of each match of one type. The commands differ in their errors, and None stands for a null instead.
struct Inspection {
    /// None for every type.
    kind: Option<Type>,
    no_key: Option<&'static str>,
    legacy_no_key: Option<&'static str>,
    legacy_no_match: Option<&'static str>,
    /// None for the error that names the expected type.
    legacy_wrong_type: Option<&'static str>,
    /// Whether a short reply takes reading the whole match, so that only the budget of the search bounds the work.
    scans: bool,
}

impl Inspection {
    const fn of(kind: Option<Type>) -> Self {
        Self {
            kind,
            no_key: Some(NO_KEY),
            legacy_no_key: None,
            legacy_no_match: Some(NO_PATH),
            legacy_wrong_type: None,
            scans: false,
        }
    }

    fn run(
        &self,
        document: Option<Document<'_>>,
        path: &Path<'_>,
        reply: &mut ReplyWriter<'_>,
        mut describe: impl FnMut(&Document<'_>, JsonNode<'_>, &mut ReplyWriter<'_>) -> Result<(), CommandError>,
    ) -> Result<(), CommandError> {
        let Some(document) = document else {
            return error_or_null(if path.is_legacy { self.legacy_no_key } else { self.no_key }, reply);
        };
        let mut search = Search::new(&document);
        let matches = search.find(path)?;
        let expected = |node: JsonNode<'_>| self.kind.filter(|kind| *kind != node.kind());
        if path.is_legacy {
            let Some(&first) = matches.first() else { return error_or_null(self.legacy_no_match, reply) };
            return match expected(first) {
                Some(kind) => Err(self.legacy_wrong_type.map_or_else(|| wrong_type(kind), CommandError::other)),
                None => describe(&document, first, reply),
            };
        }
        if self.scans {
            for node in matches.iter().skip(1).filter(|node| expected(**node).is_none()) {
                search.spend(document.bytes_of(*node) / 2)?;
            }
        }
        reply.array(matches.len());
        for node in matches {
            match expected(node) {
                Some(_) => reply.null(),
                None => describe(&document, node, reply)?,
            }
        }
        Ok(())
    }

    /// JSON.STRLEN, JSON.ARRLEN or JSON.OBJLEN key \[path\]
    fn length(&self, txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
        self.run(read(txn, args[1])?, &last_path(args, 2)?, reply, |document, node, reply| {
            reply.count(document.length(node));
            Ok(())
        })
    }
}

const STRLEN: Inspection = Inspection::of(Some(Type::String));
const ARRLEN: Inspection = Inspection { legacy_wrong_type: Some(NO_ARRAY), ..Inspection::of(Some(Type::Array)) };
const OBJLEN: Inspection =
    Inspection { no_key: Some(NO_OBJECT), legacy_no_match: None, ..Inspection::of(Some(Type::Object)) };
const OBJKEYS: Inspection = Inspection { no_key: Some(NO_KEY), legacy_wrong_type: Some(NO_OBJECT), ..OBJLEN };
const ARRINDEX: Inspection = Inspection {
    no_key: Some(NO_PATH),
    legacy_no_key: Some(NO_PATH),
    scans: true,
    ..Inspection::of(Some(Type::Array))
};
const ANY: Inspection = Inspection { no_key: None, ..Inspection::of(None) };
const MEMORY: Inspection = Inspection { scans: true, ..ANY };

fn error_or_null(error: Option<&'static str>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    match error {
        Some(text) => return Err(CommandError::other(text)),
        None => reply.null(),
    }
    Ok(())
}

/// JSON.OBJKEYS key \[path\]
fn objkeys(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    OBJKEYS.run(read(txn, args[1])?, &last_path(args, 2)?, reply, |document, object, reply| {
        let names: Vec<&[u8]> = document.members(object).map(|(name, _)| name).collect();
        reply.array(names.len());
        for name in names {
            reply.bulk(name);
        }
        Ok(())
    })
}

/// JSON.ARRINDEX key path value [start \[stop\]]
fn arrindex(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    if args.len() > 6 {
        return Err(CommandError::WrongArity("json.arrindex"));
    }
    let (start, stop) = (integer_or(args, 4, 0)?, integer_or(args, 5, 0)?);
    let (path, wanted) = (Path::parse(args[2])?, Parsed::new(args[3])?);
    ARRINDEX.run(read(txn, args[1])?, &path, reply, |document, array, reply| {
        let len = document.length(array) as i64;
        let first = (if start < 0 { start + len } else { start.min(len - 1) }).max(0);
        let end = if stop <= 0 { stop + len } else { stop };
        let mut items = document.items(array, first as usize).zip(first..end);
        let found = items.find(|(item, _)| document.equal(wanted.node(), *item, |one, other| one == other));
        reply.integer(found.map_or(-1, |(_, index)| index));
        Ok(())
    })
}

/// JSON.RESP key \[path\]
fn resp(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    ANY.run(read(txn, args[1])?, &last_path(args, 2)?, reply, |document, node, reply| {
        write_resp(document, node, 0, reply)
    })
}

fn write_resp(
    document: &Document<'_>,
    node: JsonNode<'_>,
    depth: usize,
    reply: &mut ReplyWriter<'_>,
) -> Result<(), CommandError> {
    meter::check()?;
    match node.kind() {
        Type::Null => reply.null(),
        Type::Boolean => reply.simple(if node.is_true() { "true" } else { "false" }),
        Type::Integer | Type::Float => reply.reply(super::scalars::number_reply(node.number())),
        Type::String => reply.bulk(&document.text(node)),
        _ if depth == MAX_RESP_DEPTH => {
            return Err(CommandError::other("ERR the value is nested too deeply for JSON.RESP; use JSON.GET"));
        }
        Type::Array => {
            reply.array(1 + document.items(node, 0).count());
            reply.simple("[");
            for item in document.items(node, 0) {
                write_resp(document, item, depth + 1, reply)?;
            }
        }
        Type::Object => {
            let members: Vec<_> = document.members(node).collect();
            reply.array(1 + 2 * members.len());
            reply.simple("{");
            for (name, value) in members {
                reply.bulk(name);
                write_resp(document, value, depth + 1, reply)?;
            }
        }
    }
    Ok(())
}

/// JSON.DEBUG MEMORY key \[path\]
fn memory(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let path = last_path(args, 3)?;
    match read(txn, args[2])? {
        None if path.is_legacy => reply.count(0),
        None => reply.array(0),
        document => MEMORY.run(document, &path, reply, |document, node, reply| {
            reply.count(document.bytes_of(node));
            Ok(())
        })?,
    }
    Ok(())
}

pub(in crate::commands) const COMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "json.get",
        summary: "Returns the values at one or more paths as JSON text.",
        work: work(get),
        ..READ
    },
    DataCommand {
        name: "json.mget",
        arity: -3,
        keys: KeyPlaces::ALL_BUT_LAST,
        summary: "Returns the values at one path in several documents.",
        work: work(mget),
        ..READ
    },
    DataCommand {
        name: "json.type",
        summary: "Returns the types of the values at a path.",
        work: work(json_type),
        ..READ
    },
    DataCommand {
        name: "json.strlen",
        summary: "Returns the lengths of the strings at a path, in bytes.",
        work: work(|txn, args, reply| STRLEN.length(txn, args, reply)),
        ..READ
    },
    DataCommand {
        name: "json.arrlen",
        summary: "Returns the lengths of the arrays at a path.",
        work: work(|txn, args, reply| ARRLEN.length(txn, args, reply)),
        ..READ
    },
    DataCommand {
        name: "json.objlen",
        summary: "Returns the numbers of members of the objects at a path.",
        work: work(|txn, args, reply| OBJLEN.length(txn, args, reply)),
        ..READ
    },
    DataCommand {
        name: "json.objkeys",
        summary: "Returns the names in the objects at a path, in the order of their insertion.",
        work: work(objkeys),
        ..READ
    },
    DataCommand {
        name: "json.arrindex",
        arity: -4,
        summary: "Returns the first index of a value in the arrays at a path.",
        work: work(arrindex),
        ..READ
    },
    DataCommand {
        name: "json.resp",
        summary: "Returns the values at a path as nested replies.",
        work: work(resp),
        ..READ
    },
];

pub(in crate::commands) const SUBCOMMANDS: &[DataCommand] = &[DataCommand {
    name: "json.debug|memory",
    arity: -3,
    keys: KeyPlaces { first: 2, last: 2, step: 1 },
    key_flags: &["RO"],
    summary: "Returns the stored sizes of the values at a path, in bytes.",
    work: work(memory),
    ..READ
}];
