//! The expressions of `APPLY` and `FILTER`.
//!
//! Arithmetic on a missing value gives a missing value, and on a string that is no number, NaN.
//! Logic has three values, as in SQL: a comparison with a field that a document lacks is neither
//! true nor false, unless the other side is the literal `NULL`. A filter passes only what is true.

use std::cmp::Ordering;

use smallvec::SmallVec;

use super::functions::Function;
use super::{Missing, Property};
use crate::arguments::parse_float;
use crate::error::{Result, check_limit};
use crate::limits::{MAX_COMPUTED_BYTES, MAX_TERMS};
use crate::scanner::Scanner;
use crate::text::is_word_byte;
use crate::value::Value;

/// Finds a property by its name.
pub(crate) type Resolve<'a> = &'a mut dyn FnMut(&[u8]) -> Result<Property>;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Expression {
    Constant(Value),
    Property(Property),
    Not(Box<Expression>),
    /// Operators applied from left to right. A list keeps a long sum or disjunction from nesting.
    Chain(Box<Expression>, Vec<(Operator, Expression)>),
    Call(Function, Vec<Expression>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operator {
    Or,
    And,
    Is(Ordering),
    IsNot(Ordering),
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
    Power,
}

/// Each with its precedence. No token is a prefix of a later one.
const OPERATORS: [(&str, Operator, u8); 14] = [
    ("||", Operator::Or, 0),
    ("&&", Operator::And, 1),
    ("==", Operator::Is(Ordering::Equal), COMPARISON),
    ("!=", Operator::IsNot(Ordering::Equal), COMPARISON),
    ("<=", Operator::IsNot(Ordering::Greater), COMPARISON),
    (">=", Operator::IsNot(Ordering::Less), COMPARISON),
    ("<", Operator::Is(Ordering::Less), COMPARISON),
    (">", Operator::Is(Ordering::Greater), COMPARISON),
    ("+", Operator::Add, 3),
    ("-", Operator::Subtract, 3),
    ("*", Operator::Multiply, 4),
    ("/", Operator::Divide, 4),
    ("%", Operator::Remainder, 4),
    ("^", Operator::Power, POWER),
];
const COMPARISON: u8 = 2;
const POWER: u8 = 5;

impl Expression {
    /// `operands` counts those of all the expressions of a command.
    pub fn parse(text: &[u8], operands: &mut usize, resolve: Resolve<'_>) -> Result<Self> {
        let mut parser = Parser { scanner: Scanner::new(text)?, operands, resolve };
        let expression = parser.expression(0)?;
        if parser.scanner.peek().is_some() { Err(parser.scanner.error()) } else { Ok(expression) }
    }

    /// Adds its cost to `work`, which counts for one row and is limited.
    pub fn evaluate(&self, columns: &[Value], missing: Missing, work: &mut usize) -> Result<Value> {
        let value = match self {
            Self::Constant(value) => value.clone(),
            Self::Property(property) => property.read(columns).into_owned(),
            Self::Not(inner) => {
                let meaning = if inner.is_null() { Missing::Least } else { missing };
                let truth = truth(&inner.evaluate(columns, missing, work)?, meaning);
                truth.map_or(Value::Null, |truth| Value::boolean(!truth))
            }
            Self::Chain(first, rest) => {
                let mut left = first.evaluate(columns, missing, work)?;
                let mut is_left_null = first.is_null();
                for (operator, right) in rest {
                    let is_null_test = std::mem::take(&mut is_left_null) || right.is_null();
                    let meaning = if is_null_test { Missing::Least } else { missing };
                    left = match (operator, truth(&left, meaning)) {
                        (Operator::Or, Some(true)) | (Operator::And, Some(false)) => Value::boolean(left.is_true()),
                        _ => operator.apply(&left, &right.evaluate(columns, missing, work)?, meaning),
                    };
                }
                left
            }
            Self::Call(function, arguments) => {
                *work += 100;
                let arguments = arguments.iter().map(|argument| argument.evaluate(columns, missing, work));
                function.call(&arguments.collect::<Result<SmallVec<[Value; 4]>>>()?)?
            }
        };
        *work += value.size();
        check_limit("The number of bytes computed for one row", *work, MAX_COMPUTED_BYTES)?;
        Ok(value)
    }

    /// Whether it is the literal `NULL`.
    fn is_null(&self) -> bool {
        matches!(self, Self::Constant(Value::Null))
    }
}

impl Operator {
    fn apply(self, left: &Value, right: &Value, missing: Missing) -> Value {
        let has_null = left.is_null() || right.is_null();
        let arithmetic = |operation: fn(f64, f64) -> f64| match (left.to_number(), right.to_number()) {
            _ if has_null => Value::Null,
            (Some(left), Some(right)) => Value::number(operation(left, right)),
            _ => Value::number(f64::NAN),
        };
        // One operand with this truth decides, whatever the other is.
        let logic = |deciding: bool| match [left, right].map(|value| truth(value, missing)) {
            truths if truths.contains(&Some(deciding)) => Value::boolean(deciding),
            truths if truths.contains(&None) => Value::Null,
            _ => Value::boolean(!deciding),
        };
        match self {
            Self::Or => logic(true),
            Self::And => logic(false),
            Self::Is(_) | Self::IsNot(_) if has_null && missing == Missing::Unknown => Value::Null,
            Self::Is(order) => Value::boolean(compare(left, right) == Some(order)),
            Self::IsNot(Ordering::Equal) => Value::boolean(compare(left, right) != Some(Ordering::Equal)),
            Self::IsNot(order) => Value::boolean(compare(left, right).is_some_and(|found| found != order)),
            Self::Add => arithmetic(|a, b| a + b),
            Self::Subtract => arithmetic(|a, b| a - b),
            Self::Multiply => arithmetic(|a, b| a * b),
            Self::Divide => arithmetic(|a, b| a / b),
            Self::Remainder => arithmetic(|a, b| a % b),
            Self::Power => arithmetic(f64::powf),
        }
    }
}

/// `None` if the value is unknown.
fn truth(value: &Value, missing: Missing) -> Option<bool> {
    (!value.is_null() || missing == Missing::Least).then(|| value.is_true())
}

/// `Null` is less than any other value, and a string is compared with a number as a number. Other
/// values of different types have no order.
fn compare(left: &Value, right: &Value) -> Option<Ordering> {
    match (left, right) {
        (Value::Null, _) | (_, Value::Null) => Some(right.is_null().cmp(&left.is_null())),
        (Value::Number(_), _) | (_, Value::Number(_)) => left.to_number()?.partial_cmp(&right.to_number()?),
        _ => (std::mem::discriminant(left) == std::mem::discriminant(right)).then(|| left.cmp(right)),
    }
}

struct Parser<'a> {
    scanner: Scanner<'a>,
    operands: &'a mut usize,
    resolve: Resolve<'a>,
}

impl Parser<'_> {
    /// An expression whose operators have at least this precedence.
    fn expression(&mut self, precedence: u8) -> Result<Expression> {
        self.scanner.descend()?;
        let first = self.operand()?;
        let mut rest = Vec::new();
        while let Some((_, operator, own)) =
            OPERATORS.into_iter().find(|(token, _, own)| *own >= precedence && self.scanner.eat(token))
        {
            rest.push((operator, self.expression(if own == POWER { own } else { own + 1 })?));
        }
        self.scanner.ascend();
        Ok(if rest.is_empty() { first } else { Expression::Chain(Box::new(first), rest) })
    }

    fn operand(&mut self) -> Result<Expression> {
        *self.operands += 1;
        check_limit("The number of operands", *self.operands, MAX_TERMS)?;
        if self.scanner.eat("(") {
            let inner = self.expression(0)?;
            self.scanner.expect(")")?;
            Ok(inner)
        } else if self.scanner.eat("!") {
            Ok(Expression::Not(Box::new(self.expression(COMPARISON)?)))
        } else if self.scanner.eat("-") {
            let zero = Box::new(Expression::Constant(Value::number(0.0)));
            // The sign of a number binds more tightly than `^`.
            let is_sign = matches!(self.scanner.rest(), [b'0'..=b'9', ..]);
            let negated = if is_sign { self.number_or_call()? } else { self.expression(POWER)? };
            Ok(Expression::Chain(zero, vec![(Operator::Subtract, negated)]))
        } else if self.scanner.eat("+") {
            self.expression(POWER)
        } else if self.scanner.eat("@") {
            (self.resolve)(&self.scanner.word()?).map(Expression::Property)
        } else if matches!(self.scanner.peek(), Some(b'"' | b'\'')) {
            Ok(Expression::Constant(Value::Text(self.scanner.string()?.into())))
        } else {
            self.number_or_call()
        }
    }

    fn number_or_call(&mut self) -> Result<Expression> {
        let start = self.scanner;
        let mut token = self.scanner.take_while(|byte| is_word_byte(byte) || byte == b'.');
        if matches!(token, [b'0'..=b'9' | b'.', .., b'e' | b'E']) && (self.scanner.eat("-") || self.scanner.eat("+")) {
            self.scanner.take_while(|byte| byte.is_ascii_digit());
            token = self.scanner.since(start);
        }
        if let Some(number) = parse_float(token) {
            return Ok(Expression::Constant(Value::number(number)));
        }
        if token.eq_ignore_ascii_case(b"NULL") {
            return Ok(Expression::Constant(Value::Null));
        }
        if token.is_empty() || !self.scanner.eat("(") {
            return Err(start.error());
        }
        let mut arguments = Vec::new();
        while !self.scanner.eat(")") {
            if !arguments.is_empty() {
                self.scanner.expect(",")?;
            }
            arguments.push(self.expression(0)?);
        }
        Ok(Expression::Call(Function::find(token, arguments.len())?, arguments))
    }
}
