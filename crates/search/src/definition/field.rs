//! One field of a schema.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::KeyType;
use crate::arguments::{Arguments, bad_arguments, keyword, lookup, name_of, parse, parse_float};
use crate::error::{Error, Result, check_limit, printable};
use crate::limits::MAX_DIMENSIONS;
use crate::vector::{ALGORITHMS, Algorithm, ELEMENTS, METRICS, VectorType};

const TYPE_NAMES: [&str; 5] = ["TEXT", "TAG", "NUMERIC", "GEO", "VECTOR"];
const PHONETIC_MATCHERS: [&str; 4] = ["dm:en", "dm:fr", "dm:pt", "dm:es"];

/// The integer attributes of an `SVS-VAMANA` field. Only `FT.INFO` uses them.
const VAMANA_SIZES: [&str; 8] = [
    "GRAPH_MAX_DEGREE",
    "CONSTRUCTION_WINDOW_SIZE",
    "SEARCH_WINDOW_SIZE",
    "SEARCH_BUFFER_CAPACITY",
    "MAX_CANDIDATE_POOL_SIZE",
    "TRAINING_THRESHOLD",
    "REDUCE",
    "NUM_THREADS",
];

/// The options without a value, in an order that Redis accepts in `FT.CREATE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Flag {
    NoStem,
    CaseSensitive,
    WithSuffixTrie,
    IndexEmpty,
    IndexMissing,
    Sortable,
    Unnormalized,
    NoIndex,
}

