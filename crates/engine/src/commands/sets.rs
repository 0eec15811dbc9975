//! Set commands on single members and single sets. Intersection, union and difference are in `set_algebra`.

use keyval_types::KeyspaceEvents;
use smallvec::SmallVec;

use super::element_scan::ElementScan;
use super::{Args, CommandError, DataCommand, DataWork, Flags, KeyPlaces, ReplyWriter, Txn, random};
use crate::keyspace::{Collection, Element, Kind};
use keyval_resp as resp;

/// Up to this many members are listed in ascending order if all are integers. Valkey does so, and programs rely on it by accident.
const MAX_SORTED_INTEGERS: usize = 512;

/// SADD key member [member ...]
fn sadd(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let mut set = txn.edit(args[1], Kind::Set)?;
    let count = args[2..].iter().filter(|member| set.put(member, b"")).count();
    reply.count(count);
    set.notify_if(count > 0, "sadd");
    set.save();
    Ok(())
}

/// SREM key member [member ...]
fn srem(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let mut set = txn.edit(args[1], Kind::Set)?;
    let count = args[2..].iter().filter(|member| set.remove(member)).count();
    reply.count(count);
    set.notify_if(count > 0, "srem");
    set.save();
    Ok(())
}

/// SMOVE source destination member
fn smove(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (source, destination, member) = (args[1], args[2], args[3]);
    // A missing source is not an error, whatever the type of the destination.
    let Some(is_member) = txn.read(source, Kind::Set)?.map(|set| set.get(member).is_some()) else {
        reply.integer(0);
        return Ok(());
    };
    // The destination's type is checked even if nothing moves.
    txn.edit(destination, Kind::Set)?.save();
    if is_member && source != destination {
        let mut set = txn.edit(source, Kind::Set)?;
        set.remove(member);
        set.notify("srem");
        set.save();
        let mut set = txn.edit(destination, Kind::Set)?;
        let is_added = set.put(member, b"");
        set.notify_if(is_added, "sadd");
        set.save();
    }
    reply.integer(is_member.into());
    Ok(())
}

/// SPOP key \[count\]
fn spop(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    match args[2..] {
        [] => pop_one(txn, args[1], reply),
        [count] => {
            let count = resp::integer(count).and_then(|count| usize::try_from(count).ok());
            pop_many(txn, args[1], count.ok_or(CommandError::MustBePositive)?, reply)
        }
        _ => Err(CommandError::Syntax),
    }
}

fn pop_one(txn: &mut Txn<'_>, key: &[u8], reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let mut set = txn.edit(key, Kind::Set)?;
    let rank = random::rank(set.len(), set.random());
    match set.view().nth(rank) {
        Some(member) => {
            reply.bulk(member.subkey);
            set.remove_range(rank..rank + 1);
            set.notify("spop");
        }
        None => reply.null(),
    }
    set.save();
    Ok(())
}

fn pop_many(txn: &mut Txn<'_>, key: &[u8], count: usize, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let seed = txn.random();
    let Some(set) = txn.read(key, Kind::Set)? else {
        reply.set(0);
        return Ok(());
    };
    if count >= set.len() {
        write_set(reply, set);
        txn.notify(KeyspaceEvents::SET, "spop", key);
        txn.delete_and_notify(key);
        return Ok(());
    }
    let ranks = random::distinct_ranks(set.len(), count, seed);
    reply.set(count);
    random::elements_at(set, &ranks).iter().for_each(|member| reply.bulk(member.subkey));
    let mut set = txn.edit(key, Kind::Set)?;
    set.remove_runs(ranks.into_iter().collect());
    set.notify_if(count > 0, "spop");
    set.save();
    Ok(())
}

/// SCARD key
fn scard(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    reply.count(txn.read(args[1], Kind::Set)?.map_or(0, Collection::len));
    Ok(())
}

/// SISMEMBER key member
fn sismember(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    reply.integer(contains(txn.read(args[1], Kind::Set)?, args[2]).into());
    Ok(())
}

/// SMISMEMBER key member [member ...]
fn smismember(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let set = txn.read(args[1], Kind::Set)?;
    reply.array(args.len() - 2);
    args[2..].iter().for_each(|member| reply.integer(contains(set, member).into()));
    Ok(())
}

#[inline]
fn contains(set: Option<Collection<'_>>, member: &[u8]) -> bool {
    set.is_some_and(|set| set.contains(member))
}

/// SMEMBERS key
fn smembers(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    match txn.read(args[1], Kind::Set)? {
        Some(set) => write_set(reply, set),
        None => reply.set(0),
    }
    Ok(())
}

fn write_set(reply: &mut ReplyWriter<'_>, set: Collection<'_>) {
    reply.set(set.len());
    if set.len() <= MAX_SORTED_INTEGERS && set.iter().all(is_integer) {
        let mut members: SmallVec<[_; 16]> = set.iter().collect();
        sort_integers(&mut members);
        members.iter().for_each(|member| reply.bulk(member.subkey));
    } else {
        set.iter().for_each(|member| reply.bulk(member.subkey));
    }
}

