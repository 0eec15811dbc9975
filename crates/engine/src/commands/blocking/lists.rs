//! The blocking list commands. Each checks its timeout and then does what its non-blocking form does.

use super::timeout_in_seconds;
use crate::commands::lists::{self, INSERT, LIST, MultiPop, POP, SOURCE_AND_DESTINATION, end};
use crate::commands::{
    Args, CommandError, DataCommand, DataWork, Flags, Handler, KeyPlaces, MovableKeys, ReplyWriter, Txn,
};
use crate::keyspace::Kind;
use crate::values::list::End;

/// BLPOP and BRPOP: key [key ...] timeout
fn bpop(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>, end: End) -> Result<(), CommandError> {
    timeout_in_seconds(args[args.len() - 1], txn.wall_ms())?;
    for &key in &args[1..args.len() - 1] {
        if txn.read(key, Kind::List)?.is_some() {
            reply.array(2);
            reply.bulk(key);
            return lists::pop(txn, Args(&[args[0], key]), reply, end, "blpop");
        }
    }
    reply.null_array();
    Ok(())
}

/// BLMPOP timeout numkeys key [key ...] LEFT | RIGHT [COUNT count]
fn blmpop(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let pop = MultiPop::parse(args, 2)?;
    timeout_in_seconds(args[1], txn.wall_ms())?;
    if !pop.run(txn, reply)? {
        reply.null_array();
    }
    Ok(())
}

/// BLMOVE source destination LEFT | RIGHT LEFT | RIGHT timeout, and BRPOPLPUSH source destination timeout
fn bmove(
    txn: &mut Txn<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    from: End,
    to: End,
) -> Result<(), CommandError> {
    timeout_in_seconds(args[args.len() - 1], txn.wall_ms())?;
    lists::move_element(txn, args, reply, from, to)
}

const fn work(handler: Handler) -> DataWork {
    DataWork::typed(handler)
}

const BLOCKING_POP: DataCommand = DataCommand {
    arity: -3,
    flags: Flags::WRITE.and(Flags::BLOCKING),
    keys: KeyPlaces::ALL_BUT_LAST,
    key_flags: POP,
    since: "2.0.0",
    complexity: "O(K + log N) for K keys",
    ..LIST
};

const BLOCKING_MOVE: DataCommand = DataCommand {
    flags: BLOCKING_POP.flags.and(Flags::DENYOOM),
    keys: SOURCE_AND_DESTINATION,
    other_key_flags: INSERT,
    complexity: "O(log N)",
    ..BLOCKING_POP
};

pub(in crate::commands) const COMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "blpop",
        summary: "Pops the first element of one of several lists, and waits if all are empty.",
        work: work(|txn, args, reply| bpop(txn, args, reply, End::Front)),
        ..BLOCKING_POP
    },
    DataCommand {
        name: "brpop",
        summary: "Pops the last element of one of several lists, and waits if all are empty.",
        work: work(|txn, args, reply| bpop(txn, args, reply, End::Back)),
        ..BLOCKING_POP
    },
    DataCommand {
        name: "blmpop",
        arity: -5,
        keys: KeyPlaces::NONE,
        since: "7.0.0",
        summary: "Like LMPOP, and waits if all lists are empty.",
        complexity: "O(K + M log N) for K keys and M popped elements",
        work: work(blmpop).with_keys(MovableKeys::Counted { at: 2 }),
        ..BLOCKING_POP
    },
    DataCommand {
        name: "blmove",
        arity: 6,
        since: "6.2.0",
        summary: "Like LMOVE, and waits if the source is empty.",
        work: work(|txn, args, reply| bmove(txn, args, reply, end(args, 3)?, end(args, 4)?)).referring(),
        ..BLOCKING_MOVE
    },
    DataCommand {
        name: "brpoplpush",
        arity: 4,
        since: "2.2.0",
        summary: "Like RPOPLPUSH, and waits if the source is empty.",
        work: work(|txn, args, reply| bmove(txn, args, reply, End::Back, End::Front)).referring(),
        ..BLOCKING_MOVE
    },
];
