//! How many ranges each chain has, and the rules that a plan must meet. Drones are indexes.

use std::cmp::Reverse;

use super::paths;
use crate::placement::Range;
use crate::placement::domains::Domains;
use crate::placement::quotas::{Quotas, Weights};

/// Shares are computed in so many parts of a range.
const RESOLUTION: usize = 1 << 16;

const MIN_SHARE_WITH_SLACK: usize = 12;

/// Each chain, head first and then in ascending order, with its number of ranges. Sorted.
pub(super) type Chains = Vec<(Vec<usize>, usize)>;

/// A drone's exact share of the ranges, and that rounded down and up.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    exact: f64,
    pub low: usize,
    pub high: usize,
}

impl Bounds {
    /// For each drone's replicas, and for its heads.
    pub fn of_drones(weights: &Weights, domains: &Domains, factor: usize, ranges: usize) -> (Vec<Self>, Vec<Self>) {
        let none = vec![0; weights.held.len()];
        let quotas = Quotas::new(weights, domains, factor, ranges * RESOLUTION, &none, &none);
        // A quota has been rounded three times, so it may be three parts off.
        let bounds = |parts: usize| Self {
            exact: parts as f64 / RESOLUTION as f64,
            low: (parts + 3) / RESOLUTION,
            high: parts.saturating_sub(3).div_ceil(RESOLUTION),
        };
        (quotas.held.into_iter().map(bounds).collect(), quotas.headed.into_iter().map(bounds).collect())
    }

    pub fn is_like(self, other: Self) -> bool {
        (self.exact - other.exact).abs() < 0.01
    }

    fn admits(self, count: usize) -> bool {
        (self.low..=self.high).contains(&count)
    }
}

#[derive(Debug)]
pub(super) struct Rules {
    pub factor: usize,
    pub ranges: usize,
    pub domains: Domains,
    pub held: Vec<Bounds>,
    pub headed: Vec<Bounds>,
    /// Whether all drones have the same shares.
    pub are_equal: bool,
    /// How many chains a drone should head, and how many it may.
    pub wanted_chains: usize,
    pub max_chains: usize,
    /// The drones in the order of the hash ring, which decides between equal candidates.
    pub order: Vec<usize>,
}

impl Rules {
    /// Lets each drone hold one range more or fewer, unless its share is so small that this would matter.
    pub fn with_slack(mut self) -> Self {
        for bounds in self.held.iter_mut().filter(|bounds| bounds.low >= MIN_SHARE_WITH_SLACK) {
            bounds.low -= 1;
            bounds.high += 1;
        }
        self
    }

    pub fn drones(&self) -> usize {
        self.held.len()
    }
}

/// One chain of a head.
#[derive(Clone, Debug)]
pub(super) struct Row {
    /// The other replicas, in ascending order. If some are missing, the row has *vacancies*.
    pub followers: Vec<usize>,
    /// Never zero.
    pub ranges: usize,
    /// How many ranges the chain has now. Further ones can still be changed without a further copy.
    pub present: usize,
}

#[derive(Clone, Debug)]
pub(super) struct Table<'a> {
    pub rules: &'a Rules,
    /// By head.
    rows: Vec<Vec<Row>>,
    held: Vec<usize>,
    headed: Vec<usize>,
}

impl<'a> Table<'a> {
    pub fn empty(rules: &'a Rules) -> Self {
        let drones = rules.drones();
        Self { rules, rows: vec![Vec::new(); drones], held: vec![0; drones], headed: vec![0; drones] }
    }

    /// The present chains, without the replicas that the factor or the domains do not allow.
    pub fn of(rules: &'a Rules, ranges: &[Range]) -> Self {
        let mut table = Self::empty(rules);
        for Range { head, holders, .. } in ranges {
            let Some(head) = *head else { continue };
            let mut followers = Vec::new();
            for drone in holders.iter().copied() {
                if followers.len() + 1 < rules.factor
                    && rules.domains.may_join(drone, followers.iter().copied().chain([head]))
                {
                    followers.push(drone);
                }
            }
            table.add(head, followers, 1);
        }
        table
    }

