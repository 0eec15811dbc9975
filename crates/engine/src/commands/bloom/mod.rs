//! Bloom filter commands.

mod options;
#[cfg(test)]
mod tests;

use keyval_messages::chain::DataRef;
use keyval_messages::client::Reply;

use self::options::Creation;
use super::{Args, CommandError, DataCommand, DataWork, Editor, Flags, Handler, KeyPlaces, ReplyWriter, Txn};
use crate::keyspace::{Collection, Kind};
use crate::rdb::DecodeError;
use crate::values::bloom::{Filter, Header, LATER_HEADER, MAX_BYTES, MAX_LAYERS, MAX_PROBES, Refusal};

/// The most bytes in a reply of `BF.SCANDUMP`, so that neither it nor its `BF.LOADCHUNK` holds up other clients.
const MAX_CHUNK_BYTES: usize = 1 << 20;

/// What `BF.INFO` adds to the size for the bookkeeping of a filter and of each layer, as Redis does.
const FILTER_OVERHEAD_BYTES: usize = 32;
const LAYER_OVERHEAD_BYTES: usize = 64;

const FULL: &str = "ERR non scaling filter is full";
const NOT_FOUND: &str = "ERR not found";
const BAD_DATA: &str = "ERR received bad data";
const NOT_CREATED: &str = "ERR could not create filter";

const ADD_EVENT: &str = "bloom.add";
const RESERVE_EVENT: &str = "bloom.reserve";

/// The error for a filter beyond the limits. It begins like Redis's error for a failed allocation.
fn too_large(start: &str) -> CommandError {
    let mib = MAX_BYTES >> 20;
    CommandError::other(format!(
        "{start}: a filter has at most {mib} MiB in {MAX_LAYERS} layers, and an error rate above 0"
    ))
}

/// Refuses a command whose remaining items would hold up the worker.
fn limit_probes(filter: &Filter<'_>, remaining: usize) -> Result<(), CommandError> {
    if filter.can_probe(remaining) {
        return Ok(());
    }
    Err(CommandError::other(format!(
        "ERR too many items for this filter: a command tests and sets at most {MAX_PROBES} bits; send fewer items at once"
    )))
}

