//! The union, intersection and difference of sorted sets. A plain set is accepted as an input, with scores of 1.

use std::collections::BTreeSet;

use twox_hash::XxHash3_64;

use super::{CopiedMembers, GROW, SORTED_SET, write_members};
use crate::commands::{Args, CommandError, DataCommand, DataWork, KeyPlaces, MovableKeys, ReplyWriter, Txn};
use crate::keyspace::{Collection, Element, Kind};
use crate::values::sorted_set::{Scored, scored};
use keyval_resp::parse_double;

/// The limit on the total size of the inputs that repeat an earlier key. The stored data does not bound that work.
const MAX_REPEATED_MEMBERS: usize = 10_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::commands) enum Operation {
    Union,
    Intersection,
    Difference,
}

/// What a command does with the result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::commands) enum Output {
    Reply,
    Store,
    Count,
}

/// How the scores of a member in several inputs become one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::commands) enum Aggregate {
    Sum,
    Min,
    Max,
    /// The sum of the weights, whatever the scores.
    Count,
}

impl Aggregate {
    fn parse(name: &[u8]) -> Result<Self, CommandError> {
        let known = [("SUM", Self::Sum), ("MIN", Self::Min), ("MAX", Self::Max), ("COUNT", Self::Count)];
        let found = known.into_iter().find(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes()));
        found.map(|(_, aggregate)| aggregate).ok_or(CommandError::Syntax)
    }

    /// What a member with this score contributes from an input with this weight.
    pub fn weigh(self, weight: f64, score: f64) -> f64 {
        if self == Self::Count { weight } else { weight * score }
    }

    /// The result is never NaN unless `total` is.
    pub fn apply(self, total: f64, score: f64) -> f64 {
        match self {
            Self::Sum | Self::Count => zero_if_nan(total + score),
            Self::Min if score < total => score,
            Self::Max if score > total => score,
            Self::Min | Self::Max => total,
        }
    }
}

pub(in crate::commands) fn zero_if_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// A set, a sorted set or a missing key. Its scores are weighted, so they are NaN for zero times infinity.
#[derive(Clone, Copy)]
struct Input<'a> {
    collection: Option<Collection<'a>>,
    weight: f64,
    aggregate: Aggregate,
}

impl<'a> Input<'a> {
    fn len(self) -> usize {
        self.collection.map_or(0, Collection::len)
    }

    fn members(self) -> impl Iterator<Item = Scored<'a>> {
        let elements = self.collection.into_iter().flat_map(Collection::iter);
        elements.map(move |element| (element.subkey, self.weighted(element)))
    }

    fn score(self, member: &[u8]) -> Option<f64> {
        self.collection?.with_element(member, |element| self.weighted(element))
    }

    /// The members to which `score` gives a score.
    fn select(self, score: impl FnMut(Element<'_>) -> Option<f64>) -> Vec<Scored<'a>> {
        let mut members = Vec::new();
        if let Some(collection) = self.collection {
            collection.select(score, |element, score| members.push((element.subkey, score)));
        }
        members
    }

    fn is_compressed(self) -> bool {
        self.collection.is_some_and(Collection::is_compressed)
    }

    fn weighted(self, element: Element<'_>) -> f64 {
        let has_scores = self.collection.is_some_and(|collection| collection.kind() == Kind::SortedSet);
        if has_scores { self.aggregate.weigh(self.weight, scored(element).1) } else { self.weight }
    }
}

/// A parsed command with its inputs, of which there is at least one.
struct Request<'a> {
    operation: Operation,
    inputs: Vec<Input<'a>>,
    aggregate: Aggregate,
    with_scores: bool,
    limit: usize,
}

/// A parsed command without its data, for a coordinator that reads the inputs in pages.
pub(in crate::commands) struct Recipe<'a> {
    /// The keys and their weights, in the order of the arguments.
    pub inputs: Vec<(&'a [u8], f64)>,
    pub aggregate: Aggregate,
    pub with_scores: bool,
    pub limit: usize,
}

