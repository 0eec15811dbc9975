//! What `FT.CREATE` and `FT.ALTER` say about an index.

mod field;
mod info;

use std::collections::BTreeSet;

use bytes::Bytes;
pub use keyval_types::document::KeyType;

pub(crate) use field::{Field, FieldType};
pub use info::IndexStatistics;

use crate::arguments::{Arguments, keyword, lookup, name_of, parse_float};
use crate::error::{Error, Result, check_limit, printable};
use crate::limits::{MAX_DEFINITION_BYTES, MAX_FIELDS};
use crate::pipeline::{Expression, Property};
use crate::text::{self, Language};

const NO_FREQUENCIES: &str = "NOFREQS";
const SKIP_INITIAL_SCAN: &str = "SKIPINITIALSCAN";

/// The options without a value. In Redis, the first three rule out some queries, which keyval
/// answers all the same, and the fourth allows more fields.
const FLAGS: [&str; 6] = ["NOOFFSETS", "NOHL", "NOFIELDS", "MAXTEXTFIELDS", NO_FREQUENCIES, SKIP_INITIAL_SCAN];

const KEY_TYPES: &[(&str, KeyType)] = &[("HASH", KeyType::Hash), ("JSON", KeyType::Json)];

/// Says whether a JSONPath is valid.
pub type PathCheck<'a> = &'a dyn Fn(&[u8]) -> bool;

/// The name, options and schema of an index.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Definition {
    name: Bytes,
    pub(crate) key_type: KeyType,
    /// Never empty. The empty prefix covers all keys.
    prefixes: Vec<Bytes>,
    pub(crate) filter: Option<Filter>,
    pub(crate) language: Language,
    pub(crate) language_field: Option<Bytes>,
    pub(crate) score: f64,
    pub(crate) score_field: Option<Bytes>,
    flags: BTreeSet<&'static str>,
    /// In lower case. `None` stands for the default list.
    stop_words: Option<BTreeSet<Bytes>>,
    pub(crate) fields: Vec<Field>,
}

/// The condition that a key must meet to be indexed.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Filter {
    source: Bytes,
    pub expression: Expression,
    /// The names of the expression's columns.
    pub properties: Vec<Bytes>,
}

impl Definition {
    /// Reads the arguments of `FT.CREATE`, beginning with the name of the index.
    pub fn parse(arguments: &[Bytes], is_valid_path: PathCheck<'_>) -> Result<Self> {
        Self::read(arguments, is_valid_path)?.checked()
    }

    fn read(arguments: &[Bytes], is_valid_path: PathCheck<'_>) -> Result<Self> {
        let arguments = detach(arguments)?;
        let mut arguments = Arguments(&arguments);
        let name = arguments.value("FT.CREATE")?.clone();
        let mut definition = Self { name, score: 1.0, ..Self::default() };
        while !arguments.eat("SCHEMA") {
            definition.parse_option(&mut arguments)?;
        }
        if definition.prefixes.is_empty() {
            definition.prefixes.push(Bytes::new());
        }
        definition.add_fields(arguments, is_valid_path)?;
        Ok(definition)
    }

    /// The definition after an `FT.ALTER` with these arguments, which follow the name of the index.
    /// It needs a new [`Index`](crate::Index).
    pub fn alter(&self, arguments: &[Bytes], is_valid_path: PathCheck<'_>) -> Result<Self> {
        let arguments = detach(arguments)?;
        let mut arguments = Arguments(&arguments);
        arguments.eat(SKIP_INITIAL_SCAN);
        if !arguments.eat("SCHEMA") {
            return Err(Error::invalid("ALTER must be followed by SCHEMA"));
        }
        if !arguments.eat("ADD") {
            return Err(Error::invalid("Unknown action passed to ALTER SCHEMA"));
        }
        let mut altered = self.clone();
        altered.add_fields(arguments, is_valid_path)?;
        altered.checked()
    }

    /// Refuses a definition whose canonical form is too long, or means something else, as it can
    /// if fields are named like keywords.
    fn checked(self) -> Result<Self> {
        let arguments = self.to_arguments();
        check_size(&arguments)?;
        match Self::read(&arguments, &|_| true) {
            Ok(reread) if reread == self => Ok(self),
            _ => Err(Error::invalid("The schema is ambiguous: rename the fields that are named like keywords")),
        }
    }

    /// The canonical arguments of `FT.CREATE`, from which [`Definition::parse`] returns an equal
    /// definition.
    pub fn to_arguments(&self) -> Vec<Bytes> {
        let mut arguments = vec![self.name.clone(), "ON".into(), name_of(KEY_TYPES, self.key_type).into()];
        arguments.extend(["PREFIX".into(), self.prefixes.len().to_string().into()]);
        arguments.extend(self.prefixes.iter().cloned());
        let options = [
            ("FILTER", self.filter.as_ref().map(|filter| filter.source.clone())),
            ("LANGUAGE", Some(self.language.name().into())),
            ("LANGUAGE_FIELD", self.language_field.clone()),
            ("SCORE", Some(self.score.to_string().into())),
            ("SCORE_FIELD", self.score_field.clone()),
        ];
        arguments.extend(options.into_iter().filter_map(|(option, value)| Some([option.into(), value?])).flatten());
        arguments.extend(self.flags.iter().map(|option| Bytes::from(*option)));
        if let Some(words) = &self.stop_words {
            arguments.extend(["STOPWORDS".into(), words.len().to_string().into()]);
            arguments.extend(words.iter().cloned());
        }
        arguments.push("SCHEMA".into());
        for field in &self.fields {
            field.write_arguments(&mut arguments);
        }
        arguments
    }

