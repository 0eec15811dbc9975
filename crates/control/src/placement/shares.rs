//! The shares of the data that the drones' weights call for.

/// The fraction of all keys that each drone holds. None holds a range twice, so what a heavy one cannot take goes to the others.
pub fn shares(weights: &[u32], factor: u8) -> Vec<f64> {
    let mut heaviest_first: Vec<usize> = (0..weights.len()).collect();
    heaviest_first.sort_by_key(|drone| std::cmp::Reverse(weights[*drone]));
    let mut weight_left: u64 = weights.iter().copied().map(u64::from).sum();
    let (mut shares, mut copies_left) = (vec![0.0; weights.len()], f64::from(factor));
    for drone in heaviest_first.into_iter().filter(|drone| weights[*drone] > 0) {
        let share = (copies_left * f64::from(weights[drone]) / weight_left as f64).min(1.0);
        shares[drone] = share;
        copies_left -= share;
        weight_left -= u64::from(weights[drone]);
    }
    shares
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_follow_the_weights_and_never_exceed_one_copy() {
        assert_eq!(shares(&[100; 4], 3), [0.75; 4]);
        assert_eq!(shares(&[100, 1_000, 100, 0], 2), [0.5, 1.0, 0.5, 0.0]);
        assert_eq!(shares(&[50, 200], 3), [1.0; 2]);
    }
}
