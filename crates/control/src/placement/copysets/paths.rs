//! Fills the vacancies of a table, and brings each drone to its share of the replicas. Heads stay.
//!
//! An *exchange* replaces one follower of a chain, or a vacancy, by another drone in some of the
//! chain's ranges. A path of exchanges takes replicas from a drone that has too many to one that has
//! too few, and leaves the drones in between as they were. Dijkstra's algorithm finds the path that
//! copies the least for each replica that it shifts, and adds the fewest chains.

use super::table::{Row, Table};

/// What a path costs besides its copies, so that one long step is preferred to many short ones.
const PATH_COST: f64 = 1.0;
/// What a further chain costs, in copies. The limit on chains is exceeded only if no other path exists.
const CHAIN_COST: f64 = 1.5;
/// The cost for each range of changing a copy that is only planned.
const UNMADE_COST: f64 = 0.25;
/// The cost for each range of leaving a drone with fewer chains than it should have.
const CROWDING_COST: f64 = 0.5;

/// A drone, or None for a vacancy.
type Follower = Option<usize>;

/// The best known way to take replicas to one drone.
#[derive(Clone, Copy, Debug)]
struct Path {
    /// The last exchange: the head, the index of its row, and the follower that is replaced.
    last: Option<(usize, usize, Follower)>,
    /// How many ranges each exchange changes.
    ranges: usize,
    /// The cost of each of those.
    copies: f64,
    added: Chains,
    /// What would be added with fewer ranges, because a row that is now replaced whole would stay.
    added_if_fewer: Chains,
}

/// The chains that a path adds.
#[derive(Clone, Copy, Debug, Default)]
struct Chains {
    beyond_limit: i32,
    beyond_wanted: i32,
}

impl Path {
    fn starting_with(ranges: usize) -> Self {
        Self { last: None, ranges, copies: 0.0, added: Chains::default(), added_if_fewer: Chains::default() }
    }

    fn limited_to(self, ranges: usize) -> Self {
        if ranges < self.ranges { Self { ranges, added: self.added_if_fewer, ..self } } else { self }
    }

    fn cost(&self) -> (i32, f64) {
        let fixed = PATH_COST + CHAIN_COST * f64::from(self.added.beyond_wanted);
        (self.added.beyond_limit, self.copies + fixed / self.ranges as f64)
    }

    fn is_better_than(&self, other: Option<&Self>) -> bool {
        other.is_none_or(|other| self.cost() < other.cost())
    }
}

pub(super) fn fill_shares(table: &mut Table<'_>) {
    loop {
        let bounds = &table.rules.held;
        let drones = || 0..bounds.len();
        let is_any_short = drones().any(|drone| table.held(drone) < bounds[drone].low);
        let is_any_over = drones().any(|drone| table.held(drone) > bounds[drone].high);
        let has_vacancy = drones().any(|head| table.rows(head).iter().any(|row| table.has_vacancy(row)));
        if !(is_any_short || is_any_over || has_vacancy) {
            return;
        }
        let spare = |drone: usize| match table.held(drone).saturating_sub(bounds[drone].low) {
            _ if has_vacancy || is_any_over && table.held(drone) <= bounds[drone].high => 0,
            spare => spare,
        };
        let room = |drone: usize| bounds[drone].high.saturating_sub(table.held(drone));
        let needed = |drone: usize| if table.held(drone) < bounds[drone].low { room(drone) } else { 0 };
        let search = |room: &dyn Fn(usize) -> usize| Search::new(table, has_vacancy, spare).run(room);
        let found = if is_any_short { search(&needed) } else { None }
            .or_else(|| if has_vacancy || is_any_over { search(&room) } else { None })
            // The shares cannot be met. Exceeding one is better than leaving a range with too few replicas.
            .or_else(|| if has_vacancy { search(&|_| 1) } else { None });
        let Some((exchanges, ranges)) = found else { return };
        for (head, old, new) in exchanges {
            table.remove(head, &old, ranges);
            table.add(head, new, ranges);
        }
    }
}

/// A head, and the followers before and after an exchange.
type Exchange = (usize, Vec<usize>, Vec<usize>);

struct Search<'a> {
    table: &'a Table<'a>,
    /// For each drone, and last for the vacancies.
    paths: Vec<Option<Path>>,
    is_final: Vec<bool>,
}

impl<'a> Search<'a> {
    /// `spare` is how many replicas a drone may give up.
    fn new(table: &'a Table<'a>, has_vacancy: bool, spare: impl Fn(usize) -> usize) -> Self {
        let ranges = (0..table.rules.drones()).map(spare).chain([usize::from(has_vacancy) * table.rules.ranges]);
        let paths: Vec<_> = ranges.map(|ranges| (ranges > 0).then(|| Path::starting_with(ranges))).collect();
        Self { table, is_final: vec![false; paths.len()], paths }
    }

    fn index(&self, follower: Follower) -> usize {
        follower.unwrap_or(self.table.rules.drones())
    }

