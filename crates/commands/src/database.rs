//! `SELECT`, and the plan for a command in the selected database.
//!
//! A pinned database is planned like a sharded one with a single range, except that its keys need not share a slot. On the cluster
//! port, a command without keys still covers only what this node heads, because cluster clients send it to every node.

use bytes::Bytes;
use keyval_engine::commands::{Args, Call, KeyMap, arg_list};
use keyval_engine::resp::{self, ProtocolError};
use keyval_machines::dictionary::Dictionary;
use keyval_messages::client::{CommandArgsVec, Reply};
use keyval_types::{Database, FeatureLevel, RangeId};

use super::action::{CommandOutcome, ran};
use super::errors;
use super::fan_out::Reach;
use super::plan::{Plan, one, plan};
use super::spec::{Route, Spec, Work};
use super::view::{ConnectionState, View};

/// The ranges of the mesh, and those of a connection's database.
#[derive(Clone, Copy, Debug)]
pub struct Layout {
    /// The map of the selected database.
    pub map: KeyMap,
    /// The number of sharded ranges.
    pub sharded: usize,
    /// The number of ranges that exist, pinned ones included.
    pub total: usize,
    /// The selected database.
    pub database: Database,
    /// Whether the mesh has cross-range transactions.
    pub coordinates: bool,
}

impl Layout {
    /// The layout by a dictionary.
    pub fn of(dictionary: &Dictionary, database: Database) -> Self {
        let (sharded, total) = (dictionary.sharded_ranges(), dictionary.chains.len());
        let coordinates = dictionary.feature_level() >= FeatureLevel::CROSS_RANGE;
        Self { map: dictionary.key_map(database), sharded, total, database, coordinates }
    }

    /// The layout that a node assumes from its own settings, before it has a dictionary.
    pub fn assumed(sharded: usize, pin_zero: bool, database: Database) -> Self {
        Self {
            map: KeyMap::of_database(database, sharded, pin_zero),
            sharded,
            total: sharded,
            database,
            coordinates: true,
        }
    }

    /// The range that can run a command on the client port by itself, or else the database's spanning range. None for a command without
    /// keys that any range can run.
    pub(super) fn range_for(self, call: Call<'_>) -> Option<RangeId> {
        let mut ranges = call.keys().map(|key| self.map.range_of(key));
        let first = ranges.next();
        let spans = call.leaves_database(self.database)
            || call.leaves_slot(self.map)
            || !call.command.is_keyed() && !self.map.is_pinned()
            || ranges.any(|range| Some(range) != first);
        if spans { Some(self.database.spanning_range()) } else { first }
    }
}

/// SELECT index
pub(super) fn select(state: &mut ConnectionState, view: &View, arguments: &[Bytes]) -> CommandOutcome {
    ran(parse_index(&arguments[1]).and_then(|database| {
        if let Some(published) = view.published.as_ref().filter(|_| database != Database::ZERO) {
            let level = published.dictionary.require_feature_level(FeatureLevel::TRANSACTIONS);
            level.map_err(|why| Reply::error(format!("ERR database {database} {why}")))?;
        }
        state.database = database;
        Ok(Reply::ok())
    }))
}

fn parse_index(argument: &[u8]) -> Result<Database, Reply> {
    Ok(keyval_engine::commands::database_number(resp::integer(argument).ok_or_else(errors::not_an_integer)?)?)
}

/// Like [`plan`], in any database.
///
/// # Errors
/// The error reply, when the command cannot be run.
pub fn plan_in(spec: &Spec, arguments: CommandArgsVec, layout: Layout, reach: Reach<'_>) -> Result<Plan, Reply> {
    if let Some(range) = coordinated_range(spec, &arguments, layout, reach) {
        return Ok(one(spec, arguments, range));
    }
    match (spec.name, layout.map, reach) {
        ("flushall" | "mesh|stamps", ..) => plan(spec, arguments, layout.total, reach),
        ("mesh|follow", ..) => plan_follow(spec, arguments, layout),
        (_, KeyMap::Pinned(range), _) => plan_pinned(spec, arguments, range, reach),
        (_, KeyMap::Sharded(ranges), Reach::Mesh) => plan(spec, arguments, ranges, reach),
        (_, KeyMap::Sharded(ranges), Reach::Node(headed)) => {
            let sharded = &headed[..headed.partition_point(|range| usize::from(range.0) < ranges)];
            plan(spec, arguments, ranges, Reach::Node(sharded))
        }
    }
}

/// The range of a command whose keys need not share a slot or a database, because a coordinator can run it if no single range can.
fn coordinated_range(spec: &Spec, arguments: &[Bytes], layout: Layout, reach: Reach<'_>) -> Option<RangeId> {
    let Work::Data(route, command) = spec.work else { return None };
    if !layout.coordinates || arguments.len() > command.work.max_arguments {
        return None;
    }
    let args = arg_list(arguments);
    let call = Call { command, args: Args(&args) };
    match reach {
        Reach::Mesh if route == Route::Keys => layout.range_for(call),
        Reach::Node(_) if layout.map.shared_range(call.keys()).is_err() => None,
        _ => call.leaves_database(layout.database).then(|| layout.database.spanning_range()),
    }
}

