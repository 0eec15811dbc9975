//! The grammar of query strings: words, operators and brackets. `clauses` has the other leaves.
//!
//! The dialects differ in what binds more tightly. In dialect 2, `-`, `~` and `@field:` take one
//! operand, and an intersection binds more tightly than `|`. In dialect 1, a run of plain words is
//! one operand, `|` binds more tightly than an intersection, `@field:` takes a whole union, and `-`
//! and `~` take all operands up to the next `~` or phrase, or `-` up to the next `-`.
//!
//! In dialect 2, `@field:` also takes the numbers, patterns and parameters that follow its operand.
//! In both, a `-` that begins a number is its sign.
//!
//! A part of the query that has only unquoted stop words is `None`, and is left out.

use super::builder::{Builder, Forms, intersection, union};
use super::clauses::Clauses;
use super::condition::{ConditionNode, Nearest};
use crate::error::Result;
use crate::scanner::Scanner;
use crate::text::is_word_byte;

/// The positions of the text fields that words are looked for in.
type Fields<'a> = &'a [usize];

pub(super) fn parse(text: &[u8], builder: &mut Builder<'_>) -> Result<(ConditionNode, Option<Nearest>)> {
    let fields = builder.default_fields();
    let is_dialect_1 = builder.options.dialect == 1;
    let mut parser = Parser { scanner: Scanner::new(text)?, builder, is_dialect_1 };
    if parser.peek().is_none() {
        return Ok((ConditionNode::NOTHING, None));
    }
    let root = parser.expression(&fields)?.unwrap_or(ConditionNode::NOTHING);
    let nearest = (!is_dialect_1 && parser.scanner.eat("=>")).then(|| parser.clauses().nearest()).transpose()?;
    if parser.peek().is_some() { Err(parser.scanner.error()) } else { Ok((root, nearest)) }
}

struct Parser<'a, 'b> {
    scanner: Scanner<'a>,
    builder: &'a mut Builder<'b>,
    is_dialect_1: bool,
}

