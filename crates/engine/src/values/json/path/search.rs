//! Finds the values that a path selects, in the order of the document.
//!
//! A short path can visit each value many times. So the work and the matches of one command have a budget, which grows with the document.

use std::cmp::Ordering;

use super::pattern::Pattern;
use super::{Filter, Operator, Path, Segment, Selector, Term};
use crate::commands::CommandError;
use crate::values::json::{Document, JsonNode, PathStep, Type};

/// A step is about the work of visiting one value, which takes at least two bytes.
const BASE_STEPS: usize = 4_000_000;
const STEPS_PER_BYTE: usize = 8;
const BASE_MATCHES: usize = 100_000;

/// Finding a member or an item skips over those before it, or reads records.
const SKIPPED_BYTES_PER_STEP: usize = 128;
const LINK_STEPS: usize = 8;

/// The most levels in all locations of a write, which rewrites each level for each match. A long name counts as several.
const MAX_LEVELS: usize = 500_000;
const NAME_BYTES_PER_LEVEL: usize = 64;

/// The memory meter is asked once for this many matches.
const MATCHES_PER_CHECK: usize = 256;

const KEPT_PATTERNS: usize = 32;

/// The steps from the root to a value.
pub type Location = Vec<PathStep>;

/// A member that can be added.
#[derive(Debug)]
pub struct Addition {
    pub object: Location,
    pub name: Vec<u8>,
}

/// The location of a value during a search, as a list on the stack.
enum Trail<'t> {
    Root,
    Member(&'t Trail<'t>, &'t [u8]),
    Item(&'t Trail<'t>, usize),
}

impl Trail<'_> {
    /// The cost of the location, which has a copy of each name.
    fn levels(&self) -> usize {
        match *self {
            Self::Root => 0,
            Self::Member(parent, name) => parent.levels() + 1 + name.len() / NAME_BYTES_PER_LEVEL,
            Self::Item(parent, _) => parent.levels() + 1,
        }
    }

    fn to_location(&self) -> Location {
        let (parent, step) = match *self {
            Self::Root => return Vec::new(),
            Self::Member(parent, name) => (parent, PathStep::Name(name.to_vec())),
            Self::Item(parent, index) => (parent, PathStep::Index(index)),
        };
        let mut location = parent.to_location();
        location.push(step);
        location
    }
}

/// The values of an operand. Most have one, which then takes no allocation.
#[derive(Default)]
struct Values<'n> {
    first: Option<JsonNode<'n>>,
    others: Vec<JsonNode<'n>>,
}

impl<'n> Values<'n> {
    fn iter(&self) -> impl Iterator<Item = JsonNode<'n>> {
        self.first.iter().chain(&self.others).copied()
    }
}

type Visit<'v, 'd> = dyn FnMut(JsonNode<'d>, &Trail<'_>) -> Result<(), CommandError> + 'v;

/// The searches of one command in one document.
#[derive(Debug)]
pub struct Search<'d> {
    document: &'d Document<'d>,
    steps_left: usize,
    matches_left: usize,
    patterns: Vec<(Vec<u8>, Pattern)>,
}

impl<'d> Search<'d> {
    #[inline]
    pub fn new(document: &'d Document<'d>) -> Self {
        let steps_left = BASE_STEPS + STEPS_PER_BYTE * document.stored_bytes();
        Self { document, steps_left, matches_left: max_matches(document), patterns: Vec::new() }
    }

