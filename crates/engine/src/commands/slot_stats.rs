//! `CLUSTER SLOT-STATS`. Each range counts the keys of its slots, and [`Query::select`] makes the client's reply from the counts.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use keyval_messages::client::Reply;
use keyval_types::{SLOTS, Slot};

use super::{Args, CommandError, DataCommand, DataWork, Flags, Join, ReplyWriter, Route, Txn};
use keyval_resp as resp;

const DEFAULT_LIMIT: usize = 16;

/// The arguments of the command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Query {
    /// The slots to consider.
    pub slots: RangeInclusive<u16>,
    order: Order,
    limit: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Order {
    Slot,
    FewestKeys,
    MostKeys,
}

impl Query {
    /// Parses `SLOTSRANGE first last` or `ORDERBY KEY-COUNT [LIMIT count] [ASC | DESC]`.
    ///
    /// # Errors
    /// When the arguments are neither.
    pub fn parse(args: Args<'_>) -> Result<Self, CommandError> {
        if args.is(2, "orderby") {
            return Self::parse_order(args);
        }
        if !args.is(2, "slotsrange") || args.len() != 5 {
            let name = String::from_utf8_lossy(args[1]);
            return Err(CommandError::other(format!(
                "ERR unknown subcommand or wrong number of arguments for '{name}'. Try CLUSTER HELP."
            )));
        }
        let slot = |text| number(text, 0..=SLOTS - 1).ok_or(CommandError::other("ERR Invalid or out of range slot"));
        let (first, last) = (slot(args[3])?, slot(args[4])?);
        if first > last {
            let text = format!("ERR Start slot number {first} is greater than end slot number {last}");
            return Err(CommandError::other(text));
        }
        Ok(Self { slots: first..=last, order: Order::Slot, limit: SLOTS.into() })
    }

    fn parse_order(args: Args<'_>) -> Result<Self, CommandError> {
        if !args.is(3, "key-count") {
            return Err(CommandError::other("ERR Unrecognized sort metric for ORDERBY."));
        }
        let (mut order, mut limit, mut index) = (None, None, 4);
        while index < args.len() {
            let is_repeated = match () {
                () if args.is(index, "asc") => order.replace(Order::FewestKeys).is_some(),
                () if args.is(index, "desc") => order.replace(Order::MostKeys).is_some(),
                () if args.is(index, "limit") && index + 1 < args.len() => {
                    index += 1;
                    let invalid = "ERR Limit has to lie in between 1 and 16384 (maximum number of slots).";
                    limit.replace(number(args[index], 1..=SLOTS).ok_or(CommandError::other(invalid))?).is_some()
                }
                () => return Err(CommandError::Syntax),
            };
            if is_repeated {
                return Err(CommandError::other("ERR Multiple filters of the same type are disallowed."));
            }
            index += 1;
        }
        let (order, limit) = (order.unwrap_or(Order::MostKeys), limit.map_or(DEFAULT_LIMIT, usize::from));
        Ok(Self { slots: 0..=SLOTS - 1, order, limit })
    }

    /// The client's reply, from the slots of each range and that range's reply.
    pub fn select(&self, ranges: impl Iterator<Item = (RangeInclusive<u16>, Reply)>) -> Reply {
        let mut counts: BTreeMap<i64, i64> = BTreeMap::new();
        for (slots, reply) in ranges {
            counts.extend(slots.filter(|slot| self.slots.contains(slot)).map(|slot| (slot.into(), 0)));
            let Reply::Array(numbers) = reply else { continue };
            for pair in numbers.chunks(2) {
                if let [Reply::Integer(slot), Reply::Integer(keys)] = pair {
                    counts.entry(*slot).and_modify(|count| *count = *keys);
                }
            }
        }
        let mut counts: Vec<(i64, i64)> = counts.into_iter().collect();
        match self.order {
            Order::Slot => {}
            Order::FewestKeys => counts.sort_by_key(|(_, keys)| *keys),
            Order::MostKeys => counts.sort_by_key(|(_, keys)| Reverse(*keys)),
        }
        let entry = |(slot, keys)| {
            Reply::Array(vec![Reply::Integer(slot), Reply::Map(vec![(Reply::text("key-count"), Reply::Integer(keys))])])
        };
        Reply::Array(counts.into_iter().take(self.limit).map(entry).collect())
    }
}

fn number(text: &[u8], allowed: RangeInclusive<u16>) -> Option<u16> {
    u16::try_from(resp::integer(text)?).ok().filter(|number| allowed.contains(number))
}

/// Replies with each slot that has keys, followed by their number.
fn count_by_slot(txn: &mut Txn<'_>, _: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    if txn.pinned_database().is_some() {
        return Err(CommandError::other("ERR a pinned database has no slots"));
    }
    let mut counts: BTreeMap<u16, i64> = BTreeMap::new();
    txn.keyspace().keys().for_each(|entry| *counts.entry(Slot::of_key(entry.key()).0).or_default() += 1);
    reply.array(2 * counts.len());
    counts.into_iter().flat_map(|(slot, keys)| [slot.into(), keys]).for_each(|number| reply.integer(number));
    Ok(())
}

pub(super) const SUBCOMMANDS: &[DataCommand] = &[DataCommand {
    name: "cluster|slot-stats",
    arity: -4,
    flags: Flags::LOADING.and(Flags::STALE),
    tips: &["nondeterministic_output", "request_policy:all_shards"],
    group: "cluster",
    since: "8.0.0",
    summary: "Returns the number of keys in each slot of a span, or in the fullest or emptiest slots.",
    complexity: "O(N) in the number of keys of the slots' ranges",
    work: DataWork::new(Route::Every(Join::Each), count_by_slot),
    ..DataCommand::DEFAULTS
}];
