//! The options and steps of `FT.AGGREGATE`, and the plan that they make.

use std::sync::Arc;

use bytes::Bytes;

use super::planner::Planner;
use super::{Common, CursorOptions, Layout, Query, parse_limit, parse_projection, property_name};
use crate::arguments::{Arguments, bad_arguments, keyword};
use crate::definition::Definition;
use crate::error::{Error, Result, check_limit, printable};
use crate::limits::{MAX_CURSOR_IDLE_MS, MAX_PAGE_ROWS, MAX_PROPERTIES, MAX_QUERY_BYTES, MAX_ROWS, MAX_STEPS};
use crate::pipeline::{Reducer, SortKey};

/// The rows that `SORTBY` keeps without `MAX` or `LIMIT`.
const DEFAULT_SORTED_ROWS: usize = 10;
const DEFAULT_PAGE_ROWS: usize = 1000;

/// A step as the client wrote it. Its properties are resolved once the query string is parsed,
/// which needs the options that follow the steps.
enum Step<'a> {
    Apply { expression: &'a Bytes, name: &'a Bytes },
    Filter(&'a Bytes),
    Group { properties: &'a [Bytes], reductions: Vec<Reduction<'a>> },
    Sort { properties: &'a [Bytes], max: Option<usize> },
    Limit((usize, usize)),
}

struct Reduction<'a> {
    function: &'a Bytes,
    arguments: &'a [Bytes],
    name: Option<&'a Bytes>,
}

/// What a command does with the documents that it has found.
#[derive(Default)]
pub(super) struct Processing<'a> {
    steps: Vec<Step<'a>>,
    /// Each field or path, with its name in the result.
    loads: Vec<(&'a [u8], &'a [u8])>,
    loads_all: bool,
}

pub(super) fn parse(
    definition: &Arc<Definition>,
    mut common: Common<'_>,
    mut arguments: Arguments<'_>,
) -> Result<Query> {
    let mut processing = Processing::default();
    let mut adds_scores = false;
    let mut cursor = None;
    while let Some(argument) = arguments.next() {
        match keyword(argument).as_str() {
            "ADDSCORES" => adds_scores = true,
            "WITHCURSOR" => cursor = Some(parse_cursor(&mut arguments)?),
            option if processing.parse_option(option, &mut arguments)? => {}
            _ => common.parse_option(argument, &mut arguments)?,
        }
    }
    let condition = common.condition(definition, |_| Ok(Vec::new()))?;
    let mut planner = Planner::new(definition, &condition, common.options.dialect)?;
    if adds_scores {
        planner.add_scores()?;
    }
    processing.plan(&mut planner)?;
    Ok(common.into_query(definition, condition, planner.finish(), Layout::Aggregate { cursor }))
}

impl<'a> Processing<'a> {
    /// Reads the arguments of `LOAD` or of a step. Returns false if `option` is neither.
    pub fn parse_option(&mut self, option: &str, arguments: &mut Arguments<'a>) -> Result<bool> {
        match option {
            "LOAD" if self.steps.iter().any(|step| matches!(step, Step::Group { .. })) => {
                return Err(Error::invalid("LOAD cannot be applied after projectors or reducers"));
            }
            "LOAD" if arguments.eat("*") => self.loads_all = true,
            "LOAD" => self.loads.extend(parse_projection("LOAD", arguments.list("LOAD")?)?),
            "APPLY" => {
                let expression = arguments.value("APPLY")?;
                let name = if arguments.eat("AS") { arguments.value("AS")? } else { expression };
                self.steps.push(Step::Apply { expression, name });
            }
            "FILTER" => self.steps.push(Step::Filter(arguments.value("FILTER")?)),
            "GROUPBY" => self.steps.push(parse_group(arguments)?),
            "SORTBY" => {
                let properties = arguments.list("SORTBY")?;
                let max = arguments.eat("MAX").then(|| arguments.number("MAX")).transpose()?;
                check_limit("MAX", max.unwrap_or(0), MAX_ROWS)?;
                self.steps.push(Step::Sort { properties, max: max.filter(|max| *max > 0) });
            }
            "LIMIT" => self.steps.push(Step::Limit(parse_limit(arguments)?)),
            _ => return Ok(false),
        }
        check_limit("The number of steps", self.steps.len(), MAX_STEPS)?;
        check_limit("The number of properties", self.loads.len(), MAX_PROPERTIES)?;
        Ok(true)
    }

    pub fn has_loads(&self) -> bool {
        self.loads_all || !self.loads.is_empty()
    }

    /// The options with which another query loads the same properties.
    pub fn load_arguments(&self) -> Vec<Bytes> {
        let mut arguments: Vec<Bytes> = vec!["LOAD".into(), (3 * self.loads.len()).to_string().into()];
        for (source, name) in &self.loads {
            arguments.extend([[b"@", *source].concat().into(), "AS".into(), Bytes::copy_from_slice(name)]);
        }
        if self.loads_all {
            arguments.extend(["LOAD".into(), "*".into()]);
        }
        arguments
    }

    /// Ends the steps with a `LIMIT` of so many rows, unless they have one.
    pub fn limit_by_default(&mut self, count: usize) {
        if !self.steps.iter().any(|step| matches!(step, Step::Limit(_))) {
            self.steps.push(Step::Limit((0, count)));
        }
    }