    pub fn of_chains(rules: &'a Rules, chains: &Chains) -> Self {
        let mut table = Self::empty(rules);
        chains.iter().for_each(|(chain, ranges)| table.add(chain[0], chain[1..].to_vec(), *ranges));
        table
    }

    pub fn rows(&self, head: usize) -> &[Row] {
        &self.rows[head]
    }

    pub fn held(&self, drone: usize) -> usize {
        self.held[drone]
    }

    pub fn has_vacancy(&self, row: &Row) -> bool {
        row.followers.len() + 1 < self.rules.factor
    }

    pub fn add(&mut self, head: usize, mut followers: Vec<usize>, ranges: usize) {
        followers.sort_unstable();
        self.headed[head] += ranges;
        followers.iter().chain([&head]).for_each(|drone| self.held[*drone] += ranges);
        match self.rows[head].iter_mut().find(|row| row.followers == followers) {
            Some(row) => row.ranges += ranges,
            None if ranges > 0 => self.rows[head].push(Row { followers, ranges, present: 0 }),
            None => {}
        }
    }

    pub fn remove(&mut self, head: usize, followers: &[usize], ranges: usize) {
        self.headed[head] -= ranges;
        followers.iter().chain([&head]).for_each(|drone| self.held[*drone] -= ranges);
        let row = self.rows[head].iter_mut().find(|row| row.followers == followers).expect("the head has the chain");
        row.ranges -= ranges;
        self.rows[head].retain(|row| row.ranges > 0);
    }

    /// Whether every range has all its replicas.
    pub fn is_complete(&self) -> bool {
        self.held.iter().sum::<usize>() == self.rules.factor * self.rules.ranges
    }

    pub fn has_even_replicas(&self) -> bool {
        self.is_complete() && self.rules.held.iter().zip(&self.held).all(|(bounds, count)| bounds.admits(*count))
    }

    pub fn has_even_heads(&self) -> bool {
        self.rules.headed.iter().zip(&self.headed).all(|(bounds, count)| bounds.admits(*count))
    }

    pub fn is_even(&self) -> bool {
        self.has_even_replicas() && self.has_even_heads()
    }

    pub fn most_chains(&self) -> usize {
        self.rows.iter().map(Vec::len).max().unwrap_or(0)
    }

    pub fn surplus_chains(&self) -> usize {
        self.rows.iter().map(|rows| rows.len().saturating_sub(self.rules.max_chains)).sum()
    }

    /// How many replicas the drones have gained that had less than half of their shares in an earlier table.
    pub fn gain_over(&self, earlier: &Self) -> usize {
        let newcomers = (0..self.held.len()).filter(|drone| 2 * earlier.held[*drone] < self.held[*drone]);
        newcomers.map(|drone| self.held[drone] - earlier.held[drone]).sum()
    }

    pub fn chains(&self) -> Chains {
        let chain = |head: usize, row: &Row| [&[head], &row.followers[..]].concat();
        let mut chains: Chains = self.rows_of(|_| true).map(|(head, row)| (chain(head, row), row.ranges)).collect();
        chains.sort_unstable();
        chains
    }

    /// An even table near this one. A drone with too many chains keeps its largest, and fewer of them in some attempts.
    pub fn rebalanced(mut self, attempt: usize) -> Self {
        let max_chains = self.rules.max_chains;
        for head in 0..self.rules.drones() {
            let rows = &mut self.rows[head];
            rows.iter_mut().for_each(|row| row.present = row.ranges);
            rows.sort_by_key(|row| Reverse(row.ranges));
            if rows.len() > max_chains {
                let dropped = rows[max_chains - 1 - attempt % max_chains..].to_vec();
                for row in dropped {
                    self.remove(head, &row.followers, row.ranges);
                }
            }
        }
        if attempt % 2 == 1 {
            self.borrow_followers((self.rules.wanted_chains + attempt / 2 % 3).min(max_chains));
        }
        self.resize_heads();
        paths::fill_shares(&mut self);
        self
    }

