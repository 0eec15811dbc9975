//! Builds a [`Plan`] step by step, and turns the names of properties into columns.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::Condition;
use crate::definition::{Definition, FieldType, KeyType};
use crate::error::{Error, Result, check_limit, printable};
use crate::limits::MAX_PROPERTIES;
use crate::pipeline::{
    End, Expression, Input, Missing, Origin, Plan, Property, Reducer, RowStep, SortKey, Stage, Usage,
};

pub(super) const KEY_PROPERTY: &[u8] = b"__key";
pub(super) const SCORE_PROPERTY: &[u8] = b"__score";

pub(super) struct Planner<'a> {
    definition: &'a Definition,
    plan: Plan,
    /// The steps of the stage that has no end yet.
    steps: Vec<RowStep>,
    /// The columns of the current rows by name.
    properties: BTreeMap<Bytes, usize>,
    width: usize,
    /// The columns of a document that something reads. The other inputs are never loaded.
    used: BTreeSet<usize>,
    /// The columns of the current rows that are [wrapped](Property::is_wrapped).
    wrapped: BTreeSet<usize>,
    /// Whether a row still stands for a document, not for a group.
    has_documents: bool,
    operands: usize,
}

impl<'a> Planner<'a> {
    /// Begins with the distances that the condition names, and with the stage of its `KNN`.
    pub fn new(definition: &'a Definition, condition: &Condition, dialect: u8) -> Result<Self> {
        let plan = Plan {
            inputs: Vec::new(),
            loads_all: false,
            wraps_json: dialect >= 3 && definition.key_type == KeyType::Json,
            stages: Vec::new(),
            outputs: Vec::new(),
        };
        let mut planner = Self {
            definition,
            plan,
            steps: Vec::new(),
            properties: BTreeMap::new(),
            width: 0,
            used: BTreeSet::new(),
            wrapped: BTreeSet::new(),
            has_documents: true,
            operands: 0,
        };
        for (clause, vector) in condition.vectors.iter().enumerate() {
            let Some(name) = &vector.name else { continue };
            if definition.field(name).is_some() {
                return Err(Error::invalid(format!("Property `{}` already exists in schema", printable(name))));
            }
            if planner.properties.contains_key(name) {
                return Err(Error::invalid(format!("Property `{}` specified more than once", printable(name))));
            }
            planner.named_input(name, Origin::Distance(clause))?;
        }
        if let Some(nearest) = condition.nearest {
            let column = planner.input(Origin::Rank)?;
            planner.arrange(vec![SortKey::new(column, false)], 0, Some(nearest.count));
        }
        Ok(planner)
    }

    fn new_column(&mut self) -> Result<usize> {
        self.width += 1;
        check_limit("The number of properties", self.width, MAX_PROPERTIES)?;
        Ok(self.width - 1)
    }

    /// A column without a name.
    pub fn input(&mut self, origin: Origin) -> Result<usize> {
        let column = self.new_column()?;
        let usage = match origin {
            Origin::Stored { .. } => Some(Usage::Shown),
            Origin::SortValue(field) if !self.definition.fields[field].is_sortable() => Some(Usage::Shown),
            _ => None,
        };
        if self.plan.wraps_json && matches!(origin, Origin::Stored { .. }) {
            self.wrapped.insert(column);
        }
        self.plan.inputs.push(Input { column, origin, usage });
        Ok(column)
    }

    /// A column that steps can name, but that the reply does not show.
    pub fn hidden_input(&mut self, name: &[u8], origin: Origin) -> Result<usize> {
        let column = self.input(origin)?;
        self.properties.insert(Bytes::copy_from_slice(name), column);
        Ok(column)
    }

    pub fn named_input(&mut self, name: &[u8], origin: Origin) -> Result<usize> {
        let column = self.input(origin)?;
        self.show(name, column);
        Ok(column)
    }

    /// Gives a column a name, and a place in the reply: that of the column which had the name.
    fn show(&mut self, name: &[u8], column: usize) {
        let name = Bytes::copy_from_slice(name);
        self.properties.insert(name.clone(), column);
        match self.plan.outputs.iter_mut().find(|output| output.0 == name) {
            Some(output) => output.1 = column,
            None => self.plan.outputs.push((name, column)),
        }
    }

    /// Notes that the current stage reads a column.
    fn read(&mut self, column: usize) -> usize {
        if self.has_documents {
            self.used.insert(column);
            let usage = if self.plan.stages.is_empty() { Usage::FirstStage } else { Usage::LaterStage };
            if let Some(input) = self.plan.inputs.iter_mut().find(|input| input.column == column) {
                input.usage = input.usage.map(|earlier| earlier.min(usage));
            }
        }
        column
    }

    fn missing(&self) -> Missing {
        if self.has_documents { Missing::Unknown } else { Missing::Least }
    }

    /// A field of the schema is loaded when it is first named.
    pub fn property(&mut self, name: &[u8]) -> Result<Property> {
        let column = match self.properties.get(name) {
            Some(column) => *column,
            None => self.named_input(name, self.implicit_origin(name)?)?,
        };
        Ok(Property { column: self.read(column), is_wrapped: self.wrapped.contains(&column), missing: self.missing() })
    }

    /// Like [`Planner::property`], but a field does not become part of the reply.
    pub fn hidden_property(&mut self, name: &[u8]) -> Result<usize> {
        self.properties.get(name).copied().map_or_else(|| self.input(self.implicit_origin(name)?), Ok)
    }

