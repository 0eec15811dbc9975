//! The grammar of the leaves of a query string: words, tags, ranges, vectors and attributes.

use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;

use super::builder::{Builder, Forms, intersection, union};
use super::condition::{ConditionNode, Nearest, Proximity};
use crate::arguments::{keyword, lookup, parse, parse_float};
use crate::error::{Error, Result, check_limit, printable};
use crate::geo::Circle;
use crate::limits::{MAX_ROWS, MAX_TERM_BYTES};
use crate::scanner::Scanner;
use crate::text::{Glob, Piece, fold, is_word_byte, unescape};

const MAX_EDITS: usize = 3;
const BOOLEANS: &[(&str, bool)] = &[("true", true), ("1", true), ("false", false), ("0", false)];

/// The name of a field, after its offset in the query string.
type Name = (usize, Vec<u8>);

pub(super) struct Clauses<'p, 'a, 'b> {
    pub scanner: &'p mut Scanner<'a>,
    pub builder: &'p mut Builder<'b>,
}

impl<'b> Clauses<'_, '_, 'b> {
    fn is_dialect_1(&self) -> bool {
        self.builder.options.dialect == 1
    }

    pub fn field_name(&mut self) -> Result<Name> {
        self.scanner.expect("@")?;
        Ok((self.scanner.offset - 1, self.scanner.word()?))
    }

    /// The position of a field of this type. In dialect 1, any other field matches nothing.
    pub fn field(&mut self, (offset, name): &Name, type_name: &str) -> Result<Option<usize>> {
        let problem = match self.builder.definition.field(name) {
            Some((position, field)) if field.type_name() == type_name || type_name.is_empty() => {
                return Ok(Some(position));
            }
            _ if self.is_dialect_1() => return self.builder.count(1, 0).map(|()| None),
            Some(_) => format!("Expected a {type_name} field"),
            None => "Unknown field".to_owned(),
        };
        Err(Error::invalid(format!("{problem} at offset {offset} near {}", printable(name))))
    }

    /// Like [`Clauses::field`], for the syntax that dialect 1 does not have.
    fn required_field(&mut self, name: &Name, type_name: &str) -> Result<usize> {
        let field = self.field(name, type_name)?;
        field.filter(|_| !self.is_dialect_1()).ok_or_else(|| self.scanner.error())
    }

