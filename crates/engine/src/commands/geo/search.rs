//! Geo commands that find the members in an area.

use std::ops::{Bound, Range};

use super::query::{Form, Options, Order, Query, Syntax};
use super::{GEO, GROW, write_distance, write_point};
use crate::commands::sorted_sets::{CopiedMembers, read};
use crate::commands::{Args, Call, CommandError, DataCommand, DataWork, KeyPlaces, MovableKeys, ReplyWriter, Txn};
use crate::keyspace::Collection;
use crate::values::geo::{Point, Shape};
use crate::values::sorted_set::{Interval, Scored, SortedSet};

/// The limit on a polygon's vertices times the members near it, each of which is tested against every edge.
const MAX_EDGE_TESTS: usize = 1_000_000_000;

/// A part of a search tests about this many edges of a polygon.
const EDGE_TESTS_PER_PART: usize = 1 << 18;

#[derive(Clone, Copy, Debug)]
struct Match<'a> {
    member: &'a [u8],
    score: f64,
    /// From the center, in the query's unit.
    distance: f64,
}

impl<'a> Match<'a> {
    /// The member with the score that a destination gets.
    fn stored(self, options: Options<'_>) -> Scored<'a> {
        (self.member, if options.stores_distance { self.distance } else { self.score })
    }
}

/// Every command of this file.
fn search(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>, form: Form) -> Result<(), CommandError> {
    let index = read(txn, args[form.source_index()])?;
    let query = Query::parse(args, form, index)?;
    let mut matches = index.map_or(Ok(Vec::new()), |index| find(index, &query))?;
    arrange(&mut matches, query.options);
    if let Some(destination) = query.options.destination {
        let members: CopiedMembers = matches.into_iter().map(|found| found.stored(query.options)).collect();
        reply.count(members.store(txn, destination, event(form)));
    } else {
        reply.array(matches.len());
        matches.into_iter().for_each(|found| write_match(reply, found, query.options));
    }
    Ok(())
}

fn event(form: Form) -> &'static str {
    if form.syntax == Syntax::Search { "geosearchstore" } else { "georadiusstore" }
}

/// The ranks of the members near the shape.
fn candidates(index: SortedSet<'_>, query: &Query<'_>) -> Result<Vec<Range<usize>>, CommandError> {
    let interval =
        |scores: Range<u64>| Interval::Scores(Bound::Included(scores.start as f64), Bound::Excluded(scores.end as f64));
    let covering = query.shape.covering_scores(query.center);
    let candidates: Vec<_> = covering.into_iter().map(|scores| index.ranks(interval(scores))).collect();
    check_cost(&query.shape, candidates.iter().map(Range::len).sum())?;
    Ok(candidates)
}

fn match_of<'a>((member, score): Scored<'a>, query: &Query<'_>) -> Option<Match<'a>> {
    let meters = query.shape.distance_if_inside(query.center, Point::from_score(score))?;
    Some(Match { member, score, distance: meters / query.unit })
}

/// The members in the shape, in the order of the index.
fn find<'a>(index: SortedSet<'a>, query: &Query<'_>) -> Result<Vec<Match<'a>>, CommandError> {
    let candidates = candidates(index, query)?.into_iter().flat_map(|ranks| index.range(ranks));
    let matches = candidates.filter_map(|candidate| match_of(candidate, query));
    let wanted = query.options.count.filter(|_| query.options.takes_any);
    Ok(matches.take(wanted.unwrap_or(usize::MAX)).collect())
}

fn check_cost(shape: &Shape, candidates: usize) -> Result<(), CommandError> {
    match shape {
        Shape::Polygon(vertices) if vertices.len().saturating_mul(candidates) > MAX_EDGE_TESTS => {
            let most = MAX_EDGE_TESTS / candidates;
            Err(CommandError::other(format!(
                "ERR the polygon has too many vertices for {candidates} nearby members; use at most {most}"
            )))
        }
        _ => Ok(()),
    }
}

/// Applies the order and the count. A count without `ANY` selects the nearest members unless an order is given.
fn arrange(matches: &mut Vec<Match<'_>>, options: Options<'_>) {
    let implied = (options.count.is_some() && !options.takes_any).then_some(Order::NearestFirst);
    let Some(order) = options.order.or(implied) else { return };
    let compare = |a: &Match<'_>, b: &Match<'_>| {
        let by_distance = a.distance.total_cmp(&b.distance);
        let by_distance = if order == Order::FarthestFirst { by_distance.reverse() } else { by_distance };
        by_distance.then_with(|| a.member.cmp(b.member))
    };
    if let Some(count) = options.count.filter(|&count| count < matches.len()) {
        matches.select_nth_unstable_by(count, compare);
        matches.truncate(count);
    }
    matches.sort_unstable_by(compare);
}

fn write_match(reply: &mut ReplyWriter<'_>, found: Match<'_>, options: Options<'_>) {
    if options.details() > 0 {
        reply.array(1 + options.details());
    }
    reply.bulk(found.member);
    if options.with_distance {
        write_distance(reply, found.distance);
    }
    if options.with_hash {
        reply.integer(found.score as i64);
    }
    if options.with_position {
        write_point(reply, Point::from_score(found.score));
    }
}

/// What a coordinator knows of a search that can store, without the index.
pub(in crate::commands) struct Storing<'a> {
    pub source: &'a [u8],
    /// None also if the call is malformed.
    pub destination: Option<&'a [u8]>,
    pub event: &'static str,
    pub keep: Keep,
}

