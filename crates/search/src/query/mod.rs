//! `FT.SEARCH` and `FT.AGGREGATE`, parsed: a condition on documents, and a plan for the matches.

mod aggregate;
mod builder;
mod clauses;
mod condition;
mod evaluation;
mod hybrid;
mod parser;
mod placement;
mod planner;
mod score;
mod search;
mod tag_values;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use builder::{Builder, QueryOptions};
pub(crate) use condition::{Condition, ConditionNode, Proximity, Span, TermCursor, TermSet, Test, VectorClause};
pub(crate) use evaluation::{BOOST_SCORE, Evaluation, EvaluationState, FILTER_SCORE};
pub use hybrid::HybridQuery;
pub use score::TermStatistics;
pub(crate) use score::{Lengths, Scorer, Scoring};

use crate::arguments::{Arguments, keyword};
use crate::definition::Definition;
use crate::error::{Error, Result, check_limit, printable};
use crate::limits::{MAX_ROWS, MAX_TERMS};
use crate::pipeline::{End, Plan};
use crate::scanner::Scanner;
use crate::text::Language;

/// A longer page is worth loading at once, unless most rows before it are skipped. Loading it late
/// would check each of its documents twice.
const MAX_SHORT_PAGE_ROWS: usize = 1_000;

/// Bytes of a parsed term, for estimates.
const TERM_BYTES: usize = 128;

/// The command that a query comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum QueryKind {
    /// `FT.SEARCH`.
    Search,
    /// `FT.AGGREGATE`.
    Aggregate,
    /// `FT.TAGVALS`.
    TagValues,
}

/// What `WITHCURSOR` asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CursorOptions {
    /// The rows of a page, unless `FT.CURSOR READ` gives another count.
    pub count: usize,
    /// How long the server keeps the cursor between two reads.
    pub max_idle_ms: u64,
}

/// The shape of the reply.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Layout {
    /// The numbers are columns.
    Search {
        has_content: bool,
        score: Option<usize>,
        /// With `WITHSORTKEYS`, the column of `SORTBY`, if there is one.
        sort_key: Option<Option<usize>>,
    },
    Aggregate {
        cursor: Option<CursorOptions>,
    },
    Hybrid,
    TagValues,
}

/// A parsed `FT.SEARCH` or `FT.AGGREGATE`. Every node that parses the same arguments with the same
/// definition gets the same query.
#[derive(Debug)]
pub struct Query {
    pub(crate) definition: Arc<Definition>,
    pub(crate) condition: Condition,
    pub(crate) scorer: Scorer,
    pub(crate) plan: Plan,
    pub(crate) layout: Layout,
    timeout: Option<Duration>,
    argument_bytes: usize,
}

impl Query {
    /// Reads the arguments that follow the name of the index, beginning with the query string or the tag field.
    pub fn parse(definition: &Arc<Definition>, kind: QueryKind, arguments: &[Bytes]) -> Result<Arc<Self>> {
        let mut arguments = Arguments(arguments);
        let text = arguments.value("the query")?;
        let common = Common::new(definition, text, arguments);
        let query = match kind {
            QueryKind::Search => search::parse(definition, common, arguments),
            QueryKind::Aggregate => aggregate::parse(definition, common, arguments),
            QueryKind::TagValues => tag_values::parse(definition, text),
        };
        query.map(Arc::new)
    }

    /// Whether the workers need the sum of their [`TermStatistics`] before they run the query.
    pub fn needs_statistics(&self) -> bool {
        self.plan.uses_scores() && self.scorer.needs_statistics() && !self.condition.words.is_empty()
    }

    /// The options of `WITHCURSOR`, if the query has it.
    pub fn cursor(&self) -> Option<CursorOptions> {
        if let Layout::Aggregate { cursor } = self.layout { cursor } else { None }
    }

    /// The time after which the client wants an error instead of a result.
    pub fn timeout(&self) -> Option<Duration> {
        self.timeout
    }

    /// An estimate of the bytes that the query and its arguments take.
    pub fn memory(&self) -> usize {
        4 * self.argument_bytes + TERM_BYTES * self.condition.terms
    }

