//! Quotas: how many ranges each drone should hold and head.
//!
//! Quotas follow the weights, but a range never has two replicas on one drone or, given enough of them, in one
//! zone or on one host. What a full drone, host or zone cannot take is divided among the others.

use super::Drone;
use super::domains::Domains;

/// How many ranges each drone should hold and head.
pub(super) struct Quotas {
    pub held: Vec<usize>,
    pub headed: Vec<usize>,
}

/// Each drone's relative share of the replicas and of the heads. No weight is zero.
pub(super) struct Weights {
    pub held: Vec<u64>,
    pub headed: Vec<u64>,
}

impl Weights {
    /// The drones' own weights.
    pub fn of(drones: &[Drone]) -> Self {
        let held: Vec<u64> = drones.iter().map(|drone| drone.weight.max(1).into()).collect();
        Self { headed: held.clone(), held }
    }
}

impl Quotas {
    /// Computes each drone's quotas from its weight. `held` and `headed` are the numbers of ranges that each drone holds and heads
    /// now. Fractional quotas are rounded towards them, to avoid moves.
    pub fn new(
        weights: &Weights,
        domains: &Domains,
        factor: usize,
        ranges: usize,
        held: &[usize],
        headed: &[usize],
    ) -> Self {
        let claim = |drones: &[usize], copies: usize| Claim {
            weight: drones.iter().map(|drone| weights.held[*drone]).sum(),
            max: copies * ranges,
            present: drones.iter().map(|drone| held[*drone]).sum(),
        };
        let mut held_quotas = vec![0; held.len()];
        let zones: Vec<Claim> = domains.zones.iter().map(|hosts| claim(&hosts.concat(), domains.room(hosts))).collect();
        for (zone, share) in domains.zones.iter().zip(apportion(factor * ranges, &zones)) {
            let hosts: Vec<Claim> = zone.iter().map(|host| claim(host, host.len().min(domains.host_copies))).collect();
            for (host, share) in zone.iter().zip(apportion(share, &hosts)) {
                let drones: Vec<Claim> = host.iter().map(|drone| claim(&[*drone], 1)).collect();
                for (drone, share) in host.iter().zip(apportion(share, &drones)) {
                    held_quotas[*drone] = share;
                }
            }
        }
        let part =
            |drone: usize| Claim { weight: weights.headed[drone], max: held_quotas[drone], present: headed[drone] };
        let parts: Vec<Claim> = (0..held.len()).map(part).collect();
        Self { headed: apportion(ranges, &parts), held: held_quotas }
    }
}

/// A drone, host or zone among which ranges are divided.
struct Claim {
    weight: u64,
    max: usize,
    present: usize,
}

/// Divides `total` by weight into integers that respect each part's maximum and are within one of the exact share. Parts that
/// already have more than their rounded-down share are rounded up first.
fn apportion(total: usize, parts: &[Claim]) -> Vec<usize> {
    assert!(parts.iter().map(|part| part.max).sum::<usize>() >= total, "the maximums add up to less than the total");
    let mut shares: Vec<Option<usize>> = vec![None; parts.len()];
    // Cap the parts whose share reaches their maximum. That raises the other shares, so repeat until none does.
    let (rest, weight) = loop {
        let open = || (0..parts.len()).filter(|index| shares[*index].is_none());
        let rest = total - shares.iter().flatten().sum::<usize>();
        let weight: u64 = open().map(|index| parts[index].weight).sum();
        let exact = |part: &Claim| u128::from(part.weight) * rest as u128;
        let full: Vec<usize> =
            open().filter(|p| exact(&parts[*p]) >= parts[*p].max as u128 * u128::from(weight)).collect();
        if full.is_empty() {
            break (rest, u128::from(weight));
        }
        full.into_iter().for_each(|index| shares[index] = Some(parts[index].max));
    };
    let exact = |index: usize| u128::from(parts[index].weight) * rest as u128;
    let mut open: Vec<usize> = (0..parts.len()).filter(|index| shares[*index].is_none()).collect();
    let floor = |index: usize| (exact(index) / weight) as usize;
    let remainder = rest - open.iter().map(|index| floor(*index)).sum::<usize>();
    open.sort_by_key(|index| {
        let has_it = parts[*index].present > floor(*index);
        (!has_it, std::cmp::Reverse(exact(*index) % weight), *index)
    });
    // A part whose share is an integer is never rounded up.
    let (uneven, even): (Vec<usize>, Vec<usize>) = open.into_iter().partition(|index| exact(*index) % weight != 0);
    for (rank, index) in uneven.into_iter().enumerate() {
        shares[index] = Some(floor(index) + usize::from(rank < remainder));
    }
    even.into_iter().for_each(|index| shares[index] = Some(floor(index)));
    shares.into_iter().map(|share| share.expect("every part is decided")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shares(total: usize, parts: &[(u64, usize, usize)]) -> Vec<usize> {
        let part =
            |(weight, max, present): &(u64, usize, usize)| Claim { weight: *weight, max: *max, present: *present };
        apportion(total, &parts.iter().map(part).collect::<Vec<_>>())
    }

    #[test]
    fn shares_follow_weights_up_to_each_maximum() {
        assert_eq!(shares(1024, &[(100, 1024, 0), (100, 1024, 0), (200, 1024, 0)]), [256, 256, 512]);
        assert_eq!(shares(10, &[(1, 10, 0), (1, 10, 0), (1, 10, 4)]), [3, 3, 4]);
        assert_eq!(shares(2048, &[(1000, 1024, 0), (1, 1024, 0), (1, 1024, 0)]), [1024, 512, 512]);
        assert_eq!(shares(0, &[(1, 10, 3)]), [0]);
    }

    #[test]
    fn zones_are_kept_apart_where_there_are_enough() {
        let drone = |node: u64, zone: &str| Drone {
            node: keyval_types::NodeId(node),
            weight: 1,
            zone: zone.into(),
            host: String::new(),
        };
        let two = [drone(1, "a"), drone(2, "b"), drone(3, "b"), drone(4, "b")];
        let domains = Domains::of(&two, 2);
        assert_eq!((domains.zone_copies, &domains.zones), (1, &vec![vec![vec![0]], vec![vec![1], vec![2], vec![3]]]));
        let quotas = Quotas::new(&Weights::of(&two), &domains, 2, 300, &[0; 4], &[0; 4]);
        assert_eq!(quotas.held, [300, 100, 100, 100]);
        assert_eq!(quotas.headed, [75, 75, 75, 75]);
        assert_eq!(Domains::of(&two, 3).zone_copies, 2);
        assert_eq!(Domains::of(&[drone(1, ""), drone(2, "")], 2).zone_copies, 1);
    }
}