    /// The name of the index.
    pub fn name(&self) -> &Bytes {
        &self.name
    }

    /// The type of the keys that the index covers.
    pub fn key_type(&self) -> KeyType {
        self.key_type
    }

    /// The prefixes of the keys that the index covers. An index of all keys has the empty prefix.
    pub fn prefixes(&self) -> &[Bytes] {
        &self.prefixes
    }

    /// Whether a key has one of the prefixes.
    pub fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    /// Whether the index has `SKIPINITIALSCAN`. It has the keys that were written before it all the
    /// same, because nothing tells them from later ones. So it must not be used to delete keys.
    pub fn skips_initial_scan(&self) -> bool {
        self.flags.contains(SKIP_INITIAL_SCAN)
    }

    /// The same definition without `SKIPINITIALSCAN`.
    #[must_use]
    pub fn with_initial_scan(&self) -> Self {
        let mut definition = self.clone();
        definition.flags.remove(SKIP_INITIAL_SCAN);
        definition
    }

    /// Whether a score depends on how often a document has a word.
    pub(crate) fn counts_words(&self) -> bool {
        !self.flags.contains(NO_FREQUENCIES)
    }

    /// The field that queries call `name`, and its position.
    pub(crate) fn field(&self, name: &[u8]) -> Option<(usize, &Field)> {
        self.fields.iter().enumerate().find(|(_, field)| field.name == name)
    }

    pub(crate) fn is_stop_word(&self, word: &[u8]) -> bool {
        self.stop_words.as_ref().map_or_else(|| text::is_default_stop_word(word), |words| words.contains(word))
    }

    fn parse_option(&mut self, arguments: &mut Arguments<'_>) -> Result<()> {
        let argument = arguments.next().ok_or_else(|| Error::invalid("No schema found"))?;
        let option = keyword(argument);
        match option.as_str() {
            "ON" => {
                let key_type = lookup(KEY_TYPES, arguments.value("ON")?);
                self.key_type = key_type.ok_or_else(|| Error::invalid("Invalid rule type"))?;
            }
            "PREFIX" => self.prefixes = arguments.list("PREFIX")?.to_vec(),
            "FILTER" => self.filter = Some(Filter::parse(arguments.value("FILTER")?)?),
            "LANGUAGE" => self.language = Language::parse(arguments.value("LANGUAGE")?)?,
            "LANGUAGE_FIELD" => self.language_field = Some(arguments.value(&option)?.clone()),
            "SCORE" => {
                let score = parse_float(arguments.value("SCORE")?).filter(|score| (0.0..=1.0).contains(score));
                self.score = score.ok_or_else(|| Error::invalid("Invalid score"))?;
            }
            "SCORE_FIELD" => self.score_field = Some(arguments.value(&option)?.clone()),
            "STOPWORDS" => {
                self.stop_words = Some(arguments.list(&option)?.iter().map(|word| text::fold(word).into()).collect());
            }
            // Existing keys are always indexed in the background.
            "ASYNC" => {}
            "TEMPORARY" | "PAYLOAD_FIELD" => return Err(Error::unsupported(option)),
            _ => {
                let flag = FLAGS.into_iter().find(|flag| *flag == option);
                let unknown = || Error::invalid(format!("Unknown argument `{}`", printable(argument)));
                self.flags.insert(flag.ok_or_else(unknown)?);
            }
        }
        Ok(())
    }

    fn add_fields(&mut self, mut arguments: Arguments<'_>, is_valid_path: PathCheck<'_>) -> Result<()> {
        if arguments.0.is_empty() {
            return Err(Error::invalid("Fields arguments are missing"));
        }
        while !arguments.0.is_empty() {
            let field = Field::parse(&mut arguments, self.key_type)?;
            if self.field(&field.name).is_some() {
                return Err(Error::invalid(format!("Duplicate field in schema - {}", printable(&field.name))));
            }
            if self.key_type == KeyType::Json && !is_valid_path(&field.identifier) {
                let path = printable(&field.identifier);
                let name = printable(&field.name);
                let index = printable(&self.name);
                return Err(Error::invalid(format!(
                    "Invalid JSONPath '{path}' in attribute '{name}' in index '{index}'"
                )));
            }
            self.fields.push(field);
            check_limit("The number of fields", self.fields.len(), MAX_FIELDS)?;
        }
        Ok(())
    }
}

impl Filter {
    fn parse(source: &Bytes) -> Result<Self> {
        let mut properties = Vec::new();
        let expression = Expression::parse(source, &mut 0, &mut |name| {
            properties.push(Bytes::copy_from_slice(name));
            Ok(Property::of_document(properties.len() - 1))
        })?;
        Ok(Self { source: source.clone(), expression, properties })
    }
}

fn check_size(arguments: &[Bytes]) -> Result<()> {
    let size = arguments.iter().map(|argument| argument.len() + 1).sum();
    check_limit("The size of the definition", size, MAX_DEFINITION_BYTES)
}

/// Copies the arguments, so that a definition does not keep a client's input buffer alive.
fn detach(arguments: &[Bytes]) -> Result<Vec<Bytes>> {
    check_size(arguments)?;
    Ok(arguments.iter().map(|argument| Bytes::copy_from_slice(argument)).collect())
}
