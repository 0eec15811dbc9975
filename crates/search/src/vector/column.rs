//! The quantized vectors of one field, for one block of documents.

use fearless_simd::{Level, Simd, dispatch};

use super::VectorType;
use super::cells::{Address, Place};
use super::probe::{CentredProbe, LANES, Probe, Rounding, quantize, quantize_near, scaled};
use crate::budget::Budget;
use crate::offsets::Offsets;

/// A scan waits for memory more than it computes, so it asks for the codes of later rows early.
const PREFETCHED_ROWS: usize = 8;
const CACHE_LINE_BYTES: usize = 64;

/// The rows of up to so many documents are searched for one by one, which is faster than one pass.
const FEW_DOCUMENTS: usize = 8;

/// Parallel arrays with a row for each vector, in no order. A JSON document may have several rows.
#[derive(Debug, Default)]
pub(crate) struct Column {
    /// The offset of each row's document.
    owners: Vec<u8>,
    roundings: Vec<Rounding>,
    codes: Vec<i8>,
    /// Empty unless the field has [`Cells`](super::Cells), which add and update the items.
    pub(super) places: Vec<Place>,
    /// A [`scaled`] vector that the block has or had. It stays while a row is centred on it.
    centre: Vec<f64>,
}

/// One vector of the document with an id.
#[derive(Clone, Copy)]
pub(crate) struct ColumnRow<'a> {
    column: &'a Column,
    row: u32,
    id: u32,
}

impl Column {
    pub fn push(&mut self, vector_type: &VectorType, owner: u8, vector: &[f64]) {
        let point = scaled(vector, vector_type.metric);
        let near = quantize_near(&point, &self.centre);
        if near.is_none() && !self.roundings.iter().any(Rounding::is_centred) {
            self.centre = point;
        }
        let (codes, rounding) = near.unwrap_or_else(|| quantize(vector, vector_type.metric, i8::MAX.into()));
        self.owners.push(owner);
        self.roundings.push(rounding);
        self.codes.extend(codes.iter().map(|code| *code as i8));
    }

    /// Calls `moved` with the place and the new position of each row that fills a gap.
    pub fn remove(&mut self, owner: u8, mut moved: impl FnMut(Place, usize)) {
        for row in (0..self.owners.len()).rev() {
            if self.owners[row] == owner {
                let rows = self.owners.len();
                swap_remove_row(&mut self.owners, row, rows);
                swap_remove_row(&mut self.roundings, row, rows);
                swap_remove_row(&mut self.codes, row, rows);
                swap_remove_row(&mut self.places, row, rows);
                if let Some(place) = self.places.get(row) {
                    moved(*place, row);
                }
            }
        }
        if self.owners.is_empty() {
            self.centre = Vec::new();
        }
    }

    /// Bytes on the heap.
    pub fn size(&self) -> usize {
        self.owners.capacity()
            + self.roundings.capacity() * size_of::<Rounding>()
            + self.codes.capacity()
            + self.places.capacity() * size_of::<Place>()
            + self.centre.capacity() * size_of::<f64>()
    }

    pub fn rows_of(&self, owner: u8) -> impl Iterator<Item = usize> {
        memchr::memchr_iter(owner, &self.owners)
    }

