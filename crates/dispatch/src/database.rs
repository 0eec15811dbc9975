//! `SELECT`, and the plan for a command in the selected database.
//!
//! A pinned database is planned like a sharded one with a single range, except that its keys need not share a slot. On the cluster
//! port, a command without keys still covers only the ranges of this primary, because cluster clients send it to every node.
//!
//! A command on all keys of database 0 carries the version of the key groups, so that a head can refuse a plan that misses a range.

use std::collections::BTreeSet;

use bytes::Bytes;
use keyval_dictionary::Dictionary;
use keyval_engine::commands::groups::{GroupTable, Locator, ScanOrder};
use keyval_engine::commands::scan::Scan;
use keyval_engine::commands::{Args, Call, KeyMap, arg_list};
use keyval_faults::planted::{self, Bug};
use keyval_messages::client::{CommandArgs, CommandArgsVec, Reply};
use keyval_messages::follow::parse_range_name;
use keyval_messages::request::RangeRequest;
use keyval_resp::{self as resp, ProtocolError};
use keyval_types::{Address, Database, FeatureLevel, RangeId};

use super::action::{CommandOutcome, ran};
use super::atomic::Atomic;
use super::errors;
use super::fan_out::{Reach, Step};
use super::key_walk::KeyWalk;
use super::own_slots::OwnSlots;
use super::plan::{Plan, one, plan, plan_by, scan};
use super::runs::Runs;
use super::slot_walk::{SlotWalk, Task};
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
}

impl Layout {
    /// The layout by a dictionary.
    pub fn of(dictionary: &Dictionary, database: Database) -> Self {
        let (sharded, total) = (dictionary.sharded_ranges(), dictionary.chains.len());
        Self { map: dictionary.key_map(database), sharded, total, database }
    }

    /// The layout that a node assumes from its own settings, before it has a dictionary.
    pub fn assumed(sharded: usize, pin_zero: bool, database: Database) -> Self {
        Self { map: KeyMap::of_database(database, sharded, pin_zero), sharded, total: sharded, database }
    }
}

/// SELECT index
pub(super) fn select(state: &mut ConnectionState, _view: &View, arguments: &[Bytes]) -> CommandOutcome {
    ran(parse_index(&arguments[1]).map(|database| {
        state.database = database;
        Reply::ok()
    }))
}

fn parse_index(argument: &[u8]) -> Result<Database, Reply> {
    Ok(keyval_engine::commands::database_number(resp::integer(argument).ok_or_else(errors::not_an_integer)?)?)
}

/// Plans the commands of a connection by its database's ranges and the mesh's key groups.
#[derive(Clone, Copy, Debug)]
pub struct Planner<'a> {
    /// The ranges of the selected database.
    pub layout: Layout,
    /// The key groups, from the same dictionary. None while the node is joining.
    pub table: Option<&'a GroupTable>,
}

/// All that the plan of a command on all keys depends on.
#[derive(Clone, Copy, Debug)]
pub struct Planning<'a> {
    /// Knows the ranges.
    pub planner: Planner<'a>,
    /// Which of them the command covers.
    pub reach: Reach<'a>,
    /// Which of them share a request.
    pub runs: Runs<'a>,
}

