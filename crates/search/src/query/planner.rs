//! Builds a [`Plan`] step by step, and turns the names of properties into columns.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::Condition;
use crate::definition::{Definition, FieldType, KeyType};
use crate::error::{Error, Result, check_limit, printable};
use crate::limits::MAX_PROPERTIES;
use crate::pipeline::{End, Expression, Input, Origin, Plan, Reducer, SortKey, Stage, Step};

const KEY_PROPERTY: &[u8] = b"__key";
const SCORE_PROPERTY: &[u8] = b"__score";

pub(super) struct Planner<'a> {
    definition: &'a Definition,
    plan: Plan,
    /// The steps of the stage that has no end yet.
    steps: Vec<Step>,
    /// The columns of the current rows by name.
    properties: BTreeMap<Bytes, usize>,
    width: usize,
    /// The columns of a document that something reads. The other inputs are never loaded.
    used: BTreeSet<usize>,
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
            wraps_json: dialect >= 3,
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
            planner.arrange(vec![SortKey { column, descending: false }], 0, Some(nearest.count));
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
        let is_deferred = matches!(origin, Origin::Stored { .. } | Origin::SortValue(_));
        self.plan.inputs.push(Input { column, origin, is_deferred });
        Ok(column)
    }

    fn named_input(&mut self, name: &[u8], origin: Origin) -> Result<usize> {
        let column = self.input(origin)?;
        self.show(name, column);
        Ok(column)
    }

    /// Gives a column a name, and a place in the reply: that of the column which had the name.
    fn show(&mut self, name: &[u8], column: usize) {
        let name = Bytes::copy_from_slice(name);
        match self.properties.insert(name.clone(), column) {
            Some(_) => {
                self.plan.outputs.iter_mut().filter(|output| output.0 == name).for_each(|output| output.1 = column)
            }
            None => self.plan.outputs.push((name, column)),
        }
    }

    /// Notes that the current stage reads a column.
    fn read(&mut self, column: usize) -> usize {
        if self.has_documents {
            self.used.insert(column);
        }
        if self.plan.stages.is_empty() {
            self.plan
                .inputs
                .iter_mut()
                .filter(|input| input.column == column)
                .for_each(|input| input.is_deferred = false);
        }
        column
    }

    /// The column of a property. A field of the schema is loaded when it is first named.
    pub fn property(&mut self, name: &[u8]) -> Result<usize> {
        let column = match self.properties.get(name) {
            Some(column) => *column,
            None => self.named_input(name, self.implicit_origin(name)?)?,
        };
        Ok(self.read(column))
    }

    /// Like [`Planner::property`], but a field does not become part of the reply.
    pub fn hidden_property(&mut self, name: &[u8]) -> Result<usize> {
        self.properties.get(name).copied().map_or_else(|| self.input(self.implicit_origin(name)?), Ok)
    }

    fn implicit_origin(&self, name: &[u8]) -> Result<Origin> {
        let origin = match self.definition.field(name) {
            _ if !self.has_documents => None,
            Some((position, _)) => Some(Origin::SortValue(position)),
            None if name == KEY_PROPERTY => Some(Origin::Key),
            None if self.plan.loads_all => {
                Some(Origin::Stored { identifier: Bytes::copy_from_slice(name), is_number: false })
            }
            None => None,
        };
        origin.ok_or_else(|| Error::invalid(format!("Property `{}` not loaded nor in schema", printable(name))))
    }

    /// Adds a distance, a field or a path to the reply, and returns its column. With
    /// `parses_numbers`, the value of a numeric field is a number instead of the stored text.
    pub fn load(&mut self, source: &[u8], name: &[u8], parses_numbers: bool) -> Result<usize> {
        let is_json = self.definition.key_type == KeyType::Json;
        let named = self
            .properties
            .get(source)
            .and_then(|column| self.plan.inputs.iter().find(|input| input.column == *column));
        let origin = match (named.map(|input| &input.origin), self.definition.field(source)) {
            (Some(origin @ (Origin::Distance(_) | Origin::Score)), _) => origin.clone(),
            (_, Some((_, field))) => {
                let is_number = parses_numbers && field.kind == FieldType::Numeric;
                Origin::Stored { identifier: field.identifier.clone(), is_number }
            }
            _ if source == KEY_PROPERTY => Origin::Key,
            _ if is_json && !source.starts_with(b"$") => {
                let column = self.new_column()?;
                self.show(name, column);
                return Ok(column);
            }
            _ => Origin::Stored { identifier: Bytes::copy_from_slice(source), is_number: false },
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
        let expression = self.expression(text)?;
        let column = self.new_column()?;
        self.show(name, column);
        self.steps.push(Step::Apply { expression, column });
        Ok(())
    }

    pub fn filter(&mut self, text: &[u8]) -> Result<()> {
        let expression = self.expression(text)?;
        self.steps.push(Step::Filter(expression));
        Ok(())
    }

    pub fn arrange(&mut self, keys: Vec<SortKey>, offset: usize, count: Option<usize>) {
        for key in &keys {
            self.read(key.column);
        }
        self.end_stage(End::Arrange { keys, offset, count });
    }

    pub fn group(&mut self, keys: Vec<(Bytes, usize)>, reducers: Vec<(Bytes, Reducer)>) -> Result<()> {
        self.has_documents = false;
        self.plan.loads_all = false;
        self.plan.outputs.clear();
        self.properties.clear();
        self.width = 0;
        for name in keys.iter().map(|key| &key.0).chain(reducers.iter().map(|reducer| &reducer.0)) {
            let column = self.new_column()?;
            self.show(name, column);
        }
        let keys = keys.into_iter().map(|(_, column)| column).collect();
        let reducers = reducers.into_iter().map(|(_, reducer)| reducer).collect();
        self.end_stage(End::Group { keys, reducers });
        Ok(())
    }

    fn end_stage(&mut self, end: End) {
        self.plan.stages.push(Stage { steps: std::mem::take(&mut self.steps), end });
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
