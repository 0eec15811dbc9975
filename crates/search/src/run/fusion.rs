//! Fuses the two results of `FT.HYBRID` into the rows that its steps begin with.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::rows::Entry;
use super::{Merge, Partial, Rows};
use crate::pipeline::{Item, Origin, Row};
use crate::query::HybridQuery;
use crate::value::Value;

/// A document that at least one of the queries has found.
#[derive(Default)]
struct Fused {
    /// The values of one query only, so that they are those of one version.
    row: Row,
    score: f64,
    text_score: Option<f64>,
    similarity: Option<f64>,
}

impl HybridQuery {
    /// Takes the complete rows of the [two queries](Self::queries). Stepping the merge runs the
    /// command's steps.
    pub fn fuse(&self, results: [Rows; 2]) -> Merge {
        let mut documents: BTreeMap<Bytes, Fused> = BTreeMap::new();
        for (side, mut rows) in results.into_iter().enumerate() {
            let query = rows.query.clone();
            let columns: BTreeMap<&[u8], usize> =
                query.plan.outputs.iter().map(|(name, it)| (&name[..], *it)).collect();
            let mut rank = 0;
            let mut first_measure = None;
            while let Some(Entry::Row(row)) = rows.pop() {
                rank += 1;
                let measure = row.get(columns[Self::MEASURES[side].as_bytes()]).to_number().unwrap_or(0.0);
                let first_measure = *first_measure.get_or_insert(measure);
                let fused = documents
                    .entry(row.key.clone())
                    .or_insert_with(|| Fused { row: self.loaded_row(*row, &columns), ..Fused::default() });
                let score = match side {
                    0 => *fused.text_score.insert(self.text_score(measure, first_measure)),
                    _ => *fused.similarity.insert(self.similarity(measure)),
                };
                fused.score += self.contribution(side, rank, score);
            }
        }
        let items: Vec<Item> = documents.into_values().map(|fused| Item::Row(self.scored_row(fused))).collect();
        let mut merge = Merge::new(self.processing.clone());
        merge.add(Partial { count: items.len() as u64, items });
        merge
    }

    /// Moves the values of a query's row to the columns that the steps expect.
    fn loaded_row(&self, found: Row, columns: &BTreeMap<&[u8], usize>) -> Row {
        let mut row = Row::default();
        for input in &self.processing.plan.inputs {
            if let Some(column) = columns.get(Self::alias(input.column).as_bytes()) {
                row.set(input.column, found.get(*column).clone());
            }
        }
        Row { key: found.key, fields: found.fields, ..row }
    }

    fn scored_row(&self, Fused { mut row, score, text_score, similarity }: Fused) -> Row {
        for input in &self.processing.plan.inputs {
            let value = match input.origin {
                Origin::Key => Value::Text(row.key.clone()),
                Origin::Score => Value::number(score),
                Origin::TextScore => text_score.map_or(Value::Null, Value::number),
                Origin::Similarity => similarity.map_or(Value::Null, Value::number),
                _ => continue,
            };
            row.set(input.column, value);
        }
        row
    }
}