    /// The matches of a path.
    pub fn find(&mut self, path: &Path<'_>) -> Result<Vec<JsonNode<'d>>, CommandError> {
        self.collect(&path.segments, |node, _| Ok(node))
    }

    /// For each match, its location if `is_wanted` holds for it.
    pub fn locate(
        &mut self,
        path: &Path<'_>,
        is_wanted: impl Fn(JsonNode<'d>) -> bool,
    ) -> Result<Vec<Option<Location>>, CommandError> {
        let mut levels = 0;
        self.collect(&path.segments, |node, trail| {
            if !is_wanted(node) {
                return Ok(None);
            }
            levels += trail.levels();
            if levels > MAX_LEVELS {
                return Err(CommandError::other(
                    "ERR the path matches too many values for one write; change them in parts",
                ));
            }
            Ok(Some(trail.to_location()))
        })
    }

    /// Where a path without a match adds a member. None if the object for it is missing.
    pub fn addition(&mut self, path: &Path<'_>) -> Result<Option<Addition>, CommandError> {
        let is_static = |segment: &Segment<'_>| {
            !segment.descends && matches!(segment.selector, Selector::Name(_) | Selector::Index(_))
        };
        if !path.segments.iter().all(is_static) {
            return Err(CommandError::other("ERR wrong static path"));
        }
        let Some((Segment { selector: Selector::Name(name), .. }, parent)) = path.segments.split_last() else {
            return Err(CommandError::other("ERR index out of bounds"));
        };
        let mut objects =
            self.collect(parent, |node, trail| Ok((node.kind() == Type::Object).then(|| trail.to_location())))?;
        Ok(objects.pop().flatten().map(|object| Addition { object, name: name.to_vec() }))
    }

    fn collect<T>(
        &mut self,
        segments: &[Segment<'_>],
        mut convert: impl FnMut(JsonNode<'d>, &Trail<'_>) -> Result<T, CommandError>,
    ) -> Result<Vec<T>, CommandError> {
        let (mut matches, limit, document) = (Vec::new(), self.matches_left, self.document);
        self.walk(segments, document.root(), &Trail::Root, &mut |node, trail| {
            matches.push(convert(node, trail)?);
            match matches.len() {
                count if count > limit => Err(too_costly()),
                count if count % MATCHES_PER_CHECK == 0 => Ok(keyval_meter::check()?),
                _ => Ok(()),
            }
        })?;
        self.matches_left -= matches.len();
        Ok(matches)
    }

    fn walk(
        &mut self,
        segments: &[Segment<'_>],
        node: JsonNode<'d>,
        trail: &Trail<'_>,
        visit: &mut Visit<'_, 'd>,
    ) -> Result<(), CommandError> {
        let Some((segment, rest)) = segments.split_first() else { return visit(node, trail) };
        self.select(&segment.selector, rest, node, trail, visit)?;
        if segment.descends { self.walk_children(None, segments, node, trail, visit) } else { Ok(()) }
    }

    /// Goes on with `rest` from each value that a selector picks.
    fn select(
        &mut self,
        selector: &Selector<'_>,
        rest: &[Segment<'_>],
        node: JsonNode<'d>,
        trail: &Trail<'_>,
        visit: &mut Visit<'_, 'd>,
    ) -> Result<(), CommandError> {
        let document = self.document;
        self.spend(1 + lookup_steps(selector, node))?;
        match selector {
            Selector::Name(name) => {
                if let Some(value) = document.member(node, name) {
                    self.walk(rest, value, &Trail::Member(trail, name), visit)?;
                }
            }
            Selector::Index(index) => {
                let index = if *index < 0 { index + document.length(node) as i64 } else { *index };
                if let Ok(index) = usize::try_from(index)
                    && let Some(item) = document.items(node, index).next()
                {
                    self.walk(rest, item, &Trail::Item(trail, index), visit)?;
                }
            }
            Selector::Slice { start, end, step } => {
                let len = if node.kind() == Type::Array { document.length(node) as i64 } else { 0 };
                let bound = |index: i64| (if index < 0 { index + len } else { index }).clamp(0, len) as usize;
                let indexes = bound(*start)..bound(*end);
                self.spend(indexes.len())?;
                for (item, index) in document.items(node, indexes.start).zip(indexes).step_by(*step) {
                    self.walk(rest, item, &Trail::Item(trail, index), visit)?;
                }
            }
            Selector::Wildcard => self.walk_children(None, rest, node, trail, visit)?,
            Selector::Union(selectors) => {
                for selector in selectors {
                    self.select(selector, rest, node, trail, visit)?;
                }
            }
            Selector::Filter(filter) => self.walk_children(Some(&**filter), rest, node, trail, visit)?,
        }
        Ok(())
    }

    fn walk_children(
        &mut self,
        filter: Option<&Filter<'_>>,
        rest: &[Segment<'_>],
        node: JsonNode<'d>,
        trail: &Trail<'_>,
        visit: &mut Visit<'_, 'd>,
    ) -> Result<(), CommandError> {
        let document = self.document;
        for (name, value) in document.members(node) {
            if self.admits(filter, value)? {
                self.walk(rest, value, &Trail::Member(trail, name), visit)?;
            }
        }
        for (index, item) in document.items(node, 0).enumerate() {
            if self.admits(filter, item)? {
                self.walk(rest, item, &Trail::Item(trail, index), visit)?;
            }
        }
        Ok(())
    }

    fn admits(&mut self, filter: Option<&Filter<'_>>, node: JsonNode<'d>) -> Result<bool, CommandError> {
        self.spend(1)?;
        filter.map_or(Ok(true), |filter| self.holds(filter, node))
    }

    fn holds(&mut self, filter: &Filter<'_>, node: JsonNode<'d>) -> Result<bool, CommandError> {
        self.spend(1)?;
        Ok(match filter {
            Filter::Any(filters) => self.has_outcome(filters, node, true)?,
            Filter::All(filters) => !self.has_outcome(filters, node, false)?,
            Filter::Not(filter) => !self.holds(filter, node)?,
            Filter::Exists(Term::Literal(literal)) => literal != JsonNode::boolean(false).bytes,
            Filter::Exists(term) => self.evaluate(term, node)?.first.is_some(),
            Filter::Compare(left, operator, right) => {
                let left = self.evaluate(left, node)?;
                let right = self.evaluate(right, node)?;
                self.compare_any(&left, *operator, &right)?
            }
        })
    }

    fn has_outcome(&mut self, filters: &[Filter<'_>], node: JsonNode<'d>, outcome: bool) -> Result<bool, CommandError> {
        for filter in filters {
            if self.holds(filter, node)? == outcome {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn evaluate<'n>(&mut self, term: &'n Term<'_>, current: JsonNode<'d>) -> Result<Values<'n>, CommandError>
    where
        'd: 'n,
    {
        let document = self.document;
        let (segments, origin) = match term {
            Term::Literal(bytes) => return Ok(Values { first: Some(JsonNode::of(bytes)), others: Vec::new() }),
            Term::Current(segments) => (segments, current),
            Term::Root(segments) => (segments, document.root()),
        };
        let mut values = Values::default();
        let limit = max_matches(document);
        self.walk(segments, origin, &Trail::Root, &mut |node, _| {
            match values.first {
                None => values.first = Some(node),
                Some(_) if values.others.len() == limit => return Err(too_costly()),
                Some(_) => values.others.push(node),
            }
            Ok(())
        })?;
        Ok(values)
    }

    /// As in Redis, a comparison holds if it does for any pair of values, and `!=` holds if `==` does not.
    fn compare_any(&mut self, left: &Values<'_>, operator: Operator, right: &Values<'_>) -> Result<bool, CommandError> {
        if matches!(operator, Operator::NotEqual) {
            return Ok(!self.compare_any(left, Operator::Equal, right)?);
        }
        self.spend(left.others.len().saturating_mul(right.others.len()))?;
        for left in left.iter() {
            for right in right.iter() {
                if self.compare(left, operator, right)? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    fn compare(&mut self, left: JsonNode<'_>, operator: Operator, right: JsonNode<'_>) -> Result<bool, CommandError> {
        let document = self.document;
        if left.kind() == right.kind() {
            let bytes_per_step = if matches!(left.kind(), Type::Array | Type::Object) { 2 } else { 16 };
            self.spend((document.bytes_of(left) + document.bytes_of(right)) / bytes_per_step)?;
        }
        let order = match (left.kind(), right.kind(), left.number().zip(right.number())) {
            (Type::String, Type::String, _) if matches!(operator, Operator::Matches) => {
                return self.is_match(&document.text(right), &document.text(left));
            }
            (Type::String, Type::String, _) => Some(document.text(left)[..].cmp(&document.text(right)[..])),
            (Type::Boolean, Type::Boolean, _) => Some(left.is_true().cmp(&right.is_true())),
            (_, _, Some((left, right))) => left.compare(right),
            _ => document
                .equal(left, right, |one, other| one.compare(other) == Some(Ordering::Equal))
                .then_some(Ordering::Equal),
        };
        Ok(match operator {
            Operator::Equal => order.is_some_and(Ordering::is_eq),
            Operator::NotEqual => order.is_none_or(Ordering::is_ne),
            Operator::Less => order.is_some_and(Ordering::is_lt),
            Operator::LessOrEqual => order.is_some_and(Ordering::is_le),
            Operator::Greater => order.is_some_and(Ordering::is_gt),
            Operator::GreaterOrEqual => order.is_some_and(Ordering::is_ge),
            Operator::Matches => false,
        })
    }

    fn is_match(&mut self, pattern: &[u8], text: &[u8]) -> Result<bool, CommandError> {
        let index = match self.patterns.iter().position(|(known, _)| known == pattern) {
            Some(index) => index,
            None => {
                let compiled = Pattern::compile(pattern, |steps| self.spend(steps))?;
                self.patterns.truncate(KEPT_PATTERNS - 1);
                self.patterns.push((pattern.to_vec(), compiled));
                self.patterns.len() - 1
            }
        };
        let steps = self.patterns[index].1.steps_for(text);
        self.spend(steps)?;
        Ok(self.patterns[index].1.is_match(text))
    }

    /// Also for the work that a command repeats for each match.
    #[inline]
    pub fn spend(&mut self, steps: usize) -> Result<(), CommandError> {
        self.steps_left = self.steps_left.checked_sub(steps).ok_or_else(too_costly)?;
        Ok(())
    }
}

#[inline]
fn max_matches(document: &Document<'_>) -> usize {
    BASE_MATCHES + document.stored_bytes() / 2
}

#[inline]
fn lookup_steps(selector: &Selector<'_>, node: JsonNode<'_>) -> usize {
    let name_bytes = match selector {
        Selector::Name(name) if node.kind() == Type::Object => name.len(),
        Selector::Index(_) | Selector::Slice { .. } if node.kind() == Type::Array => 0,
        _ => return 0,
    };
    node.link().map_or(0, |_| LINK_STEPS) + (node.bytes.len() + name_bytes) / SKIPPED_BYTES_PER_STEP
}

#[cold]
fn too_costly() -> CommandError {
    CommandError::other("ERR the path visits the values of the document too many times; use a simpler path")
}
