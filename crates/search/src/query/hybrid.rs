//! `FT.HYBRID`: a text query and a vector query, whose results are fused on the client's node.
//!
//! Both become ordinary aggregations, which keep their best `WINDOW` rows and load what the
//! command's steps need. So the workers know nothing of the command. With `WITHCURSOR` nothing is
//! fused: as in Redis, the client gets a cursor for each query.

use std::sync::Arc;

use bytes::Bytes;

use super::aggregate::{Processing, parse_cursor};
use super::planner::{KEY_PROPERTY, Planner, SCORE_PROPERTY};
use super::{Common, CursorOptions, Layout, Query, QueryKind, property_name};
use crate::arguments::{Arguments, bad_arguments, keyword, parse};
use crate::definition::{Definition, FieldType};
use crate::error::{Error, Result, check_limit, printable};
use crate::limits::MAX_WINDOW;
use crate::pipeline::{Origin, Plan, SortKey};
use crate::reply::{Protocol, Reply};
use crate::text::is_word_byte;
use crate::vector::Metric;

const DEFAULT_NEIGHBOURS: usize = 10;
const DEFAULT_WINDOW: usize = 20;
const DEFAULT_CONSTANT: f64 = 60.0;
const DEFAULT_WEIGHTS: [f64; 2] = [0.3, 0.7];
const DEFAULT_ROWS: usize = 10;

/// The parameter that has the vector in the vector query.
const VECTOR_PARAMETER: &str = "__hybrid_vector";

/// A parsed `FT.HYBRID`.
#[derive(Debug)]
pub struct HybridQuery {
    queries: [(Arc<Query>, Vec<Bytes>); 2],
    /// Sorts the fused rows, and runs the command's steps.
    pub(crate) processing: Arc<Query>,
    fusion: Fusion,
    metric: Metric,
    /// Whether the text scores are divided by the highest.
    normalizes: bool,
}

#[derive(Clone, Copy, Debug)]
enum Fusion {
    ReciprocalRank {
        constant: f64,
    },
    /// The weights of the text score and of the similarity.
    Linear([f64; 2]),
}

/// `SEARCH` and its options.
struct TextClause<'a> {
    query: &'a Bytes,
    scorer: Option<&'a Bytes>,
    name: Option<&'a Bytes>,
}

/// `VSIM` and its options.
struct VectorClause<'a> {
    field: &'a [u8],
    /// A parameter, or the vector itself.
    vector: &'a Bytes,
    neighbours: usize,
    ef_runtime: Option<u64>,
    /// Replaces `neighbours`.
    radius: Option<f64>,
    filter: Option<&'a Bytes>,
    name: Option<&'a Bytes>,
}

/// `COMBINE` and its options.
struct Combination<'a> {
    fusion: Fusion,
    window: usize,
    name: Option<&'a Bytes>,
}

impl HybridQuery {
    /// The properties by which the text query and the vector query are sorted.
    pub(crate) const MEASURES: [&str; 2] = ["__score", "__hybrid_distance"];

