//! Parses the template files. `generator.rs` describes their grammar.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use crate::compare::Rules;

/// A part of a command.
#[derive(Clone)]
pub enum Pattern {
    Literal(Vec<u8>),
    Placeholder(String),
    Argument(usize),
    /// The bounds are scaled by ten for each decimal.
    Number {
        low: i64,
        high: i64,
        decimals: usize,
    },
    Text {
        low: i64,
        high: i64,
        is_binary: bool,
    },
    Joined(Vec<Pattern>),
    Sequence(Vec<Pattern>),
    Choice(Vec<(usize, Pattern)>),
    Repeat {
        part: Box<Pattern>,
        low: i64,
        high: i64,
        is_counted: bool,
    },
}

/// One line that makes commands.
pub struct Template {
    /// The file and line number.
    pub origin: String,
    pub pattern: Pattern,
    pub rules: Rules,
}

/// One template file.
#[derive(Default)]
pub struct Family {
    name: String,
    definitions: BTreeMap<String, Pattern>,
    /// Each with its weight.
    pub templates: Vec<(usize, Template)>,
    /// Each with the type of key that it reads.
    pub checks: Vec<(String, Template)>,
    /// Parts of the errors that keyval alone may return.
    pub allowed_errors: Vec<String>,
}

impl Family {
    /// Loads `common.txt`, which comes first, and the families in a comma-separated list, or else all.
    pub fn load_all(folder: &Path, selection: Option<&str>) -> Vec<Self> {
        let files = fs::read_dir(folder).expect("the template folder").map(|file| file.expect("a file").path());
        let mut names: Vec<String> = match selection {
            Some(selection) => selection.split(',').map(String::from).collect(),
            None => files.filter_map(|path| Some(path.file_name()?.to_str()?.strip_suffix(".txt")?.into())).collect(),
        };
        names.sort();
        names.retain(|name| name != "common");
        let common = Self::load(folder, "common", BTreeMap::new());
        let mut families: Vec<_> =
            names.iter().map(|name| Self::load(folder, name, common.definitions.clone())).collect();
        families.insert(0, common);
        families
    }

    fn load(folder: &Path, name: &str, definitions: BTreeMap<String, Pattern>) -> Self {
        let name = format!("{name}.txt");
        let text = fs::read_to_string(folder.join(&name)).unwrap_or_else(|error| panic!("{name}: {error}"));
        let mut family = Self { name, definitions, ..Self::default() };
        for (line, number) in text.lines().map(str::trim).zip(1..) {
            if !line.is_empty() && !line.starts_with('#') {
                let origin = format!("{}:{number}", family.name);
                family.add_line(line, &origin).unwrap_or_else(|error| panic!("{origin}: {error}"));
            }
        }
        family
    }

    fn add_line(&mut self, line: &str, origin: &str) -> Result<(), String> {
        let template = |text: &str| -> Result<Template, String> {
            let (pattern, rules) = text.split_once(" => ").unwrap_or((text, ""));
            Ok(Template { origin: origin.into(), pattern: parse_pattern(pattern)?, rules: Rules::parse(rules)? })
        };
        match split(line, " ")? {
            ("let", rest) => {
                let (name, pattern) = split(rest, "=")?;
                self.definitions.insert(name.into(), parse_pattern(pattern)?);
            }
            ("check", rest) => {
                let (kind, rest) = split(rest, " ")?;
                self.checks.push((kind.into(), template(rest)?));
            }
            ("allow", text) => self.allowed_errors.push(text.into()),
            (weight, rest) => self.templates.push((number(weight)?, template(rest)?)),
        }
        Ok(())
    }

    pub fn definition(&self, name: &str) -> &Pattern {
        self.definitions.get(name).unwrap_or_else(|| panic!("{}: <{name}> is not defined", self.name))
    }
}

fn split<'a>(text: &'a str, separator: &str) -> Result<(&'a str, &'a str), String> {
    let (before, after) = text.split_once(separator).ok_or_else(|| format!("expected {separator:?} in {text:?}"))?;
    Ok((before.trim(), after.trim()))
}

fn number<T: std::str::FromStr>(text: &str) -> Result<T, String> {
    text.parse().map_err(|_| format!("expected a number, found {text:?}"))
}

fn parse_pattern(text: &str) -> Result<Pattern, String> {
    let mut parser = Parser(text);
    let pattern = parser.choice()?;
    if parser.0.is_empty() { Ok(pattern) } else { Err(format!("unexpected {:?}", parser.0)) }
}

