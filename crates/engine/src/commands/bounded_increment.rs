//! `INCREX`: increments a number within bounds and sets its expiry, as a rate limiter does.

use keyval_types::KeyspaceEvents;
use rustc_apfloat::Float;

use super::args::integer;
use super::expiry::Unit;
use super::long_double::{self, LongDouble};
use super::string_numbers::MAX_NUMBER_BYTES;
use super::strings::{STRING, WRITE_FAST};
use super::{Args, CommandError, DataCommand, DataWork, ReplyWriter, Route, Txn};
use crate::values::string::Str;
use keyval_resp as resp;

/// The arithmetic of `BYINT` or `BYFLOAT`.
trait Number: Copy + PartialOrd {
    /// Completes "is not" in an error.
    const NOUN: &'static str;
    const EVENT: &'static str;

    fn parse(text: &[u8]) -> Option<Self>;

    /// The least and the greatest value that can be stored.
    fn limits() -> (Self, Self);

    /// Parses the value of a key.
    fn stored(text: &[u8]) -> Result<Self, CommandError>;

    /// The sum, which may exceed the limits.
    fn plus(self, other: Self) -> Self;

    /// The increment that leads from `old` to this number.
    fn increment_from(self, old: Self) -> Result<Self, CommandError>;

    fn text(self) -> String;

    fn write(self, reply: &mut ReplyWriter<'_>);
}

/// Holds any sum of two 64-bit integers.
impl Number for i128 {
    const NOUN: &'static str = "an integer or out of range";
    const EVENT: &'static str = "incrby";

    fn parse(text: &[u8]) -> Option<Self> {
        resp::integer(text).map(Self::from)
    }

    fn limits() -> (Self, Self) {
        (i64::MIN.into(), i64::MAX.into())
    }

    fn stored(text: &[u8]) -> Result<Self, CommandError> {
        integer(text).map(Self::from)
    }

    fn plus(self, other: Self) -> Self {
        self + other
    }

    fn increment_from(self, old: Self) -> Result<Self, CommandError> {
        i64::try_from(self - old)
            .map(Self::from)
            .map_err(|_| CommandError::other("ERR applied increment would overflow"))
    }

    fn text(self) -> String {
        self.to_string()
    }

    fn write(self, reply: &mut ReplyWriter<'_>) {
        reply.integer(self as i64);
    }
}

impl Number for LongDouble {
    const NOUN: &'static str = "a valid float";
    const EVENT: &'static str = "incrbyfloat";

    fn parse(text: &[u8]) -> Option<Self> {
        long_double::parse(text)
    }

    fn limits() -> (Self, Self) {
        (-Self::largest(), Self::largest())
    }

    fn stored(text: &[u8]) -> Result<Self, CommandError> {
        finite(long_double::parse(text).ok_or(CommandError::NotAFloat)?, "ERR value cannot be Infinity")
    }

    fn plus(self, other: Self) -> Self {
        (self + other).value
    }

    fn increment_from(self, old: Self) -> Result<Self, CommandError> {
        finite((self - old).value, "ERR applied increment would be Infinity")
    }

    fn text(self) -> String {
        long_double::format(self)
    }