    /// Reads the arguments that follow the name of the index.
    pub fn parse(definition: &Arc<Definition>, arguments: &[Bytes]) -> Result<Self> {
        let everything = Bytes::from_static(b"*");
        let mut arguments = Arguments(arguments);
        let mut common = Common::new(definition, &everything, arguments);
        let text = TextClause::parse(&mut arguments)?;
        let vector = VectorClause::parse(&mut arguments)?;
        let mut combination = None;
        let mut cursor = None;
        let mut processing = Processing::default();
        while let Some(argument) = arguments.next() {
            match keyword(argument).as_str() {
                "PARAMS" | "TIMEOUT" | "FORMAT" => common.parse_option(argument, &mut arguments)?,
                "NOSORT" => {}
                "COMBINE" if combination.is_some() => return Err(bad_arguments("COMBINE", "Specified twice")),
                "COMBINE" => combination = Some(Combination::parse(&mut arguments)?),
                "WITHCURSOR" => cursor = Some(parse_cursor(&mut arguments)?),
                "EXPLAINSCORE" => return Err(Error::unsupported("EXPLAINSCORE in FT.HYBRID")),
                option if processing.parse_option(option, &mut arguments)? => {}
                _ => return Err(unknown_argument(argument, "FT.HYBRID")),
            }
        }
        let combination = combination.unwrap_or_default();
        processing.limit_by_default(DEFAULT_ROWS);

        let condition = common.condition(definition, |_| Ok(Vec::new()))?;
        let mut planner = Planner::new(definition, &condition, 2)?;
        let score = planner.hidden_input(SCORE_PROPERTY, Origin::Score)?;
        planner.arrange(vec![SortKey::new(score, true)], 0, None);
        if !processing.has_loads() {
            planner.named_input(KEY_PROPERTY, Origin::Key)?;
            if combination.name.is_none() {
                planner.named_input(SCORE_PROPERTY, Origin::Score)?;
            }
        }
        let names =
            [(text.name, Origin::TextScore), (vector.name, Origin::Similarity), (combination.name, Origin::Score)];
        for (name, origin) in names {
            if let Some(name) = name {
                planner.named_input(name, origin)?;
            }
        }
        processing.plan(&mut planner)?;
        let plan = planner.finish();

        let vector_type = definition.field(vector.field).and_then(|(_, field)| field.vector());
        let unknown_field = || Error::invalid(format!("Expected a VECTOR field `{}`", printable(vector.field)));
        let metric = vector_type.ok_or_else(unknown_field)?.metric;
        let loads = match cursor {
            Some(cursor) => cursor_arguments(&processing, cursor),
            None => fusion_arguments(definition, &plan),
        };
        let shared = [loads, parameter_arguments(&common, vector.blob(&common)?)].concat();
        let normalizes = cursor.is_none() && text.scorer.is_some_and(|scorer| keyword(scorer) == "BM25STD.NORM");
        let mut text_arguments = TextClause { scorer: text.scorer.filter(|_| !normalizes), ..text }.arguments();
        let mut vector_arguments = vec![vector.query_string()];
        if cursor.is_some() {
            let similarity = similarity_expression(metric);
            let name = vector.name.cloned().unwrap_or(Bytes::from_static(SCORE_PROPERTY));
            vector_arguments.extend(["APPLY".into(), similarity.into(), "AS".into(), name]);
            text_arguments.extend(text.name.into_iter().flat_map(|name| {
                ["APPLY".into(), format!("@{}", Self::MEASURES[0]).into(), "AS".into(), name.clone()]
            }));
        }
        let subquery = |mut arguments: Vec<Bytes>, measure: &str, order: &'static str| {
            arguments.extend(["SORTBY".into(), "2".into(), format!("@{measure}").into(), order.into()]);
            arguments.extend(["MAX".into(), combination.window.to_string().into()]);
            let arguments = [&arguments[..1], &shared[..], &arguments[1..]].concat();
            Query::parse(definition, QueryKind::Aggregate, &arguments).map(|query| (query, arguments))
        };
        let queries = [
            subquery(text_arguments, Self::MEASURES[0], "DESC")?,
            subquery(vector_arguments, Self::MEASURES[1], "ASC")?,
        ];
        if queries.iter().map(|(query, _)| query.condition.vectors.len()).ne([0, 1]) {
            return Err(Error::invalid("Vector expressions are not allowed in FT.HYBRID SEARCH or FILTER"));
        }
        let processing = Arc::new(common.into_query(definition, condition, plan, Layout::Hybrid));
        Ok(Self { queries, processing, fusion: combination.fusion, metric, normalizes })
    }

    /// The text query and the vector query, each with its arguments as those of `FT.AGGREGATE`.
    pub fn queries(&self) -> &[(Arc<Query>, Vec<Bytes>); 2] {
        &self.queries
    }

    /// The reply of `WITHCURSOR`, which has the cursors of the two queries.
    pub fn cursors_reply([text, vector]: [u64; 2], protocol: Protocol) -> Reply {
        let warnings = Reply::Array(Vec::new());
        protocol.record([("SEARCH", Reply::count(text)), ("VSIM", Reply::count(vector)), ("warnings", warnings)])
    }

    /// See [`Query::timeout`].
    pub fn timeout(&self) -> Option<std::time::Duration> {
        self.processing.timeout()
    }

    /// The name under which both queries load the value of a column.
    pub(crate) fn alias(column: usize) -> String {
        format!("__hybrid_{column}")
    }

    /// A score that is greater for a nearer vector, and 1 for an equal one of length 1.
    pub(crate) fn similarity(&self, distance: f64) -> f64 {
        match self.metric {
            Metric::L2 => 1.0 / (1.0 + distance),
            Metric::Cosine | Metric::InnerProduct => (2.0 - distance) / 2.0,
        }
    }

    /// The score of a row of the text query, whose best row has the score `highest`.
    pub(crate) fn text_score(&self, score: f64, highest: f64) -> f64 {
        // The rows of a query that only filters are in the order of their keys, which deserves no bonus.
        if !self.queries[0].0.condition.ranks && self.processing.definition.score_field.is_none() {
            0.0
        } else if self.normalizes && highest > 0.0 {
            score / highest
        } else {
            score
        }
    }

    /// What a row of the text query (0) or of the vector query (1) adds to the fused score. Ranks
    /// begin at 1.
    pub(crate) fn contribution(&self, side: usize, rank: usize, score: f64) -> f64 {
        match self.fusion {
            Fusion::ReciprocalRank { constant } => 1.0 / (constant + rank as f64),
            Fusion::Linear(weights) => weights[side] * score,
        }
    }
}