    fn implicit_origin(&self, name: &[u8]) -> Result<Origin> {
        let is_json = self.definition.key_type == KeyType::Json;
        let origin = match self.definition.field(name) {
            _ if !self.has_documents => None,
            // `LOAD *` has loaded the field as it is stored, not as it sorts.
            Some((_, field)) if self.plan.loads_all && !is_json => Some(Origin::Stored {
                identifier: field.identifier.clone(),
                is_number: field.kind == FieldType::Numeric,
            }),
            Some((position, _)) => Some(Origin::SortValue(position)),
            None if name == KEY_PROPERTY => Some(Origin::Key),
            None if self.plan.loads_all => {
                Some(Origin::Stored { identifier: Bytes::copy_from_slice(name), is_number: is_json })
            }
            None => None,
        };
        origin.ok_or_else(|| Error::invalid(format!("Property `{}` not loaded nor in schema", printable(name))))
    }

    /// Adds a distance, a field or a path to the reply, and returns its column. With
    /// `parses_numbers`, a numeric field or a JSON number is a number instead of the stored text.
    pub fn load(&mut self, source: &[u8], name: &[u8], parses_numbers: bool) -> Result<usize> {
        let is_json = self.definition.key_type == KeyType::Json;
        let named = self
            .properties
            .get(source)
            .and_then(|column| self.plan.inputs.iter().find(|input| input.column == *column));
        let origin = match (named.map(|input| &input.origin), self.definition.field(source)) {
            (Some(origin @ (Origin::Distance(_) | Origin::Score | Origin::TextScore | Origin::Similarity)), _) => {
                origin.clone()
            }
            (_, Some((_, field))) => {
                let is_number = parses_numbers && (is_json || field.kind == FieldType::Numeric);
                Origin::Stored { identifier: field.identifier.clone(), is_number }
            }
            _ if source == KEY_PROPERTY => Origin::Key,
            _ if is_json && !source.starts_with(b"$") => {
                let column = self.new_column()?;
                self.show(name, column);
                return Ok(column);
            }
            _ => Origin::Stored { identifier: Bytes::copy_from_slice(source), is_number: parses_numbers && is_json },
        };
        self.named_input(name, origin)
    }

    pub fn load_all(&mut self) {
        self.plan.loads_all = true;
    }

    pub fn add_scores(&mut self) -> Result<()> {
        self.named_input(SCORE_PROPERTY, Origin::Score).map(drop)
    }

    /// Removes all other columns from the reply.
    pub fn show_only(&mut self, columns: &[usize]) {
        self.plan.outputs.retain(|(_, column)| columns.contains(column));
    }

    /// Keeps a column that the reply has outside the properties.
    pub fn keep(&mut self, column: usize) -> usize {
        self.used.insert(column);
        column
    }

    fn expression(&mut self, text: &[u8]) -> Result<Expression> {
        let mut operands = self.operands;
        let expression = Expression::parse(text, &mut operands, &mut |name| self.property(name));
        self.operands = operands;
        expression
    }

    pub fn apply(&mut self, text: &[u8], name: &[u8]) -> Result<()> {
        let mut expression = self.expression(text)?;
        let column = self.new_column()?;
        if let Expression::Property(copied) = &mut expression
            && std::mem::take(&mut copied.is_wrapped)
        {
            // A copy keeps all the matches.
            self.wrapped.insert(column);
        }
        self.show(name, column);
        self.steps.push(RowStep::Apply { expression, column });
        Ok(())
    }

    pub fn filter(&mut self, text: &[u8]) -> Result<()> {
        let expression = self.expression(text)?;
        self.steps.push(RowStep::Filter(expression));
        Ok(())
    }

    pub fn arrange(&mut self, mut keys: Vec<SortKey>, offset: usize, count: Option<usize>) {
        // A repeated key changes no order, but every row would hold and compare its value again.
        let mut columns = BTreeSet::new();
        keys.retain(|key| columns.insert(key.property.column));
        for key in &keys {
            self.read(key.property.column);
        }
        self.end_stage(End::Arrange { keys, offset, count });
    }

    pub fn group(&mut self, keys: Vec<(Bytes, Property)>, reducers: Vec<(Bytes, Reducer)>) -> Result<()> {
        self.plan.loads_all = false;
        self.plan.outputs.clear();
        self.properties.clear();
        self.wrapped.clear();
        self.width = 0;
        let results = reducers.iter().map(|(name, reducer)| (name, reducer.is_wrapped()));
        for (name, is_wrapped) in keys.iter().map(|(name, key)| (name, key.is_wrapped)).chain(results) {
            let column = self.new_column()?;
            self.show(name, column);
            self.wrapped.extend(is_wrapped.then_some(column));
        }
        let keys = keys.into_iter().map(|(_, key)| key.column).collect();
        let reducers = reducers.into_iter().map(|(_, reducer)| reducer).collect();
        self.end_stage(End::Group { keys, reducers });
        self.has_documents = false;
        Ok(())
    }

    fn end_stage(&mut self, end: End) {
        let missing = self.missing();
        self.plan.stages.push(Stage { missing, steps: std::mem::take(&mut self.steps), end });
    }

    pub fn finish(mut self) -> Plan {
        if !self.steps.is_empty() || !matches!(self.plan.stages.last(), Some(Stage { end: End::Arrange { .. }, .. })) {
            self.arrange(Vec::new(), 0, None);
        }
        if self.has_documents {
            self.used.extend(self.plan.outputs.iter().map(|(_, column)| *column));
        }
        self.plan.inputs.retain(|input| self.used.contains(&input.column));
        self.plan
    }
}
