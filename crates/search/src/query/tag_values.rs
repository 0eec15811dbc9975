//! `FT.TAGVALS`, as an aggregation that groups all documents by the tags in their records.

use std::sync::Arc;

use bytes::Bytes;

use super::planner::Planner;
use super::{Common, Layout, Query};
use crate::arguments::Arguments;
use crate::definition::{Definition, FieldType};
use crate::error::{Error, Result};
use crate::pipeline::Origin;

pub(super) fn parse(definition: &Arc<Definition>, name: &Bytes) -> Result<Query> {
    let (position, field) = definition.field(name).ok_or_else(|| Error::invalid("No such field"))?;
    if !matches!(field.kind, FieldType::Tag { .. }) {
        return Err(Error::invalid("Not a tag field"));
    }
    let everything = Bytes::from_static(b"*");
    let mut common = Common::new(definition, &everything, Arguments(&[]));
    let condition = common.condition(definition, |_| Ok(Vec::new()))?;
    let mut planner = Planner::new(definition, &condition, common.options.dialect)?;
    planner.named_input(name, Origin::Tags(position))?;
    let tags = planner.property(name)?;
    planner.group(vec![(name.clone(), tags)], Vec::new())?;
    Ok(common.into_query(definition, condition, planner.finish(), Layout::TagValues))
}