    /// Adds the rows of some documents of the block that begins at `first_id`.
    pub fn select<'a>(&'a self, first_id: u32, wanted: Offsets, rows: &mut Vec<ColumnRow<'a>>, budget: &mut Budget) {
        let row_at =
            |row: usize| ColumnRow { column: self, row: row as u32, id: first_id + u32::from(self.owners[row]) };
        if wanted.len() <= FEW_DOCUMENTS {
            budget.spend(wanted.len() * (50 + self.owners.len() / 16));
            rows.extend(wanted.iter().flat_map(|owner| self.rows_of(owner)).map(row_at));
        } else {
            budget.spend(2 * self.owners.len());
            rows.extend((0..self.owners.len()).filter(|row| wanted.contains(self.owners[*row])).map(row_at));
        }
    }

    /// Adds the row at an address. If rows have moved since that was read, it adds all of the document's.
    pub fn select_address<'a>(&'a self, Address { id, row }: Address, rows: &mut Vec<ColumnRow<'a>>) {
        if self.owners.get(row as usize) == Some(&(id as u8)) {
            rows.push(ColumnRow { column: self, row, id });
        } else {
            rows.extend(self.rows_of(id as u8).map(|row| ColumnRow { column: self, row: row as u32, id }));
        }
    }

    /// Writes the difference of a row's [`scaled`] vector from `origin`. Returns the length of its error.
    pub(super) fn decode(&self, row: usize, origin: &[f64], point: &mut [f32]) -> f64 {
        let rounding = &self.roundings[row];
        // Reading the centre for nothing would take longer than the rest.
        let (centre, share_of_centre) = if rounding.is_centred() { (&self.centre[..], 1.0) } else { (origin, 0.0) };
        let parts = self.codes_of(row, origin.len()).iter().zip(centre).zip(origin);
        let step = rounding.step;
        dispatch!(Level::new(), _ => {
            for (element, ((code, centre), origin)) in point.iter_mut().zip(parts) {
                *element = (step * f64::from(*code) + (share_of_centre * centre - origin)) as f32;
            }
        });
        rounding.error
    }

    #[inline(always)]
    fn codes_of(&self, row: usize, dimensions: usize) -> &[i8] {
        let width = dimensions.next_multiple_of(LANES);
        &self.codes[row * width..][..width]
    }
}

/// The id of each row that may be within `limit`, with a distance that it is certainly not below.
pub(crate) fn near_rows(probe: &Probe, rows: &[ColumnRow<'_>], limit: f64, budget: &mut Budget) -> Vec<(u32, f64)> {
    budget.spend(50 + rows.len() * (10 + probe.vector_type().dimensions / 5));
    dispatch!(Level::new(), simd => near_rows_with(simd, probe, rows, limit, budget))
}

#[inline(always)]
fn near_rows_with<S: Simd>(
    simd: S,
    probe: &Probe,
    rows: &[ColumnRow<'_>],
    limit: f64,
    budget: &mut Budget,
) -> Vec<(u32, f64)> {
    let dimensions = probe.vector_type().dimensions;
    let prefetch = |&ColumnRow { column, row, .. }: &ColumnRow<'_>| {
        branches::prefetch_read_data::<_, 0>(&column.roundings[row as usize]);
        for line in column.codes_of(row as usize, dimensions).chunks(CACHE_LINE_BYTES) {
            branches::prefetch_read_data::<_, 0>(line.as_ptr());
        }
    };
    rows.iter().take(PREFETCHED_ROWS).for_each(prefetch);
    // The query as seen from the centre of the last column that had a centred row.
    let mut centred: Option<(&Column, CentredProbe)> = None;
    let mut found = Vec::new();
    for (position, &ColumnRow { column, row, id }) in rows.iter().enumerate() {
        if let Some(ahead) = rows.get(position + PREFETCHED_ROWS) {
            prefetch(ahead);
        }
        let rounding = &column.roundings[row as usize];
        let codes = column.codes_of(row as usize, dimensions);
        let bound = if rounding.is_centred() {
            centred.take_if(|(known, _)| !std::ptr::eq(*known, column));
            let (_, centred) = centred.get_or_insert_with(|| {
                budget.spend(6 * dimensions);
                (column, probe.centred(&column.centre))
            });
            probe.centred_bound(simd, centred, codes, rounding)
        } else {
            probe.certain_bound(simd, codes, rounding)
        };
        if bound <= limit {
            found.push((id, bound));
        }
    }
    found
}

/// Moves the last of `rows` rows into the place of `row`.
fn swap_remove_row<T: Copy>(array: &mut Vec<T>, row: usize, rows: usize) {
    let width = array.len() / rows;
    let last = array.len() - width;
    array.copy_within(last.., row * width);
    array.truncate(last);
    if array.len() <= array.capacity() / 4 {
        array.shrink_to(2 * array.len());
    }
}