impl Planning<'_> {
    /// Plans a command.
    ///
    /// # Errors
    /// The error reply, when the command cannot be run.
    pub fn plan(self, spec: &Spec, arguments: CommandArgsVec) -> Result<Plan, Reply> {
        let is_atomic = matches!(spec.work, Work::Data(Route::Every(_), _) | Work::Walk(_))
            && matches!(spec.name, "keys" | "dbsize" | "flushdb" | "flushall")
            && self.reach.is_mesh()
            && !self.runs.has_damage()
            && !planted::is(Bug::ShardsApart);
        if is_atomic {
            return self.plan_atomic(spec, arguments);
        }
        match self.reach {
            Reach::Node { losses, .. } if spec.name == "scan" && self.is_widened(&arguments, losses) => {
                let ranges: Vec<RangeId> = (0..self.planner.layout.total as u16).map(RangeId).collect();
                Planning { reach: Reach::Node { ranges: &ranges, losses }, ..self }.plan_in_parts(spec, arguments)
            }
            _ => self.plan_in_parts(spec, arguments),
        }
    }

    /// Whether a primary's `SCAN` must cover all slots, because it may have lost some since the scan began.
    fn is_widened(self, arguments: &[Bytes], losses: u64) -> bool {
        let cursor = Scan::parse(Args(&arg_list(arguments))).map_or(0, |scan| scan.cursor);
        ScanOrder::for_primary(self.planner.locator(), self.planner.departures(), losses, cursor).1
    }

    /// Sends the command's parts only as probes, if it has several.
    fn plan_atomic(self, spec: &Spec, arguments: CommandArgsVec) -> Result<Plan, Reply> {
        let probes = match self.plan_in_parts(spec, arguments.clone())? {
            Plan::Many(requests, _) if requests.len() > 1 => {
                let words = CommandArgs::from(vec![Bytes::from_static(b"DBSIZE")]);
                requests.into_iter().map(|it| RangeRequest { words: words.clone(), write: false, ..it }).collect()
            }
            Plan::Walk(mut walk) => match walk.begin(0) {
                Step::Send(scans) => scans,
                Step::Reply(_) => unreachable!("a database has a range"),
            },
            plan => return Ok(plan),
        };
        let to = Address::Coordinator(self.planner.layout.database);
        let transaction = RangeRequest::command(to, arguments.into(), spec.writes());
        Ok(Plan::Walk(Box::new(KeyWalk::atomic(Atomic::new(probes, transaction)))))
    }

    fn plan_in_parts(self, spec: &Spec, arguments: CommandArgsVec) -> Result<Plan, Reply> {
        let Self { planner, reach, runs } = self;
        if planner.version() == 0 || !planner.may_become_stale(spec) {
            return planner.route(spec, arguments, reach, runs);
        }
        let goes_by_slots = matches!(spec.name, "dbsize" | "keys" | "scan" | "flushdb" | "flushall");
        match (reach, planner.table.filter(|table| goes_by_slots && !table.groups().is_empty())) {
            (Reach::Node { ranges, losses }, Some(table)) => {
                planner.plan_own_slots(spec, arguments, ranges, losses, table)
            }
            _ => planner.plan_versioned(spec, arguments, reach, runs),
        }
    }
}

impl<'a> Planner<'a> {
    /// The planner for a layout, and the dictionary that it follows from.
    pub fn new(layout: Layout, dictionary: Option<&'a Dictionary>) -> Self {
        Self { layout, table: dictionary.map(|dictionary| &**dictionary.groups()) }
    }