    fn write(self, reply: &mut ReplyWriter<'_>) {
        reply.decimal(&long_double::format(self));
    }
}

fn finite(number: LongDouble, error: &'static str) -> Result<LongDouble, CommandError> {
    if number.is_finite() { Ok(number) } else { Err(CommandError::other(error)) }
}

/// Parses the argument with this name.
fn operand<N: Number>(name: &str, text: &[u8]) -> Result<N, CommandError> {
    N::parse(text).ok_or_else(|| CommandError::other(format!("ERR {name} is not {}", N::NOUN)))
}

#[derive(Clone, Copy)]
enum Increment {
    Integer(i128),
    Float(LongDouble),
}

#[derive(Default)]
struct Options<'a> {
    increment: Option<Increment>,
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    /// A result beyond a bound becomes that bound, instead of leaving the key alone.
    saturates: bool,
    expiry: Option<(Unit, &'a [u8])>,
    persists: bool,
    /// `ENX`: a key that has an expiry keeps it.
    keeps_expiry: bool,
}

impl<'a> Options<'a> {
    /// No option may be repeated.
    fn parse(arguments: &[&'a [u8]]) -> Result<Self, CommandError> {
        let (mut options, mut arguments) = (Self::default(), arguments.iter().copied());
        while let Some(option) = arguments.next() {
            let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
            let mut value = || arguments.next().ok_or(CommandError::Syntax);
            let sets_expiry = options.expiry.is_some() || options.persists;
            if is("BYINT") && options.increment.is_none() {
                options.increment = Some(Increment::Integer(operand("Increment", value()?)?));
            } else if is("BYFLOAT") && options.increment.is_none() {
                let number = finite(operand("Increment", value()?)?, "ERR BYFLOAT increment cannot be Infinity")?;
                options.increment = Some(Increment::Float(number));
            } else if is("LBOUND") && options.lower.is_none() {
                options.lower = Some(value()?);
            } else if is("UBOUND") && options.upper.is_none() {
                options.upper = Some(value()?);
            } else if is("SATURATE") && !options.saturates {
                options.saturates = true;
            } else if is("ENX") && !options.keeps_expiry && !options.persists {
                options.keeps_expiry = true;
            } else if is("PERSIST") && !sets_expiry && !options.keeps_expiry {
                options.persists = true;
            } else {
                let unit = Unit::of_option(option).filter(|_| !sets_expiry).ok_or(CommandError::Syntax)?;
                options.expiry = Some((unit, value()?));
            }
        }
        Ok(options)
    }

    fn bounds<N: Number>(&self) -> Result<(N, N), CommandError> {
        let (least, greatest) = N::limits();
        let lower: N = self.lower.map_or(Ok(least), |text| operand("LBOUND", text))?;
        let upper: N = self.upper.map_or(Ok(greatest), |text| operand("UBOUND", text))?;
        if lower > upper {
            return Err(CommandError::other("ERR LBOUND can't be greater than UBOUND"));
        }
        Ok((lower, upper))
    }

    fn expires_ms(&self, wall_ms: u64) -> Result<Option<u64>, CommandError> {
        if self.keeps_expiry && self.expiry.is_none() {
            return Err(CommandError::other("ERR ENX flag requires an expiration"));
        }
        self.expiry.map(|(unit, time)| unit.positive(integer(time)?, wall_ms, "increx")).transpose()
    }

    /// Increments the key, and replies with its value and the increment that was applied.
    fn apply<N: Number>(
        &self,
        txn: &mut Txn<'_>,
        key: &[u8],
        increment: N,
        reply: &mut ReplyWriter<'_>,
    ) -> Result<(), CommandError> {
        let ((lower, upper), given_ms) = (self.bounds::<N>()?, self.expires_ms(txn.wall_ms())?);
        let (old, old_ms) = match Str::peek(txn, key)? {
            Some(old) => (N::stored(&old.slice(0..MAX_NUMBER_BYTES))?, old.expires_ms()),
            None => (N::stored(b"0")?, None),
        };
        let new = match old.plus(increment) {
            sum if sum < lower => self.saturates.then_some(lower),
            sum if sum > upper => self.saturates.then_some(upper),
            sum => Some(sum),
        };
        let result = new.unwrap_or(old);
        let applied = result.increment_from(old)?;
        reply.array(2);
        result.write(reply);
        applied.write(reply);
        match new {
            Some(new) => self.store(txn, key, new, old_ms, given_ms),
            None => txn.touch(key),
        }
        Ok(())
    }

    fn store<N: Number>(&self, txn: &mut Txn<'_>, key: &[u8], number: N, old_ms: Option<u64>, given_ms: Option<u64>) {
        let given_ms = given_ms.filter(|_| !self.keeps_expiry || old_ms.is_none());
        if given_ms.is_some_and(|expiry| expiry <= txn.wall_ms()) {
            txn.delete_and_notify(key);
            return;
        }
        txn.put(key, number.text().as_bytes(), given_ms.or(old_ms).filter(|_| !self.persists));
        txn.notify(KeyspaceEvents::STRING, N::EVENT, key);
        if given_ms.is_some() {
            txn.notify(KeyspaceEvents::GENERIC, "expire", key);
        } else if self.persists && old_ms.is_some() {
            txn.notify(KeyspaceEvents::GENERIC, "persist", key);
        }
    }
}

/// `INCREX key [BYINT n | BYFLOAT n] [SATURATE] [LBOUND n] [UBOUND n] [EX s | PX ms | EXAT time | PXAT time | PERSIST] [ENX]`
fn increx(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let options = Options::parse(&args[2..])?;
    match options.increment.unwrap_or(Increment::Integer(1)) {
        Increment::Integer(increment) => options.apply(txn, args[1], increment, reply),
        Increment::Float(increment) => options.apply(txn, args[1], increment, reply),
    }
}

pub(super) const COMMANDS: &[DataCommand] = &[DataCommand {
    name: "increx",
    arity: -2,
    flags: WRITE_FAST,
    key_flags: &["RW", "access", "update"],
    since: "8.8.0",
    summary: "Increments a number within optional bounds, optionally sets its expiry, and returns it with the applied increment.",
    work: DataWork::new(Route::Keys, increx),
    ..STRING
}];
