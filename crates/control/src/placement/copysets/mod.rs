//! Places the ranges on few distinct chains, whatever the mesh's history (copysets; Cidon et al.,
//! USENIX ATC 2013). Each chain is a shard, so with fewer of them more commands share a batch, and
//! fewer sets of failures stop a key.
//!
//! The plan first decides how many ranges each chain gets, in a [`Table`], and then which ones
//! (`assign`). Up to eight equal drones form a `circle`, with one chain each. Any other table is
//! derived from the present one. The drones' heads are resized, and followers are then exchanged
//! along the cheapest `paths`. So a newcomer X typically turns a chain (a, b) into (a, X), and heads
//! a new chain (X, b) with ranges from all others.
//!
//! - Each drone heads its share to within one range. It holds its share to within one range too,
//!   or two where that saves chains or copies.
//! - Shares come first. A drone heads more chains than its limit if it needs more partners, as the
//!   only drone of a zone may.
//! - Planning the result again moves nothing.

mod assign;
mod circle;
mod paths;
mod table;
#[cfg(test)]
mod tests;

use keyval_types::NodeId;

use self::table::{Bounds, Chains, Rules, Table};
use super::quotas::Weights;
use super::{Draft, PlacementInput, sorted};

/// Up to this many drones, one chain each is enough. With more, each should head two, so that
/// several share the load and the repair of one that fails.
pub(super) const SMALL_MESH: usize = 8;

/// The most chains that a drone heads if all are equal, and with zones, shared hosts or weights.
const MAX_EQUAL_CHAINS: usize = 3;
const MAX_UNEQUAL_CHAINS: usize = 4;

/// The search is greedy, so it is repeated if its result has a flaw. The first attempts allow no slack in the shares.
/// An attempt takes longer the more drones there are, so a mesh gets this many divided by its drones.
const DRONE_ATTEMPTS: usize = 2_400;
const MAX_ATTEMPTS: usize = 60;
const EXACT_ATTEMPTS: usize = 2;

/// Like [`super::plan`].
pub(crate) fn plan_copysets(input: &PlacementInput) -> Vec<Vec<NodeId>> {
    let drones = sorted(&input.drones);
    if drones.is_empty() {
        return vec![Vec::new(); input.present.len()];
    }
    let weights = Weights::of(&drones);
    Draft::new(input, drones, &weights).complete_with_copysets(&weights)
}

impl Draft {
    /// Like [`Draft::complete`]. `weights` are those of the draft.
    pub(super) fn complete_with_copysets(mut self, weights: &Weights) -> Vec<Vec<NodeId>> {
        // There is no choice of followers.
        if self.factor == 1 || self.factor == self.drones.len() {
            return self.complete();
        }
        let rules = self.rules(weights, 0).with_slack();
        let mut table = Table::of(&rules, &self.ranges);
        if table.has_even_replicas() && !table.has_even_heads() {
            self.hand_over_surplus();
            table = Table::of(&rules, &self.ranges);
        }
        let is_circle = table.is_even() && table.most_chains() == 1;
        let circle = if is_circle { None } else { circle::best(&rules, &self.ranges) };
        let chains = match circle {
            Some(circle) => circle.chains(),
            None => self.settle(weights, &table),
        };
        let named = |chain: Vec<usize>| chain.into_iter().map(|drone| self.drones[drone].node).collect();
        assign::ranges_to_chains(&self.ranges, &chains).into_iter().map(named).collect()
    }

    /// An even table near the present one, with no surplus chain that another search would save.
    fn settle(&self, weights: &Weights, present: &Table<'_>) -> Chains {
        let mut best = if present.is_even() { present.chains() } else { self.search(weights, present) };
        loop {
            let table = Table::of_chains(present.rules, &best);
            if table.surplus_chains() == 0 {
                return best;
            }
            let next = self.search(weights, &table);
            if Table::of_chains(present.rules, &next).surplus_chains() >= table.surplus_chains() {
                return best;
            }
            best = next;
        }
    }

    /// Rebalances a table in several ways, until one meets the limit on chains and a join copies at most
    /// twice what the newcomers get. Otherwise returns the best.
    fn search(&self, weights: &Weights, start: &Table<'_>) -> Chains {
        let is_join = !start.is_even() && start.is_complete();
        let mut best: Option<((usize, usize), Chains)> = None;
        for attempt in 0..(DRONE_ATTEMPTS / self.drones.len()).clamp(EXACT_ATTEMPTS + 2, MAX_ATTEMPTS) {
            let rules = self.rules(weights, attempt);
            let rules = if attempt < EXACT_ATTEMPTS { rules } else { rules.with_slack() };
            let table = Table::of_chains(&rules, &start.chains()).rebalanced(attempt);
            let chains = table.chains();
            let copies = if is_join { assign::copies(&self.ranges, &chains) } else { 0 };
            let flaws = (table.surplus_chains(), copies.saturating_sub(2 * table.gain_over(start)));
            if flaws == (0, 0) {
                return chains;
            }
            if best.as_ref().is_none_or(|(least, _)| flaws < *least) {
                best = Some((flaws, chains));
            }
        }
        best.expect("there was an attempt").1
    }

    /// Each attempt begins at another point of the hash ring.
    fn rules(&self, weights: &Weights, attempt: usize) -> Rules {
        let count = self.drones.len();
        let (held, headed) = Bounds::of_drones(weights, &self.domains, self.factor, self.ranges.len());
        let are_equal = [&held, &headed].iter().all(|all| all.iter().all(|bounds| bounds.is_like(all[0])));
        let has_domains = self.domains.has_shared_host() || self.drones.iter().any(|drone| !drone.zone.is_empty());
        let mut is_listed = vec![false; count];
        let order = self.ring.walk(attempt).filter(|drone| !std::mem::replace(&mut is_listed[*drone], true)).collect();
        Rules {
            factor: self.factor,
            ranges: self.ranges.len(),
            domains: self.domains.clone(),
            held,
            headed,
            are_equal,
            wanted_chains: if count > SMALL_MESH { 2 } else { 1 },
            max_chains: if are_equal && !has_domains { MAX_EQUAL_CHAINS } else { MAX_UNEQUAL_CHAINS },
            order,
        }
    }
}
