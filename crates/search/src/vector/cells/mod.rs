//! Divides the vectors of one field into *cells*, so that a query can begin with the nearest ones
//! and leave most of the others out.
//!
//! A cell has a centre, and a row of [`signs`] for each of a few hundred vectors. A new vector
//! joins the cell with the nearest centre. Nothing is trained in advance: a cell that has grown too
//! large is *split*, by finding two centres for its rows, and one that has shrunk is *dissolved*.
//! Either way the cell closes, and its rows move one by one to the nearest of the cells around it.
//!
//! Each write does a few steps of that work, several times as many as it causes on average.
//!
//! # Invariants
//!
//! - Each row of the field's [`Column`]s is in exactly one cell, and both know where the other is.
//!   A closed cell is searched like any other, so the work may rest at any step.
//! - A split leaves at most three quarters of the rows in either half, and fills no other cell
//!   beyond the limit. So it causes no further split, even if all vectors are the same.
//! - The cells depend on the order of the writes, but on no clock and no random number.

mod bisection;
mod directory;
mod rotation;
mod scan;
mod signs;

use std::collections::BTreeSet;

use bisection::Bisection;
use directory::Directory;
use rotation::{PADDING, rotated, squared_distance};
pub(crate) use scan::{CellScan, Hit};
use signs::{GROUP_ROWS, Measure, SignRows};

use super::probe::scaled;
use super::{Column, Metric, VectorType};
use crate::budget::Budget;

/// The steps for each written vector. A step moves one row, or reads so many for a [`Bisection`].
/// A split takes 1.5 steps for each row of the cell, of which half are new.
const STEPS_PER_WRITE: usize = 8;
const BISECTED_ROWS_PER_STEP: usize = 16;

/// How large the cells of an index are. Only tests have a reason to change this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CellSizes {
    /// A cell is split above so many rows, or above the square root of all rows if that is more.
    rows: usize,
    /// A query with at most so many candidates looks at them all, and not at the cells.
    walked_candidates: u64,
}

impl CellSizes {
    /// Makes a few vectors split and dissolve cells, and every query read them.
    pub const TINY: Self = Self { rows: 4, walked_candidates: 0 };
}

impl Default for CellSizes {
    fn default() -> Self {
        Self { rows: 256, walked_candidates: 2_000 }
    }
}

/// Where a row of a cell is in the columns.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Address {
    /// The id of the document, which tells the block.
    pub id: u32,
    pub row: u32,
}

/// Where a row of a column is in the cells.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    cell: u32,
    row: u32,
}

/// The columns of one field.
pub(crate) trait Columns {
    /// The column with the vectors of a document that has some.
    fn of(&mut self, id: u32) -> &mut Column;
}

#[derive(Debug, Default)]
struct Cell {
    rows: SignRows,
    addresses: Vec<Address>,
    /// Whether rows may join it.
    is_open: bool,
    /// The value of [`Cells::openings`] that its opening gave.
    opening: u64,
    /// How many rows have ever joined it.
    arrivals: u64,
    /// The sum of the fourth powers of their distances from the centre.
    fourth_powers: f64,
    /// For the cosine, the length of the centre. Otherwise 1.
    length: f32,
}

impl Cell {
    /// The squared distance of a point from the centre. For the cosine, the centre is scaled to
    /// length 1 first: a short one would attract the points that are far from all centres.
    fn remoteness(&self, point: &[f32]) -> f32 {
        let remoteness = self.remoteness_at(squared_distance(point, &self.rows.centre));
        if remoteness.is_nan() { f32::INFINITY } else { remoteness }
    }

    fn remoteness_at(&self, squared_distance: f32) -> f32 {
        (squared_distance - (1.0 - self.length).powi(2)) / self.length
    }

    /// A mean distance of the rows from the centre, in which the far ones weigh most.
    fn radius(&self) -> f32 {
        (self.fourth_powers / self.arrivals.max(1) as f64).sqrt().sqrt() as f32
    }

    fn size(&self) -> usize {
        self.rows.size() + self.addresses.capacity() * size_of::<Address>()
    }
}

/// The split or the dissolution that is under way.
#[derive(Debug)]
enum Task {
    Bisecting(u32, Bisection),
    Emptying(Emptying),
}

/// A closed cell whose rows are moving out.
#[derive(Debug)]
struct Emptying {
    cell: u32,
    /// In a split, each of them takes up to `room` rows.
    halves: Option<[u32; 2]>,
    room: usize,
    /// The cells that the rows may move to, besides the halves.
    neighbours: Directory,
}

#[derive(Debug)]
pub(crate) struct Cells {
    metric: Metric,
    sizes: CellSizes,
    /// A *point* is a [`scaled`] vector less this one, which was the first. Vectors that all lie
    /// far from zero would lose their differences in `f32`, and in the tables of a query.
    origin: Vec<f64>,
    cells: Vec<Cell>,
    /// The numbers of the cells that are closed and empty.
    unused: Vec<u32>,
    directory: Directory,
    /// The cells that a write has left too large or too small.
    irregular: BTreeSet<u32>,
    task: Option<Task>,
    openings: u64,
    rows: usize,
    cell_bytes: usize,
}