    /// Finds the ranges of the selected database's keys.
    #[inline]
    pub fn locator(self) -> Locator<'a> {
        self.table.map_or(self.layout.map.into(), |table| Locator::new(self.layout.map, table))
    }

    /// The version of the key groups.
    pub fn version(self) -> u64 {
        self.table.map_or(0, GroupTable::version)
    }

    /// Whether a command concerns all keys of database 0, or of one of its slots. It must be planned again if a head has another version
    /// of the key groups.
    #[inline]
    pub fn may_become_stale(self, spec: &Spec) -> bool {
        matches!(spec.work, Work::Data(Route::Every(_) | Route::Scan | Route::Slot, _) | Work::Walk(_))
            && (self.layout.database == Database::ZERO && spec.name != "swapdb" || spec.name == "flushall")
    }

    /// Like [`plan`], in any database and with the key groups.
    ///
    /// # Errors
    /// The error reply, when the command cannot be run.
    pub fn plan_command(self, spec: &Spec, arguments: CommandArgsVec, reach: Reach<'_>) -> Result<Plan, Reply> {
        Planning { planner: self, reach, runs: Runs::NONE }.plan(spec, arguments)
    }

    /// Plans a command on the cluster port for the keys of its slots, including those in groups.
    fn plan_own_slots(
        self,
        spec: &Spec,
        arguments: CommandArgsVec,
        own: &[RangeId],
        losses: u64,
        table: &GroupTable,
    ) -> Result<Plan, Reply> {
        let ungrouped: Vec<RangeId> = own.iter().copied().filter(|range| table.of_range(*range).is_none()).collect();
        let Some(slots) = OwnSlots::new(self.layout.sharded, own) else {
            return self.plan_versioned(spec, arguments, Reach::Node { ranges: &ungrouped, losses }, Runs::NONE);
        };
        let pattern = arguments.get(1).cloned();
        let ranges = if spec.name == "scan" { slots.ranges_with(table) } else { ungrouped };
        let reach = Reach::Node { ranges: &ranges, losses };
        let (task, whole) = match (spec.name, self.plan_versioned(spec, arguments, reach, Runs::NONE)?) {
            ("scan", Plan::Walk(mut walk)) => {
                walk.keep_slots(slots);
                return Ok(Plan::Walk(walk));
            }
            ("keys", _) => (Task::List(pattern, BTreeSet::new()), None),
            ("dbsize", _) if table.is_moving() => return Ok(Plan::One(slots.count_request())),
            ("dbsize", Plan::Many(requests, merge)) => (Task::Count(0), Some((requests, merge))),
            (_, Plan::Many(requests, merge)) => (Task::Delete, Some((requests, merge))),
            _ => unreachable!("a command on all keys of a sharded database has a request for each range"),
        };
        Ok(Plan::Walk(Box::new(KeyWalk::by_slots(SlotWalk::new(task, slots, table, whole)))))
    }

    /// Plans a command that [may become stale](Self::may_become_stale), in a mesh that has had groups.
    fn plan_versioned(
        self,
        spec: &Spec,
        arguments: CommandArgsVec,
        reach: Reach<'_>,
        runs: Runs<'_>,
    ) -> Result<Plan, Reply> {
        let version = self.version();
        let mut plan = self.route(spec, arguments, reach, runs)?;
        match &mut plan {
            Plan::One(request) => request.groups = version,
            Plan::Many(requests, _) => {
                let of_zero = requests.iter_mut().filter(|request| self.database_of(request.range()) == Database::ZERO);
                of_zero.for_each(|request| request.groups = version);
            }
            Plan::Walk(walk) => walk.set_version(version),
            Plan::Connection | Plan::Mesh => {}
        }
        Ok(plan)
    }

    fn departures(self) -> u64 {
        self.table.filter(|_| self.layout.database == Database::ZERO).map_or(0, GroupTable::departures)
    }

    pub(super) fn database_of(self, range: RangeId) -> Database {
        range.pinned_database(self.layout.sharded).unwrap_or_default()
    }

    fn route(self, spec: &Spec, arguments: CommandArgsVec, reach: Reach<'_>, runs: Runs<'_>) -> Result<Plan, Reply> {
        if let Some(to) = self.coordinated_address(spec, &arguments, reach) {
            return Ok(one(spec, arguments, to));
        }
        let (layout, locator) = (self.layout, self.locator());
        match (spec.name, layout.map) {
            ("flushall", _) => {
                // The range of a new group may not exist yet.
                let last_group = self.table.and_then(|table| table.groups().last());
                let total = last_group.map_or(0, |group| usize::from(group.range.0) + 1).max(layout.total);
                plan_by(spec, arguments, KeyMap::Sharded(total).into(), reach, runs)
            }
            ("mesh|stamps", _) => plan(spec, arguments, layout.total, reach),
            ("mesh|follow", _) => plan_follow(spec, arguments, self),
            ("scan", _) => scan(arguments, locator, self.departures(), reach, runs),
            (_, KeyMap::Pinned(range)) => plan_pinned(spec, arguments, range, reach),
            (_, KeyMap::Sharded(_)) => plan_by(spec, arguments, locator, reach, runs),
        }
    }

    /// The address of a command whose keys need not share a slot or a database, because a coordinator can run it if no single range can.
    fn coordinated_address(self, spec: &Spec, arguments: &[Bytes], reach: Reach<'_>) -> Option<Address> {
        let (Work::Data(route, command), layout) = (spec.work, self.layout) else { return None };
        if arguments.len() > command.work.max_arguments {
            return None;
        }
        let args = arg_list(arguments);
        let call = Call { command, args: Args(&args) };
        // The patterns of a `SORT` may stay within its key's slot, and yet leave that key's group.
        let leaves_group = || call.leaves_slot(self.locator()) && !call.leaves_slot(layout.map.into());
        match reach {
            Reach::Mesh if route == Route::Keys => self.address_for(call),
            Reach::Node { .. } if layout.map.shared_range(call.keys()).is_err() => None,
            _ => (call.leaves_database(layout.database) || leaves_group())
                .then_some(Address::Coordinator(layout.database)),
        }
    }

    /// The range that can run a command on the client port by itself, or else the coordinator. None for a command without
    /// keys that any range can run.
    pub(super) fn address_for(self, call: Call<'_>) -> Option<Address> {
        let (locator, database) = (self.locator(), self.layout.database);
        let mut ranges = call.keys().map(|key| locator.range_of(key));
        let first = ranges.next();
        let spans = call.leaves_database(database)
            || call.leaves_slot(locator)
            || !call.command.is_keyed() && !locator.is_pinned()
            || ranges.any(|range| Some(range) != first);
        if spans {
            Some(Address::Coordinator(database))
        } else {
            first.or_else(|| call.group_of_arguments(locator)).map(Address::Range)
        }
    }
}