impl<'a> Recipe<'a> {
    /// Parses the command and checks the types of its inputs.
    pub fn parse(
        txn: &mut Txn<'_>,
        args: Args<'a>,
        operation: Operation,
        output: Output,
    ) -> Result<Self, CommandError> {
        let (Request { inputs, aggregate, with_scores, limit, .. }, keys) =
            Request::parse(txn, args, operation, output)?;
        let inputs = keys.iter().zip(inputs).map(|(key, input)| (*key, input.weight)).collect();
        Ok(Self { inputs, aggregate, with_scores, limit })
    }
}

impl<'a> Request<'a> {
    /// Parses the command, and puts its inputs in the order of evaluation.
    fn read(txn: &'a mut Txn<'_>, args: Args<'_>, operation: Operation, output: Output) -> Result<Self, CommandError> {
        let (mut request, keys) = Self::parse(txn, args, operation, output)?;
        check_repeats(keys.iter().zip(&request.inputs).map(|(key, input)| (*key, input.len())))?;
        if operation != Operation::Difference {
            // An intersection iterates over the smallest input. The order also decides how sums are rounded, as in Valkey.
            request.inputs.sort_by_key(|input| input.len());
        }
        Ok(request)
    }

    /// Parses the command and reads its inputs, whose keys it returns too. A wrong type is reported ahead of a wrong option.
    fn parse<'k>(
        txn: &'a mut Txn<'_>,
        args: Args<'k>,
        operation: Operation,
        output: Output,
    ) -> Result<(Self, &'k [&'k [u8]]), CommandError> {
        let count_index = if output == Output::Store { 2 } else { 1 };
        let key_count = parse_key_count(args, count_index)?;
        let (keys, options) = args.0[count_index + 1..].split_at_checked(key_count).ok_or(CommandError::Syntax)?;
        let aggregate = Aggregate::Sum;
        let collections = txn.read_all(keys, &[Kind::SortedSet, Kind::Set])?;
        let inputs = collections.into_iter().map(|collection| Input { collection, weight: 1.0, aggregate }).collect();
        let mut request = Self { operation, inputs, aggregate, with_scores: false, limit: usize::MAX };
        request.parse_options(options, output)?;
        if request.aggregate == Aggregate::Count {
            request.inputs.iter_mut().for_each(|input| input.aggregate = Aggregate::Count);
        }
        Ok((request, keys))
    }

    fn parse_options(&mut self, mut options: &[&[u8]], output: Output) -> Result<(), CommandError> {
        let combines_scores = self.operation != Operation::Difference && output != Output::Count;
        while let [name, values @ ..] = options {
            let is = |known: &str| name.eq_ignore_ascii_case(known.as_bytes());
            let mut used = 0;
            if is("WEIGHTS") && combines_scores && values.len() >= self.inputs.len() {
                self.parse_weights(values)?;
                used = self.inputs.len();
            } else if is("AGGREGATE") && combines_scores && !values.is_empty() {
                (self.aggregate, used) = (Aggregate::parse(values[0])?, 1);
            } else if is("LIMIT") && output == Output::Count && !values.is_empty() {
                (self.limit, used) = (parse_limit(Args(values))?, 1);
            } else if is("WITHSCORES") && output == Output::Reply {
                self.with_scores = true;
            } else {
                return Err(CommandError::Syntax);
            }
            options = &values[used..];
        }
        Ok(())
    }

    fn parse_weights(&mut self, weights: &[&[u8]]) -> Result<(), CommandError> {
        for (input, weight) in self.inputs.iter_mut().zip(weights) {
            input.weight =
                parse_double(weight).ok_or_else(|| CommandError::other("ERR weight value is not a float"))?;
        }
        Ok(())
    }

    /// The result, ordered by score and then by member.
    fn evaluate(&self) -> Vec<Scored<'a>> {
        let mut members: Vec<_> = match self.operation {
            Operation::Union => self.union(),
            Operation::Intersection => self.intersection(),
            Operation::Difference => self.difference(),
        };
        // Adding zero turns -0 into 0, which `total_cmp` would tell apart.
        members.sort_unstable_by(|a, b| (a.1 + 0.0).total_cmp(&(b.1 + 0.0)).then_with(|| a.0.cmp(b.0)));
        members
    }

    /// Sorts the members by hash, so that equal ones meet. The sort is stable, which keeps their
    /// scores in the order of the inputs.
    fn union(&self) -> Vec<Scored<'a>> {
        let mut totals: Vec<(u64, &[u8], f64)> = Vec::new();
        let mut distinct = self.inputs[0].len();
        for (index, input) in self.inputs.iter().enumerate().take_while(|_| !keyval_meter::is_exceeded()) {
            totals.reserve(input.len());
            totals.extend(
                input.members().map(|(member, score)| (XxHash3_64::oneshot(member), member, zero_if_nan(score))),
            );
            // Merging now and then bounds the memory if many inputs overlap.
            if totals.len() <= 4 * distinct && index + 1 < self.inputs.len() {
                continue;
            }
            totals.sort_by_key(|&(hash, member, _)| (hash, member));
            totals.dedup_by(|(hash, member, score), (first_hash, first, total)| {
                let is_repeated = hash == first_hash && member == first;
                if is_repeated {
                    *total = self.aggregate.apply(*total, *score);
                }
                is_repeated
            });
            distinct = totals.len();
        }
        totals.into_iter().map(|(_, member, total)| (member, total)).collect()
    }

    fn intersection(&self) -> Vec<Scored<'a>> {
        self.inputs[0].select(|element| self.common_score(element))
    }

    /// The combined score of an element of the first input, if all others have its member.
    fn common_score(&self, element: Element<'_>) -> Option<f64> {
        let add = |total, input: &Input<'_>| Some(self.aggregate.apply(total, input.score(element.subkey)?));
        self.inputs[1..].iter().try_fold(zero_if_nan(self.inputs[0].weighted(element)), add)
    }

    /// Merges the inputs that are much smaller than the first and probes the others, so that each costs in proportion to its size.
    fn difference(&self) -> Vec<Scored<'a>> {
        let first = self.inputs[0];
        let (smaller, larger): (Vec<Input<'a>>, Vec<_>) =
            self.inputs[1..].iter().partition(|input| input.len() < first.len() / 4 && !input.is_compressed());
        let excluded: BTreeSet<_> = smaller.into_iter().flat_map(Input::members).map(|(member, _)| member).collect();
        let is_kept =
            |member: &[u8]| !excluded.contains(member) && larger.iter().all(|input| input.score(member).is_none());
        first.select(|element| is_kept(element.subkey).then(|| first.weighted(element)))
    }
}

