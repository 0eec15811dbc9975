//! The options with which `BF.RESERVE` and `BF.INSERT` create a filter. The errors are those of Redis, which has no code in some.

use std::ops::RangeInclusive;

use crate::commands::{Args, CommandError};
use crate::values::bloom::{Header, Refusal, ValkeyParameters};

const CAPACITIES: RangeInclusive<i64> = 1..=1 << 30;
const EXPANSIONS: RangeInclusive<i64> = 0..=32_768;

/// Redis lowers a higher error rate to this.
const MAX_ERROR_RATE: f64 = 0.25;

const DEFAULT_TIGHTENING: f64 = 0.5;

/// How a missing filter is created.
#[derive(Clone, Copy, Debug)]
pub(super) struct Creation {
    error_rate: f64,
    capacity: i64,
    expansion: i64,
    scales: bool,
    /// Valkey replicates and logs the creation of a filter as a `BF.INSERT` with these two. Either asks for Valkey's hashes.
    tightening: Option<f64>,
    seed: Option<[u8; 32]>,
}

impl Creation {
    pub const DEFAULT: Self =
        Self { error_rate: 0.01, capacity: 100, expansion: 2, scales: true, tightening: None, seed: None };

    /// Parses `BF.RESERVE`. Like Redis, it ignores an unknown option.
    pub fn of_reserve(args: Args<'_>) -> Result<Self, CommandError> {
        if args.len() > 7 {
            return Err(CommandError::WrongArity("bf.reserve"));
        }
        let error_rate = args.double(2).map_err(|_| CommandError::other("ERR bad error rate"))?;
        require(is_rate(error_rate), "ERR error rate must be in the range (0.000000, 1.000000)")?;
        let capacity = args.integer(3).map_err(|_| CommandError::other("ERR bad capacity"))?;
        require(CAPACITIES.contains(&capacity), "ERR capacity must be in the range [1, 1073741824]")?;

        let find = |name: &str| (4..args.len()).find(|at| args.is(*at, name));
        let mut creation = Self { error_rate, capacity, scales: find("NONSCALING").is_none(), ..Self::DEFAULT };
        if let Some(at) = find("EXPANSION") {
            require(at + 1 < args.len(), "ERR no expansion")?;
            creation.expansion = args.integer(at + 1).map_err(|_| CommandError::other("ERR bad expansion"))?;
            require(creation.scales || creation.expansion == 0, "Nonscaling filters cannot expand")?;
            require(EXPANSIONS.contains(&creation.expansion), "ERR expansion must be in the range [0, 32768]")?;
        }
        Ok(creation)
    }

    /// Parses `BF.INSERT`. Returns None for `NOCREATE`, and the index of the first item.
    pub fn of_insert(args: Args<'_>) -> Result<(Option<Self>, usize), CommandError> {
        let (mut creation, mut creates, mut at) = (Self::DEFAULT, true, 2);
        while at < args.len() && !args.is(at, "ITEMS") {
            if args.is(at, "NOCREATE") {
                creates = false;
            } else if args.is(at, "NONSCALING") {
                creation.scales = false;
            } else {
                creation.set(args, at)?;
                at += 1;
            }
            at += 1;
        }
        let is_valkey = creation.valkey().is_some();
        require(is_valkey || CAPACITIES.contains(&creation.capacity), "Bad capacity")?;
        require(is_valkey || EXPANSIONS.contains(&creation.expansion), "Bad expansion")?;
        if at + 1 >= args.len() && !is_valkey {
            return Err(CommandError::WrongArity("bf.insert"));
        }
        Ok((creates.then_some(creation), args.len().min(at + 1)))
    }

    /// Takes the option of `BF.INSERT` at `at`, and its value.
    fn set(&mut self, args: Args<'_>, at: usize) -> Result<(), CommandError> {
        let value = || if at + 1 < args.len() { Ok(at + 1) } else { Err(CommandError::WrongArity("bf.insert")) };
        let rate = |at: usize, error: &'static str| {
            args.double(at).ok().filter(|rate| is_rate(*rate)).ok_or(CommandError::other(error))
        };
        let integer = |at: usize, range: RangeInclusive<i64>, error: &'static str| {
            args.integer(at).ok().filter(|number| range.contains(number)).ok_or(CommandError::other(error))
        };
        if args.is(at, "ERROR") {
            self.error_rate = rate(value()?, "Bad error rate")?;
        } else if args.is(at, "CAPACITY") {
            self.capacity = integer(value()?, 1..=i64::MAX, "Bad capacity")?;
        } else if args.is(at, "EXPANSION") {
            self.expansion = integer(value()?, 0..=i64::from(u32::MAX), "Bad expansion")?;
        } else if args.is(at, "TIGHTENING") {
            self.tightening = Some(rate(value()?, "ERR bad tightening ratio")?);
        } else if args.is(at, "SEED") {
            let seed = <[u8; 32]>::try_from(args[value()?]);
            self.seed = Some(seed.map_err(|_| CommandError::other("ERR invalid seed"))?);
        } else {
            return Err(CommandError::other("Unknown argument received"));
        }
        Ok(())
    }

    fn valkey(self) -> Option<ValkeyParameters> {
        (self.tightening.is_some() || self.seed.is_some()).then_some(ValkeyParameters {
            error_rate: self.error_rate,
            tightening: self.tightening.unwrap_or(DEFAULT_TIGHTENING),
            seed: self.seed.unwrap_or_default(),
        })
    }

    /// The header of the new filter.
    pub fn header(self) -> Result<Header, Refusal> {
        let (capacity, expansion) = (self.capacity as u64, self.expansion as u32);
        let scales = self.scales && expansion > 0;
        match self.valkey() {
            Some(parameters) => Header::valkey(parameters, capacity, if scales { expansion } else { 0 }),
            None => Header::redis(self.error_rate.min(MAX_ERROR_RATE), capacity, expansion, scales),
        }
    }
}

fn is_rate(number: f64) -> bool {
    number > 0.0 && number < 1.0
}

fn require(is_valid: bool, error: &'static str) -> Result<(), CommandError> {
    if is_valid { Ok(()) } else { Err(CommandError::other(error)) }
}