    /// The exchanges of the best path to a drone with room, and the number of their ranges.
    fn run(mut self, room: &dyn Fn(usize) -> usize) -> Option<(Vec<Exchange>, usize)> {
        let mut best: Option<(Path, usize)> = None;
        while let Some((from, path)) = self.next_open() {
            if !path.is_better_than(best.as_ref().map(|(best, _)| best)) {
                break;
            }
            for head in self.table.rules.order.iter().copied() {
                for (index, row) in self.table.rows(head).iter().enumerate() {
                    let has_follower = from.map_or(self.table.has_vacancy(row), |it| row.followers.contains(&it));
                    if has_follower && !self.uses_head(path, head) {
                        self.extend(Path { last: Some((head, index, from)), ..path }, room, &mut best);
                    }
                }
            }
        }
        let (mut path, mut to) = best?;
        let ranges = path.ranges;
        let mut exchanges = Vec::new();
        while let Some((head, index, from)) = path.last {
            let old = self.table.rows(head)[index].followers.clone();
            let new = old.iter().copied().filter(|drone| Some(*drone) != from).chain([to]).collect();
            exchanges.push((head, old, new));
            to = self.index(from);
            path = self.paths[to].expect("a path was extended from there");
        }
        Some((exchanges, ranges))
    }

    fn next_open(&mut self) -> Option<(Follower, Path)> {
        let mut next: Option<(Follower, Path)> = None;
        for follower in self.table.rules.order.iter().copied().map(Some).chain([None]) {
            let index = self.index(follower);
            if let Some(path) = self.paths[index].filter(|_| !self.is_final[index])
                && path.is_better_than(next.as_ref().map(|(_, path)| path))
            {
                next = Some((follower, path));
            }
        }
        let index = self.index(next?.0);
        self.is_final[index] = true;
        next
    }

    /// A path changes a head's rows only once, because each exchange is judged by the rows as they are.
    fn uses_head(&self, mut path: Path, head: usize) -> bool {
        while let Some((used, _, from)) = path.last {
            if used == head {
                return true;
            }
            path = self.paths[self.index(from)].expect("a path was extended from there");
        }
        false
    }

    /// Tries each drone as the new follower of the path's last exchange.
    fn extend(&mut self, path: Path, room: &dyn Fn(usize) -> usize, best: &mut Option<(Path, usize)>) {
        let table = self.table;
        let (head, index, from) = path.last.expect("the path has an exchange");
        let rows = table.rows(head);
        let row = &rows[index];
        let kept = || row.followers.iter().copied().filter(move |drone| Some(*drone) != from);
        // The head's other chains that one exchange can reach, each with its new follower.
        let as_sibling = |other: &'a Row| {
            let mut new = other.followers.iter().filter(|drone| kept().all(|it| it != **drone));
            let to = *new.next()?;
            (new.next().is_none() && other.followers.len() == kept().count() + 1).then_some((to, other))
        };
        let siblings: Vec<(usize, &Row)> = rows.iter().filter_map(as_sibling).collect();
        let to_new_chain = self.with_exchange(path, row, None);
        // Each head starts at its own place on the ring, so that they choose different followers.
        let order = &table.rules.order;
        let start = order.iter().position(|drone| *drone == head).expect("the ring has every drone");
        for to in order[start..].iter().chain(&order[..start]).copied() {
            if Some(to) == from || self.is_final[to] || !table.rules.domains.may_join(to, kept().chain([head])) {
                continue;
            }
            let sibling = siblings.iter().find(|(drone, _)| *drone == to);
            let extended = sibling.map_or(to_new_chain, |(_, sibling)| self.with_exchange(path, row, Some(sibling)));
            if let room @ 1.. = room(to)
                && extended.limited_to(room).is_better_than(best.as_ref().map(|(best, _)| best))
            {
                *best = Some((extended.limited_to(room), to));
            }
            if extended.is_better_than(self.paths[to].as_ref()) {
                self.paths[to] = Some(extended);
            }
        }
    }

    /// Adds the cost of the path's last exchange. It changes `row`, into `sibling` if the head has the new chain already.
    fn with_exchange(&self, path: Path, row: &Row, sibling: Option<&Row>) -> Path {
        let rules = self.table.rules;
        let (head, _, from) = path.last.expect("the path has an exchange");
        let chains = self.table.rows(head).len();
        // A chain should have no more than about its even part of the head's ranges.
        let most = (rules.headed[head].high * 9 / 8).div_ceil(rules.wanted_chains);
        let mut path = path.limited_to(row.ranges.min(if from.is_none() { most } else { usize::MAX }));
        let is_crowded = path.ranges + sibling.map_or(0, |sibling| sibling.ranges) > most;
        path.copies += if from.is_some() && row.ranges >= row.present + path.ranges { UNMADE_COST } else { 1.0 };
        path.copies += if is_crowded && chains <= rules.wanted_chains { CROWDING_COST } else { 0.0 };
        if sibling.is_none() {
            let add = |added: &mut Chains| {
                added.beyond_limit += i32::from(chains >= rules.max_chains);
                added.beyond_wanted += i32::from(chains >= rules.wanted_chains);
            };
            add(&mut path.added_if_fewer);
            if path.ranges < row.ranges {
                add(&mut path.added);
            }
        }
        path
    }
}