const FLAGS: &[(&str, Flag)] = &[
    ("NOSTEM", Flag::NoStem),
    ("CASESENSITIVE", Flag::CaseSensitive),
    ("WITHSUFFIXTRIE", Flag::WithSuffixTrie),
    ("INDEXEMPTY", Flag::IndexEmpty),
    ("INDEXMISSING", Flag::IndexMissing),
    ("SORTABLE", Flag::Sortable),
    ("UNF", Flag::Unnormalized),
    ("NOINDEX", Flag::NoIndex),
];

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum FieldType {
    Text {
        weight: f64,
        phonetic: Option<&'static str>,
    },
    Tag {
        separator: Option<u8>,
    },
    Numeric,
    Geo,
    /// `tuning` has the optional attributes, such as `M`, by their names in upper case.
    Vector {
        vector: VectorType,
        tuning: BTreeMap<String, Bytes>,
    },
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Field {
    /// The hash field or JSONPath.
    pub identifier: Bytes,
    /// What queries call the field.
    pub name: Bytes,
    pub kind: FieldType,
    flags: BTreeSet<Flag>,
}

impl Field {
    pub(super) fn parse(arguments: &mut Arguments<'_>, key_type: KeyType) -> Result<Self> {
        let identifier = arguments.value("SCHEMA")?.clone();
        let name = if arguments.eat("AS") { arguments.value("AS")?.clone() } else { identifier.clone() };
        let shown = printable(&name);
        let kind = arguments.next().ok_or_else(|| Error::invalid(format!("Field `{shown}` does not have a type")))?;
        let kind = match keyword(kind).as_str() {
            "TEXT" => FieldType::Text { weight: 1.0, phonetic: None },
            "TAG" => FieldType::Tag { separator: (key_type == KeyType::Hash).then_some(b',') },
            "NUMERIC" => FieldType::Numeric,
            "GEO" => FieldType::Geo,
            "VECTOR" => parse_vector(arguments)?,
            "GEOSHAPE" => return Err(Error::unsupported("GEOSHAPE (shapes)")),
            _ => return Err(Error::invalid(format!("Invalid field type for field `{shown}`"))),
        };
        let mut field = Self { identifier, name, kind, flags: BTreeSet::new() };
        while field.parse_option(arguments)? {}
        if field.is_sortable() && (field.kind == FieldType::Numeric || field.is_case_sensitive()) {
            field.flags.insert(Flag::Unnormalized);
        }
        if !field.is_indexed() && field.indexes_missing() {
            return Err(Error::invalid(format!(
                "Field `{shown}` cannot be defined with both `NOINDEX` and `INDEXMISSING`"
            )));
        }
        Ok(field)
    }

    /// Returns false if the next argument is no option of this field, and so begins the next field.
    fn parse_option(&mut self, arguments: &mut Arguments<'_>) -> Result<bool> {
        let Some(option) = arguments.peek() else { return Ok(false) };
        let mut rest = Arguments(&arguments.0[1..]);
        // `FT.ALTER` can add a field that is named like an option. Its canonical form has `AS`.
        if let [word, _, kind, ..] = rest.0
            && keyword(word) == "AS"
            && TYPE_NAMES.contains(&keyword(kind).as_str())
        {
            return Ok(false);
        }
        match (option.as_str(), &mut self.kind) {
            ("WEIGHT", FieldType::Text { weight, .. }) => {
                let parsed = parse_float(rest.value("weight")?).filter(|weight| (0.0..=1e9).contains(weight));
                *weight =
                    parsed.ok_or_else(|| bad_arguments("weight", "Could not convert argument to expected type"))?;
            }
            ("PHONETIC", FieldType::Text { phonetic, .. }) => {
                let matcher = rest.value("PHONETIC")?;
                let known = PHONETIC_MATCHERS.into_iter().find(|known| matcher.eq_ignore_ascii_case(known.as_bytes()));
                let message = "Matcher Format: <2 chars algorithm>:<2 chars language>. Support algorithms: double \
                    metaphone (dm). Supported languages: English (en), French (fr), Portuguese (pt) and Spanish (es)";
                *phonetic = Some(known.ok_or_else(|| Error::invalid(message))?);
            }
            ("SEPARATOR", FieldType::Tag { separator }) => match rest.value("SEPARATOR")?.as_ref() {
                [byte] => *separator = Some(*byte),
                other => {
                    let message = format!("Tag separator must be a single character. Got `{}`", printable(other));
                    return Err(Error::invalid(message));
                }
            },
            _ => match lookup(FLAGS, option.as_bytes()).filter(|flag| self.allows(*flag)) {
                Some(flag) => {
                    self.flags.insert(flag);
                }
                None => return Ok(false),
            },
        }
        *arguments = rest;
        Ok(true)
    }

    fn allows(&self, flag: Flag) -> bool {
        match flag {
            Flag::NoStem => matches!(self.kind, FieldType::Text { .. }),
            Flag::CaseSensitive => matches!(self.kind, FieldType::Tag { .. }),
            Flag::WithSuffixTrie | Flag::IndexEmpty => {
                matches!(self.kind, FieldType::Text { .. } | FieldType::Tag { .. })
            }
            Flag::IndexMissing => true,
            Flag::Sortable | Flag::NoIndex => self.vector().is_none(),
            Flag::Unnormalized => self.is_sortable(),
        }
    }

    pub(super) fn write_arguments(&self, arguments: &mut Vec<Bytes>) {
        arguments.push(self.identifier.clone());
        let is_option = lookup(FLAGS, &self.identifier).is_some()
            || ["WEIGHT", "PHONETIC", "SEPARATOR"].contains(&keyword(&self.identifier).as_str());
        if self.name != self.identifier || is_option {
            arguments.extend(["AS".into(), self.name.clone()]);
        }
        arguments.push(self.type_name().into());
        match &self.kind {
            FieldType::Text { weight, phonetic } => {
                arguments.extend(["WEIGHT".into(), weight.to_string().into()]);
                arguments.extend(phonetic.iter().flat_map(|matcher| ["PHONETIC".into(), Bytes::from(*matcher)]));
            }
            FieldType::Tag { separator } => {
                arguments.extend(separator.iter().flat_map(|byte| ["SEPARATOR".into(), Bytes::from(vec![*byte])]));
            }
            FieldType::Numeric | FieldType::Geo => {}
            FieldType::Vector { vector, tuning } => {
                let count = 6 + 2 * tuning.len();
                arguments.extend([name_of(ALGORITHMS, vector.algorithm).into(), count.to_string().into()]);
                arguments.extend(["TYPE".into(), name_of(ELEMENTS, vector.element).into()]);
                arguments.extend(["DIM".into(), vector.dimensions.to_string().into()]);
                arguments.extend(["DISTANCE_METRIC".into(), name_of(METRICS, vector.metric).into()]);
                arguments.extend(tuning.iter().flat_map(|(name, value)| [name.clone().into(), value.clone()]));
            }
        }
        arguments.extend(self.flag_names().map(Bytes::from));
    }

    pub fn type_name(&self) -> &'static str {
        match self.kind {
            FieldType::Text { .. } => "TEXT",
            FieldType::Tag { .. } => "TAG",
            FieldType::Numeric => "NUMERIC",
            FieldType::Geo => "GEO",
            FieldType::Vector { .. } => "VECTOR",
        }
    }

    pub(super) fn flag_names(&self) -> impl Iterator<Item = &'static str> {
        self.flags.iter().map(|flag| name_of(FLAGS, *flag))
    }

    pub fn vector(&self) -> Option<&VectorType> {
        if let FieldType::Vector { vector, .. } = &self.kind { Some(vector) } else { None }
    }

    /// An integer attribute of a vector field.
    pub fn tuning(&self, name: &str) -> Option<u64> {
        if let FieldType::Vector { tuning, .. } = &self.kind { parse(tuning.get(name)?) } else { None }
    }

    /// What one occurrence of a word in this field counts for, both in the word's frequency and in
    /// the document's length. As in Redis, it is a whole number, and at least 1.
    pub fn weight(&self) -> u32 {
        if let FieldType::Text { weight, .. } = self.kind { (weight as u32).max(1) } else { 1 }
    }

    pub fn is_phonetic(&self) -> bool {
        matches!(self.kind, FieldType::Text { phonetic: Some(_), .. })
    }

    pub fn is_stemmed(&self) -> bool {
        !self.flags.contains(&Flag::NoStem)
    }

    pub fn is_case_sensitive(&self) -> bool {
        self.flags.contains(&Flag::CaseSensitive)
    }

    pub fn is_sortable(&self) -> bool {
        self.flags.contains(&Flag::Sortable)
    }

    pub fn sorts_in_lower_case(&self) -> bool {
        self.is_sortable() && !self.flags.contains(&Flag::Unnormalized)
    }

    pub fn is_indexed(&self) -> bool {
        !self.flags.contains(&Flag::NoIndex)
    }

    pub fn indexes_empty(&self) -> bool {
        self.flags.contains(&Flag::IndexEmpty)
    }

    pub fn indexes_missing(&self) -> bool {
        self.flags.contains(&Flag::IndexMissing)
    }
}