/// The text that is not parsed yet.
struct Parser<'a>(&'a str);

impl<'a> Parser<'a> {
    fn eat(&mut self, prefix: &str) -> bool {
        self.0.strip_prefix(prefix).map(|rest| self.0 = rest).is_some()
    }

    fn take_while(&mut self, wanted: impl Fn(char) -> bool) -> &'a str {
        let (taken, rest) = self.0.split_at(self.0.find(|next| !wanted(next)).unwrap_or(self.0.len()));
        self.0 = rest;
        taken
    }

    fn take_until(&mut self, end: char) -> Result<&'a str, String> {
        let (taken, rest) = self.0.split_once(end).ok_or_else(|| format!("missing {end}"))?;
        self.0 = rest;
        Ok(taken)
    }

    fn choice(&mut self) -> Result<Pattern, String> {
        let mut choices = Vec::new();
        while choices.is_empty() || self.eat("|") {
            let weighted = self.0.trim_start().split_once(": ");
            let weighted = weighted.and_then(|(weight, rest)| Some((weight.parse().ok()?, rest)));
            let (weight, rest) = weighted.unwrap_or((1, self.0));
            self.0 = rest;
            choices.push((weight, self.sequence()?));
        }
        Ok(Pattern::Choice(choices))
    }

    fn sequence(&mut self) -> Result<Pattern, String> {
        let mut parts = Vec::new();
        loop {
            self.0 = self.0.trim_start();
            let mut pieces = Vec::new();
            while !self.0.is_empty() && !self.0.starts_with([' ', '|', ')', ']']) {
                pieces.push(self.piece()?);
            }
            match pieces.len() {
                0 => return Ok(Pattern::Sequence(parts)),
                1 => parts.append(&mut pieces),
                _ => parts.push(Pattern::Joined(pieces)),
            }
        }
    }

    fn piece(&mut self) -> Result<Pattern, String> {
        if self.eat("(") {
            let group = self.group(")")?;
            self.repetition(group)
        } else if self.eat("[") {
            let optional = Pattern::Repeat { part: self.group("]")?.into(), low: 0, high: 1, is_counted: false };
            self.repetition(optional)
        } else if self.eat("<") {
            let placeholder = placeholder(self.take_until('>')?)?;
            self.repetition(placeholder)
        } else if self.eat("\"") {
            unescape(self.take_until('"')?).map(Pattern::Literal)
        } else if self.eat("$") {
            let digits = self.take_while(|next| next.is_ascii_digit());
            Ok(digits.parse().map_or_else(|_| Pattern::Literal("$".into()), Pattern::Argument))
        } else {
            Ok(Pattern::Literal(self.take_while(|next| !" |()[]<\"$".contains(next)).into()))
        }
    }

    fn group(&mut self, end: &str) -> Result<Pattern, String> {
        let group = self.choice()?;
        if self.eat(end) { Ok(group) } else { Err(format!("missing {end}")) }
    }

    fn repetition(&mut self, part: Pattern) -> Result<Pattern, String> {
        let is_counted = self.eat("#{");
        if !is_counted && !self.eat("{") {
            return Ok(part);
        }
        let (low, high) = split(self.take_until('}')?, ",")?;
        Ok(Pattern::Repeat { part: part.into(), low: number(low)?, high: number(high)?, is_counted })
    }
}

fn placeholder(text: &str) -> Result<Pattern, String> {
    let Some((low, high)) = text.split_once("..") else { return Ok(Pattern::Placeholder(text.into())) };
    if let Some((kind @ ("text" | "bytes"), low)) = low.split_once(' ') {
        return Ok(Pattern::Text { low: number(low)?, high: number(high)?, is_binary: kind == "bytes" });
    }
    let decimals = low.split_once('.').map_or(0, |(_, fraction)| fraction.len());
    let scaled = |bound: &str| {
        let (whole, fraction) = bound.split_once('.').unwrap_or((bound, ""));
        number(&format!("{whole}{fraction:0<decimals$.decimals$}"))
    };
    Ok(Pattern::Number { low: scaled(low)?, high: scaled(high)?, decimals })
}

fn unescape(text: &str) -> Result<Vec<u8>, String> {
    let mut parts = text.split("\\x");
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        let byte = part.get(..2).and_then(|digits| u8::from_str_radix(digits, 16).ok());
        bytes.push(byte.ok_or_else(|| format!("invalid escape in {text:?}"))?);
        bytes.extend(part[2..].bytes());
    }
    Ok(bytes)
}
