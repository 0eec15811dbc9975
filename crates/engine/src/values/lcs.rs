//! The longest common subsequence of two strings.
//!
//! The usual table has the length of the answer for each pair of prefixes. Along a row that length grows by at most one, so a cell
//! needs one bit, and an addition computes 64 cells at once (Crochemore and others, "A fast and practical bit-vector algorithm for
//! the longest common subsequence problem", 2001).

/// Bytes of the subsequence that are adjacent in both strings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Match {
    /// The offset in the first string.
    pub first: usize,
    /// The offset in the second string.
    pub second: usize,
    /// The length in bytes.
    pub len: usize,
}

/// A longest common subsequence, last match first. Among several, it is the one that Valkey chooses.
pub fn matches(first: &[u8], second: &[u8]) -> Vec<Match> {
    let (words, table) = (second.len().div_ceil(64), table(first, second));
    let mut matches: Vec<Match> = Vec::new();
    let (mut rows, mut columns) = (first.len(), second.len());
    while rows > 0 && columns > 0 {
        let (row, column) = (rows - 1, columns - 1);
        if first[row] == second[column] {
            let adjacent = matches.pop_if(|later| (later.first, later.second) == (rows, columns));
            matches.push(Match { first: row, second: column, len: 1 + adjacent.map_or(0, |later| later.len) });
            (rows, columns) = (row, column);
        } else if table[row * words + column / 64] & (1 << (column % 64)) == 0 {
            rows = row;
        } else {
            columns = column;
        }
    }
    matches
}

/// A row of bits for each byte of `first`. A bit is clear where that byte of `second` makes the subsequence longer.
fn table(first: &[u8], second: &[u8]) -> Vec<u64> {
    let mut row = vec![u64::MAX; second.len().div_ceil(64)];
    let mut table = Vec::with_capacity(first.len() * row.len());
    let positions = positions(second, first);
    for &byte in first {
        let mut carry = 0;
        for (word, equal) in row.iter_mut().zip(&positions[usize::from(byte)]) {
            let sum = u128::from(*word) + u128::from(*word & equal) + carry;
            (*word, carry) = (sum as u64 | (*word & !equal), sum >> 64);
        }
        table.extend_from_slice(&row);
    }
    table
}

/// For each value among the `wanted` bytes, a bit for each byte of `string`, set where it has that value.
fn positions(string: &[u8], wanted: &[u8]) -> Vec<Vec<u64>> {
    let mut positions = vec![Vec::new(); 256];
    wanted.iter().for_each(|byte| positions[usize::from(*byte)].resize(string.len().div_ceil(64), 0));
    for (index, byte) in string.iter().enumerate() {
        if let Some(word) = positions[usize::from(*byte)].get_mut(index / 64) {
            *word |= 1 << (index % 64);
        }
    }
    positions
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    /// The matched pairs of offsets, last first, from a table of lengths.
    fn pairs_by_full_table(first: &[u8], second: &[u8]) -> Vec<(usize, usize)> {
        let mut lengths = vec![vec![0; second.len() + 1]; first.len() + 1];
        for (i, a) in first.iter().enumerate() {
            for (j, b) in second.iter().enumerate() {
                lengths[i + 1][j + 1] =
                    if a == b { lengths[i][j] + 1 } else { lengths[i][j + 1].max(lengths[i + 1][j]) };
            }
        }
        let (mut i, mut j, mut pairs) = (first.len(), second.len(), Vec::new());
        while i > 0 && j > 0 {
            if first[i - 1] == second[j - 1] {
                (i, j) = (i - 1, j - 1);
                pairs.push((i, j));
            } else if lengths[i - 1][j] > lengths[i][j - 1] {
                i -= 1;
            } else {
                j -= 1;
            }
        }
        pairs
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 64, ..ProptestConfig::default() })]

        #[test]
        fn the_bit_table_finds_what_the_full_table_finds(first in vec(0..5_u8, 0..200), second in vec(0..5_u8, 0..200)) {
            let pairs = |found: Match| (0..found.len).rev().map(move |at| (found.first + at, found.second + at));
            let found: Vec<_> = matches(&first, &second).into_iter().flat_map(pairs).collect();
            prop_assert_eq!(found, pairs_by_full_table(&first, &second));
        }
    }
}
