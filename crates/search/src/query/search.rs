//! The options of `FT.SEARCH`, and the plan that they make.

use std::sync::Arc;

use bytes::Bytes;

use super::builder::{Builder, parse_bound};
use super::planner::Planner;
use super::{Common, Condition, ConditionNode, Layout, Query, parse_limit, parse_projection, property_name};
use crate::arguments::{Arguments, bad_arguments, keyword};
use crate::definition::{Definition, KeyType};
use crate::error::{Error, Result, check_limit, printable};
use crate::geo::Circle;
use crate::limits::{MAX_FIELDS, MAX_TERMS};
use crate::pipeline::{Origin, Plan, SortKey};

const DEFAULT_LIMIT: (usize, usize) = (0, 10);

/// An option that narrows the query string.
enum Filter<'a> {
    Range(&'a [Bytes; 3]),
    Circle(&'a [Bytes; 5]),
    Keys(&'a [Bytes]),
}

#[derive(Default)]
struct Options<'a> {
    no_content: bool,
    with_scores: bool,
    with_sort_keys: bool,
    returned: Option<Vec<(&'a [u8], &'a [u8])>>,
    /// The property, and whether it descends.
    sort_by: Option<(&'a [u8], bool)>,
    limit: Option<(usize, usize)>,
}

pub(super) fn parse(
    definition: &Arc<Definition>,
    mut common: Common<'_>,
    mut arguments: Arguments<'_>,
) -> Result<Query> {
    let mut options = Options::default();
    let mut filters = Vec::new();
    let mut keys = None;
    while let Some(argument) = arguments.next() {
        match keyword(argument).as_str() {
            "NOCONTENT" => options.no_content = true,
            "WITHSCORES" => options.with_scores = true,
            "WITHSORTKEYS" => options.with_sort_keys = true,
            "RETURN" => options.returned = Some(parse_projection("RETURN", arguments.list("RETURN")?)?),
            "LIMIT" => options.limit = Some(parse_limit(&mut arguments)?),
            "SORTBY" if options.sort_by.is_some() => {
                return Err(Error::invalid("Multiple SORTBY steps are not allowed"));
            }
            "SORTBY" => {
                let property = property_name(arguments.value("SORTBY")?);
                options.sort_by = Some((property, !arguments.eat("ASC") && arguments.eat("DESC")));
            }
            "INFIELDS" => {
                let fields = arguments.list("INFIELDS")?;
                check_limit("INFIELDS", fields.len(), MAX_FIELDS)?;
                common.options.fields = fields.iter().cloned().collect();
            }
            "INKEYS" => keys = Some(Filter::Keys(arguments.list("INKEYS")?)),
            "FILTER" => filters.push(Filter::Range(take(&mut arguments, "FILTER")?)),
            "GEOFILTER" => filters.push(Filter::Circle(take(&mut arguments, "GEOFILTER")?)),
            _ => common.parse_option(argument, &mut arguments)?,
        }
        check_limit("The number of filters", filters.len(), MAX_TERMS)?;
    }
    filters.extend(keys);
    let condition =
        common.condition(definition, |builder| filters.iter().map(|filter| filter.node(builder)).collect())?;
    let (plan, layout) = options.plan(definition, &condition, common.options.dialect)?;
    Ok(common.into_query(definition, condition, plan, layout))
}

fn take<'a, const N: usize>(arguments: &mut Arguments<'a>, option: &str) -> Result<&'a [Bytes; N]> {
    let (taken, rest) = arguments.0.split_first_chunk().ok_or_else(|| bad_arguments(option, "Too few arguments"))?;
    arguments.0 = rest;
    Ok(taken)
}

impl Filter<'_> {
    fn node(&self, builder: &mut Builder<'_>) -> Result<ConditionNode> {
        let field = |name: &[u8], type_name: &str| {
            let field = builder.definition.field(name).filter(|(_, field)| field.type_name() == type_name);
            field
                .map(|(position, _)| position)
                .ok_or_else(|| Error::invalid(format!("Unknown field '{}'", printable(name))))
        };
        match self {
            Self::Range([name, min, max]) => {
                let bound = |text: &[u8]| parse_bound(text).ok_or_else(|| bad_arguments("FILTER", "Bad range"));
                builder.range(field(name, "NUMERIC")?, bound(min)?, bound(max)?)
            }
            Self::Circle([name, longitude, latitude, radius, unit]) => {
                builder.circle(field(name, "GEO")?, Circle::parse([longitude, latitude, radius, unit])?)
            }
            Self::Keys(keys) => {
                builder.count(keys.len(), 0)?;
                Ok(ConditionNode::Keys(keys.iter().cloned().collect()))
            }
        }
    }
}

impl Options<'_> {
    fn plan(&self, definition: &Definition, condition: &Condition, dialect: u8) -> Result<(Plan, Layout)> {
        let mut planner = Planner::new(definition, condition, dialect)?;
        let sort_key = match (self.sort_by, condition.nearest) {
            (Some((name, descending)), _) => SortKey::new(planner.hidden_property(name)?, descending),
            (None, Some(nearest)) => SortKey::new(planner.input(Origin::Distance(nearest.clause))?, false),
            (None, None) => SortKey::new(planner.input(Origin::Score)?, true),
        };
        let score = self.with_scores.then(|| planner.input(Origin::Score)).transpose()?;
        let score = score.map(|column| planner.keep(column));

        let has_content = !self.no_content && self.returned.as_ref().is_none_or(|returned| !returned.is_empty());
        match &self.returned {
            _ if !has_content => planner.show_only(&[]),
            Some(returned) => {
                let columns = returned.iter().map(|(source, name)| planner.load(source, name, false));
                let columns = columns.collect::<Result<Vec<_>>>()?;
                planner.show_only(&columns);
            }
            None => {
                if let (Some((name, _)), KeyType::Json) = (self.sort_by, definition.key_type) {
                    planner.load(name, name, false)?;
                }
                planner.load_all();
            }
        }
        let (offset, count) = self.limit.unwrap_or(DEFAULT_LIMIT);
        // A count alone needs no order, and so no scores.
        planner.arrange(if count == 0 { Vec::new() } else { vec![sort_key] }, offset, Some(count));
        let sort_key = self.with_sort_keys.then_some(self.sort_by.map(|_| sort_key.property.column));
        Ok((planner.finish(), Layout::Search { has_content, score, sort_key }))
    }
}