/// Which of the matches a search stores.
pub(in crate::commands) enum Keep {
    /// Up to this many, in the order of the index.
    First(usize),
    /// Up to this many with the lowest priorities.
    Best(usize),
}

impl<'a> Storing<'a> {
    pub fn of(call: Call<'a>) -> Self {
        let form = storing_form(call);
        let options = Query::parse(call.args, form, None).map(|query| query.options).unwrap_or_default();
        let keep = match options.count {
            Some(count) if !options.takes_any => Keep::Best(count),
            count => Keep::First(count.unwrap_or(usize::MAX)),
        };
        Self { source: call.args.0[form.source_index()], destination: options.destination, event: event(form), keep }
    }
}

fn storing_form(call: Call<'_>) -> Form {
    writing(match call.command.name {
        "georadius" => Syntax::Radius,
        "georadiusbymember" => Syntax::RadiusByMember,
        _ => Syntax::Search,
    })
}

/// The result of searching some of the members near a shape.
#[derive(Default)]
pub(in crate::commands) struct PartialSearch<'a> {
    /// The number of all members near the shape.
    pub candidates: usize,
    pub examined: usize,
    /// Each member with the score to store, and with its priority for [`Keep::Best`].
    pub matches: Vec<(Scored<'a>, f64)>,
}

/// Runs a search that stores on the candidates after the first `skip`, until it has examined `count` or matched `bytes`.
pub(in crate::commands) fn search_part<'a>(
    call: Call<'_>,
    index: Option<Collection<'a>>,
    mut skip: usize,
    count: usize,
    mut bytes: usize,
) -> Result<PartialSearch<'a>, CommandError> {
    let query = Query::parse(call.args, storing_form(call), index.map(SortedSet))?;
    let (Some(index), options) = (index.map(SortedSet), query.options) else { return Ok(PartialSearch::default()) };
    let all = candidates(index, &query)?;
    let edges = if let Shape::Polygon(vertices) = &query.shape { vertices.len() } else { 1 };
    let remaining = all.iter().flat_map(|ranks| {
        let skipped = skip.min(ranks.len());
        skip -= skipped;
        index.range(ranks.start + skipped..ranks.end)
    });
    let (mut examined, mut matches) = (0, Vec::new());
    let wanted = options.count.filter(|_| options.takes_any).unwrap_or(usize::MAX);
    for candidate in remaining.take(count.min(EDGE_TESTS_PER_PART.div_ceil(edges))) {
        examined += 1;
        if let Some(found) = match_of(candidate, &query) {
            bytes = bytes.saturating_sub(found.member.len());
            matches.push(found);
        }
        if bytes == 0 || matches.len() == wanted {
            break;
        }
    }
    if options.count.is_some() && !options.takes_any {
        arrange(&mut matches, options);
    }
    let sign = if options.order == Some(Order::FarthestFirst) { -1.0 } else { 1.0 };
    let matches = matches.into_iter().map(|found| (found.stored(options), sign * found.distance)).collect();
    Ok(PartialSearch { candidates: all.iter().map(Range::len).sum(), examined, matches })
}

const fn reading(syntax: Syntax) -> Form {
    Form { syntax, writes: false }
}

const fn writing(syntax: Syntax) -> Form {
    Form { syntax, writes: true }
}

const SEARCH: DataCommand =
    DataCommand { complexity: "O(log N + K + M log M) for N members, K of them near the area and M in it", ..GEO };

pub(in crate::commands) const COMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "geosearch",
        arity: -7,
        since: "6.2.0",
        summary: "Returns the members in a circle, box or polygon.",
        work: DataWork::typed(|txn, args, reply| search(txn, args, reply, reading(Syntax::Search))),
        ..SEARCH
    },
    DataCommand {
        name: "geosearchstore",
        arity: -8,
        flags: GROW,
        keys: KeyPlaces { first: 1, last: 2, step: 1 },
        key_flags: &["OW", "update"],
        other_key_flags: &["RO", "access"],
        since: "6.2.0",
        summary: "Stores the members in a circle, box or polygon.",
        work: DataWork::typed(|txn, args, reply| search(txn, args, reply, writing(Syntax::Search))),
        ..SEARCH
    },
    DataCommand {
        name: "georadius",
        arity: -6,
        flags: GROW,
        other_key_flags: &["OW", "update"],
        summary: "Returns or stores the members near a position.",
        work: DataWork::typed(|txn, args, reply| search(txn, args, reply, writing(Syntax::Radius)))
            .with_keys(MovableKeys::GeoStore { from: 6 }),
        ..SEARCH
    },
    DataCommand {
        name: "georadius_ro",
        arity: -6,
        since: "3.2.10",
        summary: "Returns the members near a position.",
        work: DataWork::typed(|txn, args, reply| search(txn, args, reply, reading(Syntax::Radius))),
        ..SEARCH
    },
    DataCommand {
        name: "georadiusbymember",
        arity: -5,
        flags: GROW,
        other_key_flags: &["OW", "update"],
        summary: "Returns or stores the members near a member.",
        work: DataWork::typed(|txn, args, reply| search(txn, args, reply, writing(Syntax::RadiusByMember)))
            .with_keys(MovableKeys::GeoStore { from: 5 }),
        ..SEARCH
    },
    DataCommand {
        name: "georadiusbymember_ro",
        arity: -5,
        since: "3.2.10",
        summary: "Returns the members near a member.",
        work: DataWork::typed(|txn, args, reply| search(txn, args, reply, reading(Syntax::RadiusByMember))),
        ..SEARCH
    },
];