fn parse_key_count(args: Args<'_>, index: usize) -> Result<usize, CommandError> {
    usize::try_from(args.integer(index)?).ok().filter(|&count| count > 0).ok_or_else(|| {
        let name = String::from_utf8_lossy(args[0]).to_lowercase();
        CommandError::other(format!("ERR at least 1 input key is needed for '{name}' command"))
    })
}

/// Parses the first of `values` as a `LIMIT`, where 0 means none.
fn parse_limit(values: Args<'_>) -> Result<usize, CommandError> {
    match values.integer(0).map(usize::try_from) {
        Ok(Ok(0)) => Ok(usize::MAX),
        Ok(Ok(limit)) => Ok(limit),
        _ => Err(CommandError::other("ERR LIMIT can't be negative")),
    }
}

/// Takes the key and the size of each input.
pub(in crate::commands) fn check_repeats<'k>(
    inputs: impl Iterator<Item = (&'k [u8], usize)>,
) -> Result<(), CommandError> {
    let mut seen = BTreeSet::new();
    let repeated: usize = inputs.filter(|(key, _)| !seen.insert(*key)).map(|(_, len)| len).sum();
    if repeated > MAX_REPEATED_MEMBERS {
        let limit = MAX_REPEATED_MEMBERS;
        return Err(CommandError::other(format!(
            "ERR repeated input keys add more than {limit} members; name each key once"
        )));
    }
    Ok(())
}