impl<'a, 'b> Parser<'a, 'b> {
    fn clauses(&mut self) -> Clauses<'_, 'a, 'b> {
        Clauses { scanner: &mut self.scanner, builder: self.builder }
    }

    /// Skips the punctuation that has no meaning, and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        loop {
            match self.scanner.rest() {
                [] => return None,
                [b'=', b'>', ..] => return Some(b'='),
                [b'\'', rest @ ..]
                    if !self.is_dialect_1 && self.scanner.follows_separator() && rest.contains(&b'\'') =>
                {
                    return Some(b'\'');
                }
                [b'\\', _, ..] => return Some(b'\\'),
                [byte, ..] if is_word_byte(*byte) || b"\"$%()*-:;@[]{|}~".contains(byte) => return Some(*byte),
                _ => self.scanner.offset += 1,
            }
        }
    }

    fn eat(&mut self, token: &str) -> bool {
        self.peek();
        self.scanner.eat_adjacent(token)
    }

    fn has_operand(&mut self) -> bool {
        !matches!(self.peek(), None | Some(b')' | b'|' | b'='))
    }

    fn expression(&mut self, fields: Fields<'_>) -> Result<Option<ConditionNode>> {
        if self.is_dialect_1 {
            self.sequence(|parser| parser.alternatives(|parser| parser.operand(fields)), Self::has_operand)
        } else {
            self.alternatives(|parser| parser.sequence(|parser| parser.operand(fields), Self::has_operand))
        }
    }

    /// The intersection of one item and of those that follow while `continues` holds.
    fn sequence(
        &mut self,
        item: impl Fn(&mut Self) -> Result<Option<ConditionNode>>,
        continues: impl Fn(&mut Self) -> bool,
    ) -> Result<Option<ConditionNode>> {
        let mut nodes = Vec::from_iter(item(self)?);
        while continues(self) {
            nodes.extend(item(self)?);
        }
        Ok(intersection(nodes, self.builder.options.proximity))
    }

    fn alternatives(
        &mut self,
        item: impl Fn(&mut Self) -> Result<Option<ConditionNode>>,
    ) -> Result<Option<ConditionNode>> {
        let mut nodes = Vec::from_iter(item(self)?);
        while self.eat("|") {
            nodes.extend(item(self)?);
        }
        Ok(union(nodes))
    }

    /// An operand with its attributes.
    fn operand(&mut self, fields: Fields<'_>) -> Result<Option<ConditionNode>> {
        self.scanner.descend()?;
        let first_word = self.builder.word_count();
        let mut node = self.bare_operand(fields)?;
        if self.clauses().eat_attribute_arrow() {
            node = self.clauses().attributes(node, first_word)?;
        }
        self.scanner.ascend();
        Ok(node)
    }

    fn bare_operand(&mut self, fields: Fields<'_>) -> Result<Option<ConditionNode>> {
        let first = self.peek();
        if !self.is_dialect_1
            && let Some(glob) = self.clauses().quoted_affix()
        {
            return self.builder.pattern(fields, glob, Forms::Exact).map(Some);
        }
        match first {
            Some(b'(') => {
                self.scanner.offset += 1;
                let node = self.expression(fields)?;
                self.scanner.expect(")")?;
                Ok(node)
            }
            Some(b'-') if !self.has_numeral() => Ok(self.prefixed(fields)?.map(ConditionNode::Not)),
            Some(b'~') => Ok(self.prefixed(fields)?.map(ConditionNode::Optional)),
            Some(b'@') => self.field_operand(),
            Some(b'"' | b'\'') => {
                let text = self.scanner.quoted()?;
                self.builder.phrase(fields, text).map(Some)
            }
            Some(b'%') => self.clauses().fuzzy(fields).map(Some),
            _ if !self.is_dialect_1 && self.scanner.eat_adjacent("ismissing(") => self.clauses().missing().map(Some),
            _ if self.is_dialect_1 && self.has_plain_word() => {
                self.sequence(|parser| parser.clauses().word(fields), Self::has_plain_word)
            }
            _ => self.clauses().word(fields),
        }
    }

    /// Whether a word without wildcards comes next.
    fn has_plain_word(&mut self) -> bool {
        self.peek();
        let mut ahead = self.scanner;
        self.has_numeral() || !ahead.unescaped(is_word_byte).is_empty() && !ahead.eat_adjacent("*")
    }

    fn has_numeral(&mut self) -> bool {
        self.peek();
        let mut ahead = self.scanner;
        ahead.numeral().is_some()
    }

    /// Whether a number, a pattern, a fuzzy word or a parameter comes next.
    fn has_tight_operand(&mut self) -> bool {
        if self.has_numeral() {
            return true;
        }
        let mut ahead = self.scanner;
        match ahead.rest() {
            [b'*' | b'%' | b'$', ..] | [b'w', b'\'' | b'"', ..] => true,
            [b'"' | b'\'', ..] => ahead.quoted().is_ok() && ahead.eat_adjacent("*"),
            _ => !ahead.unescaped(is_word_byte).is_empty() && ahead.eat_adjacent("*"),
        }
    }

    /// What follows a `-` or a `~`.
    fn prefixed(&mut self, fields: Fields<'_>) -> Result<Option<Box<ConditionNode>>> {
        let ends: &[u8] = if self.scanner.rest().starts_with(b"-") { b"-~\"" } else { b"~\"" };
        self.scanner.offset += 1;
        self.builder.count(1, 0)?;
        let node = if self.is_dialect_1 {
            let continues = |parser: &mut Self| {
                parser.has_numeral() || parser.has_operand() && parser.peek().is_some_and(|next| !ends.contains(&next))
            };
            self.sequence(|parser| parser.alternatives(|parser| parser.operand(fields)), continues)?
        } else {
            self.operand(fields)?
        };
        Ok(node.map(Box::new))
    }

    fn field_operand(&mut self) -> Result<Option<ConditionNode>> {
        let mut names = vec![self.clauses().field_name()?];
        while self.scanner.eat_adjacent("|") {
            self.builder.count(1, 0)?;
            self.scanner.eat_adjacent("@");
            names.push((self.scanner.offset, self.scanner.word()?));
        }
        if !self.scanner.eat(":") {
            return self.clauses().comparison(&names).map(Some);
        }
        match (self.scanner.peek(), &names[..]) {
            (Some(b'{'), [name]) => return self.clauses().tags(name).map(Some),
            (Some(b'['), [name]) => return self.clauses().bracket(name).map(Some),
            _ => {}
        }
        let mut fields = Vec::new();
        for name in &names {
            fields.extend(self.clauses().field(name, "TEXT")?);
        }
        fields.retain(|field| self.builder.searches(*field));
        if self.is_dialect_1 {
            self.alternatives(|parser| parser.operand(&fields))
        } else {
            self.sequence(|parser| parser.operand(&fields), Self::has_tight_operand)
        }
    }
}
