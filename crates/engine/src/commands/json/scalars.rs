//! The JSON commands that change numbers, booleans and strings.

use keyval_messages::client::Reply;

use super::{CHANGE, GROW, Update, with_length, work, wrong_type};
use crate::commands::{Args, CommandError, DataCommand, ReplyWriter, Txn};
use crate::values::json::{JsonNode, Number, Parsed, Path, Style, Type, Writer};

/// An operation on two numbers. Its result is an integer if both are signed 64-bit integers.
struct Arithmetic {
    event: &'static str,
    on_integers: fn(i64, i64) -> Option<i64>,
    on_floats: fn(f64, f64) -> f64,
}

const ADD: Arithmetic =
    Arithmetic { event: "json.numincrby", on_integers: i64::checked_add, on_floats: |one, other| one + other };
const MULTIPLY: Arithmetic =
    Arithmetic { event: "json.nummultby", on_integers: i64::checked_mul, on_floats: |one, other| one * other };
const RAISE: Arithmetic = Arithmetic {
    event: "json.numpowby",
    on_integers: |base, exponent| base.checked_pow(exponent.try_into().ok()?),
    on_floats: f64::powf,
};

impl Arithmetic {
    fn calculate(&self, one: Number, other: Number) -> Result<Number, CommandError> {
        if let Some((one, other)) = one.as_i64().zip(other.as_i64()) {
            let result = (self.on_integers)(one, other).ok_or(CommandError::other("ERR numeric overflow"))?;
            return Ok(Number::Integer(result.into()));
        }
        let result = (self.on_floats)(one.to_f64(), other.to_f64());
        result.is_finite().then_some(Number::Float(result)).ok_or(CommandError::other("ERR result is not a number"))
    }

    /// JSON.NUMINCRBY, JSON.NUMMULTBY or JSON.NUMPOWBY key path number
    fn run(&self, txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
        let path = Path::parse(args[2])?;
        let operand = Parsed::new(args[3])?.node().number().ok_or(CommandError::other("bad input number"))?;
        let update = Update {
            key: args[1],
            path: &path,
            types: &[Type::Integer, Type::Float],
            event: self.event,
            no_match: "ERR Path does not exist or does not contains a number",
        };
        let results = update.run(txn, |_, node, _| {
            let result = node.number().map(|number| self.calculate(number, operand)).transpose()?;
            Ok(result.map(|result| (result.to_node(), result)))
        })?;
        let text = numbers_text(&results, path.is_legacy)?;
        reply.reply(Reply::by_protocol(
            Reply::bulk(text),
            Reply::Array(results.into_iter().map(number_reply).collect()),
        ));
        Ok(())
    }
}

fn numbers_text(numbers: &[Option<Number>], is_legacy: bool) -> Result<Vec<u8>, CommandError> {
    let mut writer = Writer::new(Style::default());
    if is_legacy {
        writer.number(numbers.iter().rev().find_map(|number| *number));
    } else {
        writer.open(b'[');
        for number in numbers {
            writer.entry();
            writer.number(*number);
        }
        writer.close(b']');
    }
    writer.finish()
}

/// An integer that RESP cannot hold becomes a double.
pub(super) fn number_reply(number: Option<Number>) -> Reply {
    number.map_or(Reply::Null, |number| number.as_i64().map_or(Reply::Double(number.to_f64()), Reply::Integer))
}

/// JSON.TOGGLE key path
fn toggle(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (path, no_match) = (Path::parse(args[2])?, "ERR Path does not exist or not a bool");
    let update = Update { key: args[1], path: &path, types: &[Type::Boolean], event: "json.toggle", no_match };
    update.reply(txn, reply, |_, node, _| {
        let is_true = !node.is_true();
        let result = if path.is_legacy { Reply::text(is_true.to_string()) } else { Reply::Integer(is_true.into()) };
        Ok(Some((JsonNode::boolean(is_true).bytes.to_vec(), result)))
    })
}

/// JSON.STRAPPEND key \[path\] string
fn strappend(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (path, suffix) = match args.0[2..] {
        [suffix] => (Path::parse(b".")?, Parsed::new(suffix)?),
        [path, suffix] => (Path::parse(path)?, Parsed::new(suffix)?),
        _ => return Err(CommandError::Syntax),
    };
    let no_match = "ERR Path does not exist or not a string";
    let update = Update { key: args[1], path: &path, types: &[Type::String], event: "json.strappend", no_match };
    update.reply(txn, reply, |draft, string, _| {
        if suffix.node().kind() != Type::String {
            return Err(wrong_type(Type::String));
        }
        let string = draft.append(string, suffix.node());
        with_length(draft, string)
    })
}

pub(in crate::commands) const COMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "json.numincrby",
        arity: 4,
        summary: "Adds to the numbers at a path.",
        work: work(|txn, args, reply| ADD.run(txn, args, reply)),
        ..CHANGE
    },
    DataCommand {
        name: "json.nummultby",
        arity: 4,
        summary: "Multiplies the numbers at a path.",
        work: work(|txn, args, reply| MULTIPLY.run(txn, args, reply)),
        ..CHANGE
    },
    DataCommand {
        name: "json.numpowby",
        arity: 4,
        summary: "Raises the numbers at a path to a power.",
        work: work(|txn, args, reply| RAISE.run(txn, args, reply)),
        ..CHANGE
    },
    DataCommand {
        name: "json.toggle",
        arity: 3,
        summary: "Inverts the booleans at a path.",
        work: work(toggle),
        ..CHANGE
    },
    DataCommand {
        name: "json.strappend",
        arity: -3,
        summary: "Appends a JSON string to the strings at a path.",
        work: work(strappend),
        ..GROW
    },
];