fn unknown_argument(argument: &[u8], clause: &str) -> Error {
    Error::invalid(format!("Unknown argument `{}` in {clause}", printable(argument)))
}

fn parse_name<'a>(arguments: &mut Arguments<'a>) -> Result<Option<&'a Bytes>> {
    arguments.eat("YIELD_SCORE_AS").then(|| arguments.value("YIELD_SCORE_AS")).transpose()
}

fn finite_number(option: &str, arguments: &mut Arguments<'_>) -> Result<f64> {
    let number: f64 = arguments.number(option)?;
    if number.is_finite() { Ok(number) } else { Err(bad_arguments(option, "Expected a finite number")) }
}

/// [`HybridQuery::similarity`] as an expression of the vector query.
fn similarity_expression(metric: Metric) -> String {
    let distance = HybridQuery::MEASURES[1];
    match metric {
        Metric::L2 => format!("1/(1+@{distance})"),
        Metric::Cosine | Metric::InnerProduct => format!("(2-@{distance})/2"),
    }
}

/// What both queries load if the client reads their rows itself.
fn cursor_arguments(processing: &Processing<'_>, cursor: CursorOptions) -> Vec<Bytes> {
    let options = format!("WITHCURSOR COUNT {} MAXIDLE {} LOAD 1 @__key", cursor.count, cursor.max_idle_ms);
    options.split(' ').map(|word| Bytes::from(word.to_owned())).chain(processing.load_arguments()).collect()
}

/// What both queries load for the steps on the fused rows.
fn fusion_arguments(definition: &Definition, plan: &Plan) -> Vec<Bytes> {
    let mut loads: Vec<Bytes> = Vec::new();
    for input in &plan.inputs {
        let source = match &input.origin {
            Origin::SortValue(field) => &definition.fields[*field].name,
            Origin::Stored { identifier, is_number } => {
                let fields = definition.fields.iter().filter(|field| field.identifier == identifier);
                let field = fields.max_by_key(|field| (field.kind == FieldType::Numeric) == *is_number);
                field.map_or(identifier, |field| &field.name)
            }
            _ => continue,
        };
        loads.extend([[b"@", &source[..]].concat().into(), "AS".into(), HybridQuery::alias(input.column).into()]);
    }
    let mut arguments: Vec<Bytes> = vec!["LOAD".into(), loads.len().to_string().into()];
    arguments.append(&mut loads);
    if plan.loads_all {
        arguments.extend(["LOAD".into(), "*".into()]);
    }
    arguments
}

