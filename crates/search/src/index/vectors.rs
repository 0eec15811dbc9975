//! Keeps the cells of an index's vector fields in step with the columns of its blocks.

use std::collections::btree_map::Entry;

use super::{Block, Index};
use crate::budget::Budget;
use crate::offsets::BLOCK_IDS;
use crate::vector::{Cells, Column, Columns};

struct FieldColumns<'a> {
    blocks: &'a mut [Block],
    field: usize,
}

impl Columns for FieldColumns<'_> {
    fn of(&mut self, id: u32) -> &mut Column {
        self.blocks[(id / BLOCK_IDS) as usize].column_mut(self.field)
    }
}

impl Index {
    /// The cells of a field, if it has cells and vectors.
    pub(crate) fn cells(&self, field: usize) -> Option<&Cells> {
        self.cells.get(&field)
    }

    pub(super) fn vector_bytes(&self) -> usize {
        self.column_bytes + self.cells.values().map(Cells::size).sum::<usize>()
    }

    pub(super) fn add_vector(&mut self, id: u32, field: usize, vector: &[f64], budget: &mut Budget) {
        let vector_type = self.definition.fields[field].vector().expect("only vector fields have vectors");
        let columns = &mut FieldColumns { blocks: &mut self.blocks, field };
        self.column_bytes -= columns.of(id).size();
        columns.of(id).push(vector_type, id as u8, vector);
        if vector_type.has_cells() {
            let cells =
                self.cells.entry(field).or_insert_with(|| Cells::new(vector_type, self.cell_sizes, vector, budget));
            cells.insert(columns, id, vector, budget);
            cells.reorganize(columns, budget);
        }
        self.column_bytes += columns.of(id).size();
    }

    pub(super) fn remove_vectors(&mut self, id: u32, budget: &mut Budget) {
        for field in self.block(id).vector_fields() {
            let columns = &mut FieldColumns { blocks: &mut self.blocks, field };
            self.column_bytes -= columns.of(id).size();
            match self.cells.entry(field) {
                Entry::Vacant(_) => columns.of(id).remove(id as u8, |_, _| {}),
                Entry::Occupied(mut entry) => {
                    let cells = entry.get_mut();
                    cells.remove(columns, id, budget);
                    columns.of(id).remove(id as u8, |place, row| cells.readdress(place, row));
                    if cells.is_empty() {
                        entry.remove();
                    } else if !self.handles.is_empty() {
                        // An index without partitions is only being freed.
                        cells.reorganize(columns, budget);
                    }
                }
            }
            self.column_bytes += columns.of(id).size();
        }
        self.blocks[(id / BLOCK_IDS) as usize].drop_empty_columns();
    }
}