fn open(collection: Collection<'_>) -> Result<Filter<'_>, CommandError> {
    Filter::of(collection).ok_or(CommandError::other("ERR the Bloom filter is damaged; delete it or restore it"))
}

fn read<'a>(txn: &'a mut Txn<'_>, key: &[u8]) -> Result<Option<Filter<'a>>, CommandError> {
    txn.read(key, Kind::Bloom)?.map(open).transpose()
}

/// Stores a filter without a set bit in a missing key.
fn create(mut editor: Editor<'_, '_>, header: Header) {
    Filter::new(header).into_changes().apply(&mut editor);
    editor.notify(RESERVE_EVENT);
    editor.save();
}

/// BF.RESERVE key error_rate capacity [EXPANSION expansion] \[NONSCALING\]
fn reserve(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let creation = Creation::of_reserve(args)?;
    let editor = txn.edit(args[1], Kind::Bloom)?;
    if editor.existed() {
        return Err(CommandError::other("ERR item exists"));
    }
    create(editor, creation.header().map_err(|_| too_large(NOT_CREATED))?);
    reply.ok();
    Ok(())
}

/// Adds items, and returns for each whether it is new. The results end before the first item for which the filter is full.
fn add_items(
    txn: &mut Txn<'_>,
    key: &[u8],
    items: &[&[u8]],
    creation: Option<Creation>,
) -> Result<Vec<bool>, CommandError> {
    let may_log = txn.defers_writes();
    let packed_bytes = txn.packed_bytes();
    let mut editor = txn.edit(key, Kind::Bloom)?;
    let existed = editor.existed();
    let mut filter = match creation {
        _ if existed => open(editor.view())?,
        Some(creation) => Filter::new(creation.header().map_err(|_| too_large(NOT_CREATED))?),
        None => return Err(CommandError::other(NOT_FOUND)),
    };
    let mut results = Vec::with_capacity(items.len());
    for item in items {
        limit_probes(&filter, items.len() - results.len())?;
        match filter.add(item) {
            Ok(is_new) => results.push(is_new),
            Err(Refusal::Full) => break,
            // The whole command fails, so that a migration notices a filter that has outgrown the limit on its source.
            Err(Refusal::TooLarge) => return Err(too_large("ERR problem inserting into filter")),
        }
    }
    let changes = if may_log { filter.into_logged_changes(packed_bytes) } else { filter.into_changes() };
    let has_added = results.contains(&true);
    changes.apply(&mut editor);
    editor.notify_if(!existed, RESERVE_EVENT);
    editor.notify_if(has_added, ADD_EVENT);
    editor.save();
    if existed && !has_added {
        txn.get(key);
    }
    Ok(results)
}

/// Replies with the results for this many items. As in Redis, the array ends with an error if the filter became full.
fn reply_results(results: &[bool], items: usize, reply: &mut ReplyWriter<'_>) {
    let is_full = results.len() < items;
    reply.array(results.len() + usize::from(is_full));
    results.iter().for_each(|is_new| reply.reply(Reply::Boolean(*is_new)));
    if is_full {
        reply.reply(Reply::error(FULL));
    }
}

/// BF.ADD key item
fn add(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let is_new = add_items(txn, args[1], &args[2..], Some(Creation::DEFAULT))?.pop();
    reply.reply(Reply::Boolean(is_new.ok_or(CommandError::other(FULL))?));
    Ok(())
}

/// BF.MADD key item [item ...]
fn madd(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let items = &args[2..];
    reply_results(&add_items(txn, args[1], items, Some(Creation::DEFAULT))?, items.len(), reply);
    Ok(())
}

/// BF.INSERT key [CAPACITY capacity] [ERROR rate] [EXPANSION expansion] \[NOCREATE\] \[NONSCALING\] ITEMS item [item ...]
fn insert(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (creation, first) = Creation::of_insert(args)?;
    let items = &args[first..];
    reply_results(&add_items(txn, args[1], items, creation)?, items.len(), reply);
    Ok(())
}

/// Replies for each item whether the filter may contain it. As in Redis, a key of another type contains nothing.
fn check_items(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let filter = txn.read(args[1], Kind::Bloom).ok().flatten().map(open).transpose()?;
    let items = &args[2..];
    for (index, item) in items.iter().enumerate() {
        if let Some(filter) = &filter {
            limit_probes(filter, items.len() - index)?;
        }
        reply.reply(Reply::Boolean(filter.as_ref().is_some_and(|filter| filter.contains(item))));
    }
    Ok(())
}

/// BF.MEXISTS key item [item ...]
fn mexists(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    reply.array(args.len() - 2);
    check_items(txn, args, reply)
}

/// BF.CARD key
fn card(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    reply.integer(read(txn, args[1])?.map_or(0, |filter| filter.header().items() as i64));
    Ok(())
}

/// The option, the label and the value of each property that `BF.INFO` reports.
fn properties(header: &Header) -> [(&'static str, &'static str, Reply); 5] {
    let size = FILTER_OVERHEAD_BYTES + header.layers.len() * LAYER_OVERHEAD_BYTES + header.bytes();
    let expansion = if header.scales() { Reply::Integer(header.expansion.into()) } else { Reply::Null };
    [
        ("CAPACITY", "Capacity", Reply::Integer(header.capacity() as i64)),
        ("SIZE", "Size", Reply::Integer(size as i64)),
        ("FILTERS", "Number of filters", Reply::Integer(header.layers.len() as i64)),
        ("ITEMS", "Number of items inserted", Reply::Integer(header.items() as i64)),
        ("EXPANSION", "Expansion rate", expansion),
    ]
}

/// BF.INFO key [CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION]
fn info(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    if args.len() > 3 {
        return Err(CommandError::WrongArity("bf.info"));
    }
    let properties = properties(read(txn, args[1])?.ok_or(CommandError::other(NOT_FOUND))?.header());
    if args.len() == 2 {
        reply.map(properties.len());
        for (_, label, value) in properties {
            reply.simple(label);
            reply.reply(value);
        }
        return Ok(());
    }
    let property = properties.into_iter().find(|(option, ..)| args.is(2, option));
    let (_, label, value) = property.ok_or(CommandError::other("Invalid information value"))?;
    let labelled = Reply::Map(vec![(Reply::Simple(label.into()), value.clone())]);
    reply.reply(Reply::by_protocol(Reply::Array(vec![value]), labelled));
    Ok(())
}

/// BF.SCANDUMP key iterator
///
/// Iterator 0 asks for the header. Any other is one more than the offset of the next byte. A chunk lies within one layer.
fn scandump(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let filter = read(txn, args[1])?.ok_or(CommandError::other(NOT_FOUND))?;
    let iterator = args.integer(2).map_err(|_| CommandError::other("Second argument must be numeric"))?;
    let (next, chunk) = match locate(filter.header(), iterator) {
        _ if iterator == 0 => (1, filter.header().encode()),
        Some((offset, room)) => {
            let end = offset + room.min(MAX_CHUNK_BYTES);
            (end + 1, filter.read(offset..end))
        }
        None => (0, Vec::new()),
    };
    reply.array(2);
    reply.count(next);
    reply.data(DataRef::Alone(&chunk.into()));
    Ok(())
}

/// The offset that an iterator stands for, and the number of bytes from there to the end of its layer.
fn locate(header: &Header, iterator: i64) -> Option<(usize, usize)> {
    let offset = usize::try_from(iterator).ok()?.checked_sub(1)?;
    Some((offset, header.span_at(offset)?.end - offset))
}

/// BF.LOADCHUNK key iterator data
fn loadchunk(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let iterator = args.integer(2).map_err(|_| CommandError::other("ERR Second argument must be numeric"))?;
    let editor = txn.edit(args[1], Kind::Bloom)?;
    if editor.existed() && iterator == LATER_HEADER {
        load_later_header(editor, args[3])?;
    } else if editor.existed() {
        load_bytes(editor, iterator, args[3])?;
    } else if iterator == 1 {
        let header = Header::decode(args[3]).map_err(|error| match error {
            DecodeError::TooLarge => too_large(NOT_CREATED),
            _ => CommandError::other(BAD_DATA),
        })?;
        create(editor, header);
    } else {
        return Err(CommandError::other(NOT_FOUND));
    }
    reply.ok();
    Ok(())
}

fn load_later_header(mut editor: Editor<'_, '_>, chunk: &[u8]) -> Result<(), CommandError> {
    let mut filter = open(editor.view())?;
    if !Header::decode(chunk).is_ok_and(|header| filter.advance(header)) {
        return Err(CommandError::other(BAD_DATA));
    }
    let changes = filter.into_changes();
    changes.apply(&mut editor);
    editor.notify("bloom.loadchunk");
    editor.save();
    Ok(())
}

/// Writes the chunk that ends where `iterator` points.
fn load_bytes(mut editor: Editor<'_, '_>, iterator: i64, chunk: &[u8]) -> Result<(), CommandError> {
    if iterator < chunk.len().max(1) as i64 {
        return Err(CommandError::other(BAD_DATA));
    }
    let mut filter = open(editor.view())?;
    let place = locate(filter.header(), iterator - chunk.len() as i64);
    let (offset, room) = place.ok_or(CommandError::other("ERR invalid offset - no link found"))?;
    if chunk.len() > room {
        return Err(CommandError::other("ERR invalid chunk - Too big for current filter"));
    }
    filter.write(offset, chunk);
    let changes = filter.into_changes();
    changes.apply(&mut editor);
    editor.notify("bloom.loadchunk");
    editor.save();
    Ok(())
}

const fn work(handler: Handler) -> DataWork {
    DataWork::typed(handler)
}

const READ: DataCommand = DataCommand {
    flags: Flags::READONLY.and(Flags::FAST),
    keys: KeyPlaces::ONE,
    key_flags: &["RO", "access"],
    categories: &["bloom"],
    group: "bloom",
    since: "8.0.0",
    ..DataCommand::DEFAULTS
};

const WRITE: DataCommand =
    DataCommand { flags: Flags::WRITE.and(Flags::DENYOOM), key_flags: &["RW", "insert"], ..READ };

const FOR_EACH_ITEM: &str = "O(K) for each item, with K hashes in all layers";

pub(super) const COMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "bf.reserve",
        arity: -4,
        summary: "Creates an empty Bloom filter with an error rate and a capacity.",
        work: work(reserve),
        ..WRITE
    },
    DataCommand {
        name: "bf.add",
        arity: 3,
        summary: "Adds an item to a Bloom filter, creating it if needed.",
        complexity: FOR_EACH_ITEM,
        work: work(add),
        ..WRITE
    },
    DataCommand {
        name: "bf.madd",
        arity: -3,
        summary: "Adds items to a Bloom filter, creating it if needed.",
        complexity: FOR_EACH_ITEM,
        work: work(madd),
        ..WRITE
    },
    DataCommand {
        name: "bf.insert",
        arity: -4,
        summary: "Adds items to a Bloom filter, with options for creating it.",
        complexity: FOR_EACH_ITEM,
        work: work(insert),
        ..WRITE
    },
    DataCommand {
        name: "bf.exists",
        arity: 3,
        summary: "Tells whether an item may have been added to a Bloom filter.",
        complexity: FOR_EACH_ITEM,
        work: work(check_items),
        ..READ
    },
    DataCommand {
        name: "bf.mexists",
        arity: -3,
        summary: "Tells for each item whether it may have been added to a Bloom filter.",
        complexity: FOR_EACH_ITEM,
        work: work(mexists),
        ..READ
    },
    DataCommand {
        name: "bf.card",
        arity: 2,
        summary: "Returns the number of distinct items that a Bloom filter has counted.",
        work: work(card),
        ..READ
    },
    DataCommand {
        name: "bf.info",
        arity: -2,
        summary: "Returns the capacity, size and other properties of a Bloom filter.",
        work: work(info),
        ..READ
    },
    DataCommand {
        name: "bf.scandump",
        arity: 3,
        flags: Flags::READONLY,
        summary: "Serializes a Bloom filter chunk by chunk.",
        complexity: "O(N) in the size of the chunk",
        work: work(scandump),
        ..READ
    },
    DataCommand {
        name: "bf.loadchunk",
        arity: 4,
        key_flags: &["RW", "update"],
        summary: "Restores a chunk that BF.SCANDUMP has returned in keyval or Redis.",
        complexity: "O(N) in the size of the chunk",
        work: work(loadchunk),
        ..WRITE
    },
];
