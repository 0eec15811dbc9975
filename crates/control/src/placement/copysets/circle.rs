//! One chain for each of a few equal drones: a drone heads its chain, and the next ones in a circle follow it.

use std::cmp::Reverse;

use super::SMALL_MESH;
use super::table::{Rules, Table};
use crate::placement::Range;

/// The circle that keeps the most of the present replicas. None if the drones are too many or
/// unequal, or no circle keeps their zones and hosts apart.
pub(super) fn best<'a>(rules: &'a Rules, ranges: &[Range]) -> Option<Table<'a>> {
    let drones = rules.drones();
    if drones > SMALL_MESH || !rules.are_equal {
        return None;
    }
    // Two drones that share ranges should be near each other, and their head should come first.
    let mut affinity = vec![vec![0; drones]; drones];
    for Range { head, holders, .. } in ranges {
        for one in holders {
            for other in holders {
                affinity[*one][*other] += 2 + usize::from(*head == Some(*one));
            }
        }
    }
    let mut search = Search { rules, affinity, order: vec![0], best: None };
    search.extend();
    let (_, order) = search.best?;
    // The shares are rounded evenly along the circle, from the place that suits the present chains best.
    let present = Table::of(rules, ranges);
    let table_from = |first: usize| {
        let boundary = |place: usize| place * rules.ranges / drones;
        let mut table = Table::empty(rules);
        for place in 0..drones {
            let mut chain = order.iter().copied().cycle().skip(first + place).take(rules.factor);
            let head = chain.next().expect("a chain has a head");
            table.add(head, chain.collect(), boundary(place + 1) - boundary(place));
        }
        table
    };
    let kept = |table: &Table<'_>| (0..drones).map(|drone| table.held(drone).min(present.held(drone))).sum::<usize>();
    (0..drones).map(table_from).min_by_key(|table| Reverse(kept(table)))
}

/// Tries all orders that begin with drone 0.
struct Search<'a> {
    rules: &'a Rules,
    affinity: Vec<Vec<usize>>,
    order: Vec<usize>,
    best: Option<(usize, Vec<usize>)>,
}

impl Search<'_> {
    fn extend(&mut self) {
        let drones = self.rules.drones();
        if self.order.len() == drones
            && let Some(merit) = self.merit()
            && self.best.as_ref().is_none_or(|(best, _)| merit > *best)
        {
            self.best = Some((merit, self.order.clone()));
        }
        for drone in 0..drones {
            if !self.order.contains(&drone) {
                self.order.push(drone);
                self.extend();
                self.order.pop();
            }
        }
    }

    /// None if a chain has too many replicas in one zone or on one host.
    fn merit(&self) -> Option<usize> {
        let mut merit = 0;
        for (place, head) in self.order.iter().copied().enumerate() {
            let followers = (1..self.rules.factor).map(|step| self.order[(place + step) % self.order.len()]);
            if !self.rules.domains.may_join(head, followers.clone()) {
                return None;
            }
            merit += followers.map(|follower| self.affinity[head][follower]).sum::<usize>();
        }
        Some(merit)
    }
}