    /// Whether the workers should use [`Loading::Late`](crate::Loading::Late), because the next
    /// reply may show few of the rows that they keep.
    pub fn loads_late(&self) -> bool {
        let shows_few = self.plan.stages.iter().any(|stage| match stage.end {
            End::Arrange { offset, count: Some(count), .. } => count <= offset.max(MAX_SHORT_PAGE_ROWS),
            _ => false,
        });
        self.plan.has_shown_inputs() && (shows_few || self.cursor().is_some())
    }

    /// The words whose documents must be counted. If the client sees no score and every match has
    /// the query's only word, the word's rarity scales all scores alike, and the order needs no
    /// count.
    pub(crate) fn counted_words(&self) -> &[TermSet] {
        fn is_conjunction(node: &ConditionNode) -> bool {
            match node {
                ConditionNode::And(children, _) => children.iter().all(is_conjunction),
                ConditionNode::Word(_) | ConditionNode::Terms(_) | ConditionNode::All => true,
                _ => false,
            }
        }
        let hides_scores = matches!(self.layout, Layout::Search { score: None, .. });
        let is_plain = self.definition.score_field.is_none() && is_conjunction(&self.condition.root);
        if hides_scores && is_plain && self.condition.words.len() == 1 { &[] } else { &self.condition.words }
    }
}

/// The options that both commands have.
struct Common<'a> {
    text: &'a Bytes,
    options: QueryOptions,
    has_dialect: bool,
    scorer: Scorer,
    /// The number of arguments after the query string.
    arguments: usize,
    argument_bytes: usize,
    timeout: Option<Duration>,
}

impl<'a> Common<'a> {
    /// `rest` follows the query string.
    fn new(definition: &Definition, text: &'a Bytes, rest: Arguments<'_>) -> Self {
        Self {
            text,
            options: QueryOptions { dialect: 1, language: definition.language, ..QueryOptions::default() },
            has_dialect: false,
            scorer: Scorer::default(),
            arguments: rest.0.len(),
            argument_bytes: text.len() + rest.0.iter().map(Bytes::len).sum::<usize>(),
            timeout: None,
        }
    }

    fn into_query(self, definition: &Arc<Definition>, condition: Condition, plan: Plan, layout: Layout) -> Query {
        let Self { scorer, timeout, argument_bytes, .. } = self;
        Query { definition: definition.clone(), condition, scorer, plan, layout, timeout, argument_bytes }
    }

    /// Reads the option that begins with `argument`, which the command itself does not know.
    fn parse_option(&mut self, argument: &[u8], rest: &mut Arguments<'_>) -> Result<()> {
        let option = keyword(argument);
        match option.as_str() {
            "VERBATIM" => self.options.verbatim = true,
            "NOSTOPWORDS" => self.options.keeps_stop_words = true,
            "INORDER" => self.options.proximity.in_order = true,
            "SLOP" => self.options.proximity.slop = rest.number::<i64>("SLOP")?.try_into().ok(),
            "LANGUAGE" => self.options.language = Language::parse(rest.value("LANGUAGE")?)?,
            "SCORER" => self.scorer = Scorer::parse(rest.value("SCORER")?)?,
            "PARAMS" => self.parse_parameters(rest.list("PARAMS")?)?,
            "DIALECT" => {
                let dialect = rest.number("DIALECT").ok().filter(|dialect| (1..=4).contains(dialect));
                let message = "DIALECT requires a non negative integer >=1 and <= 4";
                self.options.dialect = dialect.ok_or_else(|| Error::invalid(message))?;
                self.has_dialect = true;
            }
            "TIMEOUT" => {
                let milliseconds = rest.number::<u64>("TIMEOUT")?.min(u32::MAX.into());
                self.timeout = (milliseconds > 0).then(|| Duration::from_millis(milliseconds));
            }
            // A result is always counted.
            "WITHCOUNT" | "WITHOUTCOUNT" => {}
            "FORMAT" if rest.eat("STRING") => {}
            "HIGHLIGHT" | "SUMMARIZE" => return Err(Error::unsupported(format!("{option} (highlighting)"))),
            "FORMAT" | "EXPANDER" | "EXPLAINSCORE" | "PAYLOAD" | "WITHPAYLOADS" => {
                return Err(Error::unsupported(option));
            }
            _ => {
                let position = self.arguments - rest.0.len();
                let argument = printable(argument);
                return Err(Error::invalid(format!("Unknown argument `{argument}` at position {position} for <main>")));
            }
        }
        Ok(())
    }

