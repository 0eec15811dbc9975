//! Finds the nearest of many centres by their signs, as a query finds the nearest vectors.

use super::Cell;
use super::rotation::{add_to, squared_distance};
use super::signs::{GROUP_ROWS, Measure, SignRows, Tables, View};
use crate::budget::Budget;

/// A centre that is nearly the nearest is as good, so this is less than a query allows for.
const DEVIATIONS: f32 = 1.0;

/// The signs cannot tell the centres of many identical vectors apart, and any of those will do.
const MAX_MEASURED: usize = 64;

/// The rows of a closed cell move to so many cells around it.
const NEIGHBOURS: usize = 3 * GROUP_ROWS;

/// The centres of the open cells, in pages of consecutive numbers.
#[derive(Debug, Default)]
pub(super) struct Directory {
    pages: Vec<Page>,
    bytes: usize,
}

/// A page is rewritten when one of its cells opens or closes, around the mean of their centres.
/// So the directory follows the data, wherever that moves.
#[derive(Debug, Default)]
struct Page {
    rows: SignRows,
    cells: Vec<u32>,
}

impl Page {
    fn new(cells: &[Cell], numbers: Vec<u32>, dimensions: usize, budget: &mut Budget) -> Self {
        let centres = || numbers.iter().map(|number| &cells[*number as usize].rows.centre);
        let mut mean = vec![0.0; dimensions];
        centres().for_each(|centre| add_to(&mut mean, centre, 1.0 / numbers.len() as f32));
        budget.spend(2 * numbers.len() * dimensions);
        let mut rows = SignRows::new(mean);
        centres().for_each(|centre| _ = rows.push(centre, 0.0, Measure::SquaredDistance));
        Self { rows, cells: numbers }
    }
}

impl Directory {
    /// A directory of the open cells that are nearest to one cell. It is valid until a cell opens or closes.
    pub fn around(&self, cells: &[Cell], middle: u32, budget: &mut Budget) -> Self {
        let centre = &cells[middle as usize].rows.centre;
        let mut bounds = self.bounds(cells, centre, budget);
        budget.spend(30 * bounds.len());
        bounds.sort_by(|left, right| left.1.total_cmp(&right.1));
        let numbers = bounds.iter().take(NEIGHBOURS).map(|(number, _)| *number).collect();
        let page = Page::new(cells, numbers, centre.len(), budget);
        Self { bytes: page.rows.size(), pages: vec![page] }
    }

    /// Bytes on the heap.
    pub fn size(&self) -> usize {
        self.bytes
    }

    /// Takes note that a cell has opened or closed.
    pub fn update(&mut self, cells: &[Cell], changed: u32, budget: &mut Budget) {
        let position = changed as usize / GROUP_ROWS;
        let numbers = (position * GROUP_ROWS..cells.len()).take(GROUP_ROWS);
        let open: Vec<u32> = numbers.filter(|number| cells[*number].is_open).map(|number| number as u32).collect();
        let page = Page::new(cells, open, cells[changed as usize].rows.centre.len(), budget);
        if self.pages.len() <= position {
            self.pages.resize_with(position + 1, Page::default);
        }
        self.bytes = self.bytes + page.rows.size() - self.pages[position].rows.size();
        self.pages[position] = page;
    }

    /// Each open cell, with a [`Cell::remoteness`] from a point that it is unlikely to be below.
    fn bounds(&self, cells: &[Cell], point: &[f32], budget: &mut Budget) -> Vec<(u32, f32)> {
        let tables = Tables::new(point);
        let mut bounds = Vec::with_capacity(self.pages.iter().map(|page| page.cells.len()).sum());
        for page in self.pages.iter().filter(|page| !page.cells.is_empty()) {
            let square = squared_distance(point, &page.rows.centre);
            let view = View { tables: &tables, centre: square, length: square.sqrt(), deviations: DEVIATIONS };
            page.rows.scan(view, f32::INFINITY, |row, bound| {
                let number = page.cells[row];
                bounds.push((number, cells[number as usize].remoteness_at(bound)));
            });
            budget.spend(page.rows.scan_work() + point.len() / 4);
        }
        bounds
    }

    /// The open cell that is nearest to a point, most likely, and its [`Cell::remoteness`].
    pub fn nearest(&self, cells: &[Cell], point: &[f32], budget: &mut Budget) -> (u32, f32) {
        let mut bounds = self.bounds(cells, point, budget);
        let likeliest = bounds.iter().reduce(|best, next| if next.1 < best.1 { next } else { best });
        let (likeliest, _) = *likeliest.expect("a cell is open");
        let mut nearest = (likeliest, cells[likeliest as usize].remoteness(point));
        bounds.retain(|(_, bound)| *bound < nearest.1);
        if bounds.len() > MAX_MEASURED {
            budget.spend(10 * bounds.len());
            bounds.select_nth_unstable_by(MAX_MEASURED, |left, right| left.1.total_cmp(&right.1));
            bounds.truncate(MAX_MEASURED);
        }
        for (number, bound) in bounds {
            if bound < nearest.1 {
                budget.spend(20 + point.len() / 4);
                let remoteness = cells[number as usize].remoteness(point);
                if remoteness < nearest.1 {
                    nearest = (number, remoteness);
                }
            }
        }
        budget.spend(4 * point.len());
        nearest
    }
}
