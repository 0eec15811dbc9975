//! Geo commands that store and read the positions of given members.

use super::{GEO, GROW, parse_point, parse_unit, write_distance, write_point};
use crate::commands::sorted_sets::members::{AddOptions, add};
use crate::commands::sorted_sets::read;
use crate::commands::{Args, CommandError, DataCommand, DataWork, ReplyWriter, Txn};
use crate::values::geo::Point;
use crate::values::sorted_set::SortedSet;

/// GEOADD key [NX | XX] \[CH\] longitude latitude member [longitude latitude member ...]
fn geoadd(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let mut options = AddOptions::default();
    let first = 2 + args[2..].iter().take_while(|name| options.accept_basic(name)).count();
    let rest = args.len() - first;
    if rest == 0 || !rest.is_multiple_of(3) || options.only_new && options.only_existing {
        return Err(CommandError::Syntax);
    }
    let parse = |index: usize| Ok((args[index + 2], parse_point(args, index)?.to_score()));
    let members = (first..args.len()).step_by(3).map(parse).collect::<Result<Vec<_>, CommandError>>()?;
    add(txn, args[1], &members, options, reply)
}

fn position(index: Option<SortedSet<'_>>, member: &[u8]) -> Option<Point> {
    index?.score(member).map(Point::from_score)
}

/// GEOPOS key [member ...]
fn geopos(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let index = read(txn, args[1])?;
    reply.array(args.len() - 2);
    for member in &args[2..] {
        match position(index, member) {
            Some(point) => write_point(reply, point),
            None => reply.null_array(),
        }
    }
    Ok(())
}

/// GEOHASH key [member ...]
fn geohash(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let index = read(txn, args[1])?;
    reply.array(args.len() - 2);
    for member in &args[2..] {
        match position(index, member) {
            Some(point) => reply.bulk(&point.to_geohash()),
            None => reply.null(),
        }
    }
    Ok(())
}

/// GEODIST key member member [M | KM | FT | MI]
fn geodist(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let unit = match args[4..] {
        [] => 1.0,
        [name] => parse_unit(name)?,
        _ => return Err(CommandError::Syntax),
    };
    let index = read(txn, args[1])?;
    match position(index, args[2]).zip(position(index, args[3])) {
        Some((from, to)) => write_distance(reply, from.distance(to) / unit),
        None => reply.null(),
    }
    Ok(())
}

pub(in crate::commands) const COMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "geoadd",
        arity: -5,
        flags: GROW,
        key_flags: &["RW", "update"],
        summary: "Sets the positions of members of a geo index.",
        work: DataWork::typed(geoadd),
        ..GEO
    },
    DataCommand {
        name: "geopos",
        arity: -2,
        summary: "Returns the positions of members.",
        work: DataWork::typed(geopos),
        ..GEO
    },
    DataCommand {
        name: "geohash",
        arity: -2,
        summary: "Returns the positions of members as standard geohashes.",
        work: DataWork::typed(geohash),
        ..GEO
    },
    DataCommand {
        name: "geodist",
        arity: -4,
        summary: "Measures the great-circle distance between two members.",
        work: DataWork::typed(geodist),
        ..GEO
    },
];