    fn parse_parameters(&mut self, list: &[Bytes]) -> Result<()> {
        let (pairs, []) = list.as_chunks() else {
            return Err(Error::invalid("Parameters must be specified in PARAM VALUE pairs"));
        };
        check_limit("The number of parameters", self.options.parameters.len() + pairs.len(), MAX_TERMS)?;
        for [name, value] in pairs {
            if self.options.parameters.insert(name.clone(), value.clone()).is_some() {
                return Err(Error::invalid(format!("Duplicate parameter `{}`", printable(name))));
            }
        }
        Ok(())
    }

    /// The condition of the query string, and of the nodes that `filters` makes from other options.
    ///
    /// Programs for valkey-search send `KNN` without `DIALECT`. It is an error in the default
    /// dialect, so such a query is read in dialect 2.
    fn condition(
        &mut self,
        definition: &Definition,
        filters: impl Fn(&mut Builder<'_>) -> Result<Vec<ConditionNode>>,
    ) -> Result<Condition> {
        match self.condition_in_dialect(definition, &filters) {
            Err(_) if !self.has_dialect && mentions_nearest(self.text) => {
                self.options.dialect = 2;
                self.condition_in_dialect(definition, &filters)
            }
            outcome => outcome,
        }
    }

    fn condition_in_dialect(
        &self,
        definition: &Definition,
        filters: impl Fn(&mut Builder<'_>) -> Result<Vec<ConditionNode>>,
    ) -> Result<Condition> {
        let mut builder = Builder::new(definition, &self.options);
        let (mut root, nearest) = parser::parse(self.text, &mut builder)?;
        let filters = filters(&mut builder)?;
        if !filters.is_empty() {
            root = ConditionNode::And(filters.into_iter().chain([root]).collect(), Proximity::default());
        }
        builder::reorder(&mut root);
        Ok(builder.finish(root, nearest))
    }
}

/// Whether a query string has `=>[KNN`, with any spaces.
fn mentions_nearest(text: &[u8]) -> bool {
    let Ok(mut scanner) = Scanner::new(text) else { return false };
    memchr::memmem::find_iter(text, b"=>").any(|arrow| {
        scanner.offset = arrow;
        scanner.eat("=>") && scanner.eat("[") && scanner.eat("KNN")
    })
}

/// Reads the offset and the count of `LIMIT`.
fn parse_limit(arguments: &mut Arguments<'_>) -> Result<(usize, usize)> {
    let mut number =
        || arguments.number::<usize>("LIMIT").map_err(|_| Error::invalid("LIMIT needs two numeric arguments"));
    let offset = number()?;
    let count = number()?;
    check_limit("LIMIT", offset.saturating_add(count), MAX_ROWS)?;
    Ok((offset, count))
}

/// Reads the list of `RETURN` or `LOAD`: each field or path, with its name in the result.
fn parse_projection<'a>(option: &str, list: &'a [Bytes]) -> Result<Vec<(&'a [u8], &'a [u8])>> {
    check_limit("The number of properties", list.len() / 3, crate::limits::MAX_PROPERTIES)?;
    let mut list = Arguments(list);
    let mut projection = Vec::new();
    while let Some(source) = list.next() {
        let source = if option == "LOAD" { property_name(source) } else { &source[..] };
        let name = if list.eat("AS") {
            list.next()
                .ok_or_else(|| Error::invalid(format!("{option} path AS name - must be accompanied with NAME")))?
        } else {
            source
        };
        projection.push((source, name));
    }
    Ok(projection)
}

/// A property without its `@`.
fn property_name(argument: &[u8]) -> &[u8] {
    argument.strip_prefix(b"@").unwrap_or(argument)
}