impl Cells {
    /// One empty cell around the first vector.
    pub fn new(vector_type: &VectorType, sizes: CellSizes, first: &[f64], budget: &mut Budget) -> Self {
        let mut cells = Self {
            metric: vector_type.metric,
            sizes,
            origin: scaled(first, vector_type.metric),
            cells: Vec::new(),
            unused: Vec::new(),
            directory: Directory::default(),
            irregular: BTreeSet::new(),
            task: None,
            openings: 0,
            rows: 0,
            cell_bytes: 0,
        };
        cells.open(vec![0.0; first.len()], budget);
        cells
    }

    pub fn is_empty(&self) -> bool {
        self.rows == 0
    }

    /// Bytes on the heap.
    pub fn size(&self) -> usize {
        self.cell_bytes + self.directory.size() + size_of_val(&self.cells[..]) + size_of_val(&self.origin[..])
    }

    /// Adds the vector that a column has just got as its last row.
    pub fn insert(&mut self, columns: &mut impl Columns, id: u32, vector: &[f64], budget: &mut Budget) {
        let point = self.point(vector);
        budget.spend(8 * point.len());
        let (cell, _) = self.directory.nearest(&self.cells, &point, budget);
        let places = &mut columns.of(id).places;
        let address = Address { id, row: places.len() as u32 };
        places.push(self.push(cell, address, &point, 0.0));
        self.rows += 1;
    }

    /// Removes the rows of a document, before its column does.
    pub fn remove(&mut self, columns: &mut impl Columns, id: u32, budget: &mut Budget) {
        let rows: Vec<usize> = columns.of(id).rows_of(id as u8).collect();
        for row in rows {
            let place = columns.of(id).places[row];
            if let Some(moved) = self.swap_remove(place) {
                columns.of(moved.id).places[moved.row as usize] = place;
            }
            if self.is_too_small(place.cell) {
                self.irregular.insert(place.cell);
            }
            self.rows -= 1;
            budget.spend(500 + self.origin.len());
        }
    }

    /// Takes note that a column has moved a row.
    pub fn readdress(&mut self, place: Place, row: usize) {
        self.cells[place.cell as usize].addresses[place.row as usize].row = row as u32;
    }

    /// Does the share of the splitting and dissolving that falls to one written vector.
    pub fn reorganize(&mut self, columns: &mut impl Columns, budget: &mut Budget) {
        for _ in 0..STEPS_PER_WRITE {
            self.task = match self.task.take() {
                Some(Task::Bisecting(cell, bisection)) => self.bisect(columns, cell, bisection, budget),
                Some(Task::Emptying(task)) => {
                    self.move_last_row(columns, &task, budget).then_some(Task::Emptying(task))
                }
                None => match self.irregular.pop_first() {
                    Some(cell) => self.begin_task(columns, cell, budget),
                    None => return,
                },
            };
        }
    }

    fn begin_task(&mut self, columns: &mut impl Columns, cell: u32, budget: &mut Budget) -> Option<Task> {
        if !self.cells[cell as usize].is_open {
            return None;
        }
        let rows = self.len(cell);
        if rows > self.limit() {
            let [first, second] = [0, rows / 2].map(|row| self.decode(columns, cell, row).0);
            return Some(Task::Bisecting(cell, Bisection::new(first, second)));
        }
        let is_only_cell = self.cells.len() - self.unused.len() == 1;
        if is_only_cell || !self.is_too_small(cell) {
            return None;
        }
        Some(self.close(cell, None, budget))
    }

    fn bisect(
        &mut self,
        columns: &mut impl Columns,
        cell: u32,
        mut bisection: Bisection,
        budget: &mut Budget,
    ) -> Option<Task> {
        let rows = self.len(cell);
        if rows < 2 {
            return None;
        }
        for _ in 0..BISECTED_ROWS_PER_STEP {
            budget.spend(100 + self.origin.len());
            if let Some(centres) = bisection.step(rows, |row| self.decode(columns, cell, row).0) {
                let halves = centres.map(|centre| self.open(centre, budget));
                return Some(self.close(cell, Some(halves), budget));
            }
        }
        Some(Task::Bisecting(cell, bisection))
    }