    /// Gives each drone without a chain some that resemble present ones. Their followers then have too
    /// many replicas, so ranges that they hold already make way, which saves copies.
    fn borrow_followers(&mut self, chains: usize) {
        let rules = self.rules;
        let mut models: Vec<Vec<usize>> = Vec::new();
        for head in rules.order.iter().copied() {
            let largest = self.rows[head].first().filter(|row| !self.has_vacancy(row));
            models.extend(largest.map(|row| [&row.followers[..], &[head]].concat()));
        }
        for head in rules.order.iter().copied() {
            let is_new = self.rows[head].is_empty();
            for part in (0..chains).filter(|_| is_new) {
                let Some(model) = models.pop() else { return };
                let mut followers = Vec::new();
                for drone in model {
                    let replicas = followers.iter().copied().chain([head]);
                    if followers.len() + 1 < rules.factor && rules.domains.may_join(drone, replicas) {
                        followers.push(drone);
                    }
                }
                self.add(head, followers, (rules.headed[head].low + part) / chains);
            }
        }
    }

    /// Gives each drone its share of the heads, one range at a time.
    fn resize_heads(&mut self) {
        let Rules { headed: bounds, ranges, .. } = self.rules;
        let drones = || 0..bounds.len();
        for head in drones() {
            while self.headed[head] > bounds[head].high {
                self.shrink(|drone| drone == head);
            }
            while self.headed[head] < bounds[head].low {
                self.grow(|drone| drone == head);
            }
        }
        while self.headed.iter().sum::<usize>() != *ranges {
            let headed = self.headed.clone();
            if headed.iter().sum::<usize>() > *ranges {
                self.shrink(|drone| headed[drone] > bounds[drone].low);
            } else {
                self.grow(|drone| headed[drone] < bounds[drone].high);
            }
        }
    }

    /// By how many replicas the drones of a chain exceed their shares together. A vacancy has yet to be copied, so it counts for more
    /// than any drone could.
    fn overload(&self, head: usize, row: &Row) -> i64 {
        let of_drone = |drone: &usize| self.held[*drone] as f64 - self.rules.held[*drone].exact;
        let vacancies = self.rules.factor - 1 - row.followers.len();
        let ranges = row.followers.iter().chain([&head]).map(of_drone).sum::<f64>();
        ((ranges + (2 * vacancies * self.rules.ranges) as f64) * 8.0) as i64
    }

    fn rows_of(&self, is_head: impl Fn(usize) -> bool) -> impl Iterator<Item = (usize, &Row)> {
        let heads = self.rules.order.iter().copied().filter(move |drone| is_head(*drone));
        heads.flat_map(|head| self.rows[head].iter().map(move |row| (head, row)))
    }

    fn shrink(&mut self, is_head: impl Fn(usize) -> bool) {
        let fullest = self.rows_of(is_head).max_by_key(|(head, row)| (self.overload(*head, row), Reverse(row.ranges)));
        let (head, row) = fullest.expect("a drone above its share heads a chain");
        self.remove(head, &row.followers.clone(), 1);
    }

    fn grow(&mut self, is_head: impl Fn(usize) -> bool) {
        let emptiest =
            self.rows_of(&is_head).min_by_key(|(head, row)| (self.overload(*head, row), Reverse(row.ranges)));
        let (head, followers) = match emptiest {
            Some((head, row)) => (head, row.followers.clone()),
            None => (*self.rules.order.iter().find(|drone| is_head(**drone)).expect("the shares add up"), Vec::new()),
        };
        self.add(head, followers, 1);
    }
}
