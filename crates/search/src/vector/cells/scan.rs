//! One query's way through the cells, from the nearest centre on, until more are unlikely to help.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::task::Poll;

use super::rotation::{dot, rotated, squared_distance};
use super::signs::{Tables, View};
use super::{Address, Cell, Cells};
use crate::budget::Budget;
use crate::vector::{Metric, Probe};

/// At the default `EF_RUNTIME`, a scan reads this many times the rows that it had read when its
/// result last improved. Vectors without clusters keep improving it, and are all read.
const PATIENCE: f64 = 2.5;
/// The best rows by the inner product lie in more cells, so the last improvement comes later anyway.
const INNER_PRODUCT_PATIENCE: f64 = 2.1;
/// It then reads this many times the square root of all rows more. Most misses are those of scans
/// that stop early, and these rows add little to the long ones.
const LEAST_ROWS: f64 = 64.0;
/// A row is left out if its estimate is so many standard deviations beyond the limit.
const DEVIATIONS: f64 = 2.5;
/// For the inner product: by how many standard deviations a cell's best row may exceed its centre.
const BEST_ROW_DEVIATIONS: f32 = 3.0;

/// Candidates up to this share of the rows are cheaper to look at one by one.
const WALKED_SHARE: f64 = 1.0 / 32.0;

/// A row that may be near enough.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hit {
    pub address: Address,
    /// A distance that the vector is unlikely to be below.
    pub bound: f64,
}

/// A cell that has not been scanned. The greatest is the most promising.
#[derive(Debug)]
struct Queued {
    promise: f32,
    cell: u32,
    opening: u64,
}

impl Ord for Queued {
    fn cmp(&self, other: &Self) -> Ordering {
        self.promise.total_cmp(&other.promise).then(other.cell.cmp(&self.cell))
    }
}

impl PartialOrd for Queued {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Queued {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Queued {}

/// The cells may change between two steps. A row that moves meanwhile can be met twice, and is
/// missed if it moves into a cell that has been scanned.
#[derive(Debug)]
pub(crate) struct CellScan {
    /// The query's point. For the inner product it is the rotated vector, without the origin.
    point: Vec<f32>,
    tables: Tables,
    /// A distance is `offset` plus `scale` times what the rows estimate.
    offset: f64,
    scale: f64,
    queue: BinaryHeap<Queued>,
    /// The cells up to this opening have been queued.
    queued_openings: u64,
    /// While later ones are being queued: up to which opening, and the next cell to look at.
    queueing: Option<(u64, usize)>,
    /// After so many rows, the scan no longer follows splits, so that writes cannot keep it going.
    rows_at_start: usize,
    least_rows: f64,
    patience: f64,
    deviations: f32,
    scanned_rows: usize,
    rows_at_improvement: usize,
}

impl CellScan {
    /// `None` if so few candidates, which are this share of the documents, need no cells.
    pub fn new(cells: &Cells, probe: &Probe, candidates: u64, share: f64, budget: &mut Budget) -> Option<Self> {
        let effort = probe.effort()?;
        if candidates <= cells.sizes.walked_candidates || share <= WALKED_SHARE {
            return None;
        }
        let vector = probe.vector();
        let (point, offset, scale) = match cells.metric {
            Metric::L2 => (cells.point(vector), 0.0, 1.0),
            Metric::Cosine => (cells.point(vector), 0.0, 0.5),
            Metric::InnerProduct => {
                let point = rotated(vector.iter().map(|element| *element as f32).collect());
                (point, 1.0 - crate::vector::dot(vector, &cells.origin), 1.0)
            }
        };
        budget.spend(12 * point.len());
        let patience = if cells.metric == Metric::InnerProduct { INNER_PRODUCT_PATIENCE } else { PATIENCE };
        Some(Self {
            tables: Tables::new(&point),
            point,
            offset,
            scale,
            queue: BinaryHeap::with_capacity(cells.cells.len()),
            queued_openings: 0,
            queueing: None,
            rows_at_start: cells.rows,
            least_rows: LEAST_ROWS * effort * (cells.rows as f64 / share).sqrt(),
            patience: patience * effort.sqrt(),
            deviations: (DEVIATIONS + effort.log2() / 2.0) as f32,
            scanned_rows: 0,
            rows_at_improvement: 0,
        })
    }