fn plan_pinned(spec: &Spec, arguments: CommandArgsVec, range: RangeId, reach: Reach<'_>) -> Result<Plan, Reply> {
    let single = match spec.work {
        Work::Data(Route::Keys, command) if arguments.len() > command.work.max_arguments => {
            return Err(ProtocolError::Words(command.work.max_arguments).reply());
        }
        Work::Data(Route::Keys, _) => return Ok(one(spec, arguments, range)),
        Work::Data(..) if spec.group == "cluster" => return Err(Reply::error("ERR a pinned database has no slots")),
        Work::Data(Route::Every(_), _) if !reach.covers(range) => Reach::of(&[]),
        Work::Data(..) => Reach::Mesh,
        _ => return plan_by(spec, arguments, KeyMap::Pinned(range).into(), reach, Runs::NONE),
    };
    let mut plan = plan(spec, arguments, 1, single)?;
    match &mut plan {
        Plan::One(request) => request.to = range.into(),
        Plan::Many(requests, _) => requests.iter_mut().for_each(|request| request.to = range.into()),
        _ => unreachable!("a data command is planned as requests"),
    }
    Ok(plan)
}

/// `MESH FOLLOW` names a range together with the tool's feature level. The selected database does not matter.
fn plan_follow(spec: &Spec, arguments: CommandArgsVec, planner: Planner<'_>) -> Result<Plan, Reply> {
    let Some((_, range)) = parse_range_name(&arguments[2]).filter(|(level, _)| *level >= FeatureLevel::OLDEST_LIVE)
    else {
        return Err(Reply::error("ERR upgrade this tool: this mesh needs keyval 0.7.0 or later to copy its data"));
    };
    if usize::from(range.0) >= planner.layout.total {
        return Err(Reply::error("ERR there is no such range"));
    }
    Ok(one(spec, arguments, range))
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
        Ok(match (Planner { layout, table: None }).plan_command(resolve(&arguments)?, arguments, reach)? {
            Plan::One(request) => vec![request.to.id().0],
            Plan::Many(requests, _) => requests.iter().map(|request| request.to.id().0).collect(),
            Plan::Walk(mut walk) => match walk.begin(0) {
                Step::Send(requests) => requests.iter().map(|request| request.to.id().0).collect(),
                Step::Reply(_) => Vec::new(),
            },
            other => panic!("{line}: {other:?}"),
        })
    }

    #[test]
    fn any_keys_of_a_pinned_database_go_to_its_range_on_both_ports() {
        for reach in [Reach::Mesh, Reach::of(&[])] {
            for line in ["GET a", "RENAME a b", "MSET a 1 b 2", "MSETNX a 1 b 2", "DEL a b c"] {
                assert_eq!(targets(line, 1, reach), Ok(vec![ONE.0]), "{line}");
            }
            assert_eq!(targets("MSET a 1 b", 1, reach), Err(errors::wrong_number("mset")));
        }
        assert_eq!(targets("RENAME a b", 0, Reach::Mesh), Ok(vec![Address::Coordinator(Database::ZERO).id().0]));
        assert_eq!(targets("RENAME a b", 0, Reach::of(&[])), Err(errors::cross_slot()));
    }

    #[test]
    fn commands_without_keys_cover_the_selected_database_and_flushall_covers_all() {
        let headed = Reach::of(&[RangeId(3), ONE]);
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
    fn follow_must_name_an_existing_range_and_a_supported_level() {
        assert_eq!(targets("MESH FOLLOW level:13:15", 1, Reach::Mesh), Ok(vec![15]));
        assert_eq!(targets("MESH FOLLOW level:99:17", 0, Reach::Mesh), Ok(vec![17]));
        assert_eq!(targets("MESH FOLLOW level:13:18", 0, Reach::Mesh), Err(Reply::error("ERR there is no such range")));
        for name in ["0", "range:1", "any:1", "level:12:1", "level:13", "level:x:1"] {
            let refusal = targets(&format!("MESH FOLLOW {name}"), 0, Reach::Mesh).unwrap_err();
            assert!(matches!(refusal, Reply::Error(why) if why.contains("upgrade this tool")), "{name}");
        }
    }
}