fn plan_pinned(spec: &Spec, arguments: CommandArgsVec, range: RangeId, reach: Reach<'_>) -> Result<Plan, Reply> {
    let covered = usize::from(!matches!(reach, Reach::Node(headed) if !headed.contains(&range)));
    let single = match spec.work {
        Work::Data(Route::Keys, command) if arguments.len() > command.work.max_arguments => {
            return Err(ProtocolError::Words(command.work.max_arguments).reply());
        }
        Work::Data(Route::Keys, _) => return Ok(one(spec, arguments, range)),
        Work::Data(..) if spec.group == "cluster" => return Err(Reply::error("ERR a pinned database has no slots")),
        Work::Data(Route::Every(_) | Route::Scan, _) if covered == 0 => Reach::Node(&[]),
        Work::Data(..) => Reach::Mesh,
        _ => return plan(spec, arguments, 1, Reach::Node(&[range][..covered])),
    };
    let mut plan = plan(spec, arguments, 1, single)?;
    match &mut plan {
        Plan::One(request) => request.range = range,
        Plan::Many(requests, _) => requests.iter_mut().for_each(|request| request.range = range),
        _ => unreachable!("a data command is planned as requests"),
    }
    Ok(plan)
}

/// `MESH FOLLOW` names a slot, or any range as `range:N`. The selected database does not matter.
fn plan_follow(spec: &Spec, arguments: CommandArgsVec, layout: Layout) -> Result<Plan, Reply> {
    let Some(number) = arguments[2].strip_prefix(b"range:") else {
        // A tool that goes by slots would take its copy for complete.
        if layout.total > layout.sharded {
            return Err(Reply::error(
                "ERR this mesh has pinned databases, which only a newer keyval can back up or export",
            ));
        }
        return plan(spec, arguments, layout.sharded, Reach::Mesh);
    };
    let exists = |number: &i64| (0..layout.total as i64).contains(number);
    let number = resp::integer(number).filter(exists).ok_or_else(|| Reply::error("ERR there is no such range"))?;
    Ok(one(spec, arguments, RangeId(number as u16)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resolve;

    const ONE: RangeId = RangeId(16);

    /// The ranges that a command is sent to, in a mesh with 16 sharded ranges and databases 1 and 2.
    fn targets(line: &str, database: i64, reach: Reach<'_>) -> Result<Vec<u16>, Reply> {
        let arguments: CommandArgsVec = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        let layout = Layout { total: 18, ..Layout::assumed(16, false, Database::new(database).expect("a database")) };
        Ok(match plan_in(resolve(&arguments)?, arguments, layout, reach)? {
            Plan::One(request) => vec![request.range.0],
            Plan::Many(requests, _) => requests.iter().map(|request| request.range.0).collect(),
            other => panic!("{line}: {other:?}"),
        })
    }

    #[test]
    fn any_keys_of_a_pinned_database_go_to_its_range_on_both_ports() {
        for reach in [Reach::Mesh, Reach::Node(&[])] {
            for line in ["GET a", "RENAME a b", "MSET a 1 b 2", "MSETNX a 1 b 2", "DEL a b c"] {
                assert_eq!(targets(line, 1, reach), Ok(vec![ONE.0]), "{line}");
            }
            assert_eq!(targets("MSET a 1 b", 1, reach), Err(errors::wrong_number("mset")));
        }
        assert_eq!(targets("RENAME a b", 0, Reach::Mesh), Ok(vec![Database::ZERO.spanning_range().0]));
        assert_eq!(targets("RENAME a b", 0, Reach::Node(&[])), Err(errors::cross_slot()));
    }

    #[test]
    fn commands_without_keys_cover_the_selected_database_and_flushall_covers_all() {
        let headed = Reach::Node(&[RangeId(3), ONE]);
        for line in ["DBSIZE", "FLUSHDB", "SCAN 0"] {
            assert_eq!(targets(line, 0, Reach::Mesh), Ok((0..16).collect()), "{line}");
            assert_eq!(targets(line, 2, Reach::Mesh), Ok(vec![17]), "{line}");
            let on_cluster_port = [0, 1, 2].map(|database| targets(line, database, headed));
            assert_eq!(on_cluster_port, [Ok(vec![3]), Ok(vec![ONE.0]), Ok(Vec::new())], "{line}");
        }
        assert_eq!(targets("FLUSHALL", 1, Reach::Mesh), Ok((0..18).collect()));
        assert_eq!(targets("FLUSHALL", 2, headed), Ok(vec![3, ONE.0]));
    }

    #[test]
    fn follow_must_name_an_existing_range_once_there_are_pinned_ones() {
        assert!(targets("MESH FOLLOW 16383", 0, Reach::Mesh).is_err());
        assert_eq!(targets("MESH FOLLOW range:15", 1, Reach::Mesh), Ok(vec![15]));
        assert_eq!(targets("MESH FOLLOW range:17", 0, Reach::Mesh), Ok(vec![17]));
        assert!(targets("MESH FOLLOW range:18", 0, Reach::Mesh).is_err());
    }
}