    /// The value of the parameter that comes next, if one does.
    fn parameter(&mut self) -> Result<Option<&'b Bytes>> {
        if self.is_dialect_1() || !self.scanner.eat_adjacent("$") {
            return Ok(None);
        }
        self.builder.parameter(&self.scanner.word()?).map(Some)
    }

    /// A parameter, or the text up to the next space or delimiter.
    fn argument(&mut self) -> Result<Vec<u8>> {
        self.scanner.take_while(|byte| byte.is_ascii_whitespace() || byte == b',');
        if let Some(value) = self.parameter()? {
            return Ok(value[..value.len().min(MAX_TERM_BYTES)].to_vec());
        }
        let text = self.scanner.unescaped(|byte| !byte.is_ascii_whitespace() && !b",;|()[]{}$@".contains(&byte));
        if text.is_empty() { Err(self.scanner.error()) } else { Ok(text) }
    }

    fn number(&mut self) -> Result<f64> {
        self.scanner.take_while(|byte| byte.is_ascii_whitespace() || byte == b',');
        let start = *self.scanner;
        let sign = if self.scanner.eat_adjacent("-") { -1.0 } else { 1.0 };
        self.scanner.eat_adjacent("+");
        let is_parameter = self.scanner.rest().starts_with(b"$");
        let text = self.argument()?;
        match parse_float(&text) {
            Some(number) => Ok(sign * number),
            None if is_parameter => Err(Error::invalid(format!("Invalid numeric value ({})", printable(&text)))),
            None => Err(start.error()),
        }
    }

    /// The value of the parameter that comes next, as a word or a tag.
    fn term_parameter(&mut self) -> Result<Option<Vec<u8>>> {
        // Escapes at most double the length.
        let cut = |value: &Bytes| unescape(&value[..value.len().min(2 * MAX_TERM_BYTES)]);
        Ok(self.parameter()?.map(cut))
    }

    /// Adds the stars, parameters and the runs of text that `text` reads, as long as any come next.
    /// Returns whether there were any.
    fn extend_pattern(&mut self, glob: &mut Glob, text: fn(&mut Scanner<'_>) -> Vec<u8>) -> Result<bool> {
        let start = self.scanner.offset;
        loop {
            let before = self.scanner.offset;
            if self.scanner.eat_adjacent("*") {
                self.builder.count(1, 0)?;
                glob.push_wildcard(Piece::Any);
            } else if let Some(value) = self.term_parameter()? {
                self.builder.count(1, value.len())?;
                glob.push_bytes(&value);
            } else {
                glob.push_bytes(&text(self.scanner));
            }
            if self.scanner.offset == before {
                return Ok(before > start);
            }
        }
    }

    /// `"a b"*`, `*"a b"` or `*"a b"*`, if it comes next.
    pub fn quoted_affix(&mut self) -> Option<Glob> {
        let mut ahead = *self.scanner;
        let mut glob = Glob::default();
        if ahead.eat_adjacent("*") {
            glob.push_wildcard(Piece::Any);
        }
        if !matches!(ahead.rest(), [b'"' | b'\'', ..]) {
            return None;
        }
        glob.push_bytes(&ahead.string().ok()?);
        if ahead.eat_adjacent("*") {
            glob.push_wildcard(Piece::Any);
        }
        if !glob.has_wildcards() {
            return None;
        }
        *self.scanner = ahead;
        Some(glob)
    }

    /// `w'a?b*'`, if it comes next.
    fn wildcard(&mut self) -> Result<Option<Glob>> {
        if self.is_dialect_1() || !matches!(self.scanner.rest(), [b'w', b'\'' | b'"', ..]) {
            return Ok(None);
        }
        self.scanner.offset += 1;
        let mut text = self.scanner.quoted()?;
        if let Some(name) = text.strip_prefix(b"$") {
            text = self.builder.parameter(name)?;
        }
        check_limit("The length of a wildcard pattern", text.len(), MAX_TERM_BYTES)?;
        let mut glob = Glob::default();
        while let Some(byte) = text.split_off_first() {
            match byte {
                b'*' => glob.push_wildcard(Piece::Any),
                b'?' => glob.push_wildcard(Piece::One),
                b'\\' => glob.push_bytes(text.split_off(..1).unwrap_or_default()),
                _ => glob.push_bytes(&[*byte]),
            }
        }
        Ok(Some(glob))
    }

    /// A word, with or without wildcards, a number, or a lone `*`.
    ///
    /// A document has `covid-19` and `3.14` as two words each, so the query finds those side by
    /// side. A number also finds the single word that a document makes of it with backslashes.
    pub fn word(&mut self, fields: &[usize]) -> Result<Option<ConditionNode>> {
        if let Some(glob) = self.wildcard()? {
            return self.builder.pattern(fields, glob, Forms::Exact).map(Some);
        }
        let start = *self.scanner;
        let numeral = { start }.numeral();
        if let Some(negative @ [b'-', ..]) = numeral {
            self.scanner.offset += negative.len();
            return self.builder.pattern(fields, Glob::literal(negative), Forms::Exact).map(Some);
        }
        let mut parts = Vec::new();
        loop {
            let part_start = *self.scanner;
            parts.extend(self.word_part(fields)?);
            let is_integer = self.scanner.since(part_start).iter().all(u8::is_ascii_digit);
            match self.scanner.rest() {
                [b'-', b'0'..=b'9', ..] => self.scanner.offset += 1,
                [b'.', b'0'..=b'9', ..] if is_integer => self.scanner.offset += 1,
                _ => break,
            }
        }
        let whole = numeral.filter(|numeral| parts.len() > 1 && *numeral == self.scanner.since(start));
        let mut forms = Vec::from_iter(intersection(parts, Proximity::PHRASE));
        if let Some(whole) = whole {
            forms.push(self.builder.pattern(fields, Glob::literal(whole), Forms::Exact)?);
        }
        Ok(union(forms))
    }

    /// `None` for a stop word. The value of a parameter is never taken for one.
    fn word_part(&mut self, fields: &[usize]) -> Result<Option<ConditionNode>> {
        let is_parameter = self.scanner.rest().starts_with(b"$");
        let mut glob = Glob::default();
        if !self.extend_pattern(&mut glob, |scanner| scanner.unescaped(is_word_byte))? {
            return Err(self.scanner.error());
        }
        if glob.matches_everything() {
            return Ok(Some(ConditionNode::All));
        }
        if !is_parameter && !glob.has_wildcards() && self.builder.skips(&fold(glob.prefix()))? {
            return Ok(None);
        }
        self.builder.pattern(fields, glob, Forms::All).map(Some)
    }

    /// `%word%`, with one `%` on each side for each edit.
    pub fn fuzzy(&mut self, fields: &[usize]) -> Result<ConditionNode> {
        let edits = (0..MAX_EDITS).take_while(|_| self.scanner.eat("%")).count();
        self.scanner.peek();
        let word = match self.term_parameter()? {
            Some(value) => value,
            None => self.scanner.word()?,
        };
        (0..edits).try_for_each(|_| self.scanner.expect("%"))?;
        self.builder.fuzzy(fields, &word, edits)
    }

    /// `{a | b*}`.
    pub fn tags(&mut self, name: &Name) -> Result<ConditionNode> {
        let field = self.field(name, "TAG")?;
        self.scanner.expect("{")?;
        let mut tags = Vec::new();
        while tags.is_empty() || self.scanner.eat("|") {
            let tag = self.tag()?;
            self.builder.count(1, tag.len().min(MAX_TERM_BYTES))?;
            tags.push(tag);
        }
        self.scanner.expect("}")?;
        field.map_or(Ok(ConditionNode::NOTHING), |field| self.builder.tags(field, tags))
    }

    fn tag(&mut self) -> Result<Glob> {
        let first = self.scanner.peek();
        if let Some(glob) = self.quoted_affix() {
            return Ok(glob);
        }
        if matches!(first, Some(b'"' | b'\'')) {
            return Ok(Glob::literal(&self.scanner.string()?));
        }
        if let Some(glob) = self.wildcard()? {
            return Ok(glob);
        }
        let mut glob = Glob::default();
        if !self.extend_pattern(&mut glob, tag_text)? {
            return Err(self.scanner.error());
        }
        while !matches!(self.scanner.peek(), None | Some(b'|' | b'}')) {
            glob.push_bytes(b" ");
            if !self.extend_pattern(&mut glob, tag_text)? {
                return Err(self.scanner.error());
            }
        }
        Ok(glob)
    }

    /// A numeric range, a circle or a vector range.
    pub fn bracket(&mut self, name: &Name) -> Result<ConditionNode> {
        self.scanner.expect("[")?;
        let inside = self.scanner.rest().split(|byte| *byte == b']').next().unwrap_or_default();
        let items = inside.split(|byte| byte.is_ascii_whitespace() || b",(".contains(byte));
        let node = if self.scanner.eat("VECTOR_RANGE") {
            self.vector_range(name)?
        } else if ["WITHIN", "CONTAINS", "INTERSECTS", "DISJOINT"].iter().any(|word| self.scanner.eat(word)) {
            return Err(Error::unsupported("GEOSHAPE (shapes)"));
        } else if items.filter(|item| !item.is_empty()).count() == 4 {
            let circle = Circle::parse([&self.argument()?, &self.argument()?, &self.argument()?, &self.argument()?])?;
            self.field(name, "GEO")?.map_or(Ok(ConditionNode::NOTHING), |field| self.builder.circle(field, circle))?
        } else {
            let min = self.bound()?;
            let is_single = matches!(min, Included(_)) && !self.is_dialect_1() && self.scanner.peek() == Some(b']');
            let max = if is_single { min } else { self.bound()? };
            self.field(name, "NUMERIC")?
                .map_or(Ok(ConditionNode::NOTHING), |field| self.builder.range(field, min, max))?
        };
        self.scanner.expect("]")?;
        Ok(node)
    }

    fn bound(&mut self) -> Result<std::ops::Bound<f64>> {
        self.scanner.eat(",");
        if self.scanner.eat("(") { self.number().map(Excluded) } else { self.number().map(Included) }
    }

    /// What follows the field in `@price <= 10`.
    pub fn comparison(&mut self, names: &[Name]) -> Result<ConditionNode> {
        let operator = ["==", "!=", "<=", ">=", "<", ">"].into_iter().find(|operator| self.scanner.eat(operator));
        let ([name], Some(operator)) = (names, operator) else { return Err(self.scanner.error()) };
        let field = self.required_field(name, "NUMERIC")?;
        let number = self.number()?;
        let node = match operator {
            "<=" => self.builder.range(field, Unbounded, Included(number)),
            ">=" => self.builder.range(field, Included(number), Unbounded),
            "<" => self.builder.range(field, Unbounded, Excluded(number)),
            ">" => self.builder.range(field, Excluded(number), Unbounded),
            _ => self.builder.range(field, Included(number), Included(number)),
        }?;
        Ok(if operator == "!=" { ConditionNode::Not(Box::new(node)) } else { node })
    }

    /// What follows `ismissing(`.
    pub fn missing(&mut self) -> Result<ConditionNode> {
        let name = self.field_name()?;
        let field = self.required_field(&name, "")?;
        self.scanner.expect(")")?;
        self.builder.missing(field)
    }

    /// Adds a clause for the field and for the parameter that comes next.
    fn vector(&mut self, name: &Name) -> Result<usize> {
        let field = self.required_field(name, "VECTOR")?;
        self.scanner.peek();
        let blob = self.parameter()?.ok_or_else(|| self.scanner.error())?;
        self.builder.vector(field, blob)
    }

    fn vector_range(&mut self, name: &Name) -> Result<ConditionNode> {
        let radius = self.number()?;
        if radius < 0.0 {
            let reason = format!("negative radius ({radius}) given in a range query");
            return Err(Error::invalid(format!("Error parsing vector similarity query: {reason}")));
        }
        Ok(ConditionNode::Within { clause: self.vector(name)?, radius })
    }

    /// What follows the `=>` of `[KNN 10 @field $blob AS name]`.
    pub fn nearest(&mut self) -> Result<Nearest> {
        self.scanner.expect("[")?;
        self.scanner.expect("KNN")?;
        let start = *self.scanner;
        let count = parse(&self.argument()?).ok_or_else(|| start.error())?;
        check_limit("KNN K", count, MAX_ROWS)?;
        let name = self.field_name()?;
        let clause = self.vector(&name)?;
        let mut attributes = Vec::new();
        while !self.scanner.eat("]") {
            self.builder.count(1, 0)?;
            attributes.push((keyword(&self.argument()?), self.argument()?));
        }
        if self.eat_attribute_arrow() {
            attributes.extend(self.attribute_list()?);
        }
        let mut ef_runtime = None;
        for (name, value) in attributes {
            if name == "EF_RUNTIME" {
                ef_runtime = Some(parse(&value).ok_or_else(|| invalid_attribute(&name, &value))?);
            } else {
                self.vector_attribute(clause, &name, value)?;
            }
        }
        self.builder.make_nearest(ef_runtime);
        Ok(Nearest { clause, count })
    }

    /// The attributes that tune Redis's graph search are checked, and have no effect.
    fn vector_attribute(&mut self, clause: usize, name: &str, value: Vec<u8>) -> Result<()> {
        let is_valid = match name {
            "AS" | "YIELD_DISTANCE_AS" => {
                self.builder.vectors[clause].name = Some(value.into());
                return Ok(());
            }
            "HYBRID_POLICY" => ["ADHOC_BF", "BATCHES"].contains(&keyword(&value).as_str()),
            "USE_SEARCH_HISTORY" => ["ON", "OFF", "AUTO"].contains(&keyword(&value).as_str()),
            "BATCH_SIZE" | "EPSILON" | "SHARD_K_RATIO" | "SEARCH_WINDOW_SIZE" | "SEARCH_BUFFER_CAPACITY" => {
                parse_float(&value).is_some_and(|number| number > 0.0)
            }
            _ => return Err(Error::invalid("Error parsing vector similarity parameters: Invalid option")),
        };
        if is_valid { Ok(()) } else { Err(invalid_attribute(name, &value)) }
    }

    /// Consumes `=> {`, if it comes next.
    pub fn eat_attribute_arrow(&mut self) -> bool {
        let mut ahead = *self.scanner;
        let found = ahead.eat("=>") && ahead.eat("{");
        if found {
            *self.scanner = ahead;
        }
        found
    }

    /// `$name: value; ...}`, with the names in upper case.
    fn attribute_list(&mut self) -> Result<Vec<(String, Vec<u8>)>> {
        let mut attributes = Vec::new();
        while !self.scanner.eat("}") {
            self.builder.count(1, 0)?;
            self.scanner.expect("$")?;
            let name = keyword(&self.scanner.word()?);
            self.scanner.expect(":")?;
            attributes.push((name, self.argument()?));
            self.scanner.eat(";");
        }
        Ok(attributes)
    }

    /// Applies a list of attributes to a node, whose words are those from `first_word` on.
    pub fn attributes(&mut self, node: Option<ConditionNode>, first_word: usize) -> Result<Option<ConditionNode>> {
        let attributes = self.attribute_list()?;
        let Some(mut node) = node else { return Ok(None) };
        let mut weight = None;
        let mut is_phonetic = None;
        for (name, value) in attributes {
            let invalid = || invalid_attribute(&name, &value);
            match (name.as_str(), &mut node) {
                ("WEIGHT", _) => {
                    weight =
                        Some(parse_float(&value).filter(|weight| (0.0..=1e9).contains(weight)).ok_or_else(invalid)?);
                }
                ("SLOP", node) => {
                    let slop = parse::<i64>(&value).ok_or_else(invalid)?;
                    if let Some(proximity) = node.adjustable_proximity() {
                        proximity.slop = slop.try_into().ok();
                    }
                }
                ("INORDER", node) => {
                    let in_order = lookup(BOOLEANS, &value).ok_or_else(invalid)?;
                    if let Some(proximity) = node.adjustable_proximity() {
                        proximity.in_order = in_order;
                    }
                }
                ("PHONETIC", _) => is_phonetic = Some(lookup(BOOLEANS, &value).ok_or_else(invalid)?),
                (_, ConditionNode::Within { clause, .. }) => self.vector_attribute(*clause, &name, value)?,
                _ => return Err(Error::invalid(format!("Invalid attribute {}", name.to_lowercase()))),
            }
        }
        match is_phonetic {
            Some(true) => self.builder.require_sounds(first_word)?,
            Some(false) => self.builder.forget_sounds(first_word),
            None => {}
        }
        Ok(Some(match weight {
            Some(weight) => ConditionNode::Weighted(weight, Box::new(node)),
            None => node,
        }))
    }
}

/// A run of an unquoted tag, up to a space, a star or a delimiter.
fn tag_text(scanner: &mut Scanner<'_>) -> Vec<u8> {
    unescape(scanner.escaped(|byte| !byte.is_ascii_whitespace() && !b"{|}*".contains(&byte)))
}

fn invalid_attribute(name: &str, value: &[u8]) -> Error {
    Error::invalid(format!("Invalid value ({}) for `{}`", printable(value), name.to_lowercase()))
}