    /// Returns false, and frees the closed cell, if it has no row left.
    fn move_last_row(&mut self, columns: &mut impl Columns, task: &Emptying, budget: &mut Budget) -> bool {
        let &Emptying { cell, halves, room, ref neighbours } = task;
        let Some(&address) = self.cells[cell as usize].addresses.last() else {
            self.cell_bytes -= std::mem::take(&mut self.cells[cell as usize]).size();
            self.unused.push(cell);
            // No deletion will ever find an empty half too small.
            let empty: Vec<u32> = halves.into_iter().flatten().filter(|half| self.len(*half) == 0).collect();
            self.irregular.extend(empty);
            return false;
        };
        let row = self.len(cell) - 1;
        let (point, error) = self.decode(columns, cell, row);
        let point = rotated(point);
        budget.spend(8 * point.len());
        let (mut target, remoteness) = neighbours.nearest(&self.cells, &point, budget);
        if let Some(halves) = halves {
            let [first, second] = halves.map(|half| (half, self.cells[half as usize].remoteness(&point)));
            let (near, far) = if first.1 <= second.1 { (first, second) } else { (second, first) };
            let fits_elsewhere = remoteness < near.1 && self.len(target) < self.limit();
            if !fits_elsewhere {
                target = if self.len(near.0) < room { near.0 } else { far.0 };
            }
        }
        self.swap_remove(Place { cell, row: row as u32 });
        columns.of(address.id).places[address.row as usize] = self.push(target, address, &point, error);
        true
    }

    /// Adds an empty cell around a point that is not rotated yet, and returns its number.
    fn open(&mut self, centre: Vec<f32>, budget: &mut Budget) -> u32 {
        let elements = centre.iter().zip(&self.origin).map(|(element, origin)| f64::from(*element) + origin);
        let length = match self.metric {
            Metric::Cosine => elements.map(|element| element * element).sum::<f64>().sqrt().max(0.01) as f32,
            Metric::L2 | Metric::InnerProduct => 1.0,
        };
        self.openings += 1;
        let rows = SignRows::new(rotated(centre));
        let cell = Cell { rows, is_open: true, opening: self.openings, length, ..Cell::default() };
        self.cell_bytes += cell.size();
        let number = self.unused.pop().unwrap_or_else(|| {
            self.cells.push(Cell::default());
            self.cells.len() as u32 - 1
        });
        self.cells[number as usize] = cell;
        self.directory.update(&self.cells, number, budget);
        number
    }

    /// Returns the task that empties the cell.
    fn close(&mut self, cell: u32, halves: Option<[u32; 2]>, budget: &mut Budget) -> Task {
        self.cells[cell as usize].is_open = false;
        self.directory.update(&self.cells, cell, budget);
        let neighbours = self.directory.around(&self.cells, cell, budget);
        Task::Emptying(Emptying { cell, halves, room: 3 * self.len(cell) / 4, neighbours })
    }

    fn push(&mut self, number: u32, address: Address, point: &[f32], error: f32) -> Place {
        let measure = self.measure();
        let cell = &mut self.cells[number as usize];
        self.cell_bytes -= cell.size();
        let square = f64::from(cell.rows.push(point, error, measure)).powi(2);
        cell.fourth_powers += square * square;
        cell.arrivals += 1;
        let row = cell.addresses.len();
        cell.addresses.reserve_exact(GROUP_ROWS - row % GROUP_ROWS);
        cell.addresses.push(address);
        self.cell_bytes += cell.size();
        if row >= self.limit() {
            self.irregular.insert(number);
        }
        Place { cell: number, row: row as u32 }
    }

    /// Returns the address of the row that has taken the place, if any.
    fn swap_remove(&mut self, place: Place) -> Option<Address> {
        let cell = &mut self.cells[place.cell as usize];
        self.cell_bytes -= cell.size();
        cell.rows.swap_remove(place.row as usize);
        cell.addresses.swap_remove(place.row as usize);
        cell.addresses.shrink_to(cell.addresses.len().next_multiple_of(GROUP_ROWS));
        self.cell_bytes += cell.size();
        cell.addresses.get(place.row as usize).copied()
    }

    /// The rotated point of a vector.
    fn point(&self, vector: &[f64]) -> Vec<f32> {
        let scaled = scaled(vector, self.metric);
        rotated(scaled.iter().zip(&self.origin).map(|(element, origin)| (element - origin) as f32).collect())
    }

    /// The padded point of a row as its column has it, not rotated, and the length of its error.
    fn decode(&self, columns: &mut impl Columns, cell: u32, row: usize) -> (Vec<f32>, f32) {
        let address = self.cells[cell as usize].addresses[row];
        let mut point = vec![0.0; self.origin.len().next_multiple_of(PADDING)];
        let error = columns.of(address.id).decode(address.row as usize, &self.origin, &mut point);
        (point, error as f32)
    }

    fn measure(&self) -> Measure {
        if self.metric == Metric::InnerProduct { Measure::NegatedProduct } else { Measure::SquaredDistance }
    }

    fn len(&self, cell: u32) -> usize {
        self.cells[cell as usize].addresses.len()
    }

    fn limit(&self) -> usize {
        self.sizes.rows.max(self.rows.isqrt())
    }

    fn is_too_small(&self, cell: u32) -> bool {
        self.len(cell) <= self.limit().div_ceil(8)
    }
}
