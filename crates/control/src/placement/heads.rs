//! Chooses each range's head. The current head stays unless its drone is over quota.

use std::collections::VecDeque;

use super::Draft;

impl Draft {
    /// Gives every range a head, and every drone its quota of heads.
    pub(super) fn assign_heads(&mut self) {
        self.hand_over_surplus();
        for drone in 0..self.drones.len() {
            self.release_surplus(drone);
        }
        for range in 0..self.ranges.len() {
            if self.ranges[range].head.is_none() {
                self.find_head(range);
            }
        }
    }

    /// Balances heads as far as possible with hand-overs alone, which move no data.
    pub(super) fn hand_over_surplus(&mut self) {
        if self.factor == 1 {
            return;
        }
        for drone in 0..self.drones.len() {
            while self.headed[drone] > self.quotas.headed[drone] && self.shift_head(drone) {}
        }
    }

    /// Unassigns the heads that a drone still has above its quota. Short runs of adjacent ranges go first, then the end of a longer
    /// one, so that both the kept and the released ranges form long runs, which keeps the clients' slot maps short.
    fn release_surplus(&mut self, drone: usize) {
        let mut surplus = self.headed[drone].saturating_sub(self.quotas.headed[drone]);
        if surplus == 0 {
            return;
        }
        let mut runs = self.runs_of(drone);
        runs.sort_by_key(|run| (run.len(), std::cmp::Reverse(run.start)));
        for run in runs {
            let taken = run.len().min(surplus);
            for range in run.end - taken..run.end {
                self.ranges[range].head = None;
                self.headed[drone] -= 1;
                // With a single replica, giving up the head means giving up the range.
                if self.factor == 1 {
                    self.remove_replica(range, drone);
                }
            }
            surplus -= taken;
        }
    }

    fn runs_of(&self, drone: usize) -> Vec<std::ops::Range<usize>> {
        let mut runs: Vec<std::ops::Range<usize>> = Vec::new();
        for (index, range) in self.ranges.iter().enumerate() {
            if range.head != Some(drone) {
                continue;
            }
            match runs.last_mut() {
                Some(run) if run.end == index => run.end += 1,
                _ => runs.push(index..index + 1),
            }
        }
        runs
    }

    fn find_head(&mut self, range: usize) {
        let drone = self.choose_head(range);
        self.ranges[range].head = Some(drone);
        self.headed[drone] += 1;
        if !self.ranges[range].holders.contains(&drone) {
            self.add_replica(range, drone);
        }
    }

    fn choose_head(&mut self, range: usize) -> usize {
        let lacks = |draft: &Self, drone: usize| draft.headed[drone] < draft.quotas.headed[drone];
        let has_room = |draft: &Self, drone: usize| lacks(draft, drone) && draft.held[drone] < draft.quotas.held[drone];
        if let Some(replica) = self.ranges[range].holders.iter().find(|drone| lacks(self, **drone)) {
            return *replica;
        }
        // A replica that already heads its quota of ranges may still head this one, if it can hand over another range.
        for replica in self.ranges[range].holders.clone() {
            if self.factor > 1 && self.shift_head(replica) {
                return replica;
            }
        }
        let neighbours = [range.checked_sub(1), Some(range + 1)].into_iter().flatten();
        let neighbours = neighbours.filter_map(|other| self.ranges.get(other)?.head);
        let traces = self.ranges[range].traces.iter().copied();
        if let Some(drone) = traces.chain(neighbours).find(|drone| has_room(self, *drone)) {
            return drone;
        }
        let proposed = |suits: &dyn Fn(usize) -> bool| self.ring.walk(range).find(|drone| suits(*drone));
        proposed(&|drone| has_room(self, drone))
            .or_else(|| proposed(&|drone| lacks(self, drone)))
            .expect("quotas add up to all ranges, so some drone is below its quota")
    }

    /// Shifts one head from `drone` to a drone below its quota, along a shortest path of hand-overs between replicas of the same
    /// range. Returns false if there is no such path.
    fn shift_head(&mut self, drone: usize) -> bool {
        let mut reached_by: Vec<Option<(usize, usize)>> = vec![None; self.drones.len()];
        let mut headed: Vec<Vec<usize>> = vec![Vec::new(); self.drones.len()];
        for (index, range) in self.ranges.iter().enumerate() {
            range.head.into_iter().for_each(|head| headed[head].push(index));
        }
        let mut queue = VecDeque::from([drone]);
        while let Some(from) = queue.pop_front() {
            for range in &headed[from] {
                for to in &self.ranges[*range].holders {
                    if *to == drone || reached_by[*to].is_some() {
                        continue;
                    }
                    reached_by[*to] = Some((from, *range));
                    if self.headed[*to] < self.quotas.headed[*to] {
                        self.hand_along(&reached_by, drone, *to);
                        return true;
                    }
                    queue.push_back(*to);
                }
            }
        }
        false
    }

    fn hand_along(&mut self, reached_by: &[Option<(usize, usize)>], first: usize, last: usize) {
        let mut to = last;
        while to != first {
            let (from, range) = reached_by[to].expect("the path was walked");
            self.ranges[range].head = Some(to);
            to = from;
        }
        self.headed[first] -= 1;
        self.headed[last] += 1;
    }
}