fn parameter_arguments(common: &Common<'_>, vector: &Bytes) -> Vec<Bytes> {
    let parameters = &common.options.parameters;
    let mut arguments: Vec<Bytes> = vec!["DIALECT".into(), "2".into()];
    arguments.extend(["PARAMS".into(), (2 * parameters.len() + 2).to_string().into()]);
    arguments.extend([VECTOR_PARAMETER.into(), vector.clone()]);
    arguments.extend(parameters.iter().flat_map(|(name, value)| [name.clone(), value.clone()]));
    arguments
}

impl<'a> TextClause<'a> {
    fn parse(arguments: &mut Arguments<'a>) -> Result<Self> {
        // The number of clauses may precede them.
        let count = arguments.0.first().and_then(|count| parse::<u64>(count));
        if count.is_some() && !arguments.eat("2") {
            return Err(Error::invalid("FT.HYBRID currently supports only two subqueries"));
        }
        if !arguments.eat("SEARCH") {
            return Err(Error::invalid("SEARCH argument is required"));
        }
        let mut clause = Self { query: arguments.value("SEARCH")?, scorer: None, name: None };
        while !arguments.eat("VSIM") {
            let option = arguments.next().ok_or_else(|| Error::invalid("VSIM argument is required"))?;
            match keyword(option).as_str() {
                "SCORER" => clause.scorer = Some(arguments.value("SCORER")?),
                "YIELD_SCORE_AS" => clause.name = Some(arguments.value("YIELD_SCORE_AS")?),
                _ => return Err(unknown_argument(option, "SEARCH")),
            }
        }
        Ok(clause)
    }

    fn arguments(&self) -> Vec<Bytes> {
        let scorer = self.scorer.into_iter().flat_map(|scorer| ["SCORER".into(), scorer.clone()]);
        [self.query.clone(), "ADDSCORES".into()].into_iter().chain(scorer).collect()
    }
}

impl<'a> VectorClause<'a> {
    /// Reads what follows the word `VSIM`.
    fn parse(arguments: &mut Arguments<'a>) -> Result<Self> {
        let mut clause = Self {
            field: property_name(arguments.value("VSIM")?),
            vector: arguments.value("VSIM")?,
            neighbours: DEFAULT_NEIGHBOURS,
            ef_runtime: None,
            radius: None,
            filter: None,
            name: None,
        };
        if let Some(method) = ["KNN", "RANGE"].into_iter().find(|method| arguments.eat(method)) {
            clause.parse_method(method, Arguments(arguments.list(method)?))?;
        }
        clause.name = parse_name(arguments)?.or(clause.name);
        if arguments.eat("FILTER") {
            // The filter may begin a counted list, whose other items tune the graph search of Redis.
            let mut counted = *arguments;
            clause.filter = match counted.list("FILTER") {
                Ok([filter, ..]) => {
                    *arguments = counted;
                    Some(filter)
                }
                _ => Some(arguments.value("FILTER")?),
            };
        }
        clause.name = parse_name(arguments)?.or(clause.name);
        Ok(clause)
    }