    pub fn plan(&self, planner: &mut Planner<'_>) -> Result<()> {
        let expression_bytes = self.steps.iter().map(|step| match step {
            Step::Apply { expression, .. } | Step::Filter(expression) => expression.len(),
            _ => 0,
        });
        check_limit("The length of the expressions", expression_bytes.sum(), MAX_QUERY_BYTES)?;
        for (source, name) in &self.loads {
            planner.load(source, name, true)?;
        }
        if self.loads_all {
            planner.load_all();
        }
        plan_steps(planner, &self.steps)
    }
}

pub(super) fn parse_cursor(arguments: &mut Arguments<'_>) -> Result<CursorOptions> {
    let mut cursor = CursorOptions { count: DEFAULT_PAGE_ROWS, max_idle_ms: MAX_CURSOR_IDLE_MS };
    loop {
        if arguments.eat("COUNT") {
            cursor.count = arguments.number::<usize>("COUNT")?.clamp(1, MAX_PAGE_ROWS);
        } else if arguments.eat("MAXIDLE") {
            // redis-py multiplies seconds by 1000.0, and sends the fraction.
            cursor.max_idle_ms = (arguments.number::<f64>("MAXIDLE")? as u64).clamp(1, MAX_CURSOR_IDLE_MS);
        } else {
            return Ok(cursor);
        }
    }
}

fn parse_group<'a>(arguments: &mut Arguments<'a>) -> Result<Step<'a>> {
    let properties = arguments.list("GROUPBY")?;
    let mut reductions = Vec::new();
    while arguments.eat("REDUCE") {
        let function = arguments.value("REDUCE")?;
        let list = arguments.list("REDUCE")?;
        let name = arguments.eat("AS").then(|| arguments.value("AS")).transpose()?;
        reductions.push(Reduction { function, arguments: list, name });
        check_limit("The number of properties", reductions.len(), MAX_PROPERTIES)?;
    }
    Ok(Step::Group { properties, reductions })
}

fn plan_steps(planner: &mut Planner<'_>, mut steps: &[Step<'_>]) -> Result<()> {
    while let Some(step) = steps.split_off_first() {
        match (step, steps) {
            (Step::Apply { expression, name }, _) => planner.apply(expression, name)?,
            (Step::Filter(expression), _) => planner.filter(expression)?,
            (Step::Group { properties, reductions }, _) => plan_group(planner, properties, reductions)?,
            // As in Redis, a sort and a limit side by side are one step, in whichever order.
            (Step::Sort { properties, .. }, [Step::Limit((offset, count)), rest @ ..])
            | (Step::Limit((offset, count)), [Step::Sort { properties, .. }, rest @ ..]) => {
                let keys = sort_keys(planner, properties)?;
                planner.arrange(keys, *offset, Some(*count));
                steps = rest;
            }
            (Step::Sort { properties, max }, later) => {
                let is_limited_later = later.iter().any(|step| matches!(step, Step::Limit(_)));
                let keys = sort_keys(planner, properties)?;
                planner.arrange(keys, 0, max.or((!is_limited_later).then_some(DEFAULT_SORTED_ROWS)));
            }
            (Step::Limit((offset, count)), _) => planner.arrange(Vec::new(), *offset, Some(*count)),
        }
    }
    Ok(())
}

fn sort_keys(planner: &mut Planner<'_>, properties: &[Bytes]) -> Result<Vec<SortKey>> {
    check_limit("The number of properties", properties.len() / 2, MAX_PROPERTIES)?;
    let mut properties = Arguments(properties);
    let mut keys = Vec::new();
    while let Some(property) = properties.next() {
        let Some(name) = property.strip_prefix(b"@") else {
            return Err(Error::invalid(format!("MISSING ASC or DESC after sort field ({})", printable(property))));
        };
        keys.push(SortKey {
            property: planner.property(name)?,
            descending: !properties.eat("ASC") && properties.eat("DESC"),
        });
    }
    Ok(keys)
}

fn plan_group(planner: &mut Planner<'_>, properties: &[Bytes], reductions: &[Reduction<'_>]) -> Result<()> {
    check_limit("The number of properties", properties.len(), MAX_PROPERTIES)?;
    let mut keys = Vec::new();
    for property in properties {
        if !property.starts_with(b"@") {
            let shown = printable(property);
            return Err(bad_arguments("GROUPBY", &format!("Unknown property `{shown}`. Did you mean `@{shown}`?")));
        }
        keys.push((property.slice(1..), planner.property(&property[1..])?));
    }
    let mut reducers = Vec::new();
    for reduction in reductions {
        let mut resolve = |name: &[u8]| planner.property(property_name(name));
        let reducer = Reducer::parse(reduction.function, Arguments(reduction.arguments), &mut resolve)?;
        reducers.push((reduction.name.cloned().unwrap_or_else(|| reduction.generated_name()), reducer));
    }
    planner.group(keys, reducers)
}

impl Reduction<'_> {
    fn generated_name(&self) -> Bytes {
        let arguments: Vec<_> = self.arguments.iter().map(|argument| property_name(argument)).collect();
        [b"__generated_alias", &self.function[..], &arguments.join(&b',')].concat().to_ascii_lowercase().into()
    }
}