/// Sorts the members if they are few and all are integers.
pub(super) fn sort_if_integers(members: &mut [Element<'_>]) {
    if members.len() <= MAX_SORTED_INTEGERS && members.iter().copied().all(is_integer) {
        sort_integers(members);
    }
}

fn sort_integers(members: &mut [Element<'_>]) {
    members.sort_by_cached_key(|member| resp::integer(member.subkey));
}

fn is_integer(member: Element<'_>) -> bool {
    resp::integer(member.subkey).is_some()
}

/// SRANDMEMBER key \[count\]
fn srandmember(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let count = match args.len() {
        2 => return random::write_one(txn, args[1], Kind::Set, reply),
        3 => random::parse_count(args, 2)?,
        _ => return Err(CommandError::Syntax),
    };
    let seed = txn.random();
    let mut members = txn.read(args[1], Kind::Set)?.map_or(Ok(Vec::new()), |set| random::sample(set, count, seed))?;
    if count > 0 {
        sort_if_integers(&mut members);
    }
    reply.array(members.len());
    members.iter().for_each(|member| reply.bulk(member.subkey));
    Ok(())
}

/// SSCAN key cursor [MATCH pattern] [COUNT count]
fn sscan(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let mut scan = ElementScan::run(txn, args, Kind::Set)?;
    sort_if_integers(&mut scan.elements);
    scan.write(reply, |_, _| {});
    Ok(())
}

const READ: Flags = Flags::READONLY.and(Flags::FAST);
const WRITE: Flags = Flags::WRITE.and(Flags::FAST);
const PER_MEMBER: &str = "O(log N) per given member, where N is the size of the set";
const PER_RETURNED: &str = "O(log N) per returned member, where N is the size of the set";
pub(super) const SET: DataCommand = DataCommand {
    group: "set",
    keys: KeyPlaces::ONE,
    categories: &["set"],
    complexity: "O(log N) in the size of the set",
    ..DataCommand::DEFAULTS
};

pub(super) const COMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "sadd",
        arity: -3,
        flags: WRITE.and(Flags::DENYOOM),
        key_flags: &["RW", "insert"],
        summary: "Adds members to a set and returns how many are new.",
        complexity: PER_MEMBER,
        work: DataWork::typed(sadd).referring(),
        ..SET
    },
    DataCommand {
        name: "srem",
        arity: -3,
        flags: WRITE,
        key_flags: &["RW", "delete"],
        summary: "Removes members, and the set with its last member.",
        complexity: PER_MEMBER,
        work: DataWork::typed(srem).referring(),
        ..SET
    },
    DataCommand {
        name: "smove",
        arity: 4,
        flags: WRITE,
        keys: KeyPlaces { first: 1, last: 2, step: 1 },
        key_flags: &["RW", "access", "delete"],
        other_key_flags: &["RW", "insert"],
        summary: "Moves a member to another set.",
        work: DataWork::typed(smove).referring(),
        ..SET
    },
    DataCommand {
        name: "spop",
        arity: -2,
        flags: WRITE,
        key_flags: &["RW", "access", "delete"],
        tips: &["nondeterministic_output"],
        summary: "Removes random members and returns them.",
        complexity: PER_RETURNED,
        work: DataWork::typed(spop),
        ..SET
    },
    DataCommand {
        name: "scard",
        arity: 2,
        flags: READ,
        key_flags: &["RO"],
        summary: "Returns the number of members.",
        complexity: "O(1)",
        work: DataWork::typed(scard),
        ..SET
    },
    DataCommand {
        name: "sismember",
        arity: 3,
        flags: READ,
        key_flags: &["RO"],
        summary: "Returns whether a set contains a member.",
        work: DataWork::typed(sismember),
        ..SET
    },
    DataCommand {
        name: "smismember",
        arity: -3,
        flags: READ,
        key_flags: &["RO", "access"],
        since: "6.2.0",
        summary: "Returns whether a set contains each of several members.",
        complexity: PER_MEMBER,
        work: DataWork::typed(smismember),
        ..SET
    },
    DataCommand {
        name: "smembers",
        arity: 2,
        flags: Flags::READONLY,
        key_flags: &["RO", "access"],
        tips: &["nondeterministic_output_order"],
        summary: "Returns every member.",
        complexity: "O(N) in the size of the set",
        work: DataWork::typed(smembers),
        ..SET
    },
    DataCommand {
        name: "srandmember",
        arity: -2,
        flags: Flags::READONLY,
        key_flags: &["RO", "access"],
        tips: &["nondeterministic_output"],
        summary: "Returns random members.",
        complexity: PER_RETURNED,
        work: DataWork::typed(srandmember),
        ..SET
    },
    DataCommand {
        name: "sscan",
        arity: -3,
        flags: Flags::READONLY,
        key_flags: &["RO", "access"],
        tips: &["nondeterministic_output"],
        since: "2.8.0",
        summary: "Iterates over the members. Returns every member that exists throughout the iteration.",
        complexity: "O(log N) per call, O(N) in the size of the set for a full iteration",
        work: DataWork::typed(sscan),
        ..SET
    },
];