    fn parse_method(&mut self, method: &str, mut options: Arguments<'a>) -> Result<()> {
        while let Some(option) = options.next() {
            match (method, keyword(option).as_str()) {
                ("KNN", "K") => self.neighbours = options.number("K")?,
                ("KNN", "EF_RUNTIME") => self.ef_runtime = Some(options.number("EF_RUNTIME")?),
                ("RANGE", "RADIUS") => self.radius = Some(finite_number("RADIUS", &mut options)?),
                ("KNN", name @ "SHARD_K_RATIO") | ("RANGE", name @ "EPSILON") => _ = finite_number(name, &mut options)?,
                (_, "YIELD_SCORE_AS") => self.name = Some(options.value("YIELD_SCORE_AS")?),
                _ => return Err(unknown_argument(option, method)),
            }
        }
        if method == "RANGE" && self.radius.is_none() {
            return Err(Error::invalid("Missing required argument RADIUS"));
        }
        Ok(())
    }

    /// A vector that is given as it is may begin with `$` too.
    fn blob(&self, common: &'a Common<'_>) -> Result<&'a Bytes> {
        match self.vector.strip_prefix(b"$") {
            Some(name) if name.iter().all(u8::is_ascii_graphic) => {
                let missing = || Error::invalid(format!("No such parameter `{}`", printable(name)));
                common.options.parameters.get(name).ok_or_else(missing)
            }
            _ => Ok(self.vector),
        }
    }

    fn query_string(&self) -> Bytes {
        let mut field = vec![b'@'];
        for byte in self.field {
            field.extend((!is_word_byte(*byte)).then_some(b'\\'));
            field.push(*byte);
        }
        let distance = HybridQuery::MEASURES[1];
        let (before, after) = match self.radius {
            Some(radius) => (
                ") ".to_owned(),
                format!(":[VECTOR_RANGE {radius} ${VECTOR_PARAMETER}]=>{{$YIELD_DISTANCE_AS: {distance}}}"),
            ),
            None => {
                let tuning = self.ef_runtime.map(|value| format!("EF_RUNTIME {value} ")).unwrap_or_default();
                (format!(")=>[KNN {} ", self.neighbours), format!(" ${VECTOR_PARAMETER} {tuning}AS {distance}]"))
            }
        };
        let filter = self.filter.map_or(&b"*"[..], |filter| filter);
        [b"(", filter, before.as_bytes(), &field, after.as_bytes()].concat().into()
    }
}

impl Default for Combination<'_> {
    fn default() -> Self {
        Self { fusion: Fusion::ReciprocalRank { constant: DEFAULT_CONSTANT }, window: DEFAULT_WINDOW, name: None }
    }
}

impl<'a> Combination<'a> {
    /// Reads what follows the word `COMBINE`.
    fn parse(arguments: &mut Arguments<'a>) -> Result<Self> {
        let mut combination = Self::default();
        if arguments.eat("LINEAR") {
            combination.fusion = Fusion::Linear(DEFAULT_WEIGHTS);
        } else if !arguments.eat("RRF") {
            return Err(bad_arguments("COMBINE", "Expected RRF or LINEAR"));
        }
        // redis-py leaves out the count if there are no options.
        let has_count = arguments.0.first().is_some_and(|count| count.iter().all(u8::is_ascii_digit));
        let mut options = Arguments(if has_count { arguments.list("COMBINE")? } else { &[] });
        while let Some(option) = options.next() {
            match (keyword(option).as_str(), &mut combination.fusion) {
                ("CONSTANT", Fusion::ReciprocalRank { constant }) => {
                    *constant = finite_number("CONSTANT", &mut options)?
                }
                ("ALPHA", Fusion::Linear([alpha, _])) => *alpha = finite_number("ALPHA", &mut options)?,
                ("BETA", Fusion::Linear([_, beta])) => *beta = finite_number("BETA", &mut options)?,
                ("WINDOW", _) => combination.window = options.number::<std::num::NonZeroUsize>("WINDOW")?.get(),
                ("YIELD_SCORE_AS", _) => combination.name = Some(options.value("YIELD_SCORE_AS")?),
                _ => return Err(unknown_argument(option, "COMBINE")),
            }
        }
        check_limit("WINDOW", combination.window, MAX_WINDOW)?;
        combination.name = parse_name(arguments)?.or(combination.name);
        Ok(combination)
    }
}
