//! The geo commands, and the arguments and replies that their files share.

pub(super) mod positions;
mod query;
pub(super) mod search;

use super::{Args, CommandError, DataCommand, Flags, KeyPlaces, ReplyWriter};
use crate::values::geo::Point;

/// Parses the longitude at `index` and the latitude after it.
fn parse_point(args: Args<'_>, index: usize) -> Result<Point, CommandError> {
    let (longitude, latitude) = (args.double(index)?, args.double(index + 1)?);
    Some(Point { longitude, latitude })
        .filter(|point| point.is_valid())
        .ok_or_else(|| CommandError::other(format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}")))
}

/// The length of the named unit in meters.
fn parse_unit(name: &[u8]) -> Result<f64, CommandError> {
    let units = [("M", 1.0), ("KM", 1000.0), ("FT", 0.3048), ("MI", 1609.34)];
    let found = units.into_iter().find(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes()));
    found
        .map(|(_, meters)| meters)
        .ok_or_else(|| CommandError::other("ERR unsupported unit provided. please use M, KM, FT, MI"))
}

/// Writes a longitude and a latitude with up to 17 decimals.
fn write_point(reply: &mut ReplyWriter<'_>, point: Point) {
    reply.array(2);
    for angle in [point.longitude, point.latitude] {
        reply.decimal(format!("{angle:.17}").trim_end_matches('0').trim_end_matches('.'));
    }
}

/// Writes a distance with four decimals. It is a string in RESP3 too.
fn write_distance(reply: &mut ReplyWriter<'_>, distance: f64) {
    let scaled = (distance * 10_000.0).round_ties_even() as u64;
    reply.bulk(format!("{}.{:04}", scaled / 10_000, scaled % 10_000).as_bytes());
}

const GROW: Flags = Flags::WRITE.and(Flags::DENYOOM);

/// The defaults of the family's entries: a read of one key.
const GEO: DataCommand = DataCommand {
    group: "geo",
    flags: Flags::READONLY,
    keys: KeyPlaces::ONE,
    key_flags: &["RO", "access"],
    categories: &["geo"],
    since: "3.2.0",
    complexity: "O(log N) per given member, where N is the size of the index",
    ..DataCommand::DEFAULTS
};