    /// Bytes of memory.
    pub fn memory(&self) -> usize {
        8 * self.point.len() + self.queue.capacity() * size_of::<Queued>()
    }

    /// Takes note that a row of the last cell has entered the result.
    pub fn note_improvement(&mut self) {
        self.rows_at_improvement = self.scanned_rows;
    }

    /// Scans the next cell for the rows that may be within the distance `limit`, which is infinite
    /// while the result is short. Returns the number of its rows, or `None` at the end.
    pub fn step(&mut self, cells: &Cells, limit: f64, hits: &mut Vec<Hit>, budget: &mut Budget) -> Poll<Option<usize>> {
        let enough = self.least_rows + self.patience * self.rows_at_improvement as f64;
        if limit < f64::INFINITY && self.scanned_rows as f64 >= enough {
            return Poll::Ready(None);
        }
        std::task::ready!(self.queue_new_cells(cells, budget));
        let Some(queued) = self.queue.pop() else { return Poll::Ready(None) };
        budget.spend(100);
        let Some(cell) = cells.cells.get(queued.cell as usize).filter(|cell| cell.opening == queued.opening) else {
            return Poll::Ready(Some(0));
        };
        cell.rows.prefetch();
        let (centre, length) = if cells.metric == Metric::InnerProduct {
            (-dot(&self.point, &cell.rows.centre), dot(&self.point, &self.point).sqrt())
        } else {
            let square = squared_distance(&self.point, &cell.rows.centre);
            (square, square.sqrt())
        };
        let view = View { tables: &self.tables, centre, length, deviations: self.deviations };
        cell.rows.scan(view, ((limit - self.offset) / self.scale) as f32, |row, bound| {
            hits.push(Hit { address: cell.addresses[row], bound: self.offset + self.scale * f64::from(bound) });
        });
        budget.spend(cell.rows.scan_work() + self.point.len() / 2);
        self.scanned_rows += cell.addresses.len();
        Poll::Ready(Some(cell.addresses.len()))
    }

    fn queue_new_cells(&mut self, cells: &Cells, budget: &mut Budget) -> Poll<()> {
        if cells.openings <= self.queued_openings || self.scanned_rows >= 2 * self.rows_at_start {
            return Poll::Ready(());
        }
        let (last_opening, first_cell) = self.queueing.take().unwrap_or((cells.openings, 0));
        let length = dot(&self.point, &self.point).sqrt();
        for (number, cell) in cells.cells.iter().enumerate().skip(first_cell) {
            budget.spend(2);
            if cell.opening <= self.queued_openings || cell.opening > last_opening {
                continue;
            }
            let promise = self.promise(cells.metric, cell, length);
            // Nothing is known of a cell whose vectors are too long for `f32`.
            let promise = if promise.is_finite() { promise } else { f32::INFINITY };
            self.queue.push(Queued { promise, cell: number as u32, opening: cell.opening });
            budget.spend(30 + self.point.len() / 4);
            if budget.is_spent() {
                self.queueing = Some((last_opening, number + 1));
                return Poll::Pending;
            }
        }
        self.queued_openings = last_opening;
        Poll::Ready(())
    }

    /// `length` is that of the query's point.
    fn promise(&self, metric: Metric, cell: &Cell, length: f32) -> f32 {
        if metric != Metric::InnerProduct {
            return -cell.remoteness(&self.point);
        }
        let deviation = length * cell.radius() / (self.point.len() as f32).sqrt();
        dot(&self.point, &cell.rows.centre) + BEST_ROW_DEVIATIONS * deviation
    }
}