/// ZUNION, ZINTER or ZDIFF numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM | MIN | MAX | COUNT] \[WITHSCORES\]
///
/// A difference takes neither `WEIGHTS` nor `AGGREGATE`.
fn combine(
    txn: &mut Txn<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    operation: Operation,
) -> Result<(), CommandError> {
    let request = Request::read(txn, args, operation, Output::Reply)?;
    write_members(reply, request.evaluate().into_iter(), request.with_scores);
    Ok(())
}

/// ZUNIONSTORE, ZINTERSTORE or ZDIFFSTORE destination numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM | MIN | MAX | COUNT]
fn store(
    txn: &mut Txn<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    operation: Operation,
) -> Result<(), CommandError> {
    let members: CopiedMembers = Request::read(txn, args, operation, Output::Store)?.evaluate().into_iter().collect();
    let event = match operation {
        Operation::Union => "zunionstore",
        Operation::Intersection => "zinterstore",
        Operation::Difference => "zdiffstore",
    };
    reply.count(members.store(txn, args[1], event));
    Ok(())
}

/// ZINTERCARD numkeys key [key ...] [LIMIT limit]
fn zintercard(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let request = Request::read(txn, args, Operation::Intersection, Output::Count)?;
    let is_common = |element: Element<'_>| request.common_score(element).is_some();
    reply.count(request.inputs[0].collection.map_or(0, |first| first.count_matching(request.limit, is_common)));
    Ok(())
}

const KEYS: MovableKeys = MovableKeys::Counted { at: 1 };
const STORE_KEYS: MovableKeys = MovableKeys::Counted { at: 2 };
const INTERSECTION_COST: &str = "O(M K log N) for K inputs with between M and N members";
const COMBINE: DataCommand = DataCommand {
    arity: -3,
    keys: KeyPlaces::NONE,
    since: "6.2.0",
    complexity: "O(N log N) in the total size of the inputs",
    ..SORTED_SET
};
const STORE: DataCommand = DataCommand {
    arity: -4,
    flags: GROW,
    keys: KeyPlaces::ONE,
    key_flags: &["OW", "update"],
    other_key_flags: &["RO", "access"],
    ..COMBINE
};

pub(in crate::commands) const COMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "zunion",
        summary: "Returns the members that are in any of the inputs.",
        work: DataWork::typed(|txn, args, reply| combine(txn, args, reply, Operation::Union)).with_keys(KEYS),
        ..COMBINE
    },
    DataCommand {
        name: "zinter",
        summary: "Returns the members that are in all inputs.",
        complexity: INTERSECTION_COST,
        work: DataWork::typed(|txn, args, reply| combine(txn, args, reply, Operation::Intersection)).with_keys(KEYS),
        ..COMBINE
    },
    DataCommand {
        name: "zdiff",
        summary: "Returns the members that are only in the first input.",
        work: DataWork::typed(|txn, args, reply| combine(txn, args, reply, Operation::Difference)).with_keys(KEYS),
        ..COMBINE
    },
    DataCommand {
        name: "zunionstore",
        since: "2.0.0",
        summary: "Stores the members that are in any of the inputs.",
        work: DataWork::typed(|txn, args, reply| store(txn, args, reply, Operation::Union)).with_keys(STORE_KEYS),
        ..STORE
    },
    DataCommand {
        name: "zinterstore",
        since: "2.0.0",
        summary: "Stores the members that are in all inputs.",
        complexity: INTERSECTION_COST,
        work: DataWork::typed(|txn, args, reply| store(txn, args, reply, Operation::Intersection))
            .with_keys(STORE_KEYS),
        ..STORE
    },
    DataCommand {
        name: "zdiffstore",
        summary: "Stores the members that are only in the first input.",
        work: DataWork::typed(|txn, args, reply| store(txn, args, reply, Operation::Difference)).with_keys(STORE_KEYS),
        ..STORE
    },
    DataCommand {
        name: "zintercard",
        since: "7.0.0",
        summary: "Counts the members that are in all inputs.",
        complexity: INTERSECTION_COST,
        work: DataWork::typed(zintercard).with_keys(KEYS),
        ..COMBINE
    },
];
