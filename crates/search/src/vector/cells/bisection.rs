//! Finds two centres for the rows of a cell, a few rows at a time: 2-means with equal halves.

use super::rotation::{add_to, dot};

const ROUNDS: usize = 4;
/// All rounds but the last only find a direction, for which about so many rows are enough.
const SAMPLED_ROWS: usize = 96;

/// Each round passes over the rows twice. The first pass projects them on the line through the two
/// centres, and the second takes the means on both sides of the median as the new centres.
///
/// Rows come and go meanwhile. That only makes the centres a little worse.
#[derive(Debug)]
pub(super) struct Bisection {
    round: usize,
    direction: Vec<f32>,
    /// Each with its row.
    projections: Vec<(f32, usize)>,
    /// In the second pass, how many of `projections` are summed. They are then in order.
    summed: Option<usize>,
    means: [Vec<f32>; 2],
}

impl Bisection {
    /// Begins with two of the rows as the centres.
    pub fn new(first: Vec<f32>, second: Vec<f32>) -> Self {
        let mut bisection =
            Self { round: 0, direction: Vec::new(), projections: Vec::new(), summed: None, means: [first, second] };
        bisection.begin_round();
        bisection
    }

    fn begin_round(&mut self) {
        self.direction.clone_from(&self.means[1]);
        add_to(&mut self.direction, &self.means[0], -1.0);
        self.means.iter_mut().for_each(|mean| mean.fill(0.0));
        self.projections.clear();
        self.summed = None;
    }

    /// Reads one of the cell's rows, of which there are at least two. Returns the centres at the end.
    pub fn step(&mut self, rows: usize, point_of: impl FnOnce(usize) -> Vec<f32>) -> Option<[Vec<f32>; 2]> {
        let Some(summed) = &mut self.summed else {
            let stride = if self.round + 1 == ROUNDS { 1 } else { (rows / SAMPLED_ROWS).max(1) };
            let row = self.projections.last().map_or(0, |(_, last)| last + stride);
            self.projections.push((dot(&point_of(row.min(rows - 1)), &self.direction), row));
            if row + stride >= rows {
                let middle = self.projections.len() / 2;
                self.projections.select_nth_unstable_by(middle, |left, right| left.0.total_cmp(&right.0));
                self.summed = Some(0);
            }
            return None;
        };
        let middle = self.projections.len() / 2;
        let (side, count) = if *summed < middle { (0, middle) } else { (1, self.projections.len() - middle) };
        let (_, row) = self.projections[*summed];
        add_to(&mut self.means[side], &point_of(row.min(rows - 1)), 1.0 / count as f32);
        *summed += 1;
        if *summed == self.projections.len() {
            self.round += 1;
            if self.round == ROUNDS {
                return Some(std::mem::take(&mut self.means));
            }
            self.begin_round();
        }
        None
    }
}