fn parse_vector(arguments: &mut Arguments<'_>) -> Result<FieldType> {
    let name = keyword(arguments.value("vector similarity algorithm")?);
    let algorithm = lookup(ALGORITHMS, name.as_bytes());
    let algorithm = algorithm.ok_or_else(|| bad_arguments("vector similarity algorithm", "Unknown argument"))?;
    let (attributes, []) = arguments.list("vector similarity number of parameters")?.as_chunks() else {
        return Err(Error::invalid("Bad number of arguments for vector similarity index: expected an even number"));
    };

    let mut element = None;
    let mut dimensions = None;
    let mut metric = None;
    let mut tuning = BTreeMap::new();
    for [attribute, value] in attributes {
        let attribute = keyword(attribute);
        let is_valid = match (attribute.as_str(), algorithm) {
            ("TYPE", _) => {
                element = lookup(ELEMENTS, value);
                element.is_some()
            }
            ("DIM", _) => {
                dimensions = parse::<usize>(value).filter(|dimensions| *dimensions > 0);
                dimensions.is_some()
            }
            ("DISTANCE_METRIC", _) => {
                metric = lookup(METRICS, value);
                metric.is_some()
            }
            ("COMPRESSION" | "USE_SEARCH_HISTORY", Algorithm::Vamana) => true,
            (option, Algorithm::Vamana) if VAMANA_SIZES.contains(&option) => parse::<u64>(value).is_some(),
            ("INITIAL_CAP" | "BLOCK_SIZE", _)
            | ("M" | "EF_CONSTRUCTION" | "EF_RUNTIME", Algorithm::Hnsw | Algorithm::Vamana) => {
                parse::<u64>(value).is_some()
            }
            ("EPSILON", Algorithm::Hnsw | Algorithm::Vamana) => parse_float(value).is_some_and(|epsilon| epsilon > 0.0),
            _ => return Err(bad_arguments(&format!("algorithm {name}"), &attribute)),
        };
        if !is_valid {
            let option = format!("vector similarity {name} index `{attribute}`");
            return Err(bad_arguments(&option, "Could not convert argument to expected type"));
        }
        if !["TYPE", "DIM", "DISTANCE_METRIC"].contains(&attribute.as_str()) {
            tuning.insert(attribute, value.clone());
        }
    }

    let missing = |attribute: &str| {
        let reason = format!("cannot create {name} index without specifying {attribute} argument");
        Error::invalid(format!("Missing mandatory parameter: {reason}"))
    };
    let vector = VectorType {
        algorithm,
        element: element.ok_or_else(|| missing("TYPE"))?,
        dimensions: dimensions.ok_or_else(|| missing("DIM"))?,
        metric: metric.ok_or_else(|| missing("DISTANCE_METRIC"))?,
    };
    check_limit("DIM", vector.dimensions, MAX_DIMENSIONS)?;
    Ok(FieldType::Vector { vector, tuning })
}
